//! `Manifest`: which segments and tables make up the data, where replay of the log begins, and
//! which partitions are suspect.
//!
//! It is the [blob](crate::store_blob) MANIFEST, and every change replaces it as a whole. Changes
//! are rare: a new segment or table, or a new suspect. An append-only list would be smaller to
//! write, but a damaged last entry would look like a torn write, and a lost segment like one that
//! was never used.
//!
//! The contents, little-endian:
//!
//! - 0xffffffff (4), version, 6 (4); the position up to which tables cover the log (8), the ids of
//!   the next segment and the next table (8 each), and the id of the file with the digests at that
//!   position (8; all bits set if there is none);
//! - the number of segments (4), and for each its id, base, capacity, cut, synced_upto, end, least
//!   length and live bytes (8 each), and 1 if it is cold (1);
//! - the number of tables (4), and for each its id (8) and level (1), in level 0 the older ones
//!   first;
//! - whether all partitions are suspect (1), the number of those that are suspect by name, or that
//!   are not suspect in the first case (4), and these (2 each). A partition that is suspect by name
//!   is listed twice if something of it was dropped, and three times if nothing was. Releases
//!   before 0.1.1 ignore the repetitions, and list it once in both cases;
//! - how often something was discarded (8), and how often when live bytes were last counted anew
//!   (8); the number of discarded pairs (4), and for each its partition (2), its keyspace (4), the
//!   id above those of all tables that may have something of it, and the position up to which the
//!   log may (8 each); the number of partitions that were discarded as a whole (4), and the same of
//!   them, without a keyspace.
//!
//! Version 5 discarded nothing, and had the number of keys (8) after the first position. Version 4
//! is like it, but no value was in chunks. In version 3, no record had a version other than its
//! stamp. Version 2 had no file of digests. Version 1 had no tables either: the number of segments
//! (4), for each its id, base, capacity, cut and synced_upto (8 each), and the suspects.

use std::collections::BTreeMap;

use dunlin_protocol::PartitionId;

use crate::discards::{Discards, Until};
use crate::disk::Disk;
use crate::disk::blob::{load_blob, replace_blob, write_blob};
use crate::error::{FileError, Malformed};
use crate::index::digest_file::DigestsId;
use crate::index::levels::MAX_LEVELS;
use crate::key::Prefix;
use crate::log::listing::Listing;
use crate::place::{LIMIT, SegmentId};
use crate::suspects::Suspects;
use crate::table::TableId;

pub(crate) const MANIFEST: &str = "MANIFEST";
/// Stands where version 1 had its number of segments.
const NO_COUNT: u32 = u32::MAX;
const VERSION: u32 = 6;
/// The first version with a file of digests.
const DIGESTS_VERSION: u32 = 3;
/// The first version without the number of keys, and with what was discarded.
const DISCARDS_VERSION: u32 = 6;
/// Stands for the id of that file if there is none.
const NO_DIGESTS: u64 = u64::MAX;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Manifest {
    /// The position up to which tables cover the log. Replay begins here.
    pub(crate) position: u64,
    /// The id of the next segment. No id is used twice.
    pub(crate) next_segment: u64,
    pub(crate) next_table: u64,
    /// The file with the digests at that position.
    pub(crate) digests: Option<DigestsId>,
    /// The tables with their levels, in level 0 the older ones first.
    pub(crate) tables: Vec<(TableId, u8)>,
    pub(crate) segments: BTreeMap<SegmentId, Listing>,
    pub(crate) suspects: Suspects,
    /// The suspects of which something was dropped. No check can find that, so none clears them.
    pub(crate) lost: Suspects,
    pub(crate) discards: Discards,
}

