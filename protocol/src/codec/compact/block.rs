//! Packing and unpacking a [`Block`].

use super::{Compact, Reader, Writer, read};
use crate::frame::Frame;
use crate::frame::outgoing::Outgoing;
use crate::message::{Block, BlockEntry, Opcode};

impl Block {
    /// Encodes at most [`MAX_ENTRIES`](Self::MAX_ENTRIES) entries, which are in key order.
    pub fn pack(entries: &[BlockEntry]) -> Self {
        let mut out = Outgoing::default();
        let mut writer = Writer::begin(&mut out);
        writer.len(entries.len());
        entries.iter().for_each(|entry| entry.put(&mut writer));
        let bytes = out.to_vec();
        Self {
            checksum: blake3::hash(&bytes).into(),
            bytes: bytes.into(),
        }
    }

    /// Decodes the entries, which share the block's memory. Returns `None` if the block is damaged
    /// or out of order.
    pub fn unpack(&self) -> Option<Vec<BlockEntry>> {
        if blake3::hash(&self.bytes) != self.checksum {
            return None;
        }
        let frame = Frame {
            opcode: Opcode::PeerBulk,
            request_id: 0,
            body: self.bytes.clone(),
        };
        let entries: Vec<BlockEntry> = read(&frame, 0, |entries| entries).ok()?;
        entries
            .is_sorted_by(|a, b| a.key < b.key)
            .then_some(entries)
    }
}

impl Compact for BlockEntry {
    const MAX_COUNT: usize = Block::MAX_ENTRIES;

    fn put(&self, to: &mut Writer<'_>) {
        self.key.put(to);
        self.record.put(to);
        self.ballot.put(to);
        self.promised.put(to);
    }

    fn take(from: &mut Reader<'_>) -> Self {
        Self {
            key: Compact::take(from),
            record: Compact::take(from),
            ballot: Compact::take(from),
            promised: Compact::take(from),
        }
    }
}
