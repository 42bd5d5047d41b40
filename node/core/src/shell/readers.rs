//! [`Readers`]: the threads that carry out a node's deferred reads.
//!
//! Most of them read for clients. Jobs have their own queue and threads, so that no request waits
//! behind a repair. One thread stages large records, and syncs all that have gathered together.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::Notify;

use crate::core::{ColdRead, ReadDone};
use crate::shell::log_writer::{WriterPlace, next_latency};
use crate::shell::thread::{lower_priority, start};

/// Number of reading threads. Each waits for one read at a time, so this and the disk's latency
/// limit the rate of cold reads. Disks serve many reads at once.
const THREADS: usize = 32;
/// Number of threads for background work.
const BACKGROUND_THREADS: usize = 8;

/// The indexes of the two queues.
const FOREGROUND: usize = 0;
const BACKGROUND: usize = 1;

/// Maximum number of results that wait for the node. No read starts beyond it, because each result
/// may hold a large value.
const MOST_DONE: usize = 2 * THREADS;

/// Carries out deferred reads. The node limits how many there are.
pub(crate) struct Readers {
    shared: Arc<Shared>,
    threads: RefCell<Vec<JoinHandle<()>>>,
    /// In a simulation, returns how long the next read takes.
    latency: Option<Rc<dyn Fn() -> Duration>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Wakes a reading thread.
    asked: [Condvar; 2],
    /// Wakes the staging thread.
    staging: Condvar,
    /// Wakes the task that reads in simulations.
    asked_task: [Notify; 2],
    /// Wakes the node's thread when there are results.
    done: Notify,
}

#[derive(Default)]
struct State {
    asked: [VecDeque<ColdRead>; 2],
    /// Reads that stage a large record first.
    staging: Vec<ColdRead>,
    done: Vec<ReadDone>,
    stop: bool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("no thread panics while it holds the reads")
    }

    fn carry_out(&self, read: ColdRead) {
        let done = read.carry_out();
        self.lock().done.push(done);
        self.done.notify_one();
    }
}

impl Readers {
    pub(crate) fn start(place: &WriterPlace) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let mut readers = Self {
            shared,
            threads: RefCell::default(),
            latency: None,
        };
        match place {
            WriterPlace::Task { latency } => readers.latency = Some(latency.clone()),
            WriterPlace::Thread => {
                let mut spawn = |name: String, run: fn(&Shared)| {
                    let theirs = readers.shared.clone();
                    let thread = start(&name, move || run(&theirs))?;
                    readers.threads.get_mut().push(thread);
                    Ok::<_, std::io::Error>(())
                };
                (0..THREADS).try_for_each(|i| {
                    spawn(format!("dunlin-read-{i}"), |it| run_reader(it, FOREGROUND))
                })?;
                (0..BACKGROUND_THREADS).try_for_each(|i| {
                    spawn(format!("dunlin-job-{i}"), |it| {
                        lower_priority();
                        run_reader(it, BACKGROUND)
                    })
                })?;
                spawn("dunlin-stage".to_owned(), run_stager)?;
            }
        }
        Ok(readers)
    }

    /// Queues a read.
    pub(crate) fn read(&self, read: ColdRead) {
        if self.latency.is_none() && read.stages() {
            self.shared.lock().staging.push(read);
            return self.shared.staging.notify_one();
        }
        let queue = if read.is_background() {
            BACKGROUND
        } else {
            FOREGROUND
        };
        self.shared.lock().asked[queue].push_back(read);
        self.shared.asked[queue].notify_one();
        self.shared.asked_task[queue].notify_one();
    }

    /// Waits for results and takes them.
    pub(crate) async fn done(&self) -> Vec<ReadDone> {
        self.shared.done.notified().await;
        let done = std::mem::take(&mut self.shared.lock().done);
        if done.len() >= MOST_DONE {
            self.shared.asked.iter().for_each(Condvar::notify_all);
        }
        done
    }

    /// Carries out the reads if there are no threads. Never ends.
    pub(crate) async fn run_task(&self) {
        tokio::join!(biased; self.run_queue(FOREGROUND), self.run_queue(BACKGROUND));
    }

    async fn run_queue(&self, queue: usize) {
        loop {
            self.shared.asked_task[queue].notified().await;
            let Some(latency) = &self.latency else {
                continue;
            };
            while let Some(read) = self.next(queue) {
                tokio::time::sleep(next_latency(&**latency).await).await;
                self.shared.carry_out(read);
            }
        }
    }

    fn next(&self, queue: usize) -> Option<ColdRead> {
        self.shared.lock().asked[queue].pop_front()
    }
}

impl Drop for Readers {
    /// Stops each thread after its present read. Drops the others, as nobody waits for them any
    /// more.
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.stop = true;
        state.asked = Default::default();
        state.staging.clear();
        drop(state);
        self.shared.asked.iter().for_each(Condvar::notify_all);
        self.shared.staging.notify_all();
        for thread in self.threads.take() {
            if thread.join().is_err() {
                error!("a reading thread panicked");
            }
        }
    }
}

fn run_stager(shared: &Shared) {
    loop {
        let idle = |state: &mut State| state.staging.is_empty() && !state.stop;
        let waited = shared.staging.wait_while(shared.lock(), idle);
        let reads = std::mem::take(
            &mut waited
                .expect("no thread panics while it holds the reads")
                .staging,
        );
        if reads.is_empty() {
            return;
        }
        let done = ColdRead::carry_out_together(reads);
        shared.lock().done.extend(done);
        shared.done.notify_one();
    }
}

fn run_reader(shared: &Shared, queue: usize) {
    loop {
        let idle = |state: &mut State| {
            (state.asked[queue].is_empty() || state.done.len() >= MOST_DONE) && !state.stop
        };
        let waited = shared.asked[queue].wait_while(shared.lock(), idle);
        let read = waited
            .expect("no thread panics while it holds the reads")
            .asked[queue]
            .pop_front();
        match read {
            Some(read) => shared.carry_out(read),
            None => return,
        }
    }
}
