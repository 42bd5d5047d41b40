//! The settings of the HTTP interface.

use std::net::SocketAddr;

use dunlin_protocol::forms::field;
use serde::{Deserialize, Serialize};

use super::{ConfigProblem, in_range, machine_memory};

const MAX_DEFAULT_MEMORY: u64 = 256 << 20;

/// The HTTP interface. Without this section, the node serves no HTTP.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpSection {
    /// IP address or name, and TCP port to listen on. `[::]` means all addresses of the machine.
    #[serde(deserialize_with = "super::address::read_listen")]
    pub listen: SocketAddr,
    /// Whether to serve HTTPS, using the certificate in `[tls]`. Without TLS, anyone on the network
    /// path can read values and tokens. Default: true.
    #[serde(default = "default_tls", deserialize_with = "field::boolean")]
    pub tls: bool,
    /// Whether to disable authentication, so that anyone who can connect may read and write all
    /// keys. Otherwise, clients need a token or a certificate. Default: false.
    #[serde(default, deserialize_with = "field::boolean")]
    pub open_to_everybody: bool,
    /// Maximum number of connections, from 1. Default: 1,024.
    #[serde(
        default = "default_connections",
        deserialize_with = "field::integer::<_, usize, _>"
    )]
    pub max_connections: usize,
    /// Maximum number of connections from one address, from 1. Each token or certificate there has
    /// this limit to itself, but cannot take all of `max_connections`. Default: 512.
    #[serde(
        default = "default_connections_per_address",
        deserialize_with = "field::integer::<_, usize, _>"
    )]
    pub max_connections_per_address: usize,
    /// Maximum number of watches, from 1. Connections with a watch do not count toward the
    /// connection limits. A client gets the same share of watches as of `memory_bytes`. Default:
    /// 2,048.
    #[serde(
        default = "default_watches",
        deserialize_with = "field::integer::<_, usize, _>",
        skip_serializing_if = "is_default_watches"
    )]
    pub max_watches: usize,
    /// Memory for the values of all requests in flight, from 16 MiB. A quarter is reserved for
    /// requests that need at most 256 KiB. A token or certificate gets up to three quarters of
    /// what the others leave. Without one, an address gets up to half, or its share of the
    /// connections if that is more. Default: a sixteenth of the machine's or container's memory,
    /// from 64 to 256 MiB.
    #[serde(
        default = "default_memory_bytes",
        deserialize_with = "field::size::<_, usize, _>",
        skip_serializing_if = "is_default_memory"
    )]
    pub memory_bytes: usize,
    /// Timeout for each of these steps of a client, 1,000 to 600,000: the TLS handshake, sending
    /// the first request, and sending or reading the next 64 KiB. A slower client is disconnected.
    /// Default: 30,000.
    #[serde(
        default = "default_stall_timeout_millis",
        deserialize_with = "field::millis"
    )]
    pub stall_timeout_millis: u64,
    /// Keep-alive timeout between requests, 1,000 to 86,400,000. Set it above the idle timeout of
    /// any proxy in front of the node. Default: 620,000.
    #[serde(
        default = "default_idle_timeout_millis",
        deserialize_with = "field::millis",
        skip_serializing_if = "is_default_idle_timeout"
    )]
    pub idle_timeout_millis: u64,
}

fn default_tls() -> bool {
    true
}

fn default_connections() -> usize {
    1_024
}

fn default_connections_per_address() -> usize {
    512
}

fn default_watches() -> usize {
    2_048
}

fn default_memory_bytes() -> usize {
    (machine_memory().unwrap_or(u64::MAX) / 16).clamp(64 << 20, MAX_DEFAULT_MEMORY) as usize
}

fn default_stall_timeout_millis() -> u64 {
    30_000
}

fn default_idle_timeout_millis() -> u64 {
    620_000
}

/// Files that `dunlin` writes leave the default out, so that older releases can read them.
fn is_default_idle_timeout(millis: &u64) -> bool {
    *millis == default_idle_timeout_millis()
}

/// The service may run with less memory than the command that writes its file.
pub(super) fn is_default_memory(bytes: &usize) -> bool {
    *bytes == default_memory_bytes()
}

fn is_default_watches(watches: &usize) -> bool {
    *watches == default_watches()
}

impl HttpSection {
    /// Returns the section of an interface with the default limits.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            tls: default_tls(),
            open_to_everybody: false,
            max_connections: default_connections(),
            max_connections_per_address: default_connections_per_address(),
            max_watches: default_watches(),
            memory_bytes: default_memory_bytes(),
            stall_timeout_millis: default_stall_timeout_millis(),
            idle_timeout_millis: default_idle_timeout_millis(),
        }
    }

    pub(super) fn check(self) -> Result<Self, ConfigProblem> {
        super::listener::check_limits!("http", &self);
        in_range("http.max_watches", self.max_watches as u64, 1, 1 << 20)?;
        Ok(self)
    }
}
