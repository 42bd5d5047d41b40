//! [`Writer`]: collects records, and stores them as the segments of a layer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use dunlin_protocol::Stamp;

use crate::error::Error;
use crate::format::seal::{Sealed, compress};
use crate::format::{Block, ChunkName, Extent, Index, Layer, Name, Record, SegmentName, hash};
use crate::store::Store;

/// A block of one partition ends once it has this many bytes.
const BLOCK_BYTES: usize = 256 << 10;
/// Small partitions share a block up to this length. A reader holds on to such blocks.
const SHARED_BLOCK_BYTES: usize = 64 << 10;

/// Stores the files of one owner, and counts them.
#[derive(Debug)]
pub(crate) struct Segments {
    pub(crate) store: Store,
    pub(crate) owner: Stamp,
    /// A segment ends once its records have this many bytes.
    segment_bytes: usize,
    next: AtomicU32,
    written_bytes: AtomicU64,
}

/// Writes a layer. Partitions may come in any order, and the keys of each must ascend.
#[derive(Debug)]
pub(crate) struct Writer {
    segments: Arc<Segments>,
    /// The encoded records of the next segment, by partition and block.
    waiting: BTreeMap<u16, Vec<Vec<u8>>>,
    waiting_bytes: usize,
    resets: BTreeSet<u16>,
    chunks: BTreeSet<ChunkName>,
    stored: Vec<Extent>,
    /// Whether the last stored segment names the others.
    has_head: bool,
    large_bytes: u64,
}

impl Segments {
    pub(crate) fn new(store: &Store, owner: Stamp, segment_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            store: store.clone(),
            owner,
            segment_bytes,
            next: AtomicU32::new(0),
            written_bytes: AtomicU64::new(0),
        })
    }

    pub(crate) async fn put(&self, name: impl Name, bytes: Vec<u8>) -> Result<(), Error> {
        let len = bytes.len() as u64;
        self.store.put(name, bytes).await?;
        self.written_bytes.fetch_add(len, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }
}

/// The role of a segment in its layer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Body,
    /// The last segment, whose index lists all earlier segments.
    Head,
}

impl Writer {
    pub(crate) fn new(segments: Arc<Segments>) -> Self {
        Self {
            segments,
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            resets: BTreeSet::new(),
            chunks: BTreeSet::new(),
            stored: Vec::new(),
            has_head: false,
            large_bytes: 0,
        }
    }

    pub(super) fn store(&self) -> &Store {
        &self.segments.store
    }

    /// Lets a partition begin anew: its earlier records do not count, in any layer.
    pub(crate) fn reset(&mut self, partition: u16) {
        let dropped = self.waiting.remove(&partition).unwrap_or_default();
        self.waiting_bytes -= dropped.iter().map(Vec::len).sum::<usize>();
        self.resets.insert(partition);
    }

    pub(crate) fn push(&mut self, partition: u16, record: &Record) {
        let blocks = self.waiting.entry(partition).or_default();
        if blocks.last().is_none_or(|block| block.len() >= BLOCK_BYTES) {
            blocks.push(Vec::new());
        }
        let block = blocks.last_mut().expect("there is one");
        let before = block.len();
        record.encode(partition, block);
        self.waiting_bytes += block.len() - before;
        for chunk in record.chunks() {
            self.chunks.insert(chunk.name);
            self.large_bytes += u64::from(chunk.len);
        }
    }

    /// Stores a segment if enough records wait. After an error the writer is of no further use.
    pub(crate) async fn flush_if_full(&mut self) -> Result<(), Error> {
        if self.waiting_bytes >= self.segments.segment_bytes {
            self.flush(Role::Body).await
        } else {
            Ok(())
        }
    }

    /// Stores all that waits, and returns the layer so far. Returns `None` if it is empty.
    pub(crate) async fn layer(&mut self) -> Result<Option<Layer>, Error> {
        let is_waiting = !self.waiting.is_empty() || !self.resets.is_empty();
        if is_waiting || !self.has_head && !self.stored.is_empty() {
            self.flush(Role::Head).await?;
        }
        Ok(self.stored.last().map(|head| Layer {
            head: *head,
            bytes: self.stored.iter().map(|extent| extent.range().end).sum(),
            large_bytes: self.large_bytes,
            unfinished: Vec::new(),
        }))
    }

    async fn flush(&mut self, role: Role) -> Result<(), Error> {
        let segment = SegmentName {
            owner: self.segments.owner,
            number: self.segments.next.fetch_add(1, Ordering::Relaxed),
        };
        let cipher = self.store().cipher(&segment.path());
        let (mut file, mut blocks) = (Vec::new(), Vec::new());
        for (partitions, records) in join_small(std::mem::take(&mut self.waiting)) {
            let start = file.len();
            cipher.encrypt(&compress(&records), &mut file);
            let frame = &file[start..];
            blocks.push(Block {
                len: frame.len() as u32,
                hash: hash(frame),
                partitions,
            });
        }
        self.waiting_bytes = 0;
        let index = Index {
            blocks,
            resets: std::mem::take(&mut self.resets).into_iter().collect(),
            chunks: std::mem::take(&mut self.chunks).into_iter().collect(),
            earlier: if role == Role::Head {
                self.stored.clone()
            } else {
                Vec::new()
            },
        };
        let index = index.encode(&cipher);
        let extent = Extent {
            segment,
            offset: u32::try_from(file.len()).expect("a segment has a few MiB"),
            len: index.len() as u32,
            hash: hash(&index),
        };
        file.extend_from_slice(&index);
        self.segments.put(extent.segment, file).await?;
        self.stored.push(extent);
        self.has_head = role == Role::Head;
        Ok(())
    }
}

/// Returns the blocks with their partitions. Small neighbours become one, which compresses better.
fn join_small(waiting: BTreeMap<u16, Vec<Vec<u8>>>) -> Vec<(Vec<u16>, Vec<u8>)> {
    let mut joined: Vec<(Vec<u16>, Vec<u8>)> = Vec::new();
    for (partition, blocks) in waiting {
        for block in blocks {
            match joined.last_mut() {
                Some((partitions, records))
                    if records.len() + block.len() <= SHARED_BLOCK_BYTES =>
                {
                    partitions.push(partition);
                    records.extend_from_slice(&block);
                }
                _ => joined.push((vec![partition], block)),
            }
        }
    }
    joined
}
