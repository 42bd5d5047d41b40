//! The log writer: the threads that write to a node's disk.
//!
//! One thread does everything that the node waits for: the group commits of the log, the hybrid
//! clock's reserve, and the topology. Others do the storage engine's maintenance and scrub the
//! disk. The node's own thread only gives orders, and never waits.

mod maintenance;
mod orders;
mod threads;
mod work;

pub(crate) use orders::Progress;

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Millis, Version};
use dunlin_storage::{Disk, Engine};

use crate::config::ScrubSettings;
use crate::data_directory::{ClockFile, keep_spare};
use crate::shell::thread::start;
use maintenance::{Maintenance, run_compaction};
use orders::{Orders, Shared};
use threads::{run_maintenance, run_scrubber, run_thread};
use work::Work;

/// From this latency on, a simulated sync takes its batch halfway. Otherwise a write that arrives
/// just before its end would not notice the slow disk.
const SLOW_SYNC: Duration = Duration::from_millis(50);

/// Where the work is done that waits for the disk: writes, and reads that the node defers.
pub enum WriterPlace {
    /// On separate threads.
    Thread,
    /// On the runtime's thread, after a delay. For simulations with disks in memory and virtual
    /// time.
    Task {
        /// Returns how long the next write or read takes, or `Duration::MAX` while the disk hangs.
        latency: Rc<dyn Fn() -> Duration>,
    },
}

/// Waits while a simulated disk hangs, and returns how long the next access takes.
pub(super) async fn next_latency(latency: &dyn Fn() -> Duration) -> Duration {
    loop {
        match latency() {
            Duration::MAX => tokio::time::sleep(SLOW_SYNC).await,
            time => return time,
        }
    }
}

/// The node's handle on the writer: takes orders, and tells the progress.
pub(crate) struct LogWriter {
    shared: Arc<Shared>,
    threads: RefCell<Vec<JoinHandle<()>>>,
    /// The work in a simulation, where [`run_task`](Self::run_task) does it.
    task: RefCell<Option<Work>>,
    latency: Option<Rc<dyn Fn() -> Duration>>,
    /// Whether a simulated sync has taken its batch, and has not ended yet.
    is_syncing: Cell<bool>,
}

