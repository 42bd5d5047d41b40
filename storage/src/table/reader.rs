//! `Table`: an open table.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_protocol::{Canary, PartitionId};

use super::block::{Block, BlockCursor};
use super::cache::{BlockCache, LastRead};
use super::expiries::Expiries;
use super::filter::Filter;
use super::footer::{BadEnd, MAX_META_LEN, Meta, Part};
use super::index::SparseIndex;
use super::{BadPart, TABLE_VERSION, TableId, checksum};
use crate::discards::Discards;
use crate::disk::{self, Disk, DiskFile, Wait, read_at};
use crate::error::{Affected, Damage, DamageKind, Malformed, OpenError, ReadError};
use crate::findings::add_suspects;
use crate::key::{key_head, split_key};
use crate::suspects::Suspects;
use crate::sync::{Mutex, MutexGuard};

/// Maximum number of bytes that are read ahead if blocks are read one after another.
const READ_AHEAD: u64 = 128 << 10;

/// What a table holds for a key.
pub(crate) struct Located {
    pub(crate) body: Bytes,
    /// The block that has the entry, if it was just read from the disk, and if its other entries
    /// are worth caching.
    pub(crate) block: Option<Block>,
}

/// An open table. Meta, filter and sparse index are in memory, the blocks on the disk.
pub(crate) struct Table {
    file: Arc<dyn DiskFile>,
    meta: Meta,
    filter: Filter,
    index: SparseIndex,
    /// The [head](key_head) of the largest key.
    last_head: u128,
    /// When each block was last read.
    last_reads: Vec<LastRead>,
    /// When each block has to be searched for expired values. Never held across I/O.
    expiries: Mutex<Expiries>,
    /// The second of each block's oldest candidate for collection. Never held across I/O.
    ages: Mutex<Expiries>,
}

impl Table {
    pub(crate) fn new(
        file: Arc<dyn DiskFile>,
        meta: Meta,
        filter: Filter,
        index: SparseIndex,
        expiries: Expiries,
        ages: Expiries,
    ) -> Self {
        let last_reads = (0..index.blocks()).map(|_| LastRead::default()).collect();
        Self {
            last_head: key_head(&meta.largest),
            file,
            meta,
            filter,
            index,
            last_reads,
            expiries: Mutex::new(expiries),
            ages: Mutex::new(ages),
        }
    }

