//! Finding old tombstones and promises without reading the live keys around them.
//!
//! Each table keeps in memory the age of each block's oldest tombstone. A table from before the
//! opening learns it when the block is first searched.

use std::collections::BTreeSet;

use dunlin_protocol::register::Register;
use dunlin_protocol::{KeyspaceId, Millis, PartitionId};

use crate::disk::Wait;
use crate::engine::Engine;
use crate::error::{Malformed, ReadError};
use crate::index::indexed::Indexed;
use crate::index::shard::Copied;
use crate::index::view::View;
use crate::key::{KeyRef, PREFIX_LEN, encode_key, prefix};
use crate::place::Place;
use crate::table::{BlockCursor, NEVER, Second, Table, second_of};

/// Number of blocks after which a page ends.
const PAGE_BLOCKS: usize = 64;
/// Maximum number of entries that a page copies from each memtable.
const PAGE_ENTRIES: usize = 256;

/// A page of [`Engine::aged`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Aged {
    /// The candidates in order, each with what it holds now.
    pub keys: Vec<(Vec<u8>, Register<Place>)>,
    /// The number of entries that were read.
    pub seen: usize,
    /// The key at which the next page starts, unless the partition has ended.
    pub next: Option<Vec<u8>>,
}

/// The search for one page. All keys are encoded.
struct Search {
    start: Vec<u8>,
    /// Where the page ends, exclusive, if that is before the partition does.
    end: Option<Vec<u8>>,
    before: Second,
    limit: usize,
    found: BTreeSet<Vec<u8>>,
    seen: usize,
}

impl Search {
    /// Whether a key lies after the page.
    fn is_beyond(&self, key: &[u8]) -> bool {
        key.get(..PREFIX_LEN) > self.start.get(..PREFIX_LEN)
            || self.end.as_ref().is_some_and(|end| **end <= *key)
    }

    /// Ends the page before a key, unless it ends earlier.
    fn end_before(&mut self, key: Vec<u8>) {
        if !self.is_beyond(&key) {
            self.found.split_off(&key);
            self.end = Some(key);
        }
    }

    /// Looks at an entry, and returns the second from which it ages.
    fn look(&mut self, key: &[u8], body: &[u8]) -> Second {
        self.seen += 1;
        let since = Indexed::aging_since(body).map_or(NEVER, second_of);
        if since <= self.before && *self.start <= *key && !self.is_beyond(key) {
            self.found.insert(key.to_vec());
            if self.found.len() > self.limit {
                self.end = self.found.pop_last();
            }
        }
        since
    }

    fn search_memtable(&mut self, entries: &[Copied]) {
        if let Some(last) = entries.get(PAGE_ENTRIES - 1) {
            self.end_before(last.key.to_vec());
        }
        for entry in entries {
            self.look(&entry.key, &entry.body);
        }
    }

    /// Searches the blocks that are due, in the order of their keys.
    fn search_tables(&mut self, view: &View, partition: PartitionId) -> Result<(), ReadError> {
        let mut blocks = Vec::new();
        for table in view.levels.tables() {
            let meta = table.meta();
            if meta.largest < self.start || self.is_beyond(&meta.smallest) {
                continue;
            }
            let ages = table.ages();
            let due = (table.block_of(&self.start)..table.blocks())
                .take_while(|block| !self.is_beyond(table.separator(*block)))
                .filter(|block| ages.get(*block) <= self.before);
            blocks.extend(due.take(PAGE_BLOCKS + 1).map(|block| (table, block)));
        }
        blocks.sort_by_key(|&(table, block)| table.separator(block));
        for (count, (table, block)) in blocks.into_iter().enumerate() {
            let first = table.separator(block);
            if count >= PAGE_BLOCKS && *first > *self.start {
                self.end_before(first.to_vec());
            }
            if self.is_beyond(first) {
                break;
            }
            match self.search_block(table, block) {
                Err(ReadError::Damaged(_))
                    if view.discards.is_void_in_table(partition, table.id().0) => {}
                searched => searched?,
            }
        }
        Ok(())
    }

    fn search_block(&mut self, table: &Table, number: usize) -> Result<(), ReadError> {
        let malformed = |Malformed| table.malformed(number);
        let block = table.read_block(number, Wait::Allowed)?;
        let mut cursor = BlockCursor::first(block).map_err(malformed)?;
        let mut oldest = NEVER;
        while let Some(key) = cursor.key() {
            oldest = oldest.min(self.look(key, cursor.body()));
            cursor.advance().map_err(malformed)?;
        }
        table.ages().set(number, oldest);
        Ok(())
    }
}

impl Engine {
    /// Returns the partitions that hold a tombstone, a stub or an unsettled register, in order.
    /// Does no I/O.
    pub fn aging_partitions(&self) -> Vec<(KeyspaceId, PartitionId)> {
        (self.memtable).select(&|_, it| it.records > it.values || it.unsettled > 0)
    }

    /// Returns the partitions that hold chunks, in order. Does no I/O.
    pub fn chunk_partitions(&self) -> Vec<(KeyspaceId, PartitionId)> {
        self.memtable.select(&|keyspace, _| keyspace.is_chunks())
    }

    /// Returns up to `limit` candidates for collection, from `start` to the end of its partition.
    ///
    /// Together, the pages have every key without a value that last changed before this time, and
    /// every plain value with a promise. They may have other keys. Only blocks with a candidate are
    /// read, except once after each opening. It may wait for the disk.
    ///
    /// # Errors
    /// As for a scan.
    pub fn aged(&self, start: KeyRef<'_>, before: Millis, limit: usize) -> Result<Aged, ReadError> {
        let prefix = prefix(start.keyspace, start.partition);
        let mut search = Search {
            start: encode_key(start),
            end: None,
            before: second_of(before),
            limit: limit.max(1),
            found: BTreeSet::new(),
            seen: 0,
        };
        let mut shard = self.memtable.lock(start.partition);
        let view = self.view();
        let newest = shard.copy(&prefix, &search.start, true, None, PAGE_ENTRIES);
        drop(shard);
        search.search_memtable(&newest);
        for frozen in &view.frozen {
            search.search_memtable(&frozen.copy(&prefix, &search.start, true, PAGE_ENTRIES));
        }
        let searched = search.search_tables(&view, start.partition);
        searched.inspect_err(|error| self.note_read_error(error))?;
        let mut keys = Vec::with_capacity(search.found.len());
        for full in &search.found {
            let key = full.get(PREFIX_LEN..).unwrap_or_default();
            keys.push((key.to_vec(), self.entry(KeyRef { key, ..start })?.register));
        }
        let next = search.end.as_ref().and_then(|end| end.get(PREFIX_LEN..));
        Ok(Aged {
            keys,
            seen: search.seen,
            next: next.map(<[u8]>::to_vec),
        })
    }
}
