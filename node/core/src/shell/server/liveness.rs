//! [`Liveness`]: tells other threads whether a node is stuck.

use std::rc::Weak;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::driver::Driver;
use crate::shell::thread::spawn_local;

/// Time between two heartbeats of the node's thread.
const PERIOD: Duration = Duration::from_millis(500);

/// Tells whether a node is stuck. Any thread may ask, and never waits for the node.
#[derive(Clone, Debug)]
pub struct Liveness(Arc<Mutex<Heartbeat>>);

#[derive(Debug)]
struct Heartbeat {
    /// When the next one is due.
    next: Instant,
    /// How long the log writer had been at its present step.
    writing: Duration,
}

/// What part of a node is stuck, and for how long.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Stuck {
    /// The thread that carries out all requests.
    #[error("its thread has not run for {} s", .0.as_secs())]
    Thread(Duration),
    /// The thread that writes the log.
    #[error("it has waited for its disk for {} s", .0.as_secs())]
    Disk(Duration),
}

impl Liveness {
    /// Starts the heartbeat on this thread. It ends with the driver.
    pub(super) fn start(driver: Weak<Driver>) -> Self {
        let liveness = Self(Arc::new(Mutex::new(Heartbeat {
            next: Instant::now(),
            writing: Duration::ZERO,
        })));
        let beating = liveness.clone();
        spawn_local(async move {
            while let Some(writing) = driver.upgrade().map(|driver| driver.writer.busy_for()) {
                let next = Instant::now() + PERIOD;
                *beating.lock() = Heartbeat { next, writing };
                sleep(PERIOD).await;
            }
        });
        liveness
    }

    /// Checks that the node makes progress.
    ///
    /// # Errors
    /// Fails if the node's thread is later than `thread`, or if one write to the disk has taken
    /// longer than `disk`.
    pub fn check(&self, thread: Duration, disk: Duration) -> Result<(), Stuck> {
        let beat = self.lock();
        match beat.next.elapsed() {
            late if late > thread => Err(Stuck::Thread(late)),
            _ if beat.writing > disk => Err(Stuck::Disk(beat.writing)),
            _ => Ok(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Heartbeat> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
