//! `Meta`: what the end of a table's file says about it.

use super::varint::{put_varint, take_varint};
use super::{MAGIC, PLAIN_VERSION, TABLE_VERSION, TableId};
use crate::checksum::mask;
use crate::place::{LIMIT, SegmentId};

/// The length of the end: checksum, length of meta, version, magic.
pub(crate) const END_LEN: usize = 20;
/// Enough for the numbers and two keys of maximum length.
pub(crate) const MAX_META_LEN: usize = 128 + 2 * (4096 + 16);

/// What the end of a table's file says about it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Meta {
    pub(crate) id: TableId,
    pub(crate) file_len: u64,
    /// This table and older ones have all changes of the log up to this position.
    pub(crate) position: u64,
    pub(crate) entries: u64,
    /// The number of entries that are markers of forgotten keys.
    pub(crate) markers: u64,
    pub(crate) blocks: u32,
    pub(crate) filter: Part,
    pub(crate) index: Part,
    pub(crate) smallest: Vec<u8>,
    pub(crate) largest: Vec<u8>,
    /// Whether any block is compressed.
    pub(crate) is_compressed: bool,
}

/// A part of the file. Its checksum follows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Part {
    pub(crate) offset: u64,
    pub(crate) len: u32,
}

/// Why bytes are not the end of a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BadEnd {
    Checksum { expected: u32, found: u32 },
    Version(u32),
    Malformed,
}

impl Meta {
    /// Appends meta and end.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        for number in [
            self.id.0,
            self.file_len,
            self.position,
            self.entries,
            self.markers,
        ] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.blocks.to_le_bytes());
        for part in [self.filter, self.index] {
            out.extend_from_slice(&part.offset.to_le_bytes());
            out.extend_from_slice(&part.len.to_le_bytes());
        }
        for key in [&self.smallest, &self.largest] {
            put_varint(out, key.len() as u64);
            out.extend_from_slice(key);
        }
        let len = (out.len() - start) as u32;
        let mut last = [0; 16];
        last[..4].copy_from_slice(&len.to_le_bytes());
        let version = if self.is_compressed {
            TABLE_VERSION
        } else {
            PLAIN_VERSION
        };
        last[4..8].copy_from_slice(&version.to_le_bytes());
        last[8..].copy_from_slice(MAGIC);
        let crc = end_checksum(&out[start..], &last);
        out.extend_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&last);
    }

    /// Returns the part between index and meta, or `None` if the table has none.
    pub(crate) fn expiries(&self) -> Option<Part> {
        let offset = self.index.offset + u64::from(self.index.len) + 4;
        let len = self
            .file_len
            .checked_sub(offset + self.encoded_len() as u64 + 4)?;
        Some(Part {
            offset,
            len: len as u32,
        })
    }

    /// The length of meta and end.
    pub(crate) fn encoded_len(&self) -> usize {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes.len()
    }

    /// Decodes the last bytes of a file.
    pub(crate) fn decode(tail: &[u8]) -> Result<Self, BadEnd> {
        let none = BadEnd::Checksum {
            expected: 0,
            found: 0,
        };
        let (rest, end) = tail.split_last_chunk::<END_LEN>().ok_or(none)?;
        let word = |at: usize| u32::from_le_bytes([end[at], end[at + 1], end[at + 2], end[at + 3]]);
        let (found, len, version) = (word(0), word(4), word(8));
        let start = rest
            .len()
            .checked_sub(len as usize)
            .ok_or(BadEnd::Checksum { expected: 0, found })?;
        let mut last = [0; 16];
        last.copy_from_slice(&end[4..]);
        let expected = end_checksum(&rest[start..], &last);
        if expected != found || &end[12..] != MAGIC {
            return Err(BadEnd::Checksum { expected, found });
        }
        if !(PLAIN_VERSION..=TABLE_VERSION).contains(&version) {
            return Err(BadEnd::Version(version));
        }
        Ok(Self {
            is_compressed: version > PLAIN_VERSION,
            ..Self::parse(&rest[start..]).ok_or(BadEnd::Malformed)?
        })
    }

    pub(crate) fn parse(mut bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes;
        let (id, file_len, position) = (TableId(long(bytes)?), long(bytes)?, long(bytes)?);
        let (entries, markers, blocks) = (long(bytes)?, long(bytes)?, word(bytes)?);
        let filter = Part {
            offset: long(bytes)?,
            len: word(bytes)?,
        };
        let index = Part {
            offset: long(bytes)?,
            len: word(bytes)?,
        };
        let mut key = || {
            let len = usize::try_from(take_varint(bytes)?).ok()?;
            Some(take(bytes, len)?.to_vec())
        };
        let (smallest, largest) = (key()?, key()?);
        let fits = |part: Part| {
            part.offset
                .checked_add(u64::from(part.len) + 4)
                .is_some_and(|end| end <= file_len)
        };
        let is_valid = bytes.is_empty()
            && file_len < u64::from(u32::MAX)
            && (fits(filter) && fits(index))
            && (id.0 < LIMIT && position < LIMIT && entries <= file_len && markers <= entries);
        let meta = Self {
            id,
            file_len,
            position,
            entries,
            markers,
            blocks,
            filter,
            index,
            smallest,
            largest,
            is_compressed: false,
        };
        is_valid.then_some(meta)
    }
}

fn take<'a>(bytes: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (taken, rest) = bytes.split_at_checked(len)?;
    *bytes = rest;
    Some(taken)
}

fn long(bytes: &mut &[u8]) -> Option<u64> {
    take(bytes, 8)?
        .first_chunk()
        .map(|long| u64::from_le_bytes(*long))
}

fn word(bytes: &mut &[u8]) -> Option<u32> {
    take(bytes, 4)?
        .first_chunk()
        .map(|word| u32::from_le_bytes(*word))
}

/// The checksum of meta and end. Their offset is not known before they are read, so it is masked as
/// if they were at offset 0.
fn end_checksum(meta: &[u8], last: &[u8; 16]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(meta);
    hasher.update(last);
    hasher.finalize() ^ mask(SegmentId(u64::MAX), 0)
}
