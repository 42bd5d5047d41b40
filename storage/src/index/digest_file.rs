//! The files that keep the digests of all partitions.
//!
//! Each flush writes the digests, as they were when its memtable was frozen, to a new
//! [blob](crate::store_blob) `tables/<id>.dig`, which the manifest names. Replay of the log
//! continues from there. If the file is damaged, or a flush had no space for it on a full disk, the
//! digests are made from the tables.
//!
//! The contents, little-endian: 3 (4), 0xfffffffe (4), format version, 6 (4); the number of digests
//! (4); for each its partition (2), keyspace (4), number of keys (8), of records (8), and of those
//! with a value (8), the length of the keys and values of these (8), its root (16), the number of
//! unsettled registers (8), and of those with a pending proposal (8); the number of values under
//! internal keys (8), and of those with bookkeeping (8), whose length is left out.
//!
//! Version 5 has 0xffffffff as its second word, and lacks the last two numbers. Its binaries take a
//! later file for version 3.
//!
//! Versions 1 to 4 begin with their number, followed by the number of digests. Up to 3 they counted
//! too little, so every binary ignores them and makes the digests from the tables. The first 3
//! makes a binary that knows only version 4 do that, too. Version 4 has, instead of the root and
//! what follows it, a bit for each leaf that is not zero (8), these leaves (16 each), a bit for
//! each leaf with unsettled registers (8), and their numbers (4 each).

use std::io;

use dunlin_protocol::Key;
use dunlin_protocol::register::Register;

use crate::disk::blob::{self, BlobWriter, load_blob};
use crate::disk::{Disk, Wait};
use crate::error::{Affected, Damage, DamageKind, FileError, Malformed, OpenError, ReadError};
use crate::findings::{Findings, add_suspects};
use crate::index::digest::Digest;
use crate::index::digests::{Captured, DigestChange, Digests, Summary};
use crate::index::indexed::Indexed;
use crate::index::levels::Levels;
use crate::index::merging::Merging;
use crate::key::{Prefix, split_key};
use crate::place::{LIMIT, TABLES_DIR, id_in};
use crate::table::PassedOver;

const VERSION: u32 = 6;
/// The last version that counts internal keys like others.
const ALIKE_VERSION: u32 = 5;
/// The last version with leaves.
const LEAVES_VERSION: u32 = 4;
/// The two words before the version.
const IGNORED: [u32; 2] = [3, u32::MAX - 1];
const ALIKE_IGNORED: [u32; 2] = [3, u32::MAX];
/// The length of one digest in the file.
const ENCODED_LEN: usize = 86;
/// About this many bytes are written at once.
const PIECE_LEN: usize = 64 << 10;

/// The id of a file with digests. It is taken from the ids of tables, which rise and are never
/// reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct DigestsId(pub(crate) u64);

impl DigestsId {
    pub(crate) fn file_name(self) -> String {
        format!("{TABLES_DIR}/{:016x}.dig", self.0)
    }

    /// Returns the id of a file in the tables' directory, or `None` if it has no digests.
    pub(crate) fn of_file(name: &str) -> Option<Self> {
        id_in(name, ".dig").map(Self)
    }
}