impl LogWriter {
    /// Starts the threads, or prepares the task.
    pub(crate) fn start(
        place: WriterPlace,
        engine: Arc<Engine>,
        clock: ClockFile,
        disk: Arc<dyn Disk>,
        folder: PathBuf,
        scrub: ScrubSettings,
    ) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let waker = Arc::downgrade(&shared);
        engine.set_turn_waker(Box::new(move || {
            if let Some(shared) = waker.upgrade() {
                shared.order(|orders| orders.log = true);
            }
        }));
        // The recovery may have left something pending.
        shared.order(|orders| orders.log = true);
        let does_maintenance = matches!(place, WriterPlace::Task { .. });
        keep_spare(&*disk);
        let work = Work {
            engine: engine.clone(),
            clock,
            disk: disk.clone(),
            log_failed: false,
            disk_full: false,
            does_maintenance,
            maintenance: Maintenance::default(),
            sync_at: None,
            idle_at: None,
            unstored: None,
        };
        let (mut threads, mut task, mut delay) = (Vec::new(), None, None);
        match place {
            WriterPlace::Task { latency } => {
                engine.set_compaction_waker(Box::new(|| {}));
                (task, delay) = (Some(work), Some(latency));
            }
            WriterPlace::Thread => {
                let theirs = shared.clone();
                threads.push(start("dunlin-log", move || run_thread(work, &theirs))?);
                let (theirs, maintained) = (shared.clone(), engine.clone());
                let maintenance = move || run_maintenance(&maintained, &folder, &theirs);
                let maintenance = start("dunlin-upkeep", maintenance)?;
                shared
                    .maintenance
                    .get_or_init(|| maintenance.thread().clone());
                let (theirs, compacted) = (shared.clone(), engine.clone());
                let compaction = move || run_compaction(&compacted, &theirs);
                let compaction = start("dunlin-compact", compaction)?;
                let thread = compaction.thread().clone();
                engine.set_compaction_waker(Box::new(move || thread.unpark()));
                threads.extend([maintenance, compaction]);
                if scrub.period.is_some() {
                    let theirs = shared.clone();
                    let scrub = move || run_scrubber(scrub, &engine, &*disk, &theirs);
                    threads.push(start("dunlin-scrub", scrub)?);
                }
            }
        }
        Ok(Self {
            shared,
            threads: threads.into(),
            task: task.into(),
            latency: delay,
            is_syncing: Cell::new(false),
        })
    }

    /// Notes that the node begins a turn. Until it ends, no batch follows the present one.
    pub(crate) fn begin_turn(&self) {
        self.shared.lock().is_in_turn = true;
    }

    pub(crate) fn end_turn(&self) {
        let mut state = self.shared.lock();
        state.is_in_turn = false;
        if std::mem::take(&mut state.awaits_turn) {
            drop(state);
            self.shared.order(|orders| orders.log = true);
        }
    }

    /// Orders the clock's reserve to be stored.
    pub(crate) fn reserve(&self, until: Millis) {
        self.shared
            .order(|orders| orders.reserve = orders.reserve.max(Some(until)));
    }

    /// Orders a topology to be stored.
    pub(crate) fn store_topology(&self, topology: Bytes) {
        self.shared.order(|orders| orders.topology = Some(topology));
    }

    /// Orders the format of the data directory to be raised.
    pub(crate) fn store_format(&self, version: Version) {
        self.shared
            .order(|orders| orders.format = orders.format.max(Some(version)));
    }

    /// Orders the members' lives to be stored. There is no progress for it.
    pub(crate) fn store_lives(&self, lives: Bytes) {
        self.shared.order(|orders| orders.lives = Some(lives));
    }

    /// Returns how long the writer thread has been at its present step.
    pub(crate) fn busy_for(&self) -> Duration {
        let since = self.shared.lock().busy_since;
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns what is notified when there is progress.
    pub(crate) fn progressed(&self) -> Arc<tokio::sync::Notify> {
        self.shared.progressed.clone()
    }

    pub(crate) fn take_progress(&self) -> Progress {
        if self.is_syncing.get() {
            return Progress::default();
        }
        std::mem::take(&mut self.shared.lock().progress)
    }

    /// Does the work if it has no thread. Never ends.
    pub(crate) async fn run_task(&self) {
        let Some(latency) = &self.latency else {
            return std::future::pending().await;
        };
        // A stopping node restarts this task.
        self.end_sync();
        loop {
            let wake_at = self.task.borrow().as_ref().and_then(Work::wake_at);
            let ordered = self.shared.ordered_task.notified();
            match wake_at {
                Some(wake_at) => drop(tokio::time::timeout_at(wake_at, ordered).await),
                None => ordered.await,
            }
            if self.task.borrow().is_none() {
                continue;
            }
            let latency = next_latency(&**latency).await;
            let pause = self
                .task
                .borrow()
                .as_ref()
                .map_or(Duration::ZERO, |work| work.engine.write_pause());
            let rest = if latency < SLOW_SYNC {
                Duration::ZERO
            } else {
                latency / 2
            };
            tokio::time::sleep(latency - rest + pause).await;
            let orders = std::mem::take(&mut self.shared.lock().orders);
            if let Some(work) = &mut *self.task.borrow_mut() {
                work.carry_out(orders, &self.shared);
            }
            if !rest.is_zero() {
                self.is_syncing.set(true);
                tokio::time::sleep(rest).await;
                self.end_sync();
            }
        }
    }

    fn end_sync(&self) {
        if self.is_syncing.replace(false) {
            self.shared.progressed.notify_one();
        }
    }

    /// Writes what is pending, marks the end of the log, and stops all threads. Returns the last
    /// progress. Blocks while the disk is busy.
    pub(crate) fn stop(&self) -> Progress {
        self.shared.order(|orders| orders.close = true);
        self.stop_threads();
        if let Some(mut work) = self.task.take() {
            let orders = std::mem::take(&mut self.shared.lock().orders);
            work.carry_out(orders, &self.shared);
        }
        std::mem::take(&mut self.shared.lock().progress)
    }

    fn stop_threads(&self) {
        self.shared.lock().stop = true;
        self.shared.ordered.notify_one();
        self.shared.stops_compaction.store(true, Ordering::Release);
        self.shared.scrub.notify_one();
        for thread in self.threads.take() {
            thread.thread().unpark();
            if thread.join().is_err() {
                error!("a thread of the log writer panicked");
            }
        }
    }
}

