//! `Layout`: the files of a dev cluster.
//!
//! | File | Content |
//! |---|---|
//! | `dev.toml` | the options with which the cluster was created |
//! | `context.toml` | the context for clients |
//! | `.dunlin-chaos/` | with `--chaos`, the URL of the fault API and the counters of faults |
//! | `ca.pem`, `ca-key.pem` | the cluster's certificate authority |
//! | `client.pem`, `client-key.pem` | the certificate of clients |
//! | `n1/config.toml`, `cert.pem`, `key.pem` | a node's configuration and certificate |
//! | `n1/data/` | a node's data directory |
//! | `n1/log`, `n1/pid` | a node's log, and its process id while it runs |
//! | `n4/node.toml` | the configuration of a node that joined later |

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use dunlin_client::Context;
use dunlin_durable::{Kind, create_folders};
use dunlin_node::config::{
    ClusterSection, ConfigFile, FounderSection, HttpSection, Ids, NetworkSection, StorageSection,
    TlsSection, ValuesSection, WanSection, host_of, ip_of,
};
use dunlin_node::transport::LARGEST_MTU;
use dunlin_node::transport::tls::{ClusterCa, hosts_of};
use dunlin_protocol::forms::{read_pem, read_text};
use dunlin_protocol::{NodeId, Status};
use rand::Rng;
use rand::rngs::StdRng;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::certificates::{authority, certify};
use super::front_ends::FrontEnds;
use super::joined::joined;
use super::ports::{self, Ports, Probe, Reservation};
use super::wan;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Dev, MAX_NODES};

const NODES: u8 = 3;
/// 256 partitions: few enough to look at.
const PARTITION_BITS: u8 = 8;
const REPLICATION: u8 = 3;
const WEIGHT: u16 = 256;

/// The files of a dev cluster, ready for its start.
#[derive(Debug)]
pub(super) struct Layout {
    /// The founders, and then the nodes that joined them.
    pub(super) nodes: Vec<Node>,
    pub(super) founders: usize,
    pub(super) context: PathBuf,
    pub(super) has_wan: bool,
    pub(super) front_ends: FrontEnds,
    _reservation: Reservation,
}

/// The files and the address of one node.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) address: String,
    pub(super) http: Option<SocketAddr>,
    pub(super) region: String,
    pub(super) zone: String,
    pub(super) folder: PathBuf,
    pub(super) config: PathBuf,
    pub(super) log: PathBuf,
    pub(super) pid: PathBuf,
}

/// The content of `dev.toml`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Begun {
    name: String,
    nodes: u8,
    port: u16,
    #[serde(default = "loopback")]
    address: IpAddr,
    #[serde(default)]
    regions: Vec<String>,
    #[serde(default)]
    zones: Vec<String>,
    /// Left out unless it was chosen, because earlier releases refuse a field that they lack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partition_bits: Option<u8>,
}

impl Layout {
    /// Creates the files of a new cluster, or updates those of an earlier run.
    pub(super) fn prepare(dev: &Dev, root: &Path, probe: Probe) -> Result<Self, Failure> {
        let (begun, reservation) = Begun::of(dev, root, probe)?;
        let mut nodes: Vec<_> = (1..=begun.nodes).map(|i| begun.node(i, root)).collect();
        wan::check(dev.wan, &nodes)?;
        let ca = authority(root)?;
        certify(
            &ca,
            &root.join("client.pem"),
            &root.join("client-key.pem"),
            || ca.issue_client("dunlin dev"),
        )?;
        let founders = nodes.iter().map(|node| FounderSection {
            id: node.id,
            address: node.address.clone(),
            region: node.region.clone(),
            zone: node.zone.clone(),
            host: None,
            weight: WEIGHT,
        });
        let cluster = ClusterSection {
            name: begun.name.clone(),
            partition_bits: begun.partition_bits.unwrap_or(PARTITION_BITS),
            replication: REPLICATION,
            bootstrap: true,
            founders: founders.collect(),
            moved: Vec::new(),
        };
        let first = SocketAddr::new(begun.address, begun.port);
        let front_ends = FrontEnds::choose(first, &nodes, dev.is_exposed, probe);
        let mut id = None;
        for node in &nodes {
            let config = node.prepare(&ca, &cluster, &front_ends, dev)?;
            let checked = config
                .check(&node.folder)
                .map_err(|e| Failure::new(Status::InvalidConfig, e.to_string()))?;
            id = Some(checked[0].founders.cluster());
        }
        for node in joined(root, begun.nodes, begun.address)? {
            wan::set(dev, &node.config)?;
            nodes.push(node);
        }
        let context = Context {
            cluster: id,
            ca: "ca.pem".to_owned(),
            cert: "client.pem".to_owned(),
            key: "client-key.pem".to_owned(),
            nodes: nodes.iter().map(|node| node.address.clone()).collect(),
            max_mtu: begun.address.is_loopback().then_some(LARGEST_MTU),
            http: nodes
                .iter()
                .filter_map(|node| Some(node.http?.to_string()))
                .collect(),
        };
        let file = root.join("context.toml");
        store_toml(&file, &context)?;
        // Written last, because it says that all other files exist.
        store_toml(&root.join("dev.toml"), &begun)?;
        Ok(Self {
            nodes,
            founders: begun.nodes.into(),
            context: file,
            has_wan: dev.wan.is_some(),
            front_ends,
            _reservation: reservation,
        })
    }

