//! The server process: its nodes, each on a thread of its own, and what they share.
//!
//! Beside each node, it renews the node's certificate, lets invited machines join, and starts the
//! scheduled backups. For all of them, it runs the front ends and `/metrics`. It never parses
//! arguments, sets up the log or handles signals: its caller does.

mod backups;
mod cache;
mod check;
mod descriptors;
mod error;
mod front_ends;
mod harness;
mod joining;
mod marker;
mod metrics;
mod node;
mod nodes;
mod own;
mod renewal;
mod settings;
mod stat;
mod traces;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{boxed, join_all};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::{Config, check_public_address};
use nodes::Nodes;

#[doc(hidden)]
pub use check::service_config;
pub use check::{Finding, Verdict, check};
pub use error::{DaemonError, with_causes};
#[doc(hidden)]
pub use harness::Harness;
pub use stat::ProcessStat;

/// A server process that has not started yet.
pub struct Daemon {
    configs: Vec<Config>,
    file: PathBuf,
    reloader: Reloader,
    dropped_log_lines: Option<fn() -> u64>,
    harness: Option<Arc<dyn Harness>>,
    backups: Option<backups::Launcher>,
}

/// Makes the nodes of a [`Daemon`] look at their certificates at once, and restarts failed ones.
#[derive(Clone)]
pub struct Reloader(watch::Sender<()>);

/// A server process in which at least one node has started.
pub struct Serving {
    listeners: Vec<dunlin_front::Listener>,
    nodes: Nodes,
    /// The tasks that look at files after a reload. They end with this set.
    _reloads: JoinSet<()>,
    traces: Option<traces::Exporter>,
    /// How long requests may take to end when the process stops.
    drain_timeout: Duration,
}

impl Daemon {
    /// Prepares a process for the nodes that [`Config::load`] found in `file`. Machines that join
    /// take over the settings of that file.
    pub fn new(configs: Vec<Config>, file: PathBuf) -> Self {
        Self {
            configs,
            file,
            reloader: Reloader(watch::Sender::new(())),
            dropped_log_lines: None,
            harness: None,
            backups: None,
        }
    }

    /// Shows at `/metrics` how many lines the log has lost, which `count` returns.
    #[must_use]
    pub fn with_dropped_log_lines(mut self, count: fn() -> u64) -> Self {
        self.dropped_log_lines = Some(count);
        self
    }

    /// Lets the nodes run scheduled backups, with `dunlin backup run-scheduled`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_backups(mut self, command: fn() -> std::process::Command) -> Self {
        self.backups = Some(command);
        self
    }

    /// Runs the nodes in a chaos test.
    #[doc(hidden)]
    #[must_use]
    pub fn with_harness(mut self, harness: Arc<dyn Harness>) -> Self {
        self.harness = Some(harness);
        self
    }

    /// Returns the handle that a program calls at SIGHUP.
    pub fn reloader(&self) -> Reloader {
        self.reloader.clone()
    }

    /// Raises the process's limit on open files, and starts all nodes. Returns once the first one
    /// and the front ends run, or `None` if all nodes have ended before that without an error.
    pub async fn start(self) -> Result<Option<Serving>, DaemonError> {
        let mut configs = self.configs;
        let Some(first) = configs.first() else {
            return Ok(None);
        };
        let (mut listeners, drain_timeout) = (first.listeners(), first.shutdown);
        let shared = Arc::new(settings::Shared::new(first, self.backups)?);
        let mut reloads = JoinSet::new();
        reloads.spawn(boxed(settings::edits::report(
            self.file.clone(),
            &self.reloader,
        )));
        if let Some(public) = shared.public.clone() {
            reloads.spawn(boxed(public.follow(self.reloader.clone())));
        }
        for warning in address_warnings(&configs) {
            tracing::warn!("{warning}");
        }
        let left = descriptors::share(configs.iter_mut().map(|config| &mut config.storage));
        descriptors::limit_listeners(&mut listeners, left);
        let all: Vec<_> = configs
            .iter()
            .map(|config| (config.id, config.listen))
            .collect();
        let traces = traces::Exporter::start(&mut configs)?;
        let spans = traces.as_ref().map(traces::Exporter::queue);
        let mut nodes = Nodes::start(
            configs,
            &self.file,
            &self.reloader,
            spans,
            self.harness.clone(),
            shared.clone(),
        );
        let Some(running) = nodes.first().await else {
            return nodes.ended().await.map(|()| None);
        };
        let metrics = metrics::Reader::new(running.clone(), self.dropped_log_lines);
        let mut doors = nodes.doors.clone();
        if let Some(harness) = &self.harness {
            harness.connect(&mut doors).map_err(DaemonError::local)?;
        }
        Ok(Some(Serving {
            listeners: front_ends::start(&listeners, &running, &all, doors, metrics, &shared)?,
            _reloads: reloads,
            nodes,
            traces,
            drain_timeout,
        }))
    }
}

impl Reloader {
    /// Each node reads its certificate files again, and renews its certificate if that is due.
    /// Nodes that have failed start again. Edits of the configuration are logged, but not applied.
    pub fn reload(&self) {
        self.0.send_replace(());
    }
}

impl Serving {
    /// Returns a function that fails if a node is stuck, as `/healthz` does. It never blocks.
    pub fn liveness(&self) -> impl Fn() -> Result<(), String> + Send + use<> {
        let running = self.nodes.running.clone();
        move || running.check_liveness()
    }

    /// Serves until `stop` is ready or all nodes have ended. Returns how the last one ended.
    pub async fn run(mut self, stop: impl Future<Output = ()>) -> Result<(), DaemonError> {
        tokio::select! {
            biased;
            ended = self.nodes.ended() => return ended,
            () = stop => {}
        }
        // The requests of front ends need the nodes, so they end first.
        let drains = self
            .listeners
            .into_iter()
            .map(|it| boxed(it.drain(self.drain_timeout)));
        join_all(drains.collect()).await;
        self.nodes.stop();
        let ended = self.nodes.ended().await;
        if let Some(traces) = self.traces {
            traces.finish().await;
        }
        ended
    }
}

/// Returns a warning for each address at which other hosts will find nobody.
fn address_warnings(configs: &[Config]) -> Vec<String> {
    let mut warnings = Vec::new();
    for config in configs {
        if let Some(address) = config.unreachable_address() {
            warnings.push(format!(
                "other hosts cannot reach node {} at {address}, because it listens on {} only: change `listen`",
                config.id,
                config.listen
            ));
        }
    }
    for founder in &configs[0].founders.members {
        if let Err(why) = check_public_address(&founder.address) {
            warnings.push(format!("nobody can dial founder {}: {why}", founder.id));
        }
    }
    warnings
}

/// Runs what waits for the disk, because a node's own thread must not.
async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, DaemonError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(DaemonError::local)
}
