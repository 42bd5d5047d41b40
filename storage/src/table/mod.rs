//! Sorted tables: the part of the index that is on disk.
//!
//! A table has entries in the order of their [encoded keys](crate::key), each key once. It is
//! written once and never changed. This folder knows nothing of an entry's body
//! ([`indexed`](crate::index::indexed) describes it), except for the [marker] of a forgotten key.
//!
//! Numbers are little-endian. A "varint" is LEB128: seven bits in each byte, the low ones first.
//! From the start of the file:
//!
//! | part | contents |
//! |---|---|
//! | blocks | one after another, each ended before it would exceed [`BLOCK_LEN`] bytes, unless it has only one entry |
//! | filter | blocks of 32 bytes, see [`filter`]; its checksum (4) |
//! | index | for each block: varint length of its separator, the separator, varint length of the block; the checksum of all (4) |
//! | expiries | for each block in which a value expires: varint number of the blocks since the last such one, the second in which its first value expires (4); the checksum of all (4) |
//! | meta | see below |
//! | end | checksum of meta and of the 16 bytes after this checksum (4), length of meta (4), format version (4), `DUNLTBL` and a line feed (8) |
//!
//! A **separator** is above the key before the block, and at or below the block's first key. It has
//! at least the bytes of partition and keyspace.
//!
//! The **expiries** fill the space between index and meta. Release 2bbb64f writes none, and does
//! not look there.
//!
//! A **block** has entries; the offsets (2 each) of those whose key is written in full, which is
//! every [`RESTART`]th from the first; the number of these offsets (2); a checksum (4). An entry
//! has the number of bytes that its key shares with the one before (varint), the number of the
//! remaining bytes (varint), the length of the body (varint), the remaining bytes of the key, and
//! the body.
//!
//! A **compressed block** has all of a block before its checksum, in the block format of LZ4; the
//! length of that without compression (2); two zero bytes; a checksum (4). A table that has one is
//! of version 2, and all others are of version 1.
//!
//! **Meta** has the table's id (8), the length of the file (8), the log position up to which the
//! table covers all changes (8), the numbers of entries (8), of markers of forgotten keys among
//! them (8), and of blocks (4), the offset of the filter (8) and its length without checksum (4),
//! the same of the index (8 and 4), and the smallest and the largest key, each with its length
//! before it (varint).
//!
//! A checksum is the CRC-32 of the whole part before it, masked (exclusive or) with a number made
//! of the table's id and the part's offset. So a part that a misdirected write or a swapped file
//! brings to another place has a wrong checksum there.

mod block;
mod cache;
mod compression;
mod expiries;
mod filter;
mod footer;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzz;
mod index;
pub(crate) mod marker;
mod reader;
mod varint;
mod writer;

pub(crate) use block::{Block, BlockCursor};
pub(crate) use cache::BlockCache;
pub(crate) use expiries::{Expiries, NEVER, Second, second_of};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use fuzz::fuzz;
pub(crate) use reader::{Access, Located, PassedOver, RunCursor, Table};
pub(crate) use varint::{put_varint, take_varint};
pub(crate) use writer::TableWriter;

use crate::checksum::mask;
use crate::place::{SegmentId, TABLES_DIR, id_in};

/// The id of a table. Ids rise and are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct TableId(pub(crate) u64);

pub(crate) const BLOCK_LEN: usize = 4096;
/// The distance between two entries of a block whose keys are written in full.
pub(crate) const RESTART: usize = 8;
/// The version of a table with compressed blocks, and of one without.
pub(crate) const TABLE_VERSION: u32 = 2;
const PLAIN_VERSION: u32 = 1;
const MAGIC: &[u8; 8] = b"DUNLTBL\n";

impl TableId {
    pub(crate) fn file_name(self) -> String {
        format!("{TABLES_DIR}/{:016x}.tbl", self.0)
    }

    /// Returns the id of a file in the tables' directory, or `None` if it is no table.
    pub(crate) fn of_file(name: &str) -> Option<Self> {
        id_in(name, ".tbl").map(Self)
    }
}

/// The checksum of a part of a table.
pub(crate) fn checksum(part: &[u8], table: TableId, offset: u64) -> u32 {
    // The inverted id keeps tables apart from segments with the same id.
    crc32fast::hash(part) ^ mask(SegmentId(!table.0), offset)
}

/// A part of a table that has a wrong checksum, or a correct one and contents that make no sense.
/// In the second case `expected` and `found` are equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BadPart {
    pub(crate) offset: u64,
    pub(crate) expected: u32,
    pub(crate) found: u32,
}

#[cfg(test)]
mod tests;
