//! How the binary connects to its own node, with the node's certificate.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use dunlin_client::{Credentials, Options};
use dunlin_protocol::ClusterId;
use dunlin_protocol::forms::read_pem;

use crate::config::{Config, TlsSection};
use crate::transport::tls::fitting_key;

/// Returns the options with which a client reaches the cluster through this node, which listens on
/// `address`.
pub(super) fn options(
    config: &Config,
    cluster: ClusterId,
    address: SocketAddr,
) -> io::Result<Options> {
    Ok(Options {
        cluster: Some(cluster),
        max_mtu: config.network.max_mtu,
        ..Options::new([reachable(address).to_string()], read(&config.tls)?)
    })
}

/// Reads the node's certificates.
pub(super) fn read(tls: &TlsSection) -> io::Result<Credentials> {
    let cert_pem = File::open(&tls.cert).and_then(read_pem)?;
    Ok(Credentials {
        ca_pem: File::open(&tls.ca).and_then(read_pem)?,
        key_pem: fitting_key(&cert_pem, &File::open(&tls.key).and_then(read_pem)?),
        cert_pem,
    })
}

/// Returns an address at which this machine reaches a node that listens on `address`.
pub(super) fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        // `::` includes IPv4, and some containers have no `::1`.
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    address
}