    /// Opens a table and reads everything but its blocks.
    ///
    /// The inner error means that the table is damaged, or that the file is another table. If only
    /// the filter or the expiries are damaged, the table is slow but complete, and the damage is
    /// returned with it.
    pub(crate) fn open(
        disk: &dyn Disk,
        id: TableId,
    ) -> Result<Result<(Self, Option<Damage>), Damage>, OpenError> {
        let name = id.file_name();
        match disk::open(disk, &name) {
            Ok(file) => Self::of_file(file, id),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let (kind, affected) = (DamageKind::MissingFile, Affected::Everything);
                Ok(Err(Damage::new(name, 0, kind, affected).mismatch(1, 0)))
            }
            Err(error) => Err(OpenError::io(&name)(error)),
        }
    }

    /// Like [`open`](Self::open), for a file that is open already.
    pub(crate) fn of_file(
        file: Arc<dyn DiskFile>,
        id: TableId,
    ) -> Result<Result<(Self, Option<Damage>), Damage>, OpenError> {
        let name = id.file_name();
        let damage = |offset: u64, kind: DamageKind, expected: u64, found: u64| {
            Ok(Err(Damage::new(
                name.clone(),
                offset,
                kind,
                Affected::Everything,
            )
            .mismatch(expected, found)))
        };
        let read = |offset: u64, len: usize| {
            let mut bytes = vec![0; len];
            let read =
                disk::read_past_damage(&*file, offset, &mut bytes).map_err(OpenError::io(&name))?;
            bytes.truncate(read);
            Ok::<_, OpenError>(bytes)
        };
        let len = file.len().map_err(OpenError::io(&name))?;
        let tail_at = len.saturating_sub(MAX_META_LEN as u64);
        let meta = match Meta::decode(&read(tail_at, (len - tail_at) as usize)?) {
            Ok(meta) => meta,
            Err(BadEnd::Version(found)) => {
                return Err(OpenError::Version {
                    file: name,
                    found,
                    known: TABLE_VERSION,
                });
            }
            Err(BadEnd::Checksum { expected, found }) => {
                return damage(tail_at, DamageKind::Checksum, expected.into(), found.into());
            }
            Err(BadEnd::Malformed) => return damage(tail_at, DamageKind::Malformed, 0, 0),
        };
        if meta.id != id {
            return damage(0, DamageKind::SwappedFile, id.0, meta.id.0);
        }
        if meta.file_len != len {
            return damage(len, DamageKind::Missing, meta.file_len, len);
        }
        let part = |part: Part| -> Result<Result<Vec<u8>, (u32, u32)>, OpenError> {
            let mut bytes = read(part.offset, part.len as usize + 4)?;
            let Some((contents, crc)) = bytes.split_last_chunk::<4>() else {
                return Ok(Err((0, 0)));
            };
            let (expected, found) = (
                checksum(contents, id, part.offset),
                u32::from_le_bytes(*crc),
            );
            if expected != found {
                return Ok(Err((expected, found)));
            }
            bytes.truncate(bytes.len() - 4);
            Ok(Ok(bytes))
        };
        let mut harmless = None;
        let mut optional = |at: Part| {
            let bytes = part(at)?.inspect_err(|&(expected, found)| {
                harmless = Some(
                    Damage::new(
                        name.clone(),
                        at.offset,
                        DamageKind::Checksum,
                        Affected::Nothing,
                    )
                    .mismatch(expected.into(), found.into()),
                );
            });
            Ok::<_, OpenError>(bytes.ok())
        };
        let filter = optional(meta.filter)?.and_then(|bytes| Filter::decode(&bytes));
        let expiries = meta.expiries().map(optional).transpose()?.flatten();
        let index = match part(meta.index)? {
            Err((expected, found)) => {
                return damage(
                    meta.index.offset,
                    DamageKind::Checksum,
                    expected.into(),
                    found.into(),
                );
            }
            Ok(bytes) => SparseIndex::decode(&bytes),
        };
        match index {
            Some(index)
                if index.blocks() == meta.blocks as usize && index.end() == meta.filter.offset =>
            {
                let expiries = expiries.and_then(|bytes| Expiries::decode(&bytes, index.blocks()));
                let expiries = expiries.unwrap_or_else(|| Expiries::unknown(index.blocks()));
                let ages = Expiries::unknown(index.blocks());
                let filter = filter.unwrap_or_default();
                let table = Self::new(file, meta, filter, index, expiries, ages);
                Ok(Ok((table, harmless)))
            }
            _ => damage(meta.index.offset, DamageKind::Malformed, 0, 0),
        }
    }

    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    pub(crate) fn id(&self) -> TableId {
        self.meta.id
    }

    /// Roughly the file's length without compression.
    pub(crate) fn expanded_len(&self) -> u64 {
        let blocks = u64::from(self.meta.blocks) * super::BLOCK_LEN as u64;
        self.meta.file_len.max(blocks)
    }

    /// The memory that the table takes.
    pub(crate) fn len_in_memory(&self) -> usize {
        self.filter.len_bytes()
            + self.index.len_bytes()
            + self.last_reads.len() * size_of::<LastRead>()
            + self.expiries().len_bytes()
            + self.ages().len_bytes()
    }

    pub(crate) fn ages(&self) -> MutexGuard<'_, Expiries> {
        self.ages
            .lock()
            .expect("no thread panics while it holds the ages")
    }

    pub(crate) fn expiries(&self) -> MutexGuard<'_, Expiries> {
        self.expiries
            .lock()
            .expect("no thread panics while it holds the expiries")
    }

    pub(crate) fn blocks(&self) -> usize {
        self.index.blocks()
    }

    /// Returns the number of the only block that may have a key.
    pub(crate) fn block_of(&self, key: &[u8]) -> usize {
        self.index.find(key)
    }

    /// Returns a key at or below the first one of a block, and above all keys before.
    pub(crate) fn separator(&self, block: usize) -> &[u8] {
        self.index.separator(block)
    }

    /// The length of a block in the file.
    pub(crate) fn stored_len(&self, number: usize) -> u64 {
        self.index.offset(number + 1) - self.index.offset(number)
    }

    /// Whether all keys of the table are below `key`, whose [head](key_head) is `head`.
    #[inline]
    pub(crate) fn ends_before(&self, key: &[u8], head: u128) -> bool {
        self.last_head < head || self.last_head == head && *self.meta.largest < *key
    }

    /// Returns `false` if the table certainly lacks a key. Reads only memory.
    #[inline]
    pub(crate) fn may_contain(&self, key: &[u8], hash: u64) -> bool {
        self.filter.may_contain(hash) && *self.meta.smallest <= *key && *key <= *self.meta.largest
    }

    /// See [`Filter::word`].
    #[inline]
    pub(crate) fn filter_word(&self, hash: u64) -> &u32 {
        self.filter.word(hash)
    }

    /// Returns the body of a key's entry, and the block if its other entries are worth caching.
    pub(crate) fn get(
        &self,
        key: &[u8],
        blocks: &BlockCache,
        wait: Wait,
    ) -> Result<Option<Located>, ReadError> {
        let number = self.index.find(key);
        let (block, again) = self.cached_block(number, blocks, wait)?;
        let body = block
            .find(key)
            .map_err(|Malformed| self.malformed(number))?;
        Ok(body.map(|body| Located {
            body,
            block: again.then_some(block),
        }))
    }

    /// Returns a block, and whether it was just read and its entries are worth caching.
    fn cached_block(
        &self,
        number: usize,
        blocks: &BlockCache,
        wait: Wait,
    ) -> Result<(Block, bool), ReadError> {
        if let Some(block) = blocks.get(self.id(), number).and_then(Block::of_checked) {
            return Ok((block, false));
        }
        let block = self.read_block(number, wait)?;
        let again = blocks.note(self.id(), number, &self.last_reads[number], block.bytes());
        Ok((block, again))
    }

    /// Whether the block at this offset can be read and has a correct checksum.
    pub(crate) fn is_intact_at(&self, offset: u64) -> bool {
        let number = (0..self.blocks()).find(|number| self.index.offset(*number) == offset);
        number.is_some_and(|number| self.read_block(number, Wait::Allowed).is_ok())
    }

    /// Prefetches a block that will be read soon.
    pub(crate) fn prefetch(&self, number: usize) {
        (self.file).prefetch(self.index.offset(number), self.stored_len(number));
    }

    /// Calls [`disk::evict_ahead`] for a block. The last one includes the rest of the file.
    pub(crate) fn evict_ahead(&self, number: usize) {
        let end = if number + 1 < self.blocks() {
            self.index.offset(number + 1)
        } else {
            self.meta.file_len
        };
        disk::evict_ahead(&*self.file, self.index.offset(number)..end);
    }

    /// Reads and checks a block.
    pub(crate) fn read_block(&self, number: usize, wait: Wait) -> Result<Block, ReadError> {
        let (offset, end) = (self.index.offset(number), self.index.offset(number + 1));
        let read = || self.check_block(number, self.read(offset, end, wait)?);
        disk::read_twice(&*self.file, wait, offset, end - offset, read)
    }

    fn check_block(&self, number: usize, bytes: Bytes) -> Result<Block, ReadError> {
        Block::check(bytes, self.id(), self.index.offset(number))
            .map_err(|bad| self.damaged(number, bad))
    }

    fn read(&self, offset: u64, end: u64, wait: Wait) -> Result<Bytes, ReadError> {
        let mut bytes = vec![0; (end - offset) as usize];
        let read =
            read_at(&*self.file, wait, offset, &mut bytes).map_err(|source| ReadError::Io {
                file: self.id().file_name(),
                offset,
                source,
            })?;
        let read = read.ok_or(ReadError::WouldBlock)?;
        // If the file ends early, the checksum does not fit.
        bytes.truncate(read);
        Ok(bytes.into())
    }

    fn damaged(&self, number: usize, bad: BadPart) -> ReadError {
        let kind = if bad.expected == bad.found {
            DamageKind::Malformed
        } else {
            DamageKind::Checksum
        };
        ReadError::Damaged(
            Damage::new(
                self.id().file_name(),
                bad.offset,
                kind,
                self.affected(number),
            )
            .mismatch(bad.expected.into(), bad.found.into()),
        )
    }

    /// The error for a block whose checksum is correct and whose contents make no sense.
    pub(crate) fn malformed(&self, number: usize) -> ReadError {
        self.damaged(
            number,
            BadPart {
                offset: self.index.offset(number),
                expected: 0,
                found: 0,
            },
        )
    }

    /// The partitions that a block may have keys of.
    fn affected(&self, number: usize) -> Affected {
        let first = split_key(self.index.separator(number)).map(|it| it.partition);
        let last = if number + 1 < self.blocks() {
            // A partition that begins with the next block has no key in this one.
            split_key(self.index.separator(number + 1)).map(|next| {
                let begins = next.keyspace.0 == 0 && next.key.is_empty();
                PartitionId(next.partition.0.saturating_sub(begins.into()))
            })
        } else {
            split_key(&self.meta.largest).map(|it| it.partition)
        };
        match (first, last) {
            (Some(first), Some(last)) if first == last => Affected::Partition(first),
            (Some(first), Some(last)) => Affected::Partitions { first, last },
            _ => Affected::Everything,
        }
    }
}

