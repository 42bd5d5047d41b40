//! Scanning many partitions in the order of their keys.
//!
//! The index is ordered by partition first, so the first keys may be anywhere. A cursor for each
//! partition and table would take a block of memory each. This scan visits them one after another
//! instead, the newest data first, and keeps only the [first keys](FirstKeys) so far.

use std::ops::Range;
use std::sync::Arc;

use dunlin_protocol::{Key, KeyspaceId, PartitionId};

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::read::range::past_internal;
use crate::engine::read::visited::Visited;
use crate::entry::Entry;
use crate::error::{Malformed, ReadError};
use crate::index::first_keys::FirstKeys;
use crate::index::gaps::{Gap, Gaps};
use crate::index::indexed::Indexed;
use crate::index::shard::Shard;
use crate::index::view::View;
use crate::key::{KeyRef, PREFIX_LEN, Prefix, prefix, split_key};
use crate::table::{Block, BlockCursor, Table};

/// Maximum number of memtable entries that are looked at under one lock.
const SLOTS_AT_ONCE: u32 = 1024;
/// Maximum memory of the entries of one call.
pub(super) const KEPT_BYTES: usize = 2 << 20;
/// The [gaps](Gaps) of fewer partitions are not worth their space.
const LEAST_FOR_GAPS: usize = 16;

/// The keys that a [sorted scan](Engine::scan_sorted) visits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SortedRange<'a> {
    /// The partitions in ascending order, each with the keyspace under which it is stored. No key
    /// may be in two of them.
    pub partitions: &'a [(PartitionId, KeyspaceId)],
    /// What tells scans of different keyspaces apart. It affects only their speed.
    pub keyspace: KeyspaceId,
    /// Whether the highest key comes first.
    pub is_reverse: bool,
    /// Only keys that come after this one, in the order of the scan.
    pub after: Option<&'a [u8]>,
    /// Only keys that begin with this.
    pub prefix: &'a [u8],
    /// Only keys at or above this.
    pub start: &'a [u8],
    /// Only keys below this. No bound if it is empty.
    pub end: &'a [u8],
}

impl SortedRange<'_> {
    /// Returns the lowest key of the range, and the key before which it ends.
    pub(super) fn bounds(&self) -> (Vec<u8>, Vec<u8>) {
        let mut low = self.start.max(self.prefix).to_vec();
        // This is above every key with the prefix, and below all other keys above it.
        let mut high = [self.prefix, &[u8::MAX; Key::MAX_LEN + 1]].concat();
        if !self.end.is_empty() {
            high = high.min(self.end.to_vec());
        }
        match self.after {
            Some(after) if self.is_reverse => high = high.min(after.to_vec()),
            Some(after) => low = low.max([after, &[0]].concat()),
            None => {}
        }
        (low, high)
    }
}