impl Manifest {
    /// Loads the manifest. Returns `None` if there is none. The inner error means that the checksum
    /// is correct and the contents make no sense.
    pub(crate) fn load(disk: &dyn Disk) -> Result<Option<Result<Self, Malformed>>, FileError> {
        let Some(bytes) = load_blob(disk, MANIFEST)? else {
            return Ok(None);
        };
        let mut fields = Fields(&bytes);
        if let (Some(NO_COUNT), Some(found)) = (fields.word(), fields.word())
            && found > VERSION
        {
            return Err(FileError::Version {
                file: MANIFEST.to_owned(),
                found,
                known: VERSION,
            });
        }
        Ok(Some(Self::decode(&bytes).ok_or(Malformed)))
    }

    pub(crate) fn store(&self, disk: &dyn Disk) -> Result<(), FileError> {
        self.write(disk)?;
        Self::replace(disk)
    }

    /// Does the first half of [`store`](Self::store). After an error the old manifest holds.
    pub(crate) fn write(&self, disk: &dyn Disk) -> Result<(), FileError> {
        write_blob(disk, MANIFEST, &self.encode())
    }

    /// Does the second half of [`store`](Self::store). After an error either manifest may hold.
    pub(crate) fn replace(disk: &dyn Disk) -> Result<(), FileError> {
        replace_blob(disk, MANIFEST)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + 65 * self.segments.len() + 9 * self.tables.len());
        out.extend_from_slice(&NO_COUNT.to_le_bytes());
        out.extend_from_slice(&VERSION.to_le_bytes());
        let digests = self.digests.map_or(NO_DIGESTS, |id| id.0);
        for number in [self.position, self.next_segment, self.next_table, digests] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&(self.segments.len() as u32).to_le_bytes());
        for (id, l) in &self.segments {
            for field in [
                id.0,
                l.base,
                l.capacity,
                l.cut,
                l.synced_upto,
                l.end,
                l.least_len,
                l.live,
            ] {
                out.extend_from_slice(&field.to_le_bytes());
            }
            out.push(l.is_cold.into());
        }
        out.extend_from_slice(&(self.tables.len() as u32).to_le_bytes());
        for (id, level) in &self.tables {
            out.extend_from_slice(&id.0.to_le_bytes());
            out.push(*level);
        }
        out.push(self.suspects.is_all().into());
        let mut listed: Vec<_> = self.suspects.listed().iter().copied().collect();
        listed.extend(self.suspects.named());
        listed.extend(self.suspects.named().filter(|it| !self.lost.contains(*it)));
        out.extend_from_slice(&(listed.len() as u32).to_le_bytes());
        for partition in listed {
            out.extend_from_slice(&partition.0.to_le_bytes());
        }
        self.encode_discards(&mut out);
        out
    }

    fn encode_discards(&self, out: &mut Vec<u8>) {
        let Discards {
            pairs,
            partitions,
            count,
            counted,
        } = &self.discards;
        out.extend_from_slice(&count.to_le_bytes());
        out.extend_from_slice(&counted.to_le_bytes());
        let until = |out: &mut Vec<u8>, until: &Until| {
            out.extend_from_slice(&until.table.to_le_bytes());
            out.extend_from_slice(&until.position.to_le_bytes());
        };
        out.extend_from_slice(&(pairs.len() as u32).to_le_bytes());
        for ([p0, p1, keyspace @ ..], last) in pairs {
            out.extend_from_slice(&u16::from_be_bytes([*p0, *p1]).to_le_bytes());
            out.extend_from_slice(&u32::from_be_bytes(*keyspace).to_le_bytes());
            until(out, last);
        }
        out.extend_from_slice(&(partitions.len() as u32).to_le_bytes());
        for (partition, last) in partitions {
            out.extend_from_slice(&partition.0.to_le_bytes());
            until(out, last);
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut manifest = Self::default();
        let mut fields = Fields(bytes);
        let mut count = fields.word()?;
        let is_first_version = count != NO_COUNT;
        let mut version = 1;
        if !is_first_version {
            version = fields.word()?;
            if !(2..=VERSION).contains(&version) {
                return None;
            }
            manifest.position = fields.long()?;
            if version < DISCARDS_VERSION {
                // The digests tell the number of keys.
                fields.long()?;
            }
            (manifest.next_segment, manifest.next_table) = (fields.long()?, fields.long()?);
            if version >= DIGESTS_VERSION {
                manifest.digests = Some(fields.long()?)
                    .filter(|id| *id != NO_DIGESTS)
                    .map(DigestsId);
            }
            count = fields.word()?;
            let numbers = [
                manifest.position,
                manifest.next_segment,
                manifest.next_table,
            ];
            if numbers.iter().any(|number| *number >= LIMIT) {
                return None;
            }
        }
        for _ in 0..count {
            let id = SegmentId(fields.long()?);
            let (base, capacity, cut, synced_upto) = (
                fields.long()?,
                fields.long()?,
                fields.long()?,
                fields.long()?,
            );
            let mut listing = Listing {
                base,
                capacity,
                cut,
                synced_upto,
                ..Listing::default()
            };
            if !is_first_version {
                (listing.end, listing.least_len, listing.live) =
                    (fields.long()?, fields.long()?, fields.long()?);
                listing.is_cold = fields.byte()? > 0;
            }
            if !listing.is_valid() || id.0 >= LIMIT {
                return None;
            }
            manifest.segments.insert(id, listing);
        }
        if !is_first_version {
            for _ in 0..fields.word()? {
                let (id, level) = (TableId(fields.long()?), fields.byte()?);
                if id.0 >= LIMIT || usize::from(level) >= MAX_LEVELS {
                    return None;
                }
                manifest.tables.push((id, level));
            }
        }
        let is_all = fields.byte()? > 0;
        let count = fields.word()? as usize;
        let (partitions, rest) = fields.0.split_at_checked(count.checked_mul(2)?)?;
        fields.0 = rest;
        let partitions = partitions.as_chunks::<2>().0.iter();
        let partitions = partitions.map(|id| PartitionId(u16::from_le_bytes(*id)));
        // Earlier versions kept names that meant nothing if all partitions were suspect.
        let means_something = !is_all || version >= DISCARDS_VERSION;
        let lost = lost_among(partitions.clone(), manifest.position);
        manifest.suspects = Suspects::restore(is_all, partitions.filter(|_| means_something));
        manifest.lost = if is_all {
            manifest.suspects.clone()
        } else {
            lost
        };
        if version >= DISCARDS_VERSION {
            manifest.discards = fields.discards()?;
        }
        if !fields.0.is_empty() {
            return None;
        }
        Some(manifest)
    }
}

