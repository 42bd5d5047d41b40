//! `TableWriter`: writes a table entry by entry, with little memory.

use std::io;
use std::sync::Arc;

use dunlin_protocol::Millis;

use super::block::BlockWriter;
use super::compression::Compressor;
use super::expiries::{Expiries, second_of};
use super::filter::{BITS_PER_KEY, BITS_PER_KEY_ABOVE, Filter};
use super::footer::{Meta, Part};
use super::index::SparseIndex;
use super::reader::Table;
use super::{BLOCK_LEN, TableId, checksum};
use crate::disk::{Disk, DiskFile, write_all};
use crate::key::hash_key;
use crate::table::marker::is_marker;

/// About this many bytes are written at once.
const WRITE_LEN: usize = 256 << 10;
/// A long table is synced in pieces of this length while it is written, because the log's syncs
/// and cold reads queue behind each piece.
const SYNC_LEN: u64 = 1 << 20;
/// The same while compaction limits the write rate. Longer pieces halve its wait for the disk.
const URGENT_SYNC_LEN: u64 = 8 << 20;

/// Writes a table. The file is no table until it is finished.
///
/// In memory this keeps eight bytes for each key, the sparse index, and what is written next.
pub(crate) struct TableWriter {
    id: TableId,
    file: Arc<dyn DiskFile>,
    buffer: Vec<u8>,
    /// The file's length without the buffer.
    flushed: u64,
    /// The file is synced up to this length.
    synced: u64,
    /// Whether throughput matters more than the latency of other I/O.
    pub(crate) is_urgent: bool,
    block: BlockWriter,
    /// The first key of the current block, and the last key of the block before.
    first: Vec<u8>,
    last: Vec<u8>,
    index: SparseIndex,
    hashes: Vec<u64>,
    /// Bits of the filter for each key.
    bits_per_key: usize,
    smallest: Vec<u8>,
    markers: u64,
    expiries: Expiries,
    ages: Expiries,
    compressor: Option<Compressor>,
}

impl TableWriter {
    /// Creates the file. `is_lowest` says that nothing older lies below this table.
    pub(crate) fn create(disk: &dyn Disk, id: TableId, is_lowest: bool) -> io::Result<Self> {
        Ok(Self {
            id,
            file: disk.create(&id.file_name())?,
            buffer: Vec::with_capacity(WRITE_LEN + 2 * BLOCK_LEN),
            flushed: 0,
            synced: 0,
            is_urgent: false,
            block: BlockWriter::default(),
            first: Vec::new(),
            last: Vec::new(),
            index: SparseIndex::default(),
            hashes: Vec::new(),
            bits_per_key: if is_lowest {
                BITS_PER_KEY
            } else {
                BITS_PER_KEY_ABOVE
            },
            smallest: Vec::new(),
            markers: 0,
            expiries: Expiries::default(),
            ages: Expiries::default(),
            compressor: None,
        })
    }

    /// Sets whether blocks are compressed where that pays.
    pub(crate) fn compressing(mut self, compresses: bool) -> Self {
        self.compressor = compresses.then(Compressor::default);
        self
    }

    /// Bytes that compression has saved so far.
    pub(crate) fn saved(&self) -> u64 {
        self.compressor.as_ref().map_or(0, |it| it.saved)
    }

    pub(crate) fn id(&self) -> TableId {
        self.id
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// The length that the file would have so far without compression. It bounds the memory.
    pub(crate) fn len(&self) -> u64 {
        self.flushed + self.buffer.len() as u64 + self.block.len() as u64 + self.saved()
    }

    /// Adds an entry. Keys must come in ascending order.
    pub(crate) fn add(&mut self, key: &[u8], body: &[u8]) -> io::Result<()> {
        if !self.block.is_empty() && self.block.len() + key.len() + body.len() + 16 > BLOCK_LEN {
            self.end_block()?;
        }
        if self.is_empty() {
            self.smallest = key.to_vec();
        }
        if self.block.is_empty() {
            self.first.clear();
            self.first.extend_from_slice(key);
        }
        self.block.add(key, body);
        self.hashes.push(hash_key(key));
        self.markers += u64::from(is_marker(body));
        Ok(())
    }

    /// Notes when the value of the last entry expires.
    pub(crate) fn note_expiry(&mut self, time: Millis) {
        self.expiries.note(self.index.blocks(), second_of(time));
    }

    /// Notes since when the last entry has been a candidate for collection.
    pub(crate) fn note_age(&mut self, since: Millis) {
        self.ages.note(self.index.blocks(), second_of(since));
    }

    fn end_block(&mut self) -> io::Result<()> {
        let offset = self.flushed + self.buffer.len() as u64;
        let len = self
            .block
            .finish(&mut self.buffer, self.id, offset, self.compressor.as_mut());
        self.index.add(&self.last, &self.first, len);
        self.last.clear();
        self.last.extend_from_slice(self.block.last_key());
        if self.buffer.len() >= WRITE_LEN {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        write_all(&*self.file, self.flushed, &self.buffer)?;
        self.flushed += self.buffer.len() as u64;
        self.buffer.clear();
        let sync_len = if self.is_urgent {
            URGENT_SYNC_LEN
        } else {
            SYNC_LEN
        };
        if self.flushed - self.synced >= sync_len {
            self.file.sync()?;
            self.synced = self.flushed;
        }
        Ok(())
    }

    fn part(&mut self, bytes: &[u8]) -> Part {
        let offset = self.flushed + self.buffer.len() as u64;
        self.buffer.extend_from_slice(bytes);
        self.buffer
            .extend_from_slice(&checksum(bytes, self.id, offset).to_le_bytes());
        Part {
            offset,
            len: bytes.len() as u32,
        }
    }

    /// Writes the rest and syncs. The table covers the log up to `position`. The file's name is not
    /// durable yet.
    pub(crate) fn finish(mut self, position: u64) -> io::Result<Table> {
        if !self.block.is_empty() {
            self.end_block()?;
        }
        let filter = Filter::of(&self.hashes, self.bits_per_key);
        let filter_part = self.part(&filter.encode());
        let index_part = self.part(&self.index.encode());
        self.part(&self.expiries.encode());
        let mut meta = Meta {
            id: self.id,
            file_len: 0,
            position,
            entries: self.hashes.len() as u64,
            markers: self.markers,
            blocks: self.index.blocks() as u32,
            filter: filter_part,
            index: index_part,
            is_compressed: self.saved() > 0,
            smallest: std::mem::take(&mut self.smallest),
            largest: std::mem::take(&mut self.last),
        };
        meta.file_len = self.flushed + self.buffer.len() as u64 + meta.encoded_len() as u64;
        meta.encode(&mut self.buffer);
        self.flush()?;
        self.file.sync()?;
        Ok(Table::new(
            self.file,
            meta,
            filter,
            self.index,
            self.expiries,
            self.ages,
        ))
    }
}