/// Returns the digests, and the version of their format.
fn decode(bytes: &[u8]) -> Result<(Digests, u32), BadContents> {
    let mut rest = bytes;
    let mut version = word(&mut rest)?;
    let mut count = word(&mut rest)?;
    let known = match [version, count] {
        IGNORED => VERSION,
        ALIKE_IGNORED => ALIKE_VERSION,
        _ => LEAVES_VERSION,
    };
    if known > LEAVES_VERSION {
        (version, count) = (word(&mut rest)?, word(&mut rest)?);
    }
    if version != known {
        return Err(BadContents::Version(version));
    }
    let mut digests = Digests::default();
    for _ in 0..count {
        let (partition, keyspace) = (u16::from_le_bytes(take(&mut rest)?), word(&mut rest)?);
        let mut summary = Summary {
            keys: long(&mut rest)?,
            records: long(&mut rest)?,
            values: long(&mut rest)?,
            bytes: long(&mut rest)?,
            ..Summary::default()
        };
        if version == LEAVES_VERSION {
            for _ in 0..long(&mut rest)?.count_ones() {
                summary.root ^= Digest::from_bytes(take(&mut rest)?);
            }
            for _ in 0..long(&mut rest)?.count_ones() {
                summary.unsettled += u64::from(word(&mut rest)?);
            }
            summary.pendings = summary.unsettled;
        } else {
            summary.root = Digest::from_bytes(take(&mut rest)?);
            (summary.unsettled, summary.pendings) = (long(&mut rest)?, long(&mut rest)?);
        }
        if version > ALIKE_VERSION {
            (summary.internal, summary.bookkeeping) = (long(&mut rest)?, long(&mut rest)?);
        }
        if summary.keys >= LIMIT {
            return Err(BadContents::Malformed);
        }
        let mut prefix = Prefix::default();
        prefix[..2].copy_from_slice(&partition.to_be_bytes());
        prefix[2..].copy_from_slice(&keyspace.to_be_bytes());
        if digests.find(&prefix).is_some() {
            return Err(BadContents::Malformed);
        }
        digests.insert(prefix, summary);
    }
    if rest.is_empty() {
        Ok((digests, version))
    } else {
        Err(BadContents::Malformed)
    }
}

/// The digests of a file and its version, or `None` if that is too early.
type Loaded = Option<(Digests, u32)>;

/// Loads a file. The inner error is its damage.
fn load(disk: &dyn Disk, id: DigestsId) -> Result<Result<Loaded, Damage>, OpenError> {
    let name = id.file_name();
    let damaged = |kind, expected| Ok(Err(blob::damage(&name, kind, expected, 0)));
    match load_blob(disk, &name) {
        Ok(None) => damaged(DamageKind::MissingFile, 1),
        Err(FileError::Damaged(damage)) => Ok(Err(damage)),
        Err(error) => Err(error.into()),
        Ok(Some(contents)) => match decode(&contents) {
            Ok(digests) => Ok(Ok(Some(digests))),
            Err(BadContents::Version(1..LEAVES_VERSION)) => Ok(Ok(None)),
            Err(BadContents::Version(found)) => Err(OpenError::Version {
                file: name,
                found,
                known: VERSION,
            }),
            Err(BadContents::Malformed) => damaged(DamageKind::Malformed, 0),
        },
    }
}

/// Returns the digests of what the tables hold, without what was discarded. They come from the
/// file, or from the tables if there is no file, if it is damaged, or if a table is missing.
pub(crate) fn open(
    disk: &dyn Disk,
    id: Option<DigestsId>,
    levels: &Levels,
    is_every_table_there: bool,
    findings: &mut Findings,
) -> Result<Digests, OpenError> {
    let mut digests = open_all(disk, id, levels, is_every_table_there, findings)?;
    for pair in findings.discards.pairs.keys() {
        digests.remove(pair);
    }
    Ok(digests)
}

fn open_all(
    disk: &dyn Disk,
    id: Option<DigestsId>,
    levels: &Levels,
    is_every_table_there: bool,
    findings: &mut Findings,
) -> Result<Digests, OpenError> {
    let loaded = id.map(|id| load(disk, id)).transpose()?;
    match loaded {
        Some(Ok(Some((digests, VERSION)))) if is_every_table_there => return Ok(digests),
        Some(Ok(Some((digests, _)))) if is_every_table_there => {
            if let Some(digests) = with_internal_apart(&digests, levels) {
                return Ok(digests);
            }
        }
        Some(Err(damage)) => findings.add(damage),
        _ => {}
    }
    match of_tables(levels, None, findings) {
        Err(ReadError::Damaged(damage)) => {
            findings.add(damage);
            let passed = PassedOver::default();
            let made = of_tables(levels, Some(&passed), findings)?;
            for damage in &*passed.damaged() {
                add_suspects(&mut findings.suspects, damage, &findings.discards);
            }
            Ok(made)
        }
        made => Ok(made?),
    }
}

