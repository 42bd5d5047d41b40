//! `Pace`: back-pressure on clients while compactions are behind, long before writes are refused.
//!
//! After each batch the writer thread sleeps for
//! [`Engine::write_pause`](crate::Engine::write_pause). Replies wait for the log, so clients that
//! wait for their replies slow down with it, and the thread that updates keys never sleeps. Clients
//! that do not wait for replies are refused once they have written more than [`USUAL_PAUSE`]
//! covers.
//!
//! The pause grows with the memtable, because that is what has to be flushed and merged. Large
//! values cost compactions almost nothing. The pause doubles with each half round that compactions
//! are behind, so the write rate settles where compactions keep up, on any machine, and the debt
//! stays bounded.
//!
//! The pause must not jump, or clients see a few long pauses instead of many short ones. So every
//! table in level 0 counts, not only the one that makes a compaction due, and the bytes that a
//! compaction has written count before it ends.

use std::time::Duration;

use crate::sync::atomic::{AtomicU64, Ordering};

/// Bytes of new memtable entries that cost one second of pause at the first doubling.
const BYTES_PER_SECOND: f64 = 268_435_456.0;
/// How often the pause doubles with each round that compactions are behind.
const DOUBLINGS_PER_ROUND: f64 = 2.0;
/// Maximum number of doublings. About one megabyte a second gets through then.
const MOST_DOUBLINGS: f64 = 8.0;
/// From this many doublings on, writes count as nearly stalled.
const STALLING_DOUBLINGS: f64 = 5.0;
/// A flush is behind once the next memtable is half full. Writes are refused when that is full.
const MEMTABLES_WITHOUT_PAUSE: f64 = 1.5;
/// Shorter pauses add up until they are worth a sleep.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
/// The longest single pause. Writes beyond what it covers are refused.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// Only a batch of at most [`SMALL_BATCH_BYTES`] may cause a longer pause than this. Every client
/// waits for a pause, so a few that write in bulk must not cause long ones.
const USUAL_PAUSE: Duration = Duration::from_millis(10);
/// About 2,500 small writes.
const SMALL_BATCH_BYTES: f64 = 524_288.0;

/// How much the writer thread has to slow down.
pub(crate) struct Pace {
    /// Bytes that compactions have to write until level 0 is empty and no other level is too long.
    work: AtomicU64,
    /// The part of `work` that the current compaction has written.
    merged: AtomicU64,
    /// Bytes that one round of compactions writes: from one compaction of level 0 to the next, with
    /// all levels full.
    round: AtomicU64,
    /// The pause that the writer thread still owes, in nanoseconds.
    pause: AtomicU64,
}

impl Pace {
    pub(crate) fn new() -> Self {
        let [work, merged, round, pause] = [0, 0, 1, 0].map(AtomicU64::new);
        Self {
            work,
            merged,
            round,
            pause,
        }
    }

    /// Sets the compaction debt and the size of a round, after the set of tables has changed.
    pub(crate) fn set_work(&self, work: u64, round: u64) {
        self.work.store(work, Ordering::Relaxed);
        self.round.store(round.max(1), Ordering::Relaxed);
    }

    /// Sets how many bytes the current compaction has written.
    pub(crate) fn set_merged(&self, merged: u64) {
        self.merged.store(merged, Ordering::Relaxed);
    }

    /// Adds the pause for a batch that made the memtable grow by `grown` bytes. `unflushed` is what
    /// all memtables take now, `memtable_bytes` the size at which one is flushed.
    ///
    /// Returns how many bytes memtables may take until the next step.
    pub(crate) fn add_pause(&self, grown: u64, unflushed: u64, memtable_bytes: u64) -> u64 {
        let compactions = self.rounds_behind() * DOUBLINGS_PER_ROUND;
        let excess = unflushed as f64 / memtable_bytes as f64 - MEMTABLES_WITHOUT_PAUSE;
        let flushes = excess / (2.0 - MEMTABLES_WITHOUT_PAUSE) * MOST_DOUBLINGS;
        let doublings = compactions.max(flushes).clamp(0.0, MOST_DOUBLINGS);
        let seconds_per_byte = (doublings.exp2() - 1.0) / BYTES_PER_SECOND;
        let pause = grown as f64 * seconds_per_byte * 1e9;
        self.pause.fetch_add(pause as u64, Ordering::Relaxed);
        let covered = |pause: Duration| pause.as_secs_f64() / seconds_per_byte;
        let allowed = SMALL_BATCH_BYTES.clamp(covered(USUAL_PAUSE), covered(LONGEST_PAUSE));
        unflushed.saturating_add(allowed as u64)
    }

    /// Takes the pause that is owed, or zero if it is not worth a sleep yet.
    pub(crate) fn take_pause(&self) -> Duration {
        let pause = Duration::from_nanos(self.pause.load(Ordering::Relaxed));
        if pause < SHORTEST_PAUSE {
            return Duration::ZERO;
        }
        self.pause.store(0, Ordering::Relaxed);
        pause.min(LONGEST_PAUSE)
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.rounds_behind() > 0.0
    }