    /// Returns the nodes that have joined, also since the start.
    pub(super) fn joined(&self) -> Result<Vec<Node>, Failure> {
        let root = self.context.parent().unwrap_or(&self.context);
        let ip = ip_of(host_of(&self.nodes[0].address)).unwrap_or_else(loopback);
        joined(root, self.founders as u8, ip)
    }
}

impl Begun {
    /// Returns the options of the cluster in `root`, or those of a new one if there is none. Only
    /// the port and the address may change between runs.
    fn of(dev: &Dev, root: &Path, probe: Probe) -> Result<(Self, Reservation), Failure> {
        let file = root.join("dev.toml");
        let text = match File::open(&file).and_then(read_text) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Self::fresh(dev, probe);
            }
            Err(error) => return Err(cannot("read", &file, &error)),
        };
        let wrong = |what: String| {
            Failure::new(Status::InvalidConfig, format!("{}: {what}", file.display()))
        };
        let mut begun: Self =
            toml::from_str(&text).map_err(|e| wrong(e.to_string().trim_end().to_owned()))?;
        if begun.nodes == 0 || begun.nodes > MAX_NODES {
            return Err(wrong(format!("`nodes` must be between 1 and {MAX_NODES}")));
        }
        let other = |what: &str| {
            let message = format!(
                "{} has a cluster of {} nodes that was created with a different {what}: leave the option out, or pass another folder as --data",
                root.display(),
                begun.nodes
            );
            Err(Failure::usage(message))
        };
        if dev.nodes.is_some_and(|nodes| nodes != begun.nodes) {
            return other("--nodes");
        }
        let differ = |typed: &[String], kept: &[String]| {
            !typed.is_empty() && !typed.iter().eq(kept.iter().map(|name| name.trim()))
        };
        if differ(&dev.zones, &begun.zones) {
            return other("--zones");
        }
        if differ(&dev.regions, &begun.regions) {
            return other("--regions");
        }
        let bits = begun.partition_bits.unwrap_or(PARTITION_BITS);
        if dev.partition_bits.is_some_and(|typed| typed != bits) {
            return other("--partition-bits");
        }
        let ip = dev.address.unwrap_or(begun.address);
        let ports = Ports::new(probe, ip, begun.nodes, dev.is_exposed)?;
        let (port, reservation) = ports.choose(dev.port, begun.port)?;
        begun.port = port;
        begun.address = ip;
        let founders: Vec<Node> = (1..=begun.nodes).map(|i| begun.node(i, root)).collect();
        let is_taken = |node: &&Node| {
            founders
                .iter()
                .any(|founder| founder.address == node.address)
        };
        let joined = joined(root, begun.nodes, begun.address)?;
        if let Some(node) = joined.iter().find(is_taken) {
            let message = format!(
                "node {} of this cluster has the address {}: pass another --port",
                node.id, node.address
            );
            return Err(Failure::new(Status::AddressInUse, message));
        }
        let is_local =
            |node: &&Node| ip_of(host_of(&node.address)).is_some_and(|ip| ip.is_loopback());
        if !begun.address.is_loopback()
            && let Some(node) = joined.iter().find(is_local)
        {
            let message = format!(
                "other machines could not reach node {}, which joined at {}: let it leave first, and delete {}",
                node.id,
                node.address,
                node.folder.display()
            );
            return Err(Failure::usage(message));
        }
        ports.check(begun.port)?;
        Ok((begun, reservation))
    }

    fn fresh(dev: &Dev, probe: Probe) -> Result<(Self, Reservation), Failure> {
        let nodes = dev.nodes.unwrap_or(NODES);
        let address = dev.address.unwrap_or_else(loopback);
        let ports = Ports::new(probe, address, nodes, dev.is_exposed)?;
        let (port, reservation) = ports.choose(dev.port, ports::DEFAULT)?;
        ports.check(port)?;
        // The random name gives each dev cluster its own id, so that nodes of two clusters never
        // mix.
        let name = format!("dev-{:016x}", rand::make_rng::<StdRng>().next_u64());
        let begun = Self {
            name,
            nodes,
            port,
            address,
            regions: dev.regions.clone(),
            zones: dev.zones.clone(),
            partition_bits: dev.partition_bits,
        };
        Ok((begun, reservation))
    }

    fn node(&self, number: u8, root: &Path) -> Node {
        let at = usize::from(number - 1);
        let turn = |names: &[String]| names.get(at % names.len().max(1)).cloned();
        let folder = root.join(format!("n{number}"));
        let port = self.port + u16::from(number - 1);
        Node {
            id: number.into(),
            address: SocketAddr::new(self.address, port).to_string(),
            http: Some(SocketAddr::new(self.address, port + ports::HTTP_OFFSET)),
            region: turn(&self.regions).unwrap_or_default(),
            zone: turn(&self.zones).unwrap_or_else(|| format!("z{number}")),
            config: folder.join("config.toml"),
            log: folder.join("log"),
            pid: folder.join("pid"),
            folder,
        }
    }
}