/// Completes the digests of an earlier version, by a look at each one's internal keys. Returns
/// `None` if a table cannot be read.
fn with_internal_apart(earlier: &Digests, levels: &Levels) -> Option<Digests> {
    let mut digests = Digests::default();
    for (prefix, mut summary) in earlier.iter() {
        let from = [&prefix, Key::INTERNAL].concat();
        let mut merging = Merging::new(levels.sources(&from, None, Wait::Allowed).ok()?);
        while let Some(key) = merging.key().filter(|it| it.starts_with(&from)) {
            summary.set_apart(key, &Indexed::decode(merging.body()).ok()?.register);
            merging.advance().ok()?;
        }
        digests.insert(prefix, summary);
    }
    Some(digests)
}

/// Makes the digests from the tables. With `passes_over` it skips damaged blocks.
fn of_tables(
    levels: &Levels,
    passes_over: Option<&PassedOver>,
    findings: &mut Findings,
) -> Result<Digests, ReadError> {
    let sources = levels.sources(&[], passes_over, Wait::Allowed)?;
    let mut merging = Merging::new(sources);
    let mut digests = Digests::default();
    while let Some(key) = merging.key() {
        match Indexed::decode(merging.body()) {
            Ok(indexed) => {
                let change = DigestChange::of(key, &Register::default(), &indexed.register);
                change.iter().for_each(|change| digests.apply(change));
            }
            Err(Malformed) => findings.add(Damage {
                affected: split_key(key).map_or(Affected::Everything, |key| {
                    Affected::Partition(key.partition)
                }),
                ..blob::damage(TABLES_DIR, DamageKind::Malformed, 0, 0)
            }),
        }
        merging.advance()?;
    }
    Ok(digests)
}

/// Writes digests to a new file. Everything but its name is durable then.
pub(crate) fn write(disk: &dyn Disk, id: DigestsId, captured: &Captured) -> io::Result<()> {
    let mut blob = BlobWriter::create(disk, &id.file_name())?;
    encode(captured, |piece| blob.add(piece))?;
    blob.finish()
}

/// Checks a file. Returns its damage, if any, and its length.
pub(crate) fn check(disk: &dyn Disk, id: DigestsId) -> Result<(Option<Damage>, u64), OpenError> {
    let name = id.file_name();
    let len = match disk.open(&name) {
        Ok(file) => file.len().map_err(OpenError::io(&name))?,
        // `load` reports the missing file.
        Err(_) => 0,
    };
    Ok((load(disk, id)?.err(), len))
}

/// Encodes digests and calls `add` with one piece after another.
fn encode<E>(captured: &Captured, mut add: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    let mut ordered: Vec<_> = captured.iter().collect();
    ordered.sort_unstable_by_key(|(prefix, _)| *prefix);
    let mut out = Vec::with_capacity(PIECE_LEN + ENCODED_LEN);
    for word in [IGNORED[0], IGNORED[1], VERSION, ordered.len() as u32] {
        out.extend_from_slice(&word.to_le_bytes());
    }
    for ([p0, p1, keyspace @ ..], summary) in ordered {
        out.extend_from_slice(&u16::from_be_bytes([*p0, *p1]).to_le_bytes());
        out.extend_from_slice(&u32::from_be_bytes(*keyspace).to_le_bytes());
        for count in [summary.keys, summary.records, summary.values, summary.bytes] {
            out.extend_from_slice(&count.to_le_bytes());
        }
        out.extend_from_slice(&summary.root.to_bytes());
        for count in [
            summary.unsettled,
            summary.pendings,
            summary.internal,
            summary.bookkeeping,
        ] {
            out.extend_from_slice(&count.to_le_bytes());
        }
        if out.len() >= PIECE_LEN {
            add(&out)?;
            out.clear();
        }
    }
    add(&out)
}

/// Why contents cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BadContents {
    Malformed,
    Version(u32),
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], BadContents> {
    let (taken, rest) = bytes.split_first_chunk().ok_or(BadContents::Malformed)?;
    *bytes = rest;
    Ok(*taken)
}

fn word(bytes: &mut &[u8]) -> Result<u32, BadContents> {
    take(bytes).map(u32::from_le_bytes)
}

