//! Where things are: files, places in segments, and positions in the log.

/// The id of a segment file. Ids rise and are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SegmentId(pub u64);

/// Ids, positions and counts of keys stay below this, so that adding to them never overflows. A
/// file with a larger number is damaged.
pub(crate) const LIMIT: u64 = 1 << 62;

/// The directory that holds the segments, relative to the data directory.
pub(crate) const SEGMENTS_DIR: &str = "segments";

/// The directory that holds the tables, relative to the data directory.
pub(crate) const TABLES_DIR: &str = "tables";

impl SegmentId {
    pub(crate) const NONE: Self = Self(u64::MAX);

    /// The file's name, relative to the data directory.
    pub fn file_name(self) -> String {
        format!("{SEGMENTS_DIR}/{:016x}.seg", self.0)
    }

    /// Returns the id of a file in the segments' directory, or `None` if it is no segment.
    pub(crate) fn of_file(name: &str) -> Option<Self> {
        id_in(name, ".seg").map(Self)
    }
}

/// Reads the id in a file's name: 16 lowercase hexadecimal digits before `suffix`. Returns `None`
/// for a name that the engine never gives, such as one whose id would leave no later ids.
pub(crate) fn id_in(name: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_suffix(suffix)?;
    let id = u64::from_str_radix(digits, 16).ok()?;
    (digits == format!("{id:016x}") && id < LIMIT).then_some(id)
}

/// Returns the id of the table that a file is, or `None` if it is none. The name is relative to the
/// data directory.
pub(crate) fn table_of_file(name: &str) -> Option<u64> {
    let name = name.strip_prefix(TABLES_DIR)?.strip_prefix('/')?;
    id_in(name, ".tbl")
}

/// Where a record is. Only the engine makes and reads these.
///
/// A small record is in the index, beside its register. A larger one is in a frame of a segment.
/// A small one is found by its key: every compaction would invalidate a place inside a table.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Place {
    pub(crate) segment: SegmentId,
    pub(crate) offset: u64,
    pub(crate) len: u32,
}

impl Place {
    /// The place of a record in the index. `len` counts lineage, attributes and value.
    pub(crate) fn inline(len: usize) -> Self {
        Self {
            segment: SegmentId::NONE,
            offset: 0,
            len: len as u32,
        }
    }

    pub(crate) fn is_inline(&self) -> bool {
        self.segment == SegmentId::NONE
    }

    /// Returns the segment that has the record's frame, or `None` if the record is in the index.
    pub fn segment(&self) -> Option<SegmentId> {
        (!self.is_inline()).then_some(self.segment)
    }

    /// The offset of the frame in the segment, in bytes.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The length of the frame, or of the record's body in the index, in bytes.
    pub fn frame_len(&self) -> u32 {
        self.len
    }
}

/// A logical position in the log. It rises across segments and restarts.
///
/// Offset `o` of a segment is position `base + o`. The next segment's base is this one's base plus
/// its capacity. So the next base is known long before this segment is full, and the positions
/// between its end and the next base are never used.
///
/// A frame, and everything that is computed from it, is durable once
/// [`Engine::durable_upto`](crate::Engine::durable_upto) has reached the position just after that
/// frame.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Position(pub(crate) u64);

impl Position {
    /// Below all other positions. Stands for everything that is known to be durable.
    pub const ZERO: Self = Self(0);

    /// The position with a number that [`get`](Self::get) returned.
    pub fn new(number: u64) -> Self {
        Self(number)
    }

    /// The number, for messages, traces and metrics.
    pub fn get(self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ids() {
        assert_eq!(table_of_file("tables/000000000000ab12.tbl"), Some(0xab12));
        assert_eq!(table_of_file("segments/000000000000ab12.seg"), None);
        let id = SegmentId(0xab12);
        let name = id.file_name();
        assert_eq!(name, "segments/000000000000ab12.seg");
        assert_eq!(
            SegmentId::of_file(name.strip_prefix("segments/").expect("in its directory")),
            Some(id)
        );
        for other in [
            "",
            "x.seg",
            "12.seg",
            "000000000000ab12",
            "000000000000ab12.seg.tmp",
            "+00000000000ab12.se",
            "+00000000000ab12.seg",
            "000000000000AB12.seg",
            "ffffffffffffffff.seg",
        ] {
            assert_eq!(SegmentId::of_file(other), None, "{other}");
        }
    }
}
