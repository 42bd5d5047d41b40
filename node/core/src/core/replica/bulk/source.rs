//! Packs the records of a unit into blocks.

use dunlin_protocol::message::{AskBlocks, AskChanges, Block, BlockEntry, Blocks};
use dunlin_protocol::{Canary, KeyspaceId, Record};
use dunlin_storage::{KeyRef, Listed, Position, ReadError, Visited};

use crate::core::replica::listing::valid_key;
use crate::core::replica::reading::{PAGE_BYTES, Reading, Unread};

/// The size in bytes at which a block is full. Values of this size travel one by one.
const BLOCK_BYTES: usize = 64 << 10;
/// Approximate size in bytes of an entry's stamp and lengths.
const ENTRY_BYTES: usize = 32;
/// Maximum number of heads in a page. The receiver may read all their records at once.
const MAX_HEADS: usize = 128;
/// Maximum number of keys that one page scans without listing them.
const MAX_SKIPPED: usize = 16_384;

/// A page of blocks that is being built. Its limits are shared by all keyspaces of a request.
#[derive(Default)]
struct Packer {
    page: Blocks,
    bytes_left: usize,
    heads_left: usize,
    /// The entries of the next block.
    entries: Vec<BlockEntry>,
    entries_bytes: usize,
}

impl Packer {
    fn add(&mut self, visited: &Visited<'_>, record: Option<Record>) -> Result<(), Unread> {
        let (key, register) = (valid_key(visited.key.to_vec())?, &visited.entry.register);
        let len = |it: &Record| it.content.byte_len() + size_of_val(&*it.lineage);
        let bytes = ENTRY_BYTES + visited.key.len() + record.as_ref().map_or(0, len);
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        if Canary::ListSkipsTombstones.is_planted() && register.head().tombstone {
            return Ok(());
        }
        let Some(record) = record else {
            let head = register
                .record
                .map(|held| (key, register.ballot, held.head));
            self.heads_left -= usize::from(head.is_some());
            self.page.rest.heads.extend(head);
            return Ok(());
        };
        self.entries.push(BlockEntry::new(
            key,
            record,
            register.ballot,
            register.promised,
        ));
        self.entries_bytes += bytes;
        if self.entries.len() == Block::MAX_ENTRIES || self.entries_bytes >= BLOCK_BYTES {
            self.end_block();
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.bytes_left == 0 || self.heads_left == 0
    }

    fn end_block(&mut self) {
        if !self.entries.is_empty() {
            self.page.blocks.push(Block::pack(&self.entries));
            self.page.records += self.entries.len() as u32;
            self.entries.clear();
            self.entries_bytes = 0;
        }
    }
}

impl Reading<'_> {
    /// Packs one keyspace after the other, until they fill a page.
    pub(in crate::core::replica) fn blocks(
        &self,
        asked: &AskBlocks,
    ) -> Result<Vec<Blocks>, Unread> {
        let mut packer = Packer {
            bytes_left: (asked.limit_bytes as usize).clamp(1, PAGE_BYTES / 2),
            heads_left: MAX_HEADS,
            ..Packer::default()
        };
        let (mut pages, mut skips_left) = (Vec::new(), MAX_SKIPPED);
        for changes in asked.all() {
            self.pack(&changes, &mut packer, &mut skips_left)?;
            let is_full = packer.page.rest.next.is_some() || packer.is_full();
            pages.push(std::mem::take(&mut packer.page));
            if is_full {
                break;
            }
        }
        Ok(pages)
    }

    fn pack(
        &self,
        asked: &AskChanges,
        packer: &mut Packer,
        skips_left: &mut usize,
    ) -> Result<(), Unread> {
        let AskChanges {
            unit, since, after, ..
        } = asked;
        let (engine, range) = (&self.store.engine, self.range(*unit, after.as_ref()));
        let (mut last, mut added) = (Vec::new(), Ok(()));
        let visit = &mut |visited: &Visited<'_>| {
            if packer.is_full() {
                return false;
            }
            visited.key.clone_into(&mut last);
            let record = self.record_for_block(unit.keyspace, visited);
            added = record.and_then(|record| packer.add(visited, record));
            added.is_ok()
        };
        let listed = match since {
            Some(cut) => {
                let since = (Position::new(cut.position), cut.stored_at);
                engine.changes_counting(range, since, usize::MAX, skips_left, visit)
            }
            None => engine.scan_with(range, usize::MAX, visit).map(|is_over| {
                if is_over {
                    Listed::Ended
                } else {
                    Listed::Stopped
                }
            }),
        };
        added?;
        packer.end_block();
        packer.page.rest.next = match listed.map_err(|error| self.unread(&error))? {
            Listed::Ended => None,
            Listed::Paused { after, .. } => Some(valid_key(after)?),
            _ => Some(valid_key(last)?),
        };
        Ok(())
    }

    /// Returns a key's record, unless it is absent, large, a manifest, or was just replaced.
    fn record_for_block(
        &self,
        keyspace: KeyspaceId,
        visited: &Visited<'_>,
    ) -> Result<Option<Record>, Unread> {
        let Some(held) = &visited.entry.register.record else {
            return Ok(None);
        };
        let head = &held.head;
        if head.value_len as usize >= BLOCK_BYTES || head.chunked_len.is_some() {
            return Ok(None);
        }
        let stored = match visited.record() {
            Some(stored) => stored,
            None => {
                let key = KeyRef {
                    partition: visited.partition,
                    keyspace,
                    key: visited.key,
                };
                match self.store.load(key, held) {
                    Err(ReadError::Superseded) => return Ok(None),
                    loaded => loaded.map_err(|error| self.unread(&error))?,
                }
            }
        };
        Ok(Some(Record::from_parts(
            head,
            stored.lineage,
            stored.content,
        )))
    }
}
