//! `Counters`: what the engine counts while it runs, for [`Stats`](crate::Stats).

use dunlin_protocol::PartitionId;

use crate::histogram::Recorder;
use crate::sync::atomic::{AtomicU64, Ordering};

/// Counters that threads raise without a lock.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) writes: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) batches: AtomicU64,
    pub(crate) batch_bytes: AtomicU64,
    pub(crate) syncs: AtomicU64,
    pub(crate) sync_nanos: AtomicU64,
    pub(crate) sync_time: Recorder,
    pub(crate) batch_frames: Recorder,
    pub(crate) batch_len: Recorder,
    pub(crate) flush_time: Recorder,
    pub(crate) merge_time: Recorder,
    pub(crate) cold_reads: AtomicU64,
    pub(crate) flushes: AtomicU64,
    pub(crate) flushed_bytes: AtomicU64,
    pub(crate) merges: AtomicU64,
    pub(crate) merged_pieces: AtomicU64,
    pub(crate) merged_bytes: AtomicU64,
    pub(crate) scrubbed_bytes: AtomicU64,
    pub(crate) scrub_findings: AtomicU64,
    pub(crate) unremoved: AtomicU64,
    pub(crate) collected: AtomicU64,
    pub(crate) moved_bytes: AtomicU64,
    pub(crate) staged: AtomicU64,
    pub(crate) staged_bytes: AtomicU64,
    pub(crate) table_looks: AtomicU64,
    pub(crate) filter_misses: AtomicU64,
    /// Reads, by shard of the memtable.
    reads: Vec<OwnLine>,
}

/// A counter on a cache line of its own, so that readers of different shards do not slow each other
/// down.
#[derive(Default)]
#[repr(align(128))]
struct OwnLine(AtomicU64);

impl Counters {
    pub(crate) fn new(shards: usize) -> Self {
        Self {
            reads: (0..shards).map(|_| OwnLine::default()).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn count_read(&self, partition: PartitionId) {
        let OwnLine(reads) = &self.reads[usize::from(partition.0) % self.reads.len()];
        count(reads, 1);
    }

    pub(crate) fn reads(&self) -> u64 {
        let reads = self.reads.iter();
        reads
            .map(|OwnLine(reads)| reads.load(Ordering::Relaxed))
            .sum()
    }
}

pub(crate) fn count(counter: &AtomicU64, by: u64) {
    counter.fetch_add(by, Ordering::Relaxed);
}