    pub(crate) fn is_far_behind(&self) -> bool {
        self.rounds_behind() * DOUBLINGS_PER_ROUND >= STALLING_DOUBLINGS
    }

    /// How many rounds compactions are behind. One round is always in progress and does not count.
    fn rounds_behind(&self) -> f64 {
        let work = self
            .work
            .load(Ordering::Relaxed)
            .saturating_sub(self.merged.load(Ordering::Relaxed));
        work as f64 / self.round.load(Ordering::Relaxed) as f64 - 1.0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_protocol::register::Change;
    use dunlin_protocol::{Ballot, Content, KeyspaceId, Millis, PartitionId, Record, Stamp};

    use crate::disk::MemoryDisk;
    use crate::engine::Engine;
    use crate::error::WriteError;
    use crate::key::KeyRef;
    use crate::options::Options;

    /// Otherwise the pause would jump each time a compaction ends.
    #[test]
    fn what_a_merge_has_written_counts_before_it_ends() {
        let options = Options {
            memtable_bytes: 64 << 10,
            ..Options::default()
        };
        let engine = Engine::open(Arc::new(MemoryDisk::new()), options)
            .expect("opens")
            .0;
        let mut n = 0u64;
        while engine.stats().flushes < 8 {
            n += 1;
            let key = KeyRef {
                partition: PartitionId(1),
                keyspace: KeyspaceId::DEFAULT,
                key: &n.to_be_bytes(),
            };
            let record = Record::plain(
                Stamp::new(Millis(1), 0, 1),
                Content::value(vec![1; 100]),
                Millis::NONE,
            );
            let store = Change::Store {
                ballot: Ballot::ZERO,
            };
            engine
                .update(key, Some(&record), Millis(1), |_| ((), Some(store)))
                .expect("stores");
            if engine.stats().memtable_bytes >= options.memtable_bytes {
                while engine.write_pending().expect("writes") {}
                engine.maintain(u64::MAX).expect("flushes");
            }
        }
        let (mut behind, mut steps) = (engine.pace.rounds_behind(), 0);
        assert!(
            behind > 0.0 && engine.stats().merges == 0,
            "{behind} rounds"
        );
        loop {
            engine.maintain(16 << 10).expect("merges");
            if engine.stats().merges > 0 {
                break;
            }
            let now = engine.pace.rounds_behind();
            assert!(now < behind, "{now} rounds behind after {behind}");
            (behind, steps) = (now, steps + 1);
        }
        assert!(
            steps > 10 && behind < 0.0,
            "{behind} rounds after {steps} steps"
        );
    }

    #[test]
    fn only_small_batches_cause_long_pauses() {
        for (work, millis) in [(2, 9..=10), (3, 25..=35), (9, 99..=100)] {
            let pace = super::Pace::new();
            pace.set_work(work, 1);
            pace.add_pause(pace.add_pause(0, 0, 1), 0, 1);
            let pause = pace.take_pause().as_millis();
            assert!(millis.contains(&pause), "{pause} ms after {work} rounds");
        }
    }

    /// Clients that do not wait for their replies are not slowed down by late ones.
    #[test]
    fn what_no_pause_can_hold_back_is_refused() {
        let options = Options {
            memtable_bytes: 1 << 20,
            ..Options::default()
        };
        let engine = Engine::open(Arc::new(MemoryDisk::new()), options)
            .expect("opens")
            .0;
        let put = |n: u64, content: Content| {
            let stamp = Stamp::new(Millis(1), 0, 1);
            let key = KeyRef {
                partition: PartitionId(1),
                keyspace: KeyspaceId::DEFAULT,
                key: &n.to_be_bytes(),
            };
            let store = Change::Store {
                ballot: Ballot::ZERO,
            };
            let record = Record::plain(stamp, content, Millis::NONE);
            engine
                .update(key, Some(&record), Millis(1), |_| ((), Some(store)))
                .map(drop)
        };
        let until_refused = |from: u64| {
            let refused = (from..from + 5000)
                .find_map(|n| put(n, Content::value(vec![1; 100])).err().map(|e| (n, e)));
            refused.map(|(n, error)| (n - from, error))
        };
        let step = || while engine.write_pending().expect("writes") {};
        assert!(until_refused(0).is_none(), "nothing is behind");
        engine.set_compaction_work(9, 1);
        step();
        let (taken, error) = until_refused(10_000).expect("a tenth of a second's writes are there");
        assert!(
            matches!(error, WriteError::Overloaded) && (100..2000).contains(&taken),
            "{taken} puts, {error}"
        );
        put(1, Content::Tombstone).expect("deletes go on");
        step();
        assert!((50..=100).contains(&engine.write_pause().as_millis()));
        put(20_000, Content::value(vec![1; 100])).expect("there is room for more");
        engine.set_compaction_work(0, 1);
        assert!(
            until_refused(30_000).is_none_or(|(taken, _)| taken > 2000),
            "nothing is behind any more"
        );
    }
}