/// How a cursor reads.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) wait: Wait,
    /// For a short scan. Other cursors read ahead instead.
    pub(crate) cache: Option<Arc<BlockCache>>,
}

impl From<Wait> for Access {
    fn from(wait: Wait) -> Self {
        Self { wait, cache: None }
    }
}

/// A cursor over a run of tables without overlaps.
pub(crate) struct RunCursor {
    tables: Arc<[Arc<Table>]>,
    table: usize,
    /// The number of the current block.
    number: usize,
    block: Option<BlockCursor>,
    /// Blocks that were read ahead, and the offset of their first byte in the file.
    ahead: Bytes,
    ahead_at: u64,
    read_ahead: u64,
    passes_over: Option<PassedOver>,
    access: Access,
}

/// Which damaged blocks cursors skip, and those that they have skipped.
#[derive(Clone, Default)]
pub(crate) struct PassedOver {
    damaged: Arc<Mutex<Vec<Damage>>>,
    /// If this is set, only blocks are skipped that had nothing but data that were discarded since.
    only_void: Option<Arc<Discards>>,
}

impl PassedOver {
    pub(crate) fn only_void(discards: Arc<Discards>) -> Self {
        Self {
            only_void: Some(discards),
            ..Self::default()
        }
    }

    pub(crate) fn damaged(&self) -> MutexGuard<'_, Vec<Damage>> {
        self.damaged
            .lock()
            .expect("no thread panics while it notes damage")
    }

    fn skips(&self, damage: &Damage) -> bool {
        let loses =
            |discards: &Arc<Discards>| add_suspects(&mut Suspects::default(), damage, discards);
        !self.only_void.as_ref().is_some_and(loses)
    }
}

