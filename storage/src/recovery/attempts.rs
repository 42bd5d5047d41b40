//! `Attempts`: an opening reads everything again before it believes in damage.
//!
//! What an opening drops is gone for good: it cuts the log, and takes files out of the manifest.

use std::io;
use std::time::Duration;

use dunlin_protocol::Canary;

use crate::disk::blob::load_once;
use crate::disk::{Disk, OpenFiles, evict};
use crate::error::{Damage, OpenError};
use crate::findings::Findings;
use crate::log::segment::SEGMENT_HEADER_LEN;
use crate::manifest::MANIFEST;
use crate::place::{SEGMENTS_DIR, SegmentId};
use crate::recovery::found::read_header;

const BACKOFF: Duration = Duration::from_secs(1);
/// Number of backoffs that a wrong checksum has to outlast.
const FOR_CHECKSUMS: u32 = 3;
/// Number of backoffs that an I/O error has to outlast.
const FOR_ERRORS: u32 = 20;
/// Maximum number of attempts while their results differ.
const MAX_ATTEMPTS: u32 = 40;

/// What the earlier attempts of an opening have found.
#[derive(Default)]
pub(super) struct Attempts {
    count: u32,
    /// The damage and the end of the log in the last one.
    last: Option<(Vec<Damage>, u64)>,
}

impl Attempts {
    /// Returns whether to act on what an attempt has read. If not, it is time for the next one.
    pub(super) fn confirm(
        &mut self,
        disk: &OpenFiles,
        findings: &Findings,
        log_end: u64,
        is_torn: bool,
    ) -> Result<bool, OpenError> {
        if findings.count == 0 && !is_torn || Canary::FailedReadIsDamage.is_planted() {
            return Ok(true);
        }
        let before = self.last.replace((findings.damaged.clone(), log_end));
        self.count += 1;
        let backoffs = match disk.read_errors() {
            _ if findings.suspects.is_empty() => 0,
            0 => FOR_CHECKSUMS,
            _ => FOR_ERRORS,
        };
        let has_waited = self.count <= backoffs && disk.back_off(BACKOFF);
        let is_stable = !has_waited && before == self.last;
        let is_outage = is_stable && disk.read_errors() > 0 && !is_readable(disk);
        if is_outage || self.count > MAX_ATTEMPTS {
            return Err(OpenError::io(SEGMENTS_DIR)(outage()));
        }
        if !is_stable {
            findings.damaged.iter().for_each(|it| evict(disk, &it.file));
        }
        Ok(is_stable)
    }
}

/// A control read: returns whether the device returns the manifest or a segment's header intact.
/// If not, other failed reads say nothing about their files.
pub(crate) fn is_readable(disk: &dyn Disk) -> bool {
    let has_header = |id: SegmentId| {
        disk.open(&id.file_name()).is_ok_and(|file| {
            file.evict(0, SEGMENT_HEADER_LEN as u64);
            matches!(read_header(&*file, id), Ok(Ok(_)))
        })
    };
    evict(disk, MANIFEST);
    matches!(load_once(disk, MANIFEST), Ok(Some(_)))
        || disk.list(SEGMENTS_DIR).is_ok_and(|names| {
            names
                .iter()
                .filter_map(|name| SegmentId::of_file(name))
                .take(3)
                .any(has_header)
        })
}

/// The error while the disk as a whole fails.
pub(crate) fn outage() -> io::Error {
    io::Error::other("the disk does not read reliably: check the device, and try again")
}
