//! `Verifier`: checks all files of a data directory, even while an engine writes there.
//!
//! Nothing is locked. Instead, the verifier relies on three facts: a file is durable before the
//! manifest lists it, finished files never change, and a file is removed only after a manifest
//! without it is in place. So whatever looks damaged is checked again under a newer manifest. If
//! the file is no longer listed, it is not damaged, and the files that have its data now are
//! checked instead.
//!
//! The log is checked as far as its batches and the file `SYNCED` say that it was synced.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use crate::check::checker::Checker;
use crate::disk::{Disk, DiskFile, evict, open, read_all};
use crate::error::{Affected, Damage, DamageKind, FileError, OpenError};
use crate::findings::Findings;
use crate::index::digest_file::DigestsId;
use crate::log::synced::{SYNCED, SyncedMark};
use crate::manifest::{MANIFEST, Manifest};
use crate::place::{SEGMENTS_DIR, SegmentId, TABLES_DIR};
use crate::recovery::contents::{Contents, highest_synced};
use crate::recovery::files::is_own;
use crate::suspects::Suspects;
use crate::table::TableId;

/// Number of files that are opened together. An open file can be read even if it is removed.
const OPEN_FILES: usize = 256;

/// What checking all files found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verification {
    /// Number of segments, tables, and files of digests that were read.
    pub files: u64,
    /// Bytes that were read.
    pub bytes: u64,
    /// Number of frames and table entries that were checked.
    pub items: u64,
    /// Damaged places and missing files. At most 1,000 are listed.
    pub damaged: Vec<Damage>,
    /// The number of damaged places and missing files.
    pub damage_count: u64,
}

/// How far a check has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VerifyProgress {
    /// Number of files that were checked.
    pub files: u64,
    /// Number of files to check. It may grow while an engine writes to the directory.
    pub of_files: u64,
    /// Bytes that were read.
    pub bytes: u64,
}

/// Checks a data directory, even if an engine in this process or another one has it open.
///
/// It checks every checksum, and that all records that tables refer to exist and belong to their
/// keys. It writes nothing. The end of the log, after the last part that is known to have been
/// synced, is not checked: only an opening can judge it. A directory without files of an engine is
/// not damaged.
///
/// # Errors
/// A file cannot be read, or has a newer version.
pub fn verify(disk: &dyn Disk) -> Result<Verification, OpenError> {
    verify_with_progress(disk, &mut |_| {})
}

