//! [`Worker`]: the thread that runs a node's computations.
//!
//! It is not one of the readers, because a disk that hangs for reads must not hold topologies back.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::core::{Computation, Computed};
use crate::shell::log_writer::WriterPlace;
use crate::shell::thread::start;

/// A simulated computation takes as long as a disk access, up to this.
const LONGEST_SIMULATED: Duration = Duration::from_millis(30);

/// Runs computations in order. The node limits how many there are.
pub(crate) struct Worker {
    queue: UnboundedSender<Computation>,
    source: Source,
    thread: Option<JoinHandle<()>>,
}

/// Where results come from.
enum Source {
    Thread(RefCell<UnboundedReceiver<Computed>>),
    Task(
        RefCell<UnboundedReceiver<Computation>>,
        Rc<dyn Fn() -> Duration>,
    ),
}

impl Worker {
    pub(crate) fn start(place: &WriterPlace) -> std::io::Result<Self> {
        let (queue, mut queued) = unbounded_channel::<Computation>();
        let (source, thread) = match place {
            WriterPlace::Task { latency } => (Source::Task(queued.into(), latency.clone()), None),
            WriterPlace::Thread => {
                let (done, results) = unbounded_channel();
                let thread = start("dunlin-compute", move || {
                    while let Some(computation) = queued.blocking_recv() {
                        drop(done.send(computation.run()));
                    }
                })?;
                (Source::Thread(results.into()), Some(thread))
            }
        };
        Ok(Self {
            queue,
            source,
            thread,
        })
    }

    pub(crate) fn compute(&self, computation: Computation) {
        drop(self.queue.send(computation));
    }

    /// Passes each result to `take`. Never ends.
    pub(crate) async fn report(&self, take: impl Fn(Computed)) {
        loop {
            match &self.source {
                Source::Thread(results) => take(next(results).await),
                Source::Task(queued, latency) => {
                    let computed = next(queued).await.run();
                    tokio::time::sleep(latency().min(LONGEST_SIMULATED)).await;
                    take(computed);
                }
            }
        }
    }
}

async fn next<T>(channel: &RefCell<UnboundedReceiver<T>>) -> T {
    let next = poll_fn(|cx| channel.borrow_mut().poll_recv(cx)).await;
    next.expect("no computation panics")
}

impl Drop for Worker {
    /// Closes the queue, and waits for the thread, which may hold the engine.
    fn drop(&mut self) {
        self.queue = unbounded_channel().0;
        if self.thread.take().is_some_and(|it| it.join().is_err()) {
            error!("a computation panicked");
        }
    }
}
