//! Dunlin's engine as a node runs it: one thread each writes the log, flushes and compacts, and
//! callers wait until the log is durable up to their write.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use dunlin_protocol::register::Change;
use dunlin_protocol::{
    Ballot, Content, KeyspaceId, Millis, PartitionId, Partitioning, Record, Stamp,
};
use dunlin_storage::{Engine, FileDisk, KeyRef, Options, Position, ScanRange, WriteError};

use crate::keys::{Key, fill_value, key};
use crate::store::{CACHE_BYTES, Store};

/// About how many bytes one step of the upkeep moves, as in a node.
const SLICE: u64 = 256 << 10;
/// As in a node.
const COMPACTION_NICENESS: i32 = 5;
/// A caller that does not wait for its puts ends a turn after this many.
const PUTS_IN_A_TURN: u64 = 64;

pub(crate) struct Ours {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    stamps: AtomicU64,
}

struct Shared {
    engine: Engine,
    stop: AtomicBool,
    /// Notified when the log is durable up to a higher position.
    is_written: Condvar,
    written: Mutex<()>,
    upkeep: OnceLock<Thread>,
}

fn partition(key: &Key) -> PartitionId {
    Partitioning::DEFAULT.partition(KeyspaceId::DEFAULT, key)
}

impl Ours {
    pub(crate) fn open(dir: &Path) -> Self {
        let disk = FileDisk::open(dir).expect("a folder");
        let options = Options {
            cache_bytes: CACHE_BYTES,
            fills_cache: true,
            compresses: true,
            open_files: 4096,
            ..Options::default()
        };
        let (engine, _) = Engine::open(Arc::new(disk), options).expect("opened");
        engine.allow_compression();
        // The writer thread waits in `wait_pending`, and wakes at the end of a turn.
        engine.set_turn_waker(Box::new(|| {}));
        let shared = Arc::new(Shared {
            engine,
            stop: AtomicBool::new(false),
            is_written: Condvar::new(),
            written: Mutex::default(),
            upkeep: OnceLock::new(),
        });
        let spawn = |work: fn(&Shared)| {
            let shared = shared.clone();
            std::thread::spawn(move || work(&shared))
        };
        let upkeep = spawn(tend);
        shared.upkeep.get_or_init(|| upkeep.thread().clone());
        let compaction = spawn(compact);
        let thread = compaction.thread().clone();
        shared
            .engine
            .set_compaction_waker(Box::new(move || thread.unpark()));
        let threads = vec![spawn(write_log), upkeep, compaction];
        // Above all stamps of an earlier process on the same directory.
        let stamps = AtomicU64::new(1_760_000_000_000 << 16);
        Self {
            shared,
            threads,
            stamps,
        }
    }

    fn put(&self, key: &Key, value: Vec<u8>) -> Position {
        let stamp = Stamp::from_hlc(self.stamps.fetch_add(1, Ordering::Relaxed), 1);
        let record = Record::plain(stamp, Content::value(value), Millis::NONE);
        let at = KeyRef {
            partition: partition(key),
            keyspace: KeyspaceId::DEFAULT,
            key,
        };
        let store = Change::Store {
            ballot: Ballot::ZERO,
        };
        loop {
            match self
                .shared
                .engine
                .update(at, Some(&record), stamp.wall(), |_| ((), Some(store)))
            {
                Ok(updated) => return updated.entry.position,
                // Too many writes wait for the disk, for flushes or for merges.
                Err(WriteError::Overloaded) => std::thread::sleep(Duration::from_micros(200)),
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Ends the turn and waits until the log is durable up to a position.
    fn wait(&self, position: Position) {
        let Shared {
            engine,
            is_written,
            written,
            ..
        } = &*self.shared;
        engine.end_turn();
        let waits = |_: &mut ()| engine.durable_upto() < position;
        let guard = written.lock().expect("sound");
        drop(is_written.wait_while(guard, waits).expect("sound"));
    }
}

fn write_log(shared: &Shared) {
    while !shared.stop.load(Ordering::Relaxed) {
        shared.engine.wait_pending(Duration::from_millis(20));
        while shared.engine.write_pending().expect("a healthy disk") {
            drop(shared.written.lock().expect("sound"));
            shared.is_written.notify_all();
            let pause = shared.engine.write_pause();
            if !pause.is_zero() {
                std::thread::sleep(pause);
            }
        }
    }
}

fn tend(shared: &Shared) {
    while !shared.stop.load(Ordering::Relaxed) {
        if !shared.engine.maintain(SLICE).expect("a healthy disk") {
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }
}

fn compact(shared: &Shared) {
    rustix::process::nice(COMPACTION_NICENESS).expect("a lower priority");
    while !shared.stop.load(Ordering::Relaxed) {
        if !shared.engine.compact(SLICE) {
            shared.upkeep.wait().unpark();
            std::thread::park();
        }
    }
}

impl Store for Ours {
    fn load(&self, numbers: &mut dyn Iterator<Item = u64>, value_len: usize) {
        for n in numbers {
            let mut value = vec![0; value_len];
            fill_value(n, &mut value);
            self.put(&key(n), value);
            if n % PUTS_IN_A_TURN == 0 {
                self.shared.engine.end_turn();
            }
        }
    }

    fn put_durable(&self, key: &Key, value: &[u8]) {
        let position = self.put(key, value.to_vec());
        self.wait(position);
    }

    fn sync(&self) {
        self.wait(self.shared.engine.end());
    }

    fn get(&self, key: &Key) -> Option<usize> {
        let engine = &self.shared.engine;
        let at = KeyRef {
            partition: partition(key),
            keyspace: KeyspaceId::DEFAULT,
            key,
        };
        let (_, stored) = engine.get(at).expect("a healthy disk");
        stored?.content.bytes().map(|value| value.len())
    }

    fn scan(&self) -> (u64, u64) {
        let engine = &self.shared.engine;
        let (mut entries, mut bytes) = (0, 0);
        let last = PartitionId((Partitioning::DEFAULT.count() - 1) as u16);
        let all = ScanRange::all(KeyspaceId::DEFAULT, PartitionId(0), last);
        let visited = engine.scan_with(all, usize::MAX, &mut |visited| {
            let len = match (visited.value(), &visited.entry.register.record) {
                (Some(value), _) => value.len(),
                (None, Some(held)) => {
                    let at = KeyRef {
                        partition: visited.partition,
                        keyspace: KeyspaceId::DEFAULT,
                        key: visited.key,
                    };
                    let stored = engine.load(at, held).expect("a healthy disk");
                    stored.content.bytes().map_or(0, |value| value.len())
                }
                (None, None) => return true,
            };
            entries += 1;
            bytes += (visited.key.len() + len) as u64;
            true
        });
        assert!(visited.expect("a healthy disk"), "to the end");
        (entries, bytes)
    }

    fn settle(&self) {
        let engine = &self.shared.engine;
        while engine.wants_upkeep() || engine.wants_compaction() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn rest(&self) {
        self.settle();
        while self.shared.engine.rest().expect("a healthy disk") {
            self.settle();
        }
    }
}

impl Drop for Ours {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.thread().unpark();
            thread.join().expect("it ends in order");
        }
    }
}
