//! The settings of connections: as written in the file, and as the transport uses them.

use std::time::Duration;

use dunlin_protocol::Version;
use dunlin_protocol::forms::field;
use serde::{Deserialize, Serialize};

use super::{ConfigProblem, Wan, in_range, machine_memory};
use crate::core::CoordinatorConfig;

/// Maximum of [`TransportSettings::max_mtu`].
///
/// Segmentation offload sends ten packets at once, and the kernel refuses batches above 64 KiB.
/// quinn-udp does not report that, so a connection with a larger MTU would stall for ever.
pub const LARGEST_MTU: u16 = 6_500;

/// UDP payload that fits Ethernet and most tunnels.
pub const ETHERNET_MTU: u16 = 1_452;

/// Settings of the transport. The defaults suit a LAN and most WANs.
#[derive(Clone, Debug)]
pub struct TransportSettings {
    /// A connection is lost after this time without a packet.
    pub idle_timeout: Duration,
    /// Longest time between two packets to a peer. Must be below half of `idle_timeout`.
    pub keep_alive: Duration,
    /// Largest UDP payload to try, 1,200 to [`LARGEST_MTU`]. More than [`ETHERNET_MTU`] only helps
    /// on loopback.
    pub max_mtu: u16,
    /// Timeout of the first attempts to connect to a peer. Later attempts, and all attempts to
    /// another region, wait twice as long.
    pub connect_attempt: Duration,
    /// Maximum number of client connections. A new one replaces an idle one, or is refused.
    pub max_clients: usize,
    /// Maximum number of client connections from one address, or from one /64 network of IPv6.
    pub max_clients_per_address: usize,
    /// Maximum number of handshakes under way. Half of them may come from one address. More wait.
    pub max_handshakes: usize,
    /// Memory in bytes for the requests, replies and QUIC buffers of all clients. One address gets
    /// at most half.
    pub client_memory: usize,
    /// Memory in bytes for the requests and replies of one connection.
    pub connection_memory: usize,
    /// A client loses its connection if it takes longer than this to send a frame, or to read
    /// anything of its replies.
    pub patience: Duration,
    /// Seed of quinn's random generator. Only for simulations.
    pub rng_seed: Option<[u8; 32]>,
    /// The newest version that the node knows. Only simulations lower it, to play older programs.
    pub newest_version: Version,
    /// The distances between regions that the node emulates, if any.
    pub wan: Option<Wan>,
}

impl Default for TransportSettings {
    fn default() -> Self {
        Self {
            idle_timeout: Duration::from_secs(3),
            keep_alive: Duration::from_secs(1),
            max_mtu: ETHERNET_MTU,
            connect_attempt: Duration::from_millis(500),
            max_clients: 4_096,
            max_clients_per_address: 2_048,
            max_handshakes: 512,
            client_memory: 1 << 30,
            connection_memory: 32 << 20,
            patience: Duration::from_secs(30),
            rng_seed: None,
            newest_version: Version::NEWEST,
            wan: None,
        }
    }
}

/// QUIC connections to peers and to clients of the native protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NetworkSection {
    /// A connection is closed after this time without a packet, 500 to 60,000. Default: 3,000.
    #[serde(deserialize_with = "field::millis")]
    pub idle_timeout_millis: u64,
    /// Keep-alive interval between peers, from 50 to below half of `idle_timeout_millis`. Default:
    /// 1,000.
    #[serde(deserialize_with = "field::millis")]
    pub keep_alive_millis: u64,
    /// Timeout of the first attempts to connect to a peer, 50 to 10,000. Later attempts, and all
    /// attempts to another region, wait twice as long. That must be well above the round trip.
    /// Default: 500.
    #[serde(deserialize_with = "field::millis")]
    pub connect_attempt_millis: u64,
    /// Largest UDP payload in bytes, 1,200 to 6,500. Use more than 1,452 only if the whole path can
    /// carry it, as loopback can. Default: 1,452.
    #[serde(deserialize_with = "field::size::<_, u16, _>")]
    pub max_mtu: u16,
    /// Maximum number of client connections, from 1. At the limit, a new connection evicts an idle
    /// one. Default: 4,096.
    #[serde(deserialize_with = "field::integer::<_, usize, _>")]
    pub max_clients: usize,
    /// Maximum number of client connections from one address with the same certificate name,
    /// from 1. Raise it if all clients come through one gateway. Default: 2,048.
    #[serde(deserialize_with = "field::integer::<_, usize, _>")]
    pub max_clients_per_address: usize,
    /// Memory for the requests, replies and connections of all clients, from 64 MiB. Those with
    /// the same address and certificate name get at most half. The nodes of a file share it
    /// equally, but each has at least 64 MiB. Default: a quarter of the machine's or container's
    /// memory, and at most 1 GiB for each node.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "field::size::<_, usize, _>"
    )]
    pub client_memory_bytes: Option<usize>,
    /// Memory for the requests and replies of one connection, 16 MiB to 1 TiB. A node uses at most
    /// a quarter of its share of `client_memory_bytes`. Default: 32 MiB.
    #[serde(deserialize_with = "field::size::<_, usize, _>")]
    pub connection_memory_bytes: usize,
    /// A client is disconnected if it takes longer than this to send a message, or to read any of
    /// its replies, 1,000 to 600,000. Default: 30,000.
    #[serde(deserialize_with = "field::millis")]
    pub stall_timeout_millis: u64,
    /// Grace period for in-flight requests at shutdown, at most 60,000. Default: 2,000.
    #[serde(deserialize_with = "field::millis")]
    pub shutdown_millis: u64,
    /// Throughput limit for rebalancing, catch-up and tombstone collection, in bytes per second,
    /// from 65,536. Keys cost up to 2,000 extra bytes each for their CPU time. Default: 0, which
    /// leaves the rate to the scheduler, or means 32,000,000 before cluster version 3.
    #[serde(deserialize_with = "field::rate", skip_serializing_if = "is_zero")]
    pub copy_rate: u64,
    /// Throughput that background work keeps even if it delays clients, in bytes per second, from
    /// 65,536. A lower `copy_rate` takes precedence. Default: 4,000,000.
    #[serde(
        deserialize_with = "field::rate",
        skip_serializing_if = "is_default_floor"
    )]
    pub min_background_rate: u64,
}

