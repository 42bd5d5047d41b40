//! Runs one node on the present thread.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::Door;
use dunlin_protocol::Rights;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::nodes::{Node, Running};
use super::settings::cluster::Follower;
use super::settings::{Shared, certificates};
use super::traces::SpanQueue;
use super::{DaemonError, Harness, Reloader, backups, cache, joining, marker, renewal};
use crate::config::Config;
use crate::{Environment, Server, follow_certificates};

/// How often the node looks whether its certificate has to be renewed.
const RENEWAL_PERIOD: Duration = Duration::from_secs(600);
/// Longest time for which a founder waits for a call before it bootstraps.
const MAX_BOOTSTRAP_DELAY: Duration = Duration::from_secs(10);

/// What connects a node to the others of its process.
pub(super) struct Orders {
    /// The configuration file.
    pub(super) file: PathBuf,
    /// Takes its spans, if the process exports traces.
    pub(super) spans: Option<SpanQueue>,
    /// Where the node is listed while it runs.
    pub(super) running: Running,
    /// Told once the node runs.
    pub(super) opened: mpsc::UnboundedSender<()>,
    /// Becomes `true` when the node has to stop.
    pub(super) stopping: watch::Receiver<bool>,
    /// Says when to look at the certificates at once.
    pub(super) reloader: Reloader,
    /// Where the HTTP interface reaches the node.
    pub(super) door: Door,
    pub(super) harness: Option<Arc<dyn Harness>>,
    pub(super) shared: Arc<Shared>,
}

/// Runs a node until it is told to stop, or stops for a reason of its own.
pub(super) fn run(config: Config, orders: Orders) -> Result<(), DaemonError> {
    // The threads of all nodes write to the same log.
    let _span = tracing::error_span!("node", id = %config.id).entered();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| DaemonError::Local(format!("cannot start: {e}")))?;
    let tasks = tokio::task::LocalSet::new();
    // The future that a `LocalSet` blocks on is polled whenever any of its tasks is woken.
    let served = tasks.block_on(&runtime, tasks.spawn_local(serve(config, orders)));
    let served = served.unwrap_or_else(|join| std::panic::resume_unwind(join.into_panic()));
    drop(tasks);
    runtime.shutdown_background();
    served
}

async fn serve(mut config: Config, orders: Orders) -> Result<(), DaemonError> {
    let Orders {
        file,
        spans,
        running,
        opened,
        mut stopping,
        reloader,
        door,
        harness,
        shared,
    } = orders;
    let (mut reading, mut renewing) = (reloader.0.subscribe(), reloader.0.subscribe());
    let outdated = marker::check_empty(&config)?;
    if !config.bootstrap.is_dev {
        // Peers notice a restart at their next keep-alive, or have been dialling all along.
        let network = &config.network;
        config.bootstrap.delay =
            (network.keep_alive + network.connect_attempt * 2).min(MAX_BOOTSTRAP_DELAY);
    }
    // The socket needs the runtime, so the server is opened inside it.
    let mut environment = Environment::of_machine(&config)?;
    if let Some(harness) = &harness {
        environment = harness
            .surround(&mut config, environment)
            .map_err(DaemonError::local)?;
    }
    let expiry = environment.tls.expiry();
    let server = Server::open(&config, environment)?;
    if let Some(harness) = &harness {
        harness.attach(&server);
    }
    if let Some(origin) = server.probe().origin() {
        marker::check_origin(&config, origin)?;
    }
    for file in outdated {
        // One that stays is named if it refuses a later start.
        let _ = fs::remove_file(file);
    }
    let marking = marker::keep(&config, server.probe());
    let settings = Follower::new(&config, &shared, server.probe());
    let describing = certificates::describe(&config, &shared, server.probe());
    let address = server.local_addr().map_err(DaemonError::local)?;
    let (cluster, transport) = (server.cluster(), server.transport());
    let (version, commit) = (env!("CARGO_PKG_VERSION"), option_env!("DUNLIN_COMMIT"));
    tracing::info!(node = %config.id, %cluster, %address, "serving");
    tracing::info!(node = %config.id, version, commit, "release");
    let _listed = running.add(Node {
        config: config.clone(),
        cluster,
        address,
        meter: server.meter(),
        liveness: server.liveness(),
        spans: spans.map(|queue| queue.record(&server, &config)),
        thread: fs::read_link("/proc/thread-self")
            .map(|thread| Path::new("/proc").join(thread).join("stat"))
            .ok(),
    });
    // Nobody listens any more if the process is about to end.
    let _ = opened.send(());
    drop(opened);
    let (requests, probe) = (server.admissions(), server.probe());
    let saving = backups::run(
        shared.backups,
        &config,
        (cluster, address),
        (server.probe(), server.meter()),
    );
    // These are the rights of the node's certificate. The interface checks those of its callers.
    transport.open_door(door, Rights::all());
    let wake = async || {
        tokio::select! {
            Ok(()) = reading.changed() => {}
            () = sleep(certificates::PERIOD) => {}
        }
    };
    let due = async || {
        tokio::select! {
            Ok(()) = renewing.changed() => {}
            () = settings.new_names.notified() => {}
            () = sleep(RENEWAL_PERIOD) => {}
        }
    };
    // Without the other side, the process is about to end.
    let stop = async {
        let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
    };
    tokio::select! {
        biased;
        served = server.run(stop) => served?,
        never = marking => match never {},
        never = settings.follow() => match never {},
        never = settings.propose_databases(cluster, address) => match never {},
        never = describing => match never {},
        never = saving => match never {},
        never = follow_certificates(&config, &transport, expiry, wake) => match never {},
        never = renewal::renew(&config, cluster, address, due) => match never {},
        never = cache::follow_memory(probe, config.storage.cache_bytes) => match never {},
        never = joining::answer(requests, &config, &file, cluster, address) => match never {},
    }
    tracing::info!(node = %config.id, "stopped");
    Ok(())
}
