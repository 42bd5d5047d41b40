//! `Settings`: how the nodes of a simulated cluster are set up.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_membership::Founders;
use dunlin_node_core::config::{Config, TlsSection, TransportSettings};
use dunlin_node_core::{CoordinatorConfig, ReplicaConfig, ScrubSettings};
use dunlin_protocol::{NodeId, Times, Version};
use dunlin_storage::Options;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) replicas: u8,
    pub(crate) storage: Options,
    pub(crate) coordinator: CoordinatorConfig,
    pub(crate) replica: ReplicaConfig,
    pub(crate) times: Times,
    /// The newest version that the machine's first binary knows.
    pub(crate) program: Version,
    /// Whether the file system copies on write. A full disk then refuses writes at once. Others
    /// still take what is allocated ahead of the log, which is more than most tests write.
    pub(crate) copies_on_write: bool,
}

impl Settings {
    /// Returns the settings of production, with files that suit a small disk in memory.
    pub(crate) fn usual(replicas: u8) -> Self {
        Self {
            replicas,
            storage: Options {
                segment_bytes: 4 << 20,
                pending_limit_bytes: 4 << 20,
                disk_reserve_bytes: 64 << 10,
                memtable_bytes: 1 << 20,
                table_bytes: 1 << 20,
                cache_bytes: 1 << 20,
                ..Options::default()
            },
            coordinator: CoordinatorConfig::default(),
            replica: ReplicaConfig::default(),
            times: Times::default(),
            program: Version::NEWEST,
            copies_on_write: true,
        }
    }

    /// Returns the configuration of a node. It names no files, because simulated nodes get
    /// everything from their environment.
    pub(crate) fn config(&self, node: usize, listen: SocketAddr, founders: Founders) -> Config {
        Config {
            moved: Vec::new(),
            trust_clock_steps: false,
            id: NodeId(node as u64),
            data: PathBuf::new(),
            listen,
            founders,
            bootstrap: Default::default(),
            replication: self.replicas,
            tls: TlsSection {
                ca: PathBuf::new(),
                cert: PathBuf::new(),
                key: PathBuf::new(),
            },
            storage: self.storage,
            scrub: ScrubSettings::default(),
            network: TransportSettings::default(),
            http: None,
            s3: None,
            public_tls: None,
            redis: None,
            tracing: Default::default(),
            shutdown: Duration::ZERO,
            coordinator: self.coordinator,
            replica: self.replica,
            times: self.times,
        }
    }
}
