//! [`ConfigFile`]: the configuration as it is written in TOML.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_membership::Founders;
use dunlin_protocol::forms::field;
use dunlin_protocol::{DataId, Member, NodeId, Partitioning, Times};
use serde::{Deserialize, Serialize};

use super::{
    BootstrapSettings, Config, ConfigProblem, HttpSection, Ids, LogFormat, NetworkSection,
    PublicTlsSection, RedisSection, S3Section, StorageSection, ValuesSection, WanSection, host_of,
    in_range, loopback,
};
use crate::config::TracingSection;
use crate::config::ids::path_of;

/// The configuration file of `dunlin serve`. Relative paths are resolved from the file's folder.
/// Omitted settings take their defaults.
///
/// One file can configure several nodes, which then run in one process. In `data`, `tls.cert` and
/// `tls.key`, `{id}` expands to each node's id. The nodes share `http` and the memory for caches,
/// memtables and clients. All other limits apply per node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigFile {
    /// This node's id, as in `cluster.founders`. A node that joined later uses the id assigned by
    /// the cluster. Give a list of ids to run several nodes.
    pub id: Ids,
    /// The data directory. Created if it is missing. Only one process can use it at a time.
    pub data: PathBuf,
    /// IP address or name, and UDP port to listen on. `[::]:7400` means all addresses of the
    /// machine, and `0.0.0.0:7400` all IPv4 addresses. Several nodes use consecutive ports.
    /// Default: the node's `address` in `cluster.founders` if that is a loopback address. Otherwise
    /// `0.0.0.0:7400` if it has that port, or `[::]:7400` if it is an IPv6 address. With any other
    /// port this field is required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::address::read_listen")]
    pub listen: Option<SocketAddr>,
    /// Log format: human-readable lines (`"text"`), or one object per line (`"json"`). Default:
    /// `"text"`.
    #[serde(default, skip_serializing_if = "LogFormat::is_default")]
    #[serde(deserialize_with = "field::word")]
    pub log_format: LogFormat,
    /// Whether to accept every step of the system clock immediately, as if by `dunlin clock
    /// accept`. Intended for virtual machines on laptops, because a wrong step expires values
    /// irreversibly. Default: `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trust_clock_steps: bool,
    /// The cluster and its founders.
    pub cluster: ClusterSection,
    /// The certificates.
    pub tls: TlsSection,
    /// A public certificate for the front ends. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_tls: Option<PublicTlsSection>,
    /// The storage engine.
    #[serde(default)]
    pub storage: StorageSection,
    /// Large values.
    #[serde(default)]
    pub values: ValuesSection,
    /// The connections to peers and clients.
    #[serde(default)]
    pub network: NetworkSection,
    /// The HTTP interface. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<HttpSection>,
    /// The S3 interface. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Section>,
    /// The Redis interface. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis: Option<RedisSection>,
    /// Traces, and the log of slow requests.
    #[serde(default, skip_serializing_if = "TracingSection::is_default")]
    pub tracing: TracingSection,
    /// Emulated distances between regions. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wan: Option<WanSection>,
}

/// The cluster's bootstrap settings, which must be identical on every founder. `name`,
/// `partition_bits` and the founders' ids can never change, but addresses can.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterSection {
    /// Name of the cluster, 1 to 255 bytes. Clusters with different names never talk to each other.
    pub name: String,
    /// Number of partitions as a power of two, 6 to 16. Default: 12, which is 4,096 partitions.
    #[serde(
        default = "default_partition_bits",
        deserialize_with = "field::integer::<_, u8, _>"
    )]
    pub partition_bits: u8,
    /// Initial replication factor, 1 to 16. A cluster with fewer nodes has one replica per node.
    /// After bootstrap, change it with `dunlin keyspace alter`. Default: 3.
    #[serde(
        default = "default_replication",
        deserialize_with = "field::integer::<_, u8, _>"
    )]
    pub replication: u8,
    /// Whether a founder with an empty data directory may bootstrap the cluster. Set it to `false`
    /// once the cluster runs, so that a missing volume never starts a second one. Default: true.
    #[serde(default = "default_bootstrap", skip_serializing_if = "Clone::clone")]
    #[serde(deserialize_with = "field::boolean")]
    pub bootstrap: bool,
    /// The nodes that found the cluster.
    pub founders: Vec<FounderSection>,
    /// Where to look for nodes that joined later, after all addresses have changed at once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moved: Vec<MovedSection>,
}

/// A node whose address is no longer the one that the cluster has stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MovedSection {
    /// The node's id.
    #[serde(deserialize_with = "field::integer::<_, u64, _>")]
    pub id: u64,
    /// Its new address, `host:port` or `[IPv6]:port`.
    pub address: String,
}

/// A founder: one of the nodes that bootstrap the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FounderSection {
    /// The node's id, from 1.
    #[serde(deserialize_with = "field::integer::<_, u64, _>")]
    pub id: u64,
    /// Address at which peers and clients reach the node over UDP, `host:port` or `[IPv6]:port`.
    pub address: String,
    /// Region of the node. Default: empty.
    #[serde(default)]
    pub region: String,
    /// Zone within the region. The replicas of a key are spread over zones. Default: empty.
    #[serde(default)]
    pub zone: String,
    /// Host of the node. The replicas of a key are also spread over hosts. Default: the host in
    /// `address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The node's share of the data, relative to the other nodes. 0 makes a witness, which holds
    /// only keyspaces that survive a region. Default: 256.
    #[serde(
        default = "default_weight",
        deserialize_with = "field::integer::<_, u16, _>"
    )]
    pub weight: u16,
}

