//! [`Reader`]: reads the records of one layer, partition by partition.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use dunlin_protocol::{Key, Mark};
use futures_util::TryStreamExt;
use futures_util::future::join_all;

use super::indexes;
use crate::error::Error;
use crate::format::{Layer, Name, Record, Records, SegmentName};
use crate::store::{READS, Store};

/// Maximum length of the blocks that are kept for later partitions. Others are read again.
const MOST_SHARED_BYTES: usize = 16 << 20;
/// No further block is fetched ahead once those before it have this compressed length.
const AHEAD_BYTES: u64 = 2 << 20;

/// Reads a layer. Its partitions must be entered in ascending order.
#[derive(Debug)]
pub(super) struct Reader {
    store: Store,
    places: Vec<Place>,
    /// Each partition with each of its blocks, in order.
    entries: Vec<(u16, u32)>,
    /// The partitions for which earlier layers do not count, in order.
    resets: Vec<u16>,
    /// The rest of the blocks that later partitions share.
    shared: BTreeMap<u32, Records>,
    shared_bytes: usize,
    /// Compressed blocks that were fetched ahead. An error counts only if its block is needed.
    ahead: BTreeMap<u32, Result<Bytes, Error>>,
    partition: u16,
    /// The entries of the partition that were not opened yet.
    unopened: Range<usize>,
    open: Option<(u32, Records)>,
    next: Option<Record>,
}

/// Where a block is.
#[derive(Debug)]
struct Place {
    segment: SegmentName,
    range: Range<u64>,
    hash: [u8; 32],
    /// Its length in memory, once it was read.
    held: usize,
}

impl Reader {
    pub(super) async fn open(store: &Store, layer: &Layer) -> Result<Self, Error> {
        let (mut places, mut entries) = (Vec::new(), Vec::new());
        // The first block that counts, for each partition that begins anew.
        let mut firsts = BTreeMap::new();
        let mut indexes = indexes(store, layer.head).await?;
        while let Some((extent, index)) = indexes.try_next().await? {
            firsts.extend(index.resets.iter().map(|it| (*it, places.len() as u32)));
            for (range, block) in index.places() {
                entries.extend(block.partitions.iter().map(|it| (*it, places.len() as u32)));
                let (segment, hash) = (extent.segment, block.hash);
                places.push(Place {
                    segment,
                    range,
                    hash,
                    held: 0,
                });
            }
        }
        let unfinished: BTreeSet<_> = layer.unfinished.iter().collect();
        let counts = |partition: &u16| !unfinished.contains(partition);
        entries.retain(|(partition, block)| {
            counts(partition) && firsts.get(partition).is_none_or(|first| block >= first)
        });
        entries.sort_unstable();
        Ok(Self {
            store: store.clone(),
            places,
            entries,
            resets: firsts.into_keys().filter(counts).collect(),
            shared: BTreeMap::new(),
            shared_bytes: 0,
            ahead: BTreeMap::new(),
            partition: 0,
            unopened: 0..0,
            open: None,
            next: None,
        })
    }

    /// Returns the partitions of which it says something, some of them more than once.
    pub(super) fn partitions(&self) -> impl Iterator<Item = u16> {
        let with_records = self.entries.iter().map(|(partition, _)| partition);
        with_records.chain(&self.resets).copied()
    }

    pub(super) fn is_reset(&self, partition: u16) -> bool {
        self.resets.binary_search(&partition).is_ok()
    }

    /// Goes to the first record of a partition.
    pub(super) async fn enter(&mut self, partition: u16) -> Result<(), Error> {
        let start = self.entries.partition_point(|(it, _)| *it < partition);
        let end = self.entries.partition_point(|(it, _)| *it <= partition);
        (self.partition, self.unopened) = (partition, start..end);
        self.open = None;
        self.next = self.read().await?;
        Ok(())
    }

    /// Returns the next key of the partition.
    pub(super) fn key(&self) -> Option<&Key> {
        self.next.as_ref().map(|record| &record.key)
    }

    /// Takes the next record of the partition.
    pub(super) async fn take(&mut self) -> Result<Option<Record>, Error> {
        let next = self.read().await?;
        if let (Some(key), Some(next), Some((block, _))) = (self.key(), &next, &self.open)
            && next.key <= *key
        {
            let file = self.places[*block as usize].segment.path();
            return Err(Error::damaged(file, "has keys out of order"));
        }
        Ok(std::mem::replace(&mut self.next, next))
    }

    /// Keeps the rest of the open block for later partitions, and evicts others to free space.
    fn keep_open_block(&mut self) {
        if let Some((block, rest)) = self.open.take() {
            self.shared_bytes += self.places[block as usize].held;
            self.shared.insert(block, rest);
        }
        while self.shared_bytes > MOST_SHARED_BYTES
            && let Some((block, _)) = self.shared.pop_first()
        {
            self.shared_bytes -= self.places[block as usize].held;
        }
    }

    /// Returns the block of an entry. If it has to ask the store, it also asks for the next blocks.
    async fn fetch(&mut self, entry: usize) -> Result<Bytes, Error> {
        let (_, needed) = self.entries[entry];
        if !self.ahead.contains_key(&needed) {
            let (store, mut bytes) = (&self.store, 0);
            let (mut blocks, mut reads) = (Vec::new(), Vec::new());
            for (_, block) in &self.entries[entry..] {
                if blocks.len() == READS || bytes >= AHEAD_BYTES {
                    break;
                }
                if !blocks.contains(block) && !self.shared.contains_key(block) {
                    let Place { segment, range, .. } = &self.places[*block as usize];
                    bytes += range.end - range.start;
                    blocks.push(*block);
                    reads.push(async move { store.range(&segment.path(), range.clone()).await });
                }
            }
            let frames = join_all(reads).await;
            self.ahead = blocks.into_iter().zip(frames).collect();
        }
        self.ahead.remove(&needed).expect("it was fetched first")
    }

    async fn read(&mut self) -> Result<Option<Record>, Error> {
        loop {
            if let Some((block, records)) = &mut self.open {
                let segment = self.places[*block as usize].segment;
                match records.partition().map_err(|it| it.of(segment.path()))? {
                    Some(partition) if partition <= self.partition => {
                        let record = records.take().map_err(|it| it.of(segment.path()))?;
                        if partition == self.partition {
                            return Ok(Some(record));
                        }
                        continue;
                    }
                    Some(_) => self.keep_open_block(),
                    None => self.open = None,
                }
            }
            let Some(entry) = self.unopened.next() else {
                return Ok(None);
            };
            let (_, block) = self.entries[entry];
            let records = match self.shared.remove(&block) {
                Some(rest) => {
                    self.shared_bytes -= self.places[block as usize].held;
                    rest
                }
                None => {
                    let frame = self.fetch(entry).await?;
                    let place = &mut self.places[block as usize];
                    let path = place.segment.path();
                    let cipher = self.store.cipher(&path);
                    if cipher.key_id().is_some() {
                        Mark::BackupDecrypted.meet();
                    }
                    let records = Records::open(&cipher, &frame, &place.hash, place.range.start)
                        .map_err(|flaw| flaw.of(path))?;
                    place.held = records.byte_len();
                    records
                }
            };
            self.open = Some((block, records));
        }
    }
}
