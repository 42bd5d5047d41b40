//! The HTTP interface of the process, which runs on a thread of its own.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dunlin_client::Doors;
use dunlin_http::{Cluster, Server, Settings};
use dunlin_protocol::NodeId;

use super::nodes::Running;
use super::{DaemonError, metrics, own};
use crate::config::HttpSection;

/// Starts the interface. It reaches the nodes of this process through their `doors`. To other nodes
/// it presents the certificate of the first one that runs. The others may run later. `nodes` are
/// all of them, with the addresses that the configuration names.
pub(super) fn start(
    section: &HttpSection,
    running: &Running,
    nodes: &[(NodeId, SocketAddr)],
    doors: Doors,
    metrics: metrics::Reader,
) -> Result<Server, DaemonError> {
    if section.open_to_everybody && !section.listen.ip().is_loopback() {
        tracing::warn!(
            "everybody who reaches {} can read and change all keys: `open_to_everybody` is set",
            section.listen
        );
    }
    let settings = Settings {
        tls: section.tls,
        is_open: section.open_to_everybody,
        max_connections: section.max_connections,
        max_connections_per_address: section.max_connections_per_address,
        max_watches: section.max_watches,
        carries_traces: running.all().iter().any(|node| node.spans.is_some()),
        memory: section.memory_bytes,
        stall_timeout: Duration::from_millis(section.stall_timeout_millis),
        idle_timeout: Duration::from_millis(section.idle_timeout_millis),
        ..Settings::new(section.listen)
    };
    let first = running.all().into_iter().next();
    let first = first.ok_or_else(|| DaemonError::local("no node runs"))?;
    let options = own::options(&first.config, first.cluster, first.address);
    let mut options =
        options.map_err(|e| DaemonError::Local(format!("cannot read the certificates: {e}")))?;
    let others = nodes.iter().filter(|(node, _)| *node != first.config.id);
    let others = others.map(|(_, address)| own::reachable(*address).to_string());
    options.contact_points.extend(others);
    let ids = nodes.iter().map(|(node, _)| *node).collect();
    let certified = running.clone();
    let credentials = move || match certified.all().first() {
        Some(node) => own::read(&node.config.tls),
        None => Err(io::Error::other("no node runs")),
    };
    let cluster =
        Cluster::new(ids, options, credentials).with_metrics(move || metrics.clone().read());
    let watched = running.clone();
    let cluster = cluster.with_liveness(move || watched.check_liveness());
    // A batch has one span and one line in the log of slow requests, and neither names a key.
    let is_inspected = settings.carries_traces || first.config.tracing.tracer.shows_keys;
    let cluster = cluster.with_auto_batching(!is_inspected);
    let address = section.listen;
    Server::start(settings, cluster.with_doors(doors))
        .map_err(|source| DaemonError::Http { address, source })
}
