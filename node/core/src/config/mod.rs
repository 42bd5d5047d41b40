//! The configuration of `dunlin serve`.
//!
//! [`ConfigFile`] is the configuration as it is written in TOML. [`Config`] is what the node uses,
//! after all checks. This module opens no file except the configuration itself, and resolves only
//! the names that the node listens on.

mod address;
mod bootstrap;
mod error;
mod file;
mod http;
mod ids;
mod listener;
mod log;
mod memory;
mod network;
mod public_tls;
mod redis;
mod s3;
mod storage;
#[cfg(all(test, feature = "daemon"))]
mod tests;
#[cfg(feature = "daemon")]
mod text;
mod tracing;
mod values;
mod wan;

#[doc(hidden)]
pub use self::tracing::TRACES_PATH;
pub use self::tracing::{Tracing, TracingSection, traces_url};
pub use address::{check_public_address, host_of, ip_of, listen_address, wildcard_for};
pub use bootstrap::BootstrapSettings;
pub use error::{ConfigError, ConfigProblem};
pub use file::{ClusterSection, ConfigFile, FounderSection, MovedSection, TlsSection};
pub use http::HttpSection;
pub use ids::Ids;
pub use listener::FrontEnd;
pub use log::LogFormat;
pub use memory::{available_memory, machine_memory};
pub use network::{ETHERNET_MTU, LARGEST_MTU, NetworkSection, TransportSettings};
pub use public_tls::PublicTlsSection;
pub use redis::{CrossKey, RedisSection};
pub use s3::S3Section;
pub use storage::{ScrubPeriod, ScrubSettings, StorageSection, SyncSection};
pub use values::ValuesSection;
pub use wan::{Loss, RoundTrips, Wan, WanSection};

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_membership::Founders;
use dunlin_protocol::{NodeId, Times};
use dunlin_storage::Options;

pub use crate::core::{BLOCK_KEY_BYTES, LISTED_KEY_BYTES};
use crate::core::{CoordinatorConfig, ReplicaConfig};
use address::loopback;
use error::in_range;

/// The checked configuration of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's id.
    pub id: NodeId,
    /// The data directory.
    pub data: PathBuf,
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The founders of the cluster. This node is one of them, or joined later.
    pub founders: Founders,
    /// New addresses of other members.
    pub moved: Vec<(NodeId, String)>,
    /// What a founder does with an empty data directory.
    pub bootstrap: BootstrapSettings,
    /// Replicas of each key.
    pub replication: u8,
    /// The files of the certificates.
    pub tls: TlsSection,
    /// The public certificate of the front ends, if there is one.
    pub public_tls: Option<PublicTlsSection>,
    /// Settings of the storage engine.
    pub storage: Options,
    /// Pace of the scrubber.
    pub scrub: ScrubSettings,
    /// Settings of the connections.
    pub network: TransportSettings,
    /// The HTTP interface, if there is one. The nodes of a process share it. Only the program
    /// `dunlin` serves it.
    pub http: Option<HttpSection>,
    /// The S3 interface, likewise.
    pub s3: Option<S3Section>,
    /// The Redis interface, likewise.
    pub redis: Option<RedisSection>,
    /// Traces, and the log of slow requests.
    pub tracing: Tracing,
    /// How long a stopping node waits for requests that are under way.
    pub shutdown: Duration,
    /// Whether every step of the machine's clock is accepted at once.
    pub trust_clock_steps: bool,
    /// Limits of what the node does for clients. Only simulations change them.
    pub coordinator: CoordinatorConfig,
    /// Limits of what the node does for coordinators. Only simulations change them.
    pub replica: ReplicaConfig,
    /// The durations of the protocol, which all nodes and clients share. Only simulations change
    /// them.
    pub times: Times,
}

impl Config {
    /// Returns the node's public address if nobody can reach it there, because the node listens on
    /// loopback only, or only on the other family of addresses.
    pub fn unreachable_address(&self) -> Option<&str> {
        let own = self
            .founders
            .members
            .iter()
            .find(|member| member.id == self.id)?;
        let listen = self.listen.ip();
        let hears_both = listen.is_ipv6() && listen.is_unspecified();
        let public = ip_of(host_of(&own.address));
        let is_other_family =
            !hears_both && public.is_some_and(|ip| ip.is_ipv6() != listen.is_ipv6());
        let is_hidden = listen.is_loopback() && loopback(&own.address).is_none();
        (is_hidden || is_other_family).then_some(&own.address)
    }
}