impl Node {
    fn prepare(
        &self,
        ca: &ClusterCa,
        cluster: &ClusterSection,
        front_ends: &FrontEnds,
        dev: &Dev,
    ) -> Result<ConfigFile, Failure> {
        create_folders(&self.folder, 0o777).map_err(|e| cannot("create", &self.folder, &e))?;
        let listen: SocketAddr = self
            .address
            .parse()
            .map_err(|_| Failure::local(format!("{} is not an address", self.address)))?;
        let is_local = listen.ip().is_loopback();
        let hosts: Vec<String> = if is_local {
            Vec::new()
        } else {
            let name = dev.name.as_ref();
            let name = name.map(|name| name.trim_end_matches('.').to_owned());
            name.into_iter().chain([listen.ip().to_string()]).collect()
        };
        let (cert, key) = (self.folder.join("cert.pem"), self.folder.join("key.pem"));
        let is_named = |text: String| {
            hosts_of(&text).is_ok_and(|found| hosts.iter().all(|host| found.contains(host)))
        };
        if !File::open(&cert).and_then(read_pem).is_ok_and(is_named) {
            // Without the key, both are made again.
            remove(&key)?;
        }
        certify(ca, &cert, &key, || ca.issue_node(NodeId(self.id), &hosts))?;
        // A node that was killed leaves its pid file.
        remove(&self.pid)?;
        let mut network = NetworkSection::default();
        if is_local && dev.wan.is_none() {
            // Loopback carries large packets, and the links between regions do not.
            network.max_mtu = LARGEST_MTU;
        }
        let config = ConfigFile {
            id: Ids::One(self.id),
            data: "data".into(),
            listen: Some(listen),
            log_format: dev.log_format,
            trust_clock_steps: true,
            cluster: cluster.clone(),
            tls: TlsSection {
                ca: "../ca.pem".into(),
                cert: "cert.pem".into(),
                key: "key.pem".into(),
            },
            storage: StorageSection::default(),
            values: ValuesSection::default(),
            network,
            // If only this machine reaches it, a first `curl` should need nothing else.
            http: self.http.map(|address| HttpSection {
                tls: !is_local,
                open_to_everybody: is_local,
                ..HttpSection::new(address)
            }),
            s3: front_ends.s3_section(self.id),
            public_tls: None,
            redis: front_ends.redis_section(self.id, dev.redis_split),
            tracing: super::traces::section(dev.traces.as_ref(), Default::default()),
            wan: dev.wan.map(WanSection::from),
        };
        store_toml(&self.config, &config)?;
        Ok(config)
    }
}

pub(super) fn remove(file: &Path) -> Result<(), Failure> {
    match dunlin_durable::remove(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(cannot("remove", file, &error))
        }
        _ => Ok(()),
    }
}

fn loopback() -> IpAddr {
    Ipv4Addr::LOCALHOST.into()
}

pub(super) fn store(file: &Path, bytes: &[u8]) -> Result<(), Failure> {
    // A file that does not change needs no space on a full disk.
    if fs::read(file).is_ok_and(|found| found == bytes) {
        return Ok(());
    }
    dunlin_durable::write(file, bytes, Kind::Own(0o666)).map_err(|e| cannot("write", file, &e))
}

pub(super) fn store_toml<T: Serialize>(file: &Path, value: &T) -> Result<(), Failure> {
    let text = toml::to_string(value).map_err(|e| Failure::local(e.to_string()))?;
    store(file, text.as_bytes())
}

pub(super) fn cannot(what: &str, file: &Path, error: &io::Error) -> Failure {
    Failure::local(format!("cannot {what} {}: {error}", file.display()))
}