/// Returns the listed suspects of which something may have been dropped. The tables cover the log
/// up to `position`.
fn lost_among(listed: impl Iterator<Item = PartitionId>, position: u64) -> Suspects {
    let mut counts = BTreeMap::<PartitionId, u32>::new();
    for partition in listed {
        *counts.entry(partition).or_default() += 1;
    }
    counts.retain(|_, count| match *count {
        // Until the first flush, every opening replays the whole log, and finds a loss again.
        1 => position > 0,
        2 => true,
        _ => false,
    });
    Suspects::restore(false, counts.into_keys())
}

struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    fn byte(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn word(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    fn long(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn discards(&mut self) -> Option<Discards> {
        let mut discards = Discards {
            count: self.long()?,
            counted: self.long()?,
            ..Discards::default()
        };
        for _ in 0..self.word()? {
            let [p0, p1] = self.array::<2>().map(u16::from_le_bytes)?.to_be_bytes();
            let [k0, k1, k2, k3] = self.word()?.to_be_bytes();
            let pair: Prefix = [p0, p1, k0, k1, k2, k3];
            discards.pairs.insert(pair, self.until()?);
        }
        for _ in 0..self.word()? {
            let partition = PartitionId(self.array().map(u16::from_le_bytes)?);
            discards.partitions.insert(partition, self.until()?);
        }
        let is_valid = discards.count < LIMIT && discards.counted <= discards.count;
        is_valid.then_some(discards)
    }

    fn until(&mut self) -> Option<Until> {
        let (table, position) = (self.long()?, self.long()?);
        (table < LIMIT && position < LIMIT).then_some(Until { table, position })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::disk::MemoryDisk;
    use crate::error::Affected;

    #[test]
    fn a_stored_manifest_is_loaded() {
        let disk = MemoryDisk::new();
        assert_eq!(Manifest::load(&disk).expect("loads"), None);
        let mut manifest = Manifest {
            position: 1 << 40,
            next_segment: 8,
            next_table: 99,
            ..Manifest::default()
        };
        manifest.digests = Some(DigestsId(98));
        for id in 0..5 {
            let listing = Listing {
                base: id << 30,
                capacity: 1 << 26,
                cut: if id == 3 { u64::MAX } else { id << 29 },
                synced_upto: id,
                end: 5 * id,
                least_len: 3,
                live: 100 + id,
                is_cold: id == 3,
            };
            manifest.segments.insert(SegmentId(id), listing);
            manifest.tables.push((TableId(10 - id), id as u8));
        }
        manifest
            .suspects
            .add(Affected::Partition(PartitionId(65535)));
        manifest.suspects.add(Affected::Partition(PartitionId(0)));
        manifest.lost.add(Affected::Partition(PartitionId(0)));
        let until = Until {
            table: 98,
            position: 1 << 39,
        };
        let partitions = [PartitionId(9), PartitionId(500)];
        manifest
            .discards
            .add(&[[1, 2, 3, 4, 5, 6], [0; 6]], &partitions, until);
        manifest.store(&disk).expect("stores");
        assert_eq!(
            Manifest::load(&disk).expect("loads"),
            Some(Ok(manifest.clone()))
        );
        manifest.suspects.add(Affected::Everything);
        manifest.suspects.remove(PartitionId(7));
        manifest.lost = manifest.suspects.clone();
        manifest.store(&disk).expect("stores");
        assert_eq!(Manifest::load(&disk).expect("loads"), Some(Ok(manifest)));
    }

    #[test]
    fn suspect_of_an_earlier_release_counts_as_lost_after_a_flush() {
        for position in [0, 5] {
            let manifest = Manifest {
                position,
                ..Manifest::default()
            };
            let bytes = manifest.encode();
            // The number of suspects (4) comes before the discards (24).
            let (before, rest) = bytes.split_at(bytes.len() - 28);
            let one_suspect: &[u8] = &[1, 0, 0, 0, 7, 0];
            let old =
                Manifest::decode(&[before, one_suspect, &rest[4..]].concat()).expect("decodes");
            assert!(old.suspects.contains(PartitionId(7)));
            assert_eq!(old.lost.contains(PartitionId(7)), position > 0);
        }
    }

    #[test]
    fn version_2_has_no_digests_and_a_newer_version_is_told_from_damage() {
        let mut manifest = Manifest {
            position: 5,
            next_segment: 8,
            next_table: 9,
            ..Manifest::default()
        };
        manifest.tables.push((TableId(3), 1));
        let bytes = manifest.encode();
        let version_2 = [
            &bytes[..4],
            &2u32.to_le_bytes(),
            &bytes[8..16],
            // The number of keys.
            &7u64.to_le_bytes(),
            &bytes[16..32],
            // Without the id of the digests, and without discards.
            &bytes[40..bytes.len() - 24],
        ]
        .concat();
        assert_eq!(Manifest::decode(&version_2), Some(manifest));
        let disk = MemoryDisk::new();
        let newer = [&bytes[..4], &(VERSION + 1).to_le_bytes(), &bytes[8..]].concat();
        crate::store_blob(&disk, MANIFEST, &newer).expect("stores");
        let refused = Manifest::load(&disk);
        assert!(
            matches!(refused, Err(FileError::Version { found, known: VERSION, .. }) if found == VERSION + 1),
            "{refused:?}"
        );
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Manifest::decode(&bytes);
        }
    }
}
