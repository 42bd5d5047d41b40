//! `Files`: the engine's files in a data directory.

use std::io;

use super::leftovers::LOST;
use super::leftovers::SUFFIX;
use crate::disk::reserve::RESERVE;
use crate::disk::{Disk, FileDisk, blob};
use crate::error::{FileError, OpenError};
use crate::index::digest_file::DigestsId;
use crate::log::synced::SYNCED;
use crate::manifest::{MANIFEST, Manifest};
use crate::place::{SEGMENTS_DIR, SegmentId, TABLES_DIR};
use crate::table::TableId;

/// The files that exist, whether the manifest lists them or not.
pub(super) struct Files {
    pub(super) segments: Vec<SegmentId>,
    pub(super) tables: Vec<TableId>,
    pub(super) digests: Vec<DigestsId>,
}

impl Files {
    pub(super) fn list(disk: &dyn Disk) -> Result<Self, OpenError> {
        let list = |dir| disk.list(dir).map_err(OpenError::io(dir));
        let (segments, tables) = (list(SEGMENTS_DIR)?, list(TABLES_DIR)?);
        let of_file = |name: &String| SegmentId::of_file(name);
        Ok(Self {
            segments: segments.iter().filter_map(of_file).collect(),
            tables: tables
                .iter()
                .filter_map(|name| TableId::of_file(name))
                .collect(),
            digests: tables
                .iter()
                .filter_map(|name| DigestsId::of_file(name))
                .collect(),
        })
    }

    /// The smallest id above those of all segments.
    pub(super) fn next_segment(&self) -> u64 {
        let ids = self.segments.iter().map(|id| id.0 + 1);
        ids.max().unwrap_or(0)
    }

    /// The smallest id above those of all tables and files of digests.
    pub(super) fn next_table(&self) -> u64 {
        let tables = self.tables.iter().map(|id| id.0 + 1);
        let digests = self.digests.iter().map(|id| id.0 + 1);
        tables.chain(digests).max().unwrap_or(0)
    }
}

/// Returns whether the engine gives this name to files in `dir`, which is the folder of segments or
/// that of tables. Files that it has set aside as damaged count.
pub(crate) fn is_own(dir: &str, name: &str) -> bool {
    let name = name.strip_suffix(SUFFIX).unwrap_or(name);
    match dir {
        SEGMENTS_DIR => SegmentId::of_file(name).is_some(),
        _ => TableId::of_file(name).is_some() || DigestsId::of_file(name).is_some(),
    }
}

/// Returns the names of the engine's files, relative to the data directory. Leaves out snapshots,
/// and whatever others have put there. A missing folder counts as empty.
///
/// # Errors
/// A folder of the engine cannot be read.
pub fn engine_files(disk: &dyn Disk) -> io::Result<Vec<String>> {
    let list = |dir| match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed,
    };
    let own = [
        FileDisk::LOCK,
        LOST,
        &blob::temporary(LOST),
        MANIFEST,
        &blob::temporary(MANIFEST),
        RESERVE,
        SYNCED,
    ];
    let mut names = list("")?;
    names.retain(|name| own.contains(&name.as_str()));
    for dir in [SEGMENTS_DIR, TABLES_DIR] {
        let own = list(dir)?.into_iter().filter(|name| is_own(dir, name));
        names.extend(own.map(|name| format!("{dir}/{name}")));
    }
    Ok(names)
}

/// Returns a folder that has no file although the manifest lists some, as when its volume is not
/// mounted. Opening the engine would give these files up for good. Writes nothing.
///
/// # Errors
/// The manifest or a folder of the engine cannot be read.
pub fn empty_folder(disk: &dyn Disk) -> Result<Option<&'static str>, OpenError> {
    let manifest = match Manifest::load(disk) {
        Ok(Some(Ok(manifest))) => manifest,
        Ok(_) | Err(FileError::Damaged(_)) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let files = engine_files(disk).map_err(OpenError::io(""))?;
    let listed = [
        (SEGMENTS_DIR, manifest.segments.len()),
        (TABLES_DIR, manifest.tables.len()),
    ];
    let is_empty = |dir: &str| !files.iter().any(|name| name.starts_with(dir));
    let found = listed
        .into_iter()
        .find(|(dir, count)| *count > 0 && is_empty(dir));
    Ok(found.map(|(dir, _)| dir))
}