/// Earlier releases refuse the setting.
fn is_default_floor(rate: &u64) -> bool {
    *rate == CoordinatorConfig::default().min_background_rate
}

/// Earlier releases refuse a `copy_rate` of 0.
fn is_zero(rate: &u64) -> bool {
    *rate == 0
}

impl Default for NetworkSection {
    fn default() -> Self {
        let settings = TransportSettings::default();
        let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
        Self {
            idle_timeout_millis: millis(settings.idle_timeout),
            keep_alive_millis: millis(settings.keep_alive),
            connect_attempt_millis: millis(settings.connect_attempt),
            max_mtu: ETHERNET_MTU,
            max_clients: settings.max_clients,
            max_clients_per_address: settings.max_clients_per_address,
            client_memory_bytes: None,
            connection_memory_bytes: settings.connection_memory,
            stall_timeout_millis: millis(settings.patience),
            shutdown_millis: 2_000,
            copy_rate: CoordinatorConfig::default().copy_rate,
            min_background_rate: CoordinatorConfig::default().min_background_rate,
        }
    }
}

impl NetworkSection {
    /// Returns the settings of each of `nodes` nodes.
    pub(super) fn check(&self, nodes: usize) -> Result<TransportSettings, ConfigProblem> {
        in_range(
            "network.idle_timeout_millis",
            self.idle_timeout_millis,
            500,
            60_000,
        )?;
        in_range(
            "network.keep_alive_millis",
            self.keep_alive_millis,
            50,
            self.idle_timeout_millis / 2 - 1,
        )?;
        in_range(
            "network.connect_attempt_millis",
            self.connect_attempt_millis,
            50,
            10_000,
        )?;
        in_range(
            "network.max_mtu",
            self.max_mtu.into(),
            1_200,
            LARGEST_MTU.into(),
        )?;
        in_range("network.max_clients", self.max_clients as u64, 1, 1 << 20)?;
        in_range(
            "network.max_clients_per_address",
            self.max_clients_per_address as u64,
            1,
            1 << 20,
        )?;
        let usual = TransportSettings::default().client_memory;
        let least = 64 << 20;
        let fitting = || {
            let quarter = machine_memory().unwrap_or(u64::MAX) / 4;
            quarter.clamp(least as u64, (usual * nodes) as u64) as usize
        };
        let all = self.client_memory_bytes.unwrap_or_else(fitting);
        in_range(
            "network.client_memory_bytes",
            all as u64,
            least as u64,
            1 << 40,
        )?;
        in_range(
            "network.connection_memory_bytes",
            self.connection_memory_bytes as u64,
            16 << 20,
            1 << 40,
        )?;
        let client_memory = (all / nodes).max(least);
        in_range(
            "network.stall_timeout_millis",
            self.stall_timeout_millis,
            1_000,
            600_000,
        )?;
        in_range("network.shutdown_millis", self.shutdown_millis, 0, 60_000)?;
        in_range(
            "network.min_background_rate",
            self.min_background_rate,
            64 << 10,
            1 << 40,
        )?;
        if self.copy_rate != 0 {
            in_range("network.copy_rate", self.copy_rate, 64 << 10, 1 << 40)?;
        }
        Ok(TransportSettings {
            idle_timeout: Duration::from_millis(self.idle_timeout_millis),
            keep_alive: Duration::from_millis(self.keep_alive_millis),
            connect_attempt: Duration::from_millis(self.connect_attempt_millis),
            max_mtu: self.max_mtu,
            max_clients: self.max_clients,
            max_clients_per_address: self.max_clients_per_address,
            client_memory,
            connection_memory: self.connection_memory_bytes.min(client_memory / 4),
            patience: Duration::from_millis(self.stall_timeout_millis),
            ..TransportSettings::default()
        })
    }
}