impl Drop for LogWriter {
    /// Stops each thread after its present step. Pending writes are lost, but nobody was told that
    /// they are durable.
    fn drop(&mut self) {
        self.shared.lock().orders = Orders::default();
        self.stop_threads();
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::register::Change;
    use dunlin_protocol::{Content, KeyspaceId, PartitionId, Record, Stamp};
    use dunlin_storage::{KeyRef, MemoryDisk, Options, load_blob};

    use crate::data_directory::TOPOLOGY;

    use super::*;

    /// Runs `test` with a writer in virtual time.
    fn with_writer(test: impl AsyncFnOnce(&MemoryDisk, &Arc<Engine>, &LogWriter)) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        runtime.expect("a runtime").block_on(async {
            let disk = MemoryDisk::new();
            let opened = Engine::open(Arc::new(disk.clone()), Options::default());
            let engine = Arc::new(opened.expect("opens").0);
            let clock = ClockFile::open(&disk).expect("opens");
            let place = WriterPlace::Task {
                latency: Rc::new(|| Duration::ZERO),
            };
            let scrub = ScrubSettings {
                period: None,
                ..ScrubSettings::default()
            };
            let writer = LogWriter::start(
                place,
                engine.clone(),
                clock,
                Arc::new(disk.clone()),
                PathBuf::new(),
                scrub,
            );
            let writer = writer.expect("starts");
            tokio::select! {
                biased;
                () = test(&disk, &engine, &writer) => {}
                () = writer.run_task() => {}
            }
        });
    }

    impl LogWriter {
        async fn progress(&self) -> Progress {
            self.progressed().notified().await;
            self.take_progress()
        }
    }

    #[test]
    fn a_batch_that_the_node_still_fills_follows_the_end_of_its_turn() {
        with_writer(async |_, _, writer| {
            let take_order = || std::mem::take(&mut writer.shared.lock().orders).log;
            take_order();
            writer.begin_turn();
            writer.shared.order_next(true);
            assert!(!take_order());
            writer.end_turn();
            assert!(take_order());
            writer.shared.order_next(true);
            assert!(take_order(), "no turn is open");
        });
    }

    #[test]
    fn a_node_whose_clock_file_fails_takes_no_writes() {
        with_writer(async |disk, engine, writer| {
            tokio::time::sleep(Duration::from_secs(1)).await;
            disk.fail_sync(1);
            writer.reserve(Millis(1_000));
            while writer.progress().await.failed.is_none() {}
            assert!(engine.is_poisoned(), "peers would wait for its stamps");
        });
    }

    #[test]
    #[ignore = "long"]
    fn rot_in_the_last_write_of_an_idle_log_is_found_after_a_loss_of_power() {
        const VALUE: &[u8] = b"the last value";
        for seed in 0..8 {
            with_writer(async |disk, engine, _| {
                let key = KeyRef {
                    partition: PartitionId(3),
                    keyspace: KeyspaceId::DEFAULT,
                    key: b"k",
                };
                let stamp = Stamp::new(Millis(1), 0, 7);
                let record = Record::plain(stamp, Content::value(VALUE), Millis::NONE);
                let ballot = Stamp::ZERO;
                let stored = engine.update(key, Some(&record), Millis(1), |_| {
                    ((), Some(Change::Store { ballot }))
                });
                stored.expect("stores");
                engine.end_turn();
                tokio::time::sleep(Duration::from_secs(1)).await;
                disk.crash(seed);
                for name in disk.names() {
                    let bytes = disk.contents(&name).expect("listed");
                    // The rest of a segment is preallocated.
                    if let Some(at) = bytes
                        .windows(VALUE.len())
                        .take(1 << 16)
                        .position(|part| part == VALUE)
                    {
                        disk.flip_bit(&name, at as u64 * 8);
                    }
                }
                let opened = Engine::open(Arc::new(disk.clone()), Options::default());
                assert!(opened.expect("opens").1.suspects.contains(key.partition));
            });
        }
    }

    #[test]
    fn a_topology_is_stored_once_the_disk_has_space() {
        with_writer(async |disk, _, writer| {
            disk.set_capacity(Some(disk.used()));
            writer.store_topology(Bytes::from_static(b"any"));
            let progress = async { while !writer.progress().await.topology {} };
            tokio::select! {
                biased;
                () = progress => panic!("there is no room"),
                () = tokio::time::sleep(Duration::from_secs(10)) => {}
            }
            assert!(load_blob(disk, TOPOLOGY).expect("reads").is_none());
            disk.set_capacity(None);
            while !writer.progress().await.topology {}
            let stored = load_blob(disk, TOPOLOGY).expect("reads");
            assert_eq!(stored.as_deref(), Some(&b"any"[..]));
        });
    }
}
