//! Runs one node on the present thread.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_node::config::Config;
use dunlin_node::{Environment, Server, follow_certificates};
use tokio::signal::unix::SignalKind;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::nodes::{Node, Running};
use super::{admission, listen, renewal};
use crate::cli::failure::Failure;
use crate::cli::runtime;

/// How often the node checks its certificate files for changes.
const CERTIFICATE_PERIOD: Duration = Duration::from_secs(10);
/// How often it looks whether its certificate has to be renewed.
const RENEWAL_PERIOD: Duration = Duration::from_secs(600);

/// What connects a node to the others of its process.
pub(super) struct Orders {
    /// The configuration file.
    pub(super) file: PathBuf,
    /// Where the node is listed while it runs.
    pub(super) running: Running,
    /// Told once the node runs.
    pub(super) opened: mpsc::UnboundedSender<()>,
    /// Becomes `true` when the node has to stop.
    pub(super) stopping: watch::Receiver<bool>,
}

/// Runs a node until it is told to stop, or stops for a reason of its own.
pub(super) fn run(config: Config, orders: Orders) -> Result<(), Failure> {
    // The threads of all nodes write to the same log.
    let _span = tracing::error_span!("node", id = %config.id).entered();
    let runtime = runtime()?;
    let served = tokio::task::LocalSet::new().block_on(&runtime, serve(config, orders));
    runtime.shutdown_background();
    served
}

async fn serve(config: Config, orders: Orders) -> Result<(), Failure> {
    let Orders {
        file,
        running,
        opened,
        mut stopping,
    } = orders;
    let (mut hangup, mut renewing) = (listen(SignalKind::hangup())?, listen(SignalKind::hangup())?);
    // The socket needs the runtime, so the server is opened inside it.
    let environment = Environment::of_machine(&config)?;
    let expiry = environment.tls.expiry();
    let server = Server::open(&config, environment)?;
    let address = server
        .local_addr()
        .map_err(|e| Failure::local(e.to_string()))?;
    let (cluster, transport) = (server.cluster(), server.transport());
    tracing::info!(node = %config.id, %cluster, %address, "serving");
    let _listed = running.add(Node {
        config: config.clone(),
        cluster,
        address,
        meter: server.meter(),
        liveness: server.liveness(),
        thread: fs::read_link("/proc/thread-self")
            .map(|thread| Path::new("/proc").join(thread).join("stat"))
            .ok(),
    });
    // Nobody listens any more if the process is about to end.
    let _ = opened.send(());
    drop(opened);
    let admissions = server.admissions();
    // SIGHUP makes the node read its files at once, like other daemons.
    let wake = async || {
        tokio::select! {
            _ = hangup.recv() => {}
            () = sleep(CERTIFICATE_PERIOD) => {}
        }
    };
    let due = async || {
        tokio::select! {
            _ = renewing.recv() => {}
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
        never = follow_certificates(&config, &transport, expiry, wake) => match never {},
        never = renewal::renew(&config, cluster, address, due) => match never {},
        never = admission::admit(admissions, &config, &file, cluster, address) => match never {},
    }
    tracing::info!(node = %config.id, "stopped");
    Ok(())
}
