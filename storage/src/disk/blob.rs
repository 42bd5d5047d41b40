//! Blobs: small files that are replaced as a whole.
//!
//! The format, little-endian:
//!
//! | bytes | field |
//! |---|---|
//! | 0..8 | `DUNLBLOB` |
//! | 8..12 | format version, 1 |
//! | 12..16 | CRC-32 of the file's name, bytes 0..12, and the contents |
//! | 16.. | contents |
//!
//! To replace a blob, a new file is written beside it, synced and renamed, and then the directory
//! is synced while the old file is still open. So the old or the new contents are there at any
//! time, complete, and a wrong checksum is never caused by a crash.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::disk::{Disk, DiskFile, evict, is_lost, read_all, write_all};
use crate::error::{Affected, Damage, DamageKind, FileError};

const MAGIC: &[u8; 8] = b"DUNLBLOB";
const VERSION: u32 = 1;
const HEADER_LEN: usize = 16;
const MAX_LEN: u64 = 1 << 30;
/// Backoffs before a blob that seems damaged is read again.
const BACKOFFS: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(1)];

/// Stores a small file durably, and replaces the one that had the name. Two threads must not store
/// the same name at the same time.
///
/// # Errors
/// The file has either the old or the new contents then.
pub fn store_blob(disk: &dyn Disk, name: &str, contents: &[u8]) -> Result<(), FileError> {
    write_blob(disk, name, contents)?;
    replace_blob(disk, name)
}

/// Does the first half of [`store_blob`]. After an error the old contents hold.
pub(crate) fn write_blob(disk: &dyn Disk, name: &str, contents: &[u8]) -> Result<(), FileError> {
    let temporary = temporary(name);
    let bytes = encode_blob(name, contents);
    let write = || {
        let file = disk.create(&temporary)?;
        write_all(&*file, 0, &bytes)?;
        file.sync()
    };
    write().map_err(FileError::io(&temporary))
}

/// Does the second half of [`store_blob`]: the new file takes the name.
pub(crate) fn replace_blob(disk: &dyn Disk, name: &str) -> Result<(), FileError> {
    // A file that cannot be opened must still be replaced.
    let old = disk.open(name).ok();
    let rename = || disk.rename(&temporary(name), name);
    let sync = || disk.sync_dir(name.rsplit_once('/').map_or("", |(dir, _)| dir));
    dunlin_durable::change_name(old, rename, sync).map_err(FileError::io(name))
}

/// The name of the file that takes the place of `name` once it is whole.
pub(crate) fn temporary(name: &str) -> String {
    format!("{name}.tmp")
}

/// Encodes the file. Its name is part of the checksum.
pub(crate) fn encode_blob(name: &str, contents: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_LEN + contents.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&checksum(name, &bytes, contents).to_le_bytes());
    bytes.extend_from_slice(contents);
    bytes
}

/// Writes a long blob piece by piece. The file is no blob until it is finished.
pub(crate) struct BlobWriter {
    file: Arc<dyn DiskFile>,
    header: [u8; HEADER_LEN],
    hasher: crc32fast::Hasher,
    end: u64,
}

impl BlobWriter {
    pub(crate) fn create(disk: &dyn Disk, name: &str) -> io::Result<Self> {
        let mut header = [0; HEADER_LEN];
        header[..8].copy_from_slice(MAGIC);
        header[8..12].copy_from_slice(&VERSION.to_le_bytes());
        let hasher = begin_checksum(name, &header[..12]);
        Ok(Self {
            file: disk.create(name)?,
            header,
            hasher,
            end: HEADER_LEN as u64,
        })
    }

    pub(crate) fn add(&mut self, contents: &[u8]) -> io::Result<()> {
        self.hasher.update(contents);
        write_all(&*self.file, self.end, contents)?;
        self.end += contents.len() as u64;
        Ok(())
    }

    /// Writes the header and syncs. The file's name is not durable yet.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.header[12..].copy_from_slice(&self.hasher.finalize().to_le_bytes());
        write_all(&*self.file, 0, &self.header)?;
        self.file.sync()
    }
}

/// Loads what [`store_blob`] has stored. Returns `None` if there is no such file.
///
/// # Errors
/// [`FileError::Damaged`] if the checksum is wrong in several reads.
pub fn load_blob(disk: &dyn Disk, name: &str) -> Result<Option<Vec<u8>>, FileError> {
    for backoff in BACKOFFS {
        match load_once(disk, name) {
            Err(FileError::Damaged(_)) => {
                disk.back_off(backoff);
                evict(disk, name);
            }
            loaded => return loaded,
        }
    }
    let loaded = load_once(disk, name);
    let error_of = |name: &str| disk.open(name).ok()?.read_at(0, &mut [0]).err();
    if loaded.is_err()
        && let Some(error) = error_of(name)
    {
        // If no small file can be read, the disk is at fault and not this one.
        let names = disk.list("").map_err(FileError::io(name))?;
        let is_readable = |name: &String| {
            disk.open(name).is_ok_and(|file| {
                file.evict(0, 1);
                matches!(file.read_at(0, &mut [0]), Ok(1))
            })
        };
        let mut others = names.iter().filter(|other| *other != name);
        if others.any(|other| error_of(other).is_some()) && !names.iter().any(is_readable) {
            return Err(FileError::io(name)(error));
        }
    }
    loaded
}