impl RunCursor {
    /// Returns a cursor at the first key at or above `key`. With `passes_over` the cursor skips
    /// damaged blocks and notes them there.
    pub(crate) fn seek(
        tables: Arc<[Arc<Table>]>,
        key: &[u8],
        passes_over: Option<PassedOver>,
        access: impl Into<Access>,
    ) -> Result<Self, ReadError> {
        let table = tables.partition_point(|table| *table.meta.largest < *key);
        let number = tables.get(table).map_or(0, |table| table.index.find(key));
        let read_ahead = super::BLOCK_LEN as u64;
        let (ahead, ahead_at) = (Bytes::new(), 0);
        let mut cursor = Self {
            tables,
            table,
            number,
            block: None,
            ahead,
            ahead_at,
            read_ahead,
            passes_over,
            access: access.into(),
        };
        cursor.open_block(Some(key))?;
        cursor.settle()?;
        Ok(cursor)
    }

    /// The current key, or `None` at the end.
    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.block.as_ref().and_then(BlockCursor::key)
    }

    /// The body of the current entry.
    pub(crate) fn body(&self) -> &[u8] {
        self.block.as_ref().map_or(&[], BlockCursor::body)
    }

    #[inline]
    pub(crate) fn advance(&mut self) -> Result<(), ReadError> {
        let Some(block) = &mut self.block else {
            return Ok(());
        };
        match block.advance() {
            Ok(()) if block.key().is_some() => return Ok(()),
            Ok(()) => {}
            Err(Malformed) => {
                self.block = Some(self.pass_over(self.tables[self.table].malformed(self.number))?)
            }
        }
        self.settle()
    }

    /// Moves on to the next block while the current one has no more entries.
    fn settle(&mut self) -> Result<(), ReadError> {
        while self
            .block
            .as_ref()
            .is_some_and(|block| block.key().is_none())
        {
            self.number += 1;
            if self.number >= self.tables[self.table].blocks() {
                (self.table, self.number) = (self.table + 1, 0);
                self.ahead = Bytes::new();
            }
            self.open_block(None)?;
        }
        Ok(())
    }

    /// Opens block `number` at its first key, or at the first key at or above `from`.
    fn open_block(&mut self, from: Option<&[u8]>) -> Result<(), ReadError> {
        self.block = None;
        let Some(table) = self.tables.get(self.table).cloned() else {
            return Ok(());
        };
        let opened = self.load(&table).and_then(|block| {
            let cursor = match from {
                Some(key) => BlockCursor::seek(block, key),
                None => BlockCursor::first(block),
            };
            cursor.map_err(|Malformed| table.malformed(self.number))
        });
        self.block = Some(opened.or_else(|error| self.pass_over(error))?);
        Ok(())
    }

    fn pass_over(&self, error: ReadError) -> Result<BlockCursor, ReadError> {
        match (&self.passes_over, error) {
            (Some(passed), ReadError::Damaged(damage)) if passed.skips(&damage) => {
                passed.damaged().push(damage);
                Ok(BlockCursor::end())
            }
            (_, error) => Err(error),
        }
    }

    /// Returns block `number`. The longer a cursor runs, the more it reads ahead.
    fn load(&mut self, table: &Table) -> Result<Block, ReadError> {
        if let Some(cache) = &self.access.cache {
            let (block, _) = table.cached_block(self.number, cache, self.access.wait)?;
            // A seek would wait for one cache miss of the processor after the other.
            let lines = block.bytes().iter().step_by(64);
            std::hint::black_box(lines.fold(0, |read, byte| read ^ byte));
            return Ok(block);
        }
        let (offset, end) = (
            table.index.offset(self.number),
            table.index.offset(self.number + 1),
        );
        let is_ahead = self.ahead_at <= offset && end <= self.ahead_at + self.ahead.len() as u64;
        if !is_ahead || self.ahead.is_empty() {
            let upto = (offset + self.read_ahead).max(end).min(table.index.end());
            self.ahead = table.read(offset, upto, self.access.wait)?;
            self.ahead_at = offset;
            self.read_ahead = (self.read_ahead * 4).min(READ_AHEAD);
        }
        let start = (offset - self.ahead_at) as usize;
        let end = ((end - self.ahead_at) as usize).min(self.ahead.len());
        let checked = table.check_block(self.number, self.ahead.slice(start.min(end)..end));
        if Canary::FailedReadIsDamage.is_planted() {
            return checked;
        }
        checked.or_else(|_| table.read_block(self.number, self.access.wait))
    }
}