fn long(bytes: &mut &[u8]) -> Result<u64, BadContents> {
    take(bytes).map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn captured(digests: &Digests) -> Captured {
        let mut captured: Captured = digests.iter().collect();
        captured.sort_unstable_by_key(|(prefix, _)| *prefix);
        captured
    }

    fn encoded(captured: &Captured) -> Vec<u8> {
        let mut bytes = Vec::new();
        let Ok(()) = encode(captured, |piece| {
            bytes.extend_from_slice(piece);
            Ok::<_, std::convert::Infallible>(())
        });
        bytes
    }

    fn decoded(bytes: &[u8]) -> Result<Captured, BadContents> {
        decode(bytes).map(|(digests, _)| captured(&digests))
    }

    proptest! {
        #[test]
        fn encoded_digests_are_decoded(entries in prop::collection::btree_map(any::<Prefix>(), any::<([u64; 8], [u8; 16])>(), 0..5)) {
            let mut digests = Digests::default();
            for (prefix, ([keys, records, values, bytes, unsettled, pendings, internal, bookkeeping], root)) in entries {
                let (keys, root) = (keys / 4, Digest::from_bytes(root));
                digests.insert(prefix, Summary { root, keys, records, values, bytes, unsettled, pendings, internal, bookkeeping });
            }
            let bytes = encoded(&captured(&digests));
            prop_assert_eq!(decoded(&bytes), Ok(captured(&digests)));
            for cut in 1..bytes.len().min(50) {
                prop_assert!(decode(&bytes[..bytes.len() - cut]).is_err());
            }
        }

        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..300), partitions in 0..3u8) {
            let _ = decode(&bytes);
            let _ = decode(&[&[4, 0, 0, 0, partitions, 0, 0, 0], &bytes[..]].concat());
            let _ = decode(&[&[3, 0, 0, 0, 255, 255, 255, 255, 5, 0, 0, 0, partitions, 0, 0, 0], &bytes[..]].concat());
        }
    }

    #[test]
    fn the_format_is_what_it_says() {
        let mut summary = Summary {
            root: Digest::from_bytes([3; 16]),
            keys: 4,
            records: 3,
            values: 2,
            bytes: 7,
            unsettled: 6,
            pendings: 1,
            internal: 9,
            bookkeeping: 8,
        };
        let prefix = [1, 2, 0, 0, 0, 5];
        let bytes = encoded(&vec![(prefix, summary)]);
        assert_eq!(decoded(&bytes), Ok(vec![(prefix, summary)]));
        let long = |number: u64| number.to_le_bytes();
        let counts = [4, 3, 2, 7].map(long).concat();
        let shared = [&[1, 0, 0, 0, 2, 1, 5, 0, 0, 0], &counts[..]].concat();
        let first = [3, 0, 0, 0, 254, 255, 255, 255, 6, 0, 0, 0];
        let alike = [&shared[..], &[3; 16], &long(6), &long(1)].concat();
        assert_eq!(bytes, [&first[..], &alike, &long(9), &long(8)].concat());
        (summary.internal, summary.bookkeeping) = (0, 0);
        let first = [3, 0, 0, 0, 255, 255, 255, 255, 5, 0, 0, 0];
        assert_eq!(
            decoded(&[&first[..], &alike].concat()),
            Ok(vec![(prefix, summary)])
        );
        assert_eq!(
            decoded(&[&bytes[..8], &[7], &bytes[9..]].concat()),
            Err(BadContents::Version(7))
        );
        let with_leaves: [&[u8]; 7] = [
            &[4, 0, 0, 0],
            &shared,
            &long(1 << 63 | 1),
            &[1; 16],
            &[2; 16],
            &long(0b110),
            &[5, 0, 0, 0, 1, 0, 0, 0],
        ];
        summary.pendings = 6;
        assert_eq!(decoded(&with_leaves.concat()), Ok(vec![(prefix, summary)]));
        let id = DigestsId(0xab);
        assert_eq!(
            DigestsId::of_file(
                id.file_name()
                    .strip_prefix("tables/")
                    .expect("in its directory")
            ),
            Some(id)
        );
        assert_eq!(DigestsId::of_file("00000000000000ab.tbl"), None);
    }
}