/// Like [`verify`], and calls `progress` after each file.
pub fn verify_with_progress(
    disk: &dyn Disk,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<Verification, OpenError> {
    check_all(disk, progress).map(|(found, _)| found)
}

/// Checks all files. Returns what it found, and the partitions that the damage affects.
pub(crate) fn check_all(
    disk: &dyn Disk,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<(Verification, Suspects), OpenError> {
    let mut findings = Findings::default();
    let manifest = match load(disk)? {
        Ok(Some(manifest)) => manifest,
        Ok(None) => return Ok(result(Verification::default(), findings)),
        Err(damage) => {
            findings.add(damage);
            return Ok(result(Verification::default(), findings));
        }
    };
    let mut verifier = Verifier {
        disk,
        synced_upto: 0,
        manifest,
        done: BTreeSet::new(),
        findings,
        found: Verification::default(),
        progress,
    };
    while verifier.round()? {}
    Ok(result(verifier.found, verifier.findings))
}

fn result(found: Verification, findings: Findings) -> (Verification, Suspects) {
    let found = Verification {
        damaged: findings.damaged,
        damage_count: findings.count,
        ..found
    };
    (found, findings.suspects)
}

/// Loads the manifest. Returns `None` if there are no files that it could list. The inner error is
/// its damage.
fn load(disk: &dyn Disk) -> Result<Result<Option<Manifest>, Damage>, OpenError> {
    // While a directory is being made, its manifest may appear between the two looks, so this looks
    // twice.
    for is_last in [false, true] {
        match Manifest::load(disk) {
            Ok(Some(Ok(manifest))) => return Ok(Ok(Some(manifest))),
            Ok(Some(Err(_))) => {
                return Ok(Err(crate::disk::blob::damage(
                    MANIFEST,
                    DamageKind::Malformed,
                    0,
                    0,
                )));
            }
            Err(FileError::Damaged(damage)) => return Ok(Err(damage)),
            Err(error) => return Err(error.into()),
            Ok(None) if is_last => {}
            Ok(None) if is_empty(disk)? => return Ok(Ok(None)),
            Ok(None) => {}
        }
    }
    let missing = crate::disk::blob::damage(MANIFEST, DamageKind::MissingFile, 1, 0);
    Ok(Err(Damage {
        affected: Affected::Everything,
        ..missing
    }))
}

fn is_empty(disk: &dyn Disk) -> Result<bool, OpenError> {
    for dir in [SEGMENTS_DIR, TABLES_DIR] {
        match disk.list(dir) {
            Ok(names) if names.iter().any(|name| is_own(dir, name)) => return Ok(false),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(OpenError::io(dir)(error)),
        }
    }
    Ok(true)
}

/// A file that the manifest lists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Listed {
    Segment(SegmentId),
    Table(TableId),
    Digests(DigestsId),
}

impl Listed {
    fn name(&self) -> String {
        match self {
            Self::Segment(id) => id.file_name(),
            Self::Table(id) => id.file_name(),
            Self::Digests(id) => id.file_name(),
        }
    }

    fn is_in(&self, manifest: &Manifest) -> bool {
        match self {
            Self::Segment(id) => manifest.segments.contains_key(id),
            Self::Table(id) => manifest.tables.iter().any(|(listed, _)| listed == id),
            Self::Digests(id) => manifest.digests == Some(*id),
        }
    }

    /// Whether two manifests expect the same of the file. A segment's end is listed before the file
    /// is cut there.
    fn is_unchanged(&self, older: &Manifest, newer: &Manifest) -> bool {
        let Self::Segment(id) = self else { return true };
        let end = |manifest: &Manifest| manifest.segments.get(id).map_or(0, |listing| listing.end);
        end(older) > 0 || end(newer) == 0
    }
}

struct Verifier<'a> {
    disk: &'a dyn Disk,
    /// The newest manifest that was read.
    manifest: Manifest,
    /// The position up to which the log is known to have been synced.
    synced_upto: u64,
    /// Files that were checked.
    done: BTreeSet<Listed>,
    findings: Findings,
    found: Verification,
    progress: &'a mut dyn FnMut(VerifyProgress),
}

