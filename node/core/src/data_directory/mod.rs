//! The small files of a data directory that belong to the node and not to its storage engine.
//!
//! [`Identity`] says whose directory it is. [`ClockFile`] holds the marks that the node must not
//! fall behind. The others are [blobs](dunlin_storage::store_blob) whose contents other modules
//! encode. This folder never looks into the engine's files.

mod clock_file;
mod identity;
mod spare;

use std::io;
use std::path::{Path, PathBuf};

use dunlin_storage::{Damage, Disk, FileDisk, FileError, engine_files, load_blob};

use crate::core::{CHUNKS, CURSORS, DROPPED};

pub use clock_file::ClockFile;
pub use identity::Identity;
pub(crate) use spare::{keep_spare, with_spare};

/// The file that keeps the newest topology that the node has adopted.
pub(crate) const TOPOLOGY: &str = "TOPOLOGY";
/// The file that keeps what the node remembers of its members' lives.
pub(crate) const LIVES: &str = "LIVES";
/// The file that keeps where the scrubber is.
pub(crate) const SCRUB: &str = "SCRUB";

/// Returns the files of a data directory that a node or its engine has made. What others have put
/// there, such as `lost+found` or an editor's backup, is left out. A missing folder has none.
///
/// # Errors
/// Fails if the directory, or a folder of the engine, cannot be read.
pub fn own_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let small = [
        clock_file::NAME,
        identity::NAME,
        spare::NAME,
        TOPOLOGY,
        LIVES,
        SCRUB,
        CURSORS,
        DROPPED,
        CHUNKS,
    ];
    let small = small
        .iter()
        .flat_map(|name| [(*name).to_owned(), format!("{name}.tmp")]);
    let small = small
        .map(|name| folder.join(name))
        .filter(|file| file.is_file());
    let engine = engine_files(&FileDisk::open_to_read(folder))?;
    Ok(small
        .chain(engine.iter().map(|name| folder.join(name)))
        .collect())
}

/// Checks the node's small files, and returns the damage. The node may run meanwhile. A missing
/// file is no damage.
///
/// # Errors
/// Fails if a file cannot be read, or has a newer format.
pub fn verify(disk: &dyn Disk) -> Result<Vec<Damage>, FileError> {
    let mut damaged = Vec::new();
    let mut note = |checked: Result<(), FileError>| match checked {
        Err(FileError::Damaged(damage)) => {
            damaged.push(damage);
            Ok(())
        }
        checked => checked,
    };
    note(Identity::load(disk).map(drop))?;
    for name in [TOPOLOGY, LIVES, SCRUB, CURSORS, DROPPED, CHUNKS] {
        note(load_blob(disk, name).map(drop))?;
    }
    damaged.extend(ClockFile::damaged(disk)?);
    Ok(damaged)
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::{BootNumber, ClusterId, DataId, Millis, NodeId};
    use dunlin_storage::{MemoryDisk, store_blob};

    use super::*;

    /// The files that the first release wrote.
    fn first_release() -> MemoryDisk {
        let disk = MemoryDisk::new();
        disk.insert("CLOCK", include_bytes!("fixtures/v1/CLOCK"));
        disk.insert("IDENTITY", include_bytes!("fixtures/v1/IDENTITY"));
        disk
    }

    #[test]
    fn files_of_the_first_release_are_read() {
        let disk = first_release();
        let identity = Identity {
            node: NodeId(7),
            founders: [3; 32],
            data: DataId(5),
            cluster: Some(ClusterId(99)),
            format: 1,
        };
        assert_eq!(Identity::load(&disk).expect("loads"), Some(identity));
        let clock = ClockFile::open(&disk).expect("opens");
        assert_eq!(
            (clock.reserved(), clock.boot(), clock.damage()),
            (Millis(5000), BootNumber(2), None)
        );
    }

    #[test]
    fn every_flipped_bit_is_reported() {
        let disk = first_release();
        store_blob(&disk, TOPOLOGY, b"a topology").expect("stores");
        assert_eq!(verify(&disk).expect("reads"), []);
        assert_eq!(verify(&MemoryDisk::new()).expect("reads"), []);
        for name in disk.names() {
            let len = disk.contents(&name).expect("there").len() as u64;
            for byte in 0..len {
                // Nothing lies between the two slots of the clock file.
                if name == "CLOCK" && (32..4096).contains(&byte) {
                    continue;
                }
                let bit = byte * 8 + byte % 8;
                disk.flip_bit(&name, bit);
                let damaged = verify(&disk).expect("reads");
                assert!(
                    matches!(&damaged[..], [damage] if damage.file == name),
                    "{name} at {byte}: {damaged:?}"
                );
                disk.flip_bit(&name, bit);
            }
        }
    }
}
