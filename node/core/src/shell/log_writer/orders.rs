//! [`Shared`]: what the node's thread and the writer's threads tell each other.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::thread::Thread;

use bytes::Bytes;
use dunlin_protocol::message::DiskSpace;
use dunlin_protocol::{Millis, Version};
use dunlin_storage::{FileError, WriteError};
use tokio::sync::Notify;
use tokio::time::Instant;

/// What the writer got done since the node was last told.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The log is durable further than before.
    pub(crate) log: bool,
    /// The clock's reserve is durable up to this time.
    pub(crate) reserved: Option<Millis>,
    /// The data directory has this format.
    pub(crate) format: Option<Version>,
    /// The latest topology is durable.
    pub(crate) topology: bool,
    /// Bytes that the data directory occupies.
    pub(crate) disk_use: Option<u64>,
    /// The capacity of its file system.
    pub(crate) disk_space: Option<DiskSpace>,
    /// The data directory was deleted or moved away.
    pub(crate) directory_gone: bool,
    /// Why the log or the clock's reserve cannot be written any more.
    pub(crate) failed: Option<Failed>,
}

/// A write that failed for good.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failed {
    #[error("the log: {0}")]
    Log(#[from] WriteError),
    #[error("the clock's reserve: {0}")]
    File(#[from] FileError),
}

/// The writer's orders and its progress, behind one lock.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) state: Mutex<State>,
    /// Wakes the writer thread when there are orders.
    pub(super) ordered: Condvar,
    /// The maintenance thread, which is unparked when there may be work.
    pub(super) maintenance: OnceLock<Thread>,
    pub(super) stops_compaction: AtomicBool,
    /// Wakes the scrubber thread when it has to stop.
    pub(super) scrub: Condvar,
    /// Wakes the task that writes in simulations.
    pub(super) ordered_task: Notify,
    /// Wakes the node's thread when there is progress.
    pub(super) progressed: Arc<Notify>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) orders: Orders,
    pub(super) stop: bool,
    pub(super) progress: Progress,
    /// When the writer thread began its present step. `None` between steps.
    pub(super) busy_since: Option<Instant>,
    /// Whether the node is in a turn, and whether the next batch waits for its end.
    pub(super) is_in_turn: bool,
    pub(super) awaits_turn: bool,
}

/// What the writer is to do next.
#[derive(Default)]
pub(super) struct Orders {
    pub(super) log: bool,
    pub(super) reserve: Option<Millis>,
    pub(super) format: Option<Version>,
    pub(super) topology: Option<Bytes>,
    pub(super) lives: Option<Bytes>,
    /// Close the log, because no more orders will come.
    pub(super) close: bool,
}

impl Orders {
    pub(super) fn is_empty(&self) -> bool {
        !self.log
            && self.reserve.is_none()
            && self.format.is_none()
            && self.topology.is_none()
            && self.lives.is_none()
            && !self.close
    }
}

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("no thread panics while it holds the writer's orders")
    }

    /// Changes the orders and wakes the writer.
    pub(super) fn order(&self, change: impl FnOnce(&mut Orders)) {
        change(&mut self.lock().orders);
        self.ordered.notify_one();
        self.ordered_task.notify_one();
    }

    /// Orders the next batch of the log. For the writer itself, which is awake. If the node is
    /// still adding to a batch that `is_pending`, the rest of its turn would need another sync.
    pub(super) fn order_next(&self, is_pending: bool) {
        let mut state = self.lock();
        if is_pending && state.is_in_turn {
            state.awaits_turn = true;
        } else {
            state.orders.log = true;
            self.ordered_task.notify_one();
        }
    }

    pub(super) fn order_maintenance(&self) {
        if let Some(thread) = self.maintenance.get() {
            thread.unpark();
        }
    }

    /// Adds to the progress and wakes the node's thread.
    pub(super) fn report(&self, report: impl FnOnce(&mut Progress)) {
        report(&mut self.lock().progress);
        self.progressed.notify_one();
    }
}
