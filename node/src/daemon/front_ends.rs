//! The front ends of the process, each of which runs on its own thread.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dunlin_client::Doors;
use dunlin_front::{Cluster, Listener, Settings};
use dunlin_protocol::NodeId;

use super::nodes::Running;
use super::settings::Shared;
use super::{DaemonError, metrics, own};
use crate::config::{FrontEnd, HttpSection};

/// Starts the front ends. They reach the nodes of this process through their `doors`, and show
/// other nodes the certificate of the first running one. `nodes` includes those that start later.
pub(super) fn start(
    listeners: &[(FrontEnd, HttpSection)],
    running: &Running,
    nodes: &[(NodeId, SocketAddr)],
    doors: Doors,
    metrics: metrics::Reader,
    shared: &Shared,
) -> Result<Vec<Listener>, DaemonError> {
    if listeners.is_empty() {
        return Ok(Vec::new());
    }
    let carries_traces = running.all().iter().any(|node| node.spans.is_some());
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
    let is_inspected = carries_traces || first.config.tracing.tracer.shows_keys;
    let cluster = cluster.with_auto_batching(!is_inspected).with_doors(doors);
    let cluster = cluster.with_public_tls(shared.public.as_ref().map(|it| it.tls.clone()));
    let cluster = cluster.with_revoked(shared.revoked.clone());
    listeners
        .iter()
        .map(|(front_end, section)| {
            listen(*front_end, section, shared, cluster.clone(), carries_traces)
        })
        .collect()
}

fn listen(
    front_end: FrontEnd,
    section: &HttpSection,
    shared: &Shared,
    cluster: Cluster,
    carries_traces: bool,
) -> Result<Listener, DaemonError> {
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
        carries_traces,
        memory: section.memory_bytes,
        stall_timeout: Duration::from_millis(section.stall_timeout_millis),
        idle_timeout: Duration::from_millis(section.idle_timeout_millis),
        ..Settings::new(section.listen)
    };
    let started = match front_end {
        FrontEnd::Http => dunlin_http::Server::start(settings, cluster).map(Listener::from),
        FrontEnd::Redis => dunlin_redis::start_live(settings, &shared.redis, cluster),
        FrontEnd::S3 => dunlin_s3::start_live(settings, &shared.s3, cluster),
        _ => unreachable!("the core has the version of this crate, and no other front end"),
    };
    let listener =
        started.map_err(|source| DaemonError::listen(front_end, section.listen, source))?;
    tracing::info!(address = %listener.local_addr(), "serving {}", front_end.name());
    Ok(listener)
}