impl Verifier<'_> {
    /// Checks all listed files that were not checked yet. Returns `true` if some of them were
    /// removed meanwhile, because their data are in other files then.
    fn round(&mut self) -> Result<bool, OpenError> {
        self.find_synced()?;
        let segments = self.manifest.segments.keys().map(|id| Listed::Segment(*id));
        let tables = self
            .manifest
            .tables
            .iter()
            .map(|(id, _)| Listed::Table(*id));
        let digests = self.manifest.digests.map(Listed::Digests);
        let listed: Vec<_> = segments
            .chain(tables)
            .chain(digests)
            .filter(|file| !self.done.contains(file))
            .collect();
        let mut has_gone = false;
        for (number, files) in listed.chunks(OPEN_FILES).enumerate() {
            let open = |file: &Listed| match open(self.disk, &file.name()) {
                Ok(opened) => Ok((*file, Some(opened))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok((*file, None)),
                Err(error) => Err(OpenError::io(file.name())(error)),
            };
            let opened = files.iter().map(open).collect::<Result<Vec<_>, _>>()?;
            for (place, (file, opened)) in opened.into_iter().enumerate() {
                has_gone |= !self.settle(file, opened.as_ref())?;
                self.done.insert(file);
                let rest = listed.len() - number * OPEN_FILES - place - 1;
                let files = self.found.files;
                let of_files = files + rest as u64;
                (self.progress)(VerifyProgress {
                    files,
                    of_files,
                    bytes: self.found.bytes,
                });
            }
        }
        if has_gone {
            self.reload()?;
        }
        Ok(has_gone)
    }

    /// Checks a file until no change of the manifest can explain what was found. Returns `false` if
    /// the file is no longer listed.
    fn settle(
        &mut self,
        file: Listed,
        opened: Option<&Arc<dyn DiskFile>>,
    ) -> Result<bool, OpenError> {
        let mut is_reread = false;
        loop {
            let mut check = Checker::new(self.disk, &self.manifest, self.synced_upto);
            match (file, opened) {
                (Listed::Segment(id), Some(opened)) => check.segment(id, &**opened)?,
                (Listed::Table(id), Some(opened)) => check.table(id, opened.clone())?,
                // This opens the file again by name. If it was removed, it is no longer listed
                // either.
                (Listed::Digests(id), _) => check.digests(id)?,
                (_, None) => check.missing(file.name()),
            }
            let Checker {
                findings,
                bytes,
                items,
                ..
            } = check;
            if findings.count > 0 {
                let older = self.manifest.clone();
                if !self.reload()? {
                    // The manifest itself is damaged, so nobody can say whether it still lists the
                    // file.
                } else if !file.is_in(&self.manifest) {
                    return Ok(false);
                } else if !file.is_unchanged(&older, &self.manifest) {
                    continue;
                } else if !std::mem::replace(&mut is_reread, true) {
                    findings
                        .damaged
                        .iter()
                        .for_each(|it| evict(self.disk, &it.file));
                    continue;
                }
            }
            self.found.files += u64::from(opened.is_some());
            (self.found.bytes, self.found.items) =
                (self.found.bytes + bytes, self.found.items + items);
            // Damage beyond the listed places counts, too.
            self.findings.suspects.add_all(&findings.suspects);
            self.findings.count += findings.count - findings.damaged.len() as u64;
            findings
                .damaged
                .into_iter()
                .for_each(|damage| self.findings.add_once(damage));
            return Ok(true);
        }
    }

    /// Reads the manifest again. Returns `false` if it is damaged or missing.
    fn reload(&mut self) -> Result<bool, OpenError> {
        match load(self.disk)? {
            Ok(Some(manifest)) => {
                self.manifest = manifest;
                return Ok(true);
            }
            Ok(None) => self.findings.add_once(crate::disk::blob::damage(
                MANIFEST,
                DamageKind::MissingFile,
                1,
                0,
            )),
            Err(damage) => self.findings.add_once(damage),
        }
        Ok(false)
    }

    /// Finds the position up to which the log was synced. The last segment with a batch has the
    /// highest one.
    fn find_synced(&mut self) -> Result<(), OpenError> {
        let manifest = &self.manifest;
        let listed = manifest
            .segments
            .values()
            .map(|listing| listing.synced_upto)
            .max()
            .unwrap_or(0);
        self.synced_upto = self.synced_upto.max(listed).max(manifest.position);
        let marked = SyncedMark::load(self.disk).map_err(OpenError::io(SYNCED))?;
        self.synced_upto = self.synced_upto.max(marked);
        let position = manifest.position;
        for (&id, listing) in manifest
            .segments
            .iter()
            .rev()
            .filter(|(_, listing)| !listing.is_before(position))
        {
            let name = id.file_name();
            let file = match self.disk.open(&name) {
                Ok(file) => file,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(OpenError::io(name)(error)),
            };
            let file = read_all(&*file, listing.capacity).map_err(OpenError::io(name))?;
            if let Some(synced_upto) = highest_synced(Contents::of(id, *listing, &file)) {
                self.synced_upto = self.synced_upto.max(synced_upto);
                break;
            }
        }
        Ok(())
    }
}