/// The certificates, as PEM files.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsSection {
    /// CA certificate of the cluster.
    pub ca: PathBuf,
    /// Certificate of this node, for the names `<id as 16 hex digits>.node.dunlin` and
    /// `node.dunlin`.
    pub cert: PathBuf,
    /// Private key of this node.
    pub key: PathBuf,
}

fn default_partition_bits() -> u8 {
    12
}

fn default_bootstrap() -> bool {
    true
}

fn default_replication() -> u8 {
    3
}

/// Returns where a node listens whose address has the usual port, and `None` for another port.
fn usual_port(address: &str) -> Option<SocketAddr> {
    let everywhere = if address.starts_with('[') {
        SocketAddr::from(([0_u16; 8], 7400))
    } else {
        SocketAddr::from(([0, 0, 0, 0], 7400))
    };
    address.ends_with(":7400").then_some(everywhere)
}

fn default_weight() -> u16 {
    256
}

impl ConfigFile {
    /// Checks all fields without opening other files. Relative paths start at `folder`. Returns the
    /// configuration of each node, of which there is at least one.
    pub fn check(self, folder: &Path) -> Result<Vec<Config>, ConfigProblem> {
        let nodes = self.id.check()?;
        let cluster = &self.cluster;
        in_range("cluster.replication", cluster.replication.into(), 1, 16)?;
        let members = cluster.founders.iter().cloned().map(|f| Member {
            id: NodeId(f.id),
            region: f.region,
            zone: f.zone,
            host: f.host.unwrap_or_else(|| host_of(&f.address).to_owned()),
            weight: f.weight,
            data: DataId::UNKNOWN,
            is_leaving: false,
            address: f.address,
        });
        let founders = Founders {
            name: cluster.name.clone(),
            members: members.collect(),
            partitioning: Partitioning::new(cluster.partition_bits)?,
        };
        founders.validate()?;
        self.storage.warn_of_ignored();
        let configs = (0..).zip(&nodes);
        let configs = configs.map(|(at, node)| self.node(at, *node, &nodes, &founders, folder));
        configs.collect()
    }

    /// Returns the configuration of a node, which is at this place in the list of nodes.
    fn node(
        &self,
        at: u64,
        id: NodeId,
        nodes: &[NodeId],
        founders: &Founders,
        folder: &Path,
    ) -> Result<Config, ConfigProblem> {
        let (storage, scrub) = self.storage.check(nodes.len() as u64)?;
        let (mut coordinator, replica) = self.values.check()?;
        coordinator.copy_rate = self.network.copy_rate;
        coordinator.min_background_rate = self.network.min_background_rate;
        let mut network = self.network.check(nodes.len())?;
        network.wan = self.wan.as_ref().map(WanSection::check).transpose()?;
        let own = founders.members.iter().find(|m| m.id == id);
        let own = own.map(|own| own.address.as_str());
        let listen = match self.listen {
            // The system chooses a port for each.
            Some(any) if any.port() == 0 => Some(any),
            Some(mut listen) => {
                let port = u64::from(listen.port()) + at;
                in_range("the port of the last node", port, 1, u16::MAX.into())?;
                listen.set_port(port as u16);
                Some(listen)
            }
            None => own.and_then(|own| loopback(own).or_else(|| usual_port(own))),
        };
        let listen = listen.ok_or_else(|| match own {
            Some(address) => ConfigProblem::Listen {
                address: address.to_owned(),
                port: address.rsplit(':').next().unwrap_or_default().to_owned(),
            },
            None => ConfigProblem::NoFounder(id),
        })?;
        let path =
            |path, field| Ok::<_, ConfigProblem>(folder.join(path_of(id, nodes, path, field)?));
        let config = Config {
            id,
            data: path(&self.data, "data")?,
            listen,
            founders: founders.clone(),
            moved: Vec::from_iter(
                self.cluster
                    .moved
                    .iter()
                    .map(|it| (NodeId(it.id), it.address.clone())),
            ),
            bootstrap: BootstrapSettings {
                is_forbidden: !self.cluster.bootstrap,
                config_folder: folder.to_owned(),
                ..BootstrapSettings::default()
            },
            replication: self.cluster.replication,
            tls: TlsSection {
                ca: folder.join(&self.tls.ca),
                cert: path(&self.tls.cert, "tls.cert")?,
                key: path(&self.tls.key, "tls.key")?,
            },
            public_tls: self
                .public_tls
                .as_ref()
                .map(|it| it.check(folder))
                .transpose()?,
            storage,
            scrub,
            network,
            http: self.http.clone().map(HttpSection::check).transpose()?,
            s3: self
                .s3
                .clone()
                .map(|it| it.check(self.http.as_ref()))
                .transpose()?,
            redis: self
                .redis
                .clone()
                .map(|it| it.check(self.http.as_ref()))
                .transpose()?,
            tracing: self.tracing.check()?,
            shutdown: Duration::from_millis(self.network.shutdown_millis),
            coordinator,
            replica,
            trust_clock_steps: self.trust_clock_steps,
            times: Times::default(),
        };
        config.check_ports()?;
        Ok(config)
    }
}