impl Engine {
    /// Visits the first keys of several partitions in the order of their bytes, until `visit`
    /// returns `false`. It visits at most `limit` keys, and perhaps fewer although more follow.
    ///
    /// Returns the key to continue [after](SortedRange::after), or `None` if the range ended. The
    /// first visit counts whatever it returns. Otherwise this is like a [`scan`](Self::scan) that
    /// hides internal keys.
    ///
    /// It reads a block for each partition and run of tables, and takes a few MiB of memory. A call
    /// that continues a recent one reads only blocks that have keys near its own.
    pub fn scan_sorted(
        &self,
        range: SortedRange<'_>,
        limit: usize,
        visit: &mut dyn FnMut(&Visited<'_>) -> bool,
    ) -> Result<Option<Vec<u8>>, ReadError> {
        debug_assert!(range.partitions.is_sorted_by(|a, b| a.0 < b.0));
        let (low, high) = range.bounds();
        let Some((last, _)) = range.partitions.last().filter(|_| low < high) else {
            return Ok(None);
        };
        let mut stored = vec![None; usize::from(last.0) + 1];
        for (partition, keyspace) in range.partitions {
            stored[usize::from(partition.0)] = Some(*keyspace);
        }
        let mut first = FirstKeys::new(low, high, range.is_reverse, limit, KEPT_BYTES);
        first.hides_internal = Key::is_hidden(Key::INTERNAL, range.prefix);
        let view = self.offer_memtables(&range, &stored, &mut first);
        self.offer_tables(&range, &view, &mut first)
            .inspect_err(|error| self.note_read_error(error))?;

        let (entries, is_whole) = first.finish();
        let (shown_from, mut passed) = (self.durable_upto(), None);
        for (bytes, kept) in &entries {
            let key = KeyRef {
                partition: kept.partition,
                keyspace: stored[usize::from(kept.partition.0)].expect("it was asked for"),
                key: bytes,
            };
            let indexed = Indexed::decode(&kept.body).map_err(|bad| self.malformed(key, bad));
            let indexed = indexed.inspect_err(|error| self.note_read_error(error))?;
            let entry = Entry {
                register: indexed.register,
                position: kept.position,
            };
            // A forgotten key is visited until its removal is durable, as in any scan.
            let is_shown = !entry.register.is_absent() || entry.position > shown_from;
            if is_shown && !visit(&Visited::new(key, &entry, indexed.record)) {
                return Ok(passed.or(Some(bytes)).cloned());
            }
            passed = Some(bytes);
        }
        Ok(passed.filter(|_| !is_whole).cloned())
    }

    /// Offers the entries of all memtables. Returns a view that has all others.
    ///
    /// It looks at every entry. That is faster than to sort them and search each partition.
    fn offer_memtables(
        &self,
        range: &SortedRange<'_>,
        stored: &[Option<KeyspaceId>],
        first: &mut FirstKeys,
    ) -> Arc<View> {
        let mut is_wanted = vec![false; self.options.shards];
        for (partition, _) in range.partitions {
            is_wanted[usize::from(partition.0) % self.options.shards] = true;
        }
        let wanted = || (0..is_wanted.len()).filter(|number| is_wanted[*number]);
        for number in wanted() {
            let shard = self.memtable.lock_shard(number);
            let (freezes, len) = (shard.freezes, shard.slot_count());
            drop(shard);
            for from in (0..len).step_by(SLOTS_AT_ONCE as usize) {
                let shard = self.memtable.lock_shard(number);
                if shard.freezes != freezes {
                    break;
                }
                offer_slots(&shard, from..len.min(from + SLOTS_AT_ONCE), stored, first);
            }
        }
        // What has left the memtable meanwhile is in this view.
        let view = self.view();
        for frozen in &view.frozen {
            for shard in wanted().filter_map(|number| frozen.shard(number)) {
                offer_slots(shard, 0..shard.slot_count(), stored, first);
            }
        }
        view
    }

    fn offer_tables(
        &self,
        range: &SortedRange<'_>,
        view: &View,
        first: &mut FirstKeys,
    ) -> Result<(), ReadError> {
        let prefix_of = |&(partition, keyspace)| (prefix(keyspace, partition), partition);
        let prefixes: Vec<(Prefix, PartitionId)> = range.partitions.iter().map(prefix_of).collect();
        let known_gaps = || (self.gaps.lock()).expect("no thread panics while it holds the gaps");
        let mut gaps = Gaps::new(range.keyspace, range.is_reverse, first.origin());
        let known = known_gaps().before(&gaps);
        let mut tables = Vec::new();
        for (level, run) in view.levels.0.iter().enumerate() {
            if level > 0 && range.is_reverse {
                tables.extend(run.iter().rev())
            } else {
                tables.extend(run.iter())
            }
        }
        let mut walk = Walk {
            from: [&Prefix::default(), first.origin()].concat(),
            nearest: Vec::new(),
            block: None,
            wait: Wait::Never,
        };
        let (mut skipped, mut walked) = (0, 0);
        for table in tables {
            let (id, meta) = (table.id(), table.meta());
            let (lowest, highest) = (meta.smallest.first_chunk(), meta.largest.first_chunk());
            let from = prefixes.partition_point(|(it, _)| Some(it) < lowest);
            let held = &prefixes[from..];
            let held = &held[..held.partition_point(|(it, _)| Some(it) <= highest)];
            let mut of_table = known.as_ref().map_or(&[][..], |known| known.of(id));
            (walk.block, walk.wait) = (None, Wait::Never);
            for (at, (prefix, partition)) in held.iter().enumerate() {
                if let Some(key) = gap(known.as_deref(), &mut of_table, prefix, first) {
                    gaps.note(id, *prefix, key);
                    skipped += 1;
                    continue;
                }
                walked += 1;
                let mut offered = walk.offer(table, prefix, *partition, first);
                if let Err(ReadError::WouldBlock) = offered {
                    // The table is not in memory, so the disk is asked for all its blocks at once.
                    let mut of_table = of_table;
                    for (prefix, _) in &held[at..] {
                        if gap(known.as_deref(), &mut of_table, prefix, first).is_none() {
                            table.prefetch(walk.enter(table, prefix));
                        }
                    }
                    walk.wait = Wait::Allowed;
                    offered = walk.offer(table, prefix, *partition, first);
                }
                match offered {
                    Ok(()) => gaps.note(id, *prefix, &walk.nearest),
                    // What a table had of a partition that was discarded since is void.
                    Err(ReadError::Damaged(_))
                        if view.discards.is_void_in_table(*partition, id.0) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        if prefixes.len() >= LEAST_FOR_GAPS {
            // Gaps that were of little use are those of another scan.
            known_gaps().keep(gaps, known.as_ref().filter(|_| skipped > walked));
        }
        Ok(())
    }
}

/// Returns the first key that a table is known to have of a partition, if that spares a read.
fn gap<'a>(
    known: Option<&'a Gaps>,
    of_table: &mut &[Gap],
    prefix: &Prefix,
    first: &FirstKeys,
) -> Option<&'a [u8]> {
    let key = known?.first_key(of_table, prefix)?;
    (key.is_empty() || first.is_beyond(key)).then_some(key)
}

/// Offers some entries of a memtable. `stored` has the keyspace of each partition that is wanted.
fn offer_slots(
    shard: &Shard,
    slots: Range<u32>,
    stored: &[Option<KeyspaceId>],
    first: &mut FirstKeys,
) {
    for slot in slots {
        if let Some(at) = split_key(shard.key(slot))
            && stored.get(usize::from(at.partition.0)) == Some(&Some(at.keyspace))
            && first.wants(at.key)
        {
            first.offer(at.partition, at.key, shard.body(slot), shard.position(slot));
        }
    }
}

/// Reads the keys that a table has of one partition after another.
struct Walk {
    /// The encoded origin of the scan, in the present partition.
    from: Vec<u8>,
    /// The first key of that partition from the origin on, wanted or not. Empty if there is none.
    nearest: Vec<u8>,
    /// The table's block that was read last, and its number. Small partitions share blocks.
    block: Option<(usize, Block)>,
    wait: Wait,
}

impl Walk {
    /// Goes to a partition, and returns the number of the block that has the origin.
    fn enter(&mut self, table: &Table, prefix: &Prefix) -> usize {
        self.from[..PREFIX_LEN].copy_from_slice(prefix);
        table.block_of(&self.from)
    }

    /// Offers the wanted keys of a partition.
    fn offer(
        &mut self,
        table: &Table,
        prefix: &Prefix,
        partition: PartitionId,
        first: &mut FirstKeys,
    ) -> Result<(), ReadError> {
        self.nearest.clear();
        let mut number = self.enter(table, prefix);
        loop {
            let block = match &self.block {
                Some((read, block)) if *read == number => block.clone(),
                _ => table.read_block(number, self.wait)?,
            };
            self.block = Some((number, block.clone()));
            let continues = if first.is_reverse() {
                self.descend(block, prefix, partition, first)
            } else {
                self.ascend(block, prefix, partition, first)
            };
            if !continues.map_err(|Malformed| table.malformed(number))? {
                return Ok(());
            }
            // The partition is in two blocks only if their separator belongs to it.
            let later = number + usize::from(!first.is_reverse());
            if !(1..table.blocks()).contains(&later) || !table.separator(later).starts_with(prefix)
            {
                return Ok(());
            }
            number = if first.is_reverse() { later - 1 } else { later };
            let boundary = &table.separator(later)[PREFIX_LEN..];
            if first.hides_internal && boundary.starts_with(Key::INTERNAL) {
                number = if first.is_reverse() {
                    number.min(table.block_of(&[prefix, Key::INTERNAL].concat()))
                } else {
                    number.max(table.block_of(&[&prefix[..], &past_internal()].concat()))
                };
            }
        }
    }

    /// Offers the keys of a block. Returns whether the next one may have wanted keys.
    fn ascend(
        &mut self,
        block: Block,
        prefix: &Prefix,
        partition: PartitionId,
        first: &mut FirstKeys,
    ) -> Result<bool, Malformed> {
        let mut cursor = BlockCursor::seek(block, &self.from)?;
        while let Some(full) = cursor.key() {
            let Some(key) = full.strip_prefix(prefix) else {
                return Ok(false);
            };
            if self.nearest.is_empty() {
                self.nearest.extend_from_slice(key);
            }
            if first.is_beyond(key) {
                return Ok(false);
            }
            first.offer(partition, key, cursor.body(), Default::default());
            cursor.advance()?;
        }
        Ok(true)
    }

    /// Offers the keys of a block. Returns whether the one before may have wanted keys.
    ///
    /// A block can only be read forwards. The order in which keys are offered does not matter.
    fn descend(
        &mut self,
        block: Block,
        prefix: &Prefix,
        partition: PartitionId,
        first: &mut FirstKeys,
    ) -> Result<bool, Malformed> {
        let (is_nearest, mut continues) = (self.nearest.is_empty(), true);
        let mut cursor = BlockCursor::seek(block, prefix)?;
        while let Some(full) = cursor.key().filter(|full| **full < *self.from) {
            let key = full.strip_prefix(prefix).ok_or(Malformed)?;
            if is_nearest {
                key.clone_into(&mut self.nearest);
            }
            if first.is_beyond(key) {
                continues = false
            } else {
                first.offer(partition, key, cursor.body(), Default::default())
            }
            cursor.advance()?;
        }
        Ok(continues)
    }
}