/// A lock on the folder of a cluster, held while the cluster runs.
#[derive(Debug)]
pub(super) struct Lock {
    _file: File,
}

impl Lock {
    pub(super) fn take(root: &Path) -> Result<Self, Failure> {
        let path = root.join("lock");
        let file = File::create(&path).map_err(|e| cannot("open", &path, &e))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self { _file: file }),
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let message = format!(
                    "another `dunlin dev` uses {}. {}",
                    root.display(),
                    Status::DataDirInUse.sentence()
                );
                Err(Failure::new(Status::DataDirInUse, message))
            }
            Err(error) => Err(cannot("lock", &path, &error.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_node::config::Config;

    use super::*;
    use crate::cli::syntax::command::Port;

    const FREE: Probe = |_, _| Ok(None);

    fn dev() -> Dev {
        let zones = vec!["a".to_owned(), "b".to_owned()];
        Dev {
            nodes: None,
            data: None,
            port: Some(Port::Auto),
            address: None,
            name: None,
            regions: Vec::new(),
            zones,
            partition_bits: None,
            wan: None,
            log_format: Default::default(),
            traces: None,
            redis_split: false,
            is_exposed: false,
            has_chaos: false,
        }
    }

    #[test]
    fn a_second_run_continues_with_the_first_ones_files() {
        let root = tempfile::tempdir().expect("a folder");
        let first = Layout::prepare(&dev(), root.path(), FREE).expect("made");
        assert_eq!(
            first
                .nodes
                .iter()
                .map(|n| n.zone.as_str())
                .collect::<Vec<_>>(),
            ["a", "b", "a"]
        );
        let read = |name: &str| fs::read_to_string(root.path().join(name)).expect(name);
        let (ca, cert, context) = (read("ca.pem"), read("n2/cert.pem"), read("context.toml"));
        let loaded = Config::load(&first.nodes[2].config, None).expect("usable");
        let loaded = &loaded[0];
        assert_eq!(
            (loaded.id, loaded.founders.partitioning.count()),
            (NodeId(3), 256)
        );
        assert_eq!(
            Context::load(&first.context).expect("usable").cluster,
            Some(loaded.founders.cluster())
        );

        let again = Dev {
            zones: Vec::new(),
            port: None,
            ..dev()
        };
        let second = Layout::prepare(&again, root.path(), FREE).expect("made");
        assert_eq!(
            (read("ca.pem"), read("n2/cert.pem"), read("context.toml")),
            (ca, cert, context)
        );
        assert_eq!(second.nodes[1].address, first.nodes[1].address);

        // With another port, only the addresses change.
        let moved = Layout::prepare(
            &Dev {
                port: Some(Port::From(9_000)),
                ..again
            },
            root.path(),
            FREE,
        );
        assert_ne!(
            moved.expect("made").nodes[1].address,
            first.nodes[1].address
        );
        assert_eq!(
            Context::load(&first.context).expect("usable").cluster,
            Some(loaded.founders.cluster())
        );
    }

    #[test]
    fn what_a_cluster_was_begun_with_stays() {
        let root = tempfile::tempdir().expect("a folder");
        Layout::prepare(&dev(), root.path(), FREE).expect("made");
        for other in [
            Dev {
                nodes: Some(5),
                ..dev()
            },
            Dev {
                zones: vec!["c".to_owned()],
                ..dev()
            },
            Dev {
                partition_bits: Some(12),
                ..dev()
            },
            Dev {
                regions: vec!["eu".to_owned()],
                ..dev()
            },
        ] {
            assert_eq!(
                Layout::prepare(&other, root.path(), FREE)
                    .expect_err("refused")
                    .status,
                Status::InvalidArgument
            );
        }
        fs::write(root.path().join("dev.toml"), "nodes = 0").expect("written");
        assert_eq!(
            Layout::prepare(&dev(), root.path(), FREE)
                .expect_err("refused")
                .status,
            Status::InvalidConfig
        );
    }

    #[test]
    fn a_folder_has_one_cluster_at_a_time_and_its_keys_are_secret() {
        use std::os::unix::fs::PermissionsExt;
        let root = tempfile::tempdir().expect("a folder");
        let lock = Lock::take(root.path()).expect("free");
        assert_eq!(
            Lock::take(root.path()).expect_err("taken").status,
            Status::DataDirInUse
        );
        drop(lock);
        Lock::take(root.path()).expect("free again");
        Layout::prepare(&dev(), root.path(), FREE).expect("made");
        for key in ["ca-key.pem", "client-key.pem", "n1/key.pem"] {
            let mode = fs::metadata(root.path().join(key))
                .expect("there")
                .permissions()
                .mode();
            assert_eq!(mode & 0o077, 0, "{key}");
        }
    }
}
