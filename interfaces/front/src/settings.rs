//! `Settings`: where the interface listens, and its limits.

use std::net::SocketAddr;
use std::time::Duration;

/// The address and the limits of a front end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// IP address and TCP port to listen on. Port 0 picks a free one.
    pub listen: SocketAddr,
    /// Whether clients connect with TLS. The interface shows the certificate with which it connects
    /// to its cluster.
    pub tls: bool,
    /// Whether everybody is a cluster admin. Otherwise, a client needs a token or a certificate.
    pub is_open: bool,
    /// Maximum number of connections. A further one takes the place of one that is idle. If all are
    /// busy, it is told to come back later.
    pub max_connections: usize,
    /// Maximum number of connections from one address, or from one /64 network of IPv6. Each token
    /// or certificate there has this limit to itself.
    pub max_connections_per_address: usize,
    /// Maximum number of watches. A connection that has one does not count as a connection. A
    /// client gets the same share as of the memory.
    pub max_watches: usize,
    /// Memory in bytes for the values of all requests in flight. Further requests wait for a
    /// moment, and are then refused. A quarter is for requests that need at most 256 KiB. A token
    /// or certificate gets up to three quarters of what the others leave. Without one, an address
    /// gets up to half, or its share of the connections if that is more.
    pub memory: usize,
    /// A client loses its connection if it takes longer than this to agree on TLS, to send its
    /// first request, to send the next 64 KiB of a value, or to read as much of a response.
    pub stall_timeout: Duration,
    /// How long a connection stays open between two requests. The default is longer than proxies
    /// and load balancers keep their connections.
    pub idle_timeout: Duration,
    /// Longest time limit that a request can ask for.
    pub longest_timeout: Duration,
    /// Whether the header `traceparent` is passed on to the nodes.
    pub carries_traces: bool,
}

impl Settings {
    /// Returns the default limits for an address.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            tls: true,
            is_open: false,
            max_connections: 1_024,
            max_connections_per_address: 512,
            max_watches: 2_048,
            memory: 256 << 20,
            stall_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(620),
            longest_timeout: Duration::from_secs(60),
            carries_traces: false,
        }
    }
}
