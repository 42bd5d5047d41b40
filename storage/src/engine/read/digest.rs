//! Digests and counts of partitions.

use std::sync::Arc;

use dunlin_protocol::{KeyspaceId, PartitionId, Size};

use crate::engine::Engine;
use crate::index::digest::Digest;
use crate::index::digests::Summary;
use crate::index::shard::Copied;
use crate::index::view::View;
use crate::key::prefix;
use crate::place::Position;

impl Engine {
    /// Returns how much a partition holds of a keyspace. Does no I/O.
    pub fn size(&self, keyspace: KeyspaceId, partition: PartitionId) -> Size {
        self.summary(keyspace, partition).size()
    }

    /// Returns the number of a partition's tombstones, stubs of expired values included. Does no
    /// I/O.
    pub fn tombstones(&self, keyspace: KeyspaceId, partition: PartitionId) -> u64 {
        let summary = self.summary(keyspace, partition);
        summary.records.saturating_sub(summary.values)
    }

    /// Returns the digest roots of the partitions from `first` to `last`, inclusive, that hold
    /// something of a keyspace, and whether they are settled: no register has a pending proposal,
    /// or a promise while its ballot is zero (docs/protocol.md 1.9). They may be shown once
    /// [`durable_upto`](Self::durable_upto) has reached the position. Does no I/O.
    pub fn digest_roots(
        &self,
        keyspace: KeyspaceId,
        first: PartitionId,
        last: PartitionId,
    ) -> (Vec<(PartitionId, Digest, bool)>, Position) {
        let root = |partition| {
            let summary = self.summary(keyspace, partition);
            (!summary.is_empty()).then_some((partition, summary.root, summary.unsettled == 0))
        };
        let roots = (first.0..=last.0)
            .map(PartitionId)
            .filter_map(root)
            .collect();
        (roots, self.end())
    }

    /// Returns the highest second of any change that [`root_as_of`](Self::root_as_of) could undo,
    /// or 0 if there is none. The second of a change is that of the new stamp or ballot, whichever
    /// is later.
    ///
    /// So no update that has returned is undone for this second or a later one. Changes from before
    /// the opening are never undone and do not count. Another replica may still undo them, so ask
    /// it for a second that is at least the present one.
    pub fn latest_second(&self) -> u64 {
        self.memtable.latest_second()
    }

    /// Returns a partition's root with the changes of seconds after `second` undone, and the number
    /// of its unsettled registers (see [`digest_roots`](Self::digest_roots)). Does no I/O.
    ///
    /// A partition remembers its last eight seconds, in memory. Earlier changes are not undone, nor
    /// are forgotten keys, discarded data, or chunks.
    pub fn root_as_of(
        &self,
        keyspace: KeyspaceId,
        partition: PartitionId,
        second: u64,
    ) -> (Digest, u64) {
        let mut shard = self.memtable.lock(partition);
        let digests = self.memtable.digests(&mut shard);
        digests.root_as_of(&prefix(keyspace, partition), second)
    }

    pub(super) fn summary(&self, keyspace: KeyspaceId, partition: PartitionId) -> Summary {
        let mut shard = self.memtable.lock(partition);
        let digests = self.memtable.digests(&mut shard);
        digests
            .find(&prefix(keyspace, partition))
            .unwrap_or_default()
    }

    /// Returns a partition as it is at one moment: its summary, its entries in the memtable in
    /// order, and what lies below them.
    pub(super) fn capture(
        &self,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> (Summary, Vec<Copied>, Arc<View>) {
        let prefix = prefix(keyspace, partition);
        let mut shard = self.memtable.lock(partition);
        let summary = self.memtable.digests(&mut shard).find(&prefix);
        let newest = shard.copy(&prefix, &prefix, true, None, usize::MAX);
        (summary.unwrap_or_default(), newest, self.view())
    }
}
