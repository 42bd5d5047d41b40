//! [`Nodes`]: the nodes of this process, each on a thread of its own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_client::Doors;
use dunlin_protocol::{ClusterId, NodeId, Status};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::node::{self, Orders};
use super::settings::Shared;
use super::traces::{SpanCounts, SpanQueue};
use super::{DaemonError, Harness, Reloader};
use crate::config::Config;
use crate::{Liveness, Meter};

/// A node is stuck if its thread has not run for this long. Its peers have given it up by then.
const THREAD_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// It is also stuck if one write to its disk takes this long.
const DISK_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Time between two attempts to start a failed node. systemd waits as long for a process.
const RESTART_PERIOD: Duration = Duration::from_secs(5);

/// The nodes of this process. If one fails, the others continue, and it is started again.
pub(super) struct Nodes {
    pub(super) running: Running,
    threads: JoinSet<(Config, Result<(), DaemonError>)>,
    /// The nodes that wait for a restart, and whether each gets one without a reload.
    failed: Vec<(Config, bool)>,
    /// The last failure of each node.
    failures: BTreeMap<NodeId, String>,
    /// How the last node has ended.
    last: Result<(), DaemonError>,
    /// Hears of each node that has opened its data directory at the first attempt.
    opened: mpsc::UnboundedReceiver<()>,
    stop: watch::Sender<bool>,
    /// Where a client of this process reaches the nodes.
    pub(super) doors: Doors,
    file: PathBuf,
    reloader: Reloader,
    reloads: watch::Receiver<()>,
    spans: Option<SpanQueue>,
    harness: Option<Arc<dyn Harness>>,
    shared: Arc<Shared>,
}

/// A node that runs.
pub(super) struct Node {
    pub(super) config: Config,
    pub(super) cluster: ClusterId,
    /// The address on which it listens.
    pub(super) address: SocketAddr,
    pub(super) meter: Meter,
    pub(super) liveness: Liveness,
    /// What has become of its spans, if it traces requests.
    pub(super) spans: Option<Arc<SpanCounts>>,
    /// What the system tells of its thread.
    pub(super) thread: Option<PathBuf>,
}

/// The nodes that run at the moment. Clones share the list.
#[derive(Clone, Default)]
pub(super) struct Running(Arc<Mutex<BTreeMap<NodeId, Arc<Node>>>>);

impl Nodes {
    /// Starts a node for each configuration. All come from `file`.
    pub(super) fn start(
        configs: Vec<Config>,
        file: &Path,
        reloader: &Reloader,
        spans: Option<SpanQueue>,
        harness: Option<Arc<dyn Harness>>,
        shared: Arc<Shared>,
    ) -> Self {
        let (opened, hear_opened) = mpsc::unbounded_channel();
        let mut nodes = Self {
            running: Running::default(),
            threads: JoinSet::new(),
            failed: Vec::new(),
            failures: BTreeMap::new(),
            last: Ok(()),
            opened: hear_opened,
            stop: watch::Sender::new(false),
            doors: Doors::default(),
            file: file.to_owned(),
            reloader: reloader.clone(),
            reloads: reloader.0.subscribe(),
            spans,
            harness,
            shared,
        };
        for config in configs {
            nodes.spawn(config, opened.clone());
        }
        nodes
    }

    fn spawn(&mut self, config: Config, opened: mpsc::UnboundedSender<()>) {
        let orders = Orders {
            file: self.file.clone(),
            spans: self.spans.clone(),
            running: self.running.clone(),
            opened,
            stopping: self.stop.subscribe(),
            reloader: self.reloader.clone(),
            harness: self.harness.clone(),
            shared: self.shared.clone(),
            door: self.doors.add(config.id),
        };
        let run = move || (config.clone(), node::run(config, orders));
        self.threads.spawn_blocking(run);
    }

    /// Waits for the first node that runs. Returns the list, or `None` if all have failed.
    pub(super) async fn first(&mut self) -> Option<Running> {
        while self.opened.recv().await.is_some() {
            // A node that has left the cluster stops right away.
            if !self.running.all().is_empty() {
                return Some(self.running.clone());
            }
        }
        None
    }

    pub(super) fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Restarts failed nodes until no node runs. Returns how the last one ended.
    pub(super) async fn ended(&mut self) -> Result<(), DaemonError> {
        let mut due = interval_at(Instant::now() + RESTART_PERIOD, RESTART_PERIOD);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                joined = self.threads.join_next() => match joined {
                    Some(Ok((config, ended))) => self.note_end(config, ended),
                    // A bug of one node could have harmed the others.
                    Some(Err(join)) => std::panic::resume_unwind(join.into_panic()),
                    None => return std::mem::replace(&mut self.last, Ok(())),
                },
                Ok(()) = self.reloads.changed() => self.restart(true),
                _ = due.tick() => self.restart(false),
            }
        }
    }

    fn note_end(&mut self, config: Config, ended: Result<(), DaemonError>) {
        if let Err(failure) = &ended {
            let (node, error, status) = (config.id, failure.to_string(), failure.status());
            let next = if status == Status::LeftCluster {
                ""
            } else if failure.is_transient() {
                self.failed.push((config, true));
                ", and retry it every 5 s"
            } else {
                self.failed.push((config, false));
                ". Fix the cause, and send SIGHUP to start it again"
            };
            // A retry that fails in the same way is no news.
            if self.failures.insert(node, error.clone()).as_ref() == Some(&error) {
                return;
            }
            if !self.threads.is_empty() {
                let code = status.code();
                tracing::error!(%node, error, code, "a node has stopped; the other nodes of this process keep running{next}");
            }
        }
        self.last = ended;
    }

    fn restart(&mut self, is_reload: bool) {
        for (config, is_transient) in std::mem::take(&mut self.failed) {
            if !is_transient && !is_reload || *self.stop.borrow() {
                self.failed.push((config, is_transient));
                continue;
            }
            if is_reload {
                // The operator waits for the result.
                self.failures.remove(&config.id);
            }
            self.spawn(config, mpsc::unbounded_channel().0);
        }
    }
}

impl Running {
    /// Returns the nodes in the order of their ids.
    pub(super) fn all(&self) -> Vec<Arc<Node>> {
        self.lock().values().cloned().collect()
    }

    /// Fails if any node is stuck, because only a restart of the whole process helps it.
    pub(super) fn check_liveness(&self) -> Result<(), String> {
        self.all().iter().try_for_each(|node| {
            let checked = node
                .liveness
                .check(THREAD_STALL_TIMEOUT, DISK_STALL_TIMEOUT);
            checked.map_err(|stuck| format!("node {} is stuck: {stuck}", node.config.id))
        })
    }

    /// Lists a node until the returned value is dropped.
    pub(super) fn add(&self, node: Node) -> Listed {
        let id = node.config.id;
        self.lock().insert(id, Arc::new(node));
        Listed(self.clone(), id)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Node>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The place of a node in the list.
pub(super) struct Listed(Running, NodeId);

impl Drop for Listed {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}