/// Like [`load_blob`], with a single read.
pub(crate) fn load_once(disk: &dyn Disk, name: &str) -> Result<Option<Vec<u8>>, FileError> {
    let file = match disk.open(name) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if is_lost(&error) => {
            return Err(FileError::Damaged(damage(
                name,
                DamageKind::MissingFile,
                1,
                0,
            )));
        }
        Err(error) => return Err(FileError::io(name)(error)),
    };
    let mut bytes = read_all(&*file, MAX_LEN)
        .map_err(FileError::io(name))?
        .bytes;
    if bytes.len() < HEADER_LEN {
        return Err(FileError::Damaged(damage(
            name,
            DamageKind::Missing,
            HEADER_LEN as u64,
            bytes.len() as u64,
        )));
    }
    let word =
        |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
    let (version, found) = (word(8), word(12));
    let expected = checksum(name, &bytes[..12], &bytes[HEADER_LEN..]);
    if expected != found {
        return Err(FileError::Damaged(damage(
            name,
            DamageKind::Checksum,
            expected.into(),
            found.into(),
        )));
    }
    if &bytes[..8] != MAGIC {
        return Err(FileError::Damaged(damage(
            name,
            DamageKind::Malformed,
            expected.into(),
            found.into(),
        )));
    }
    if version != VERSION {
        return Err(FileError::Version {
            file: name.to_owned(),
            found: version,
            known: VERSION,
        });
    }
    bytes.drain(..HEADER_LEN);
    Ok(Some(bytes))
}

/// The damage of a small file.
pub(crate) fn damage(name: &str, kind: DamageKind, expected: u64, found: u64) -> Damage {
    Damage::new(name.to_owned(), 0, kind, Affected::Nothing).mismatch(expected, found)
}

fn checksum(name: &str, header: &[u8], contents: &[u8]) -> u32 {
    let mut hasher = begin_checksum(name, header);
    hasher.update(contents);
    hasher.finalize()
}

fn begin_checksum(name: &str, header: &[u8]) -> crc32fast::Hasher {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(name.as_bytes());
    hasher.update(header);
    hasher
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;

    #[test]
    fn what_is_stored_is_loaded() {
        let disk = MemoryDisk::new();
        assert_eq!(load_blob(&disk, "TOPOLOGY").expect("loads"), None);
        for contents in [&b"one"[..], b"", &[7; 10_000]] {
            store_blob(&disk, "TOPOLOGY", contents).expect("stores");
            assert_eq!(
                load_blob(&disk, "TOPOLOGY").expect("loads").as_deref(),
                Some(contents)
            );
        }
        assert_eq!(disk.list("").expect("lists"), ["TOPOLOGY"]);
    }

    #[test]
    fn any_flipped_bit_any_cut_and_any_other_name_is_seen() {
        let disk = MemoryDisk::new();
        store_blob(&disk, "A", b"some contents").expect("stores");
        let whole = disk.contents("A").expect("there");
        for bit in 0..whole.len() as u64 * 8 {
            disk.flip_bit("A", bit);
            assert!(
                matches!(load_blob(&disk, "A"), Err(FileError::Damaged(_))),
                "bit {bit}"
            );
            disk.flip_bit("A", bit);
        }
        for len in 0..whole.len() {
            disk.insert("A", &whole[..len]);
            assert!(
                matches!(load_blob(&disk, "A"), Err(FileError::Damaged(_))),
                "cut at {len}"
            );
        }
        disk.insert("B", &whole);
        assert!(matches!(load_blob(&disk, "B"), Err(FileError::Damaged(_))));
    }

    #[test]
    fn a_crash_leaves_old_or_new() {
        for stop in 1..8 {
            for seed in 0..20 {
                let disk = MemoryDisk::new();
                store_blob(&disk, "A", b"old").expect("stores");
                disk.stop_at(disk.operations() + stop);
                let stored = store_blob(&disk, "A", b"new").is_ok();
                disk.crash(seed);
                let found = load_blob(&disk, "A").expect("loads").expect("there");
                assert!(
                    found == b"new" || (found == b"old" && !stored),
                    "stop {stop}, seed {seed}: {found:?}"
                );
            }
        }
    }
}
