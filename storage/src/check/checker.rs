//! `Checker`: checks single files against a manifest.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::{self, Disk, DiskFile, Wait};
use crate::error::{Affected, Damage, DamageKind, OpenError, ReadError};
use crate::findings::Findings;
use crate::index::digest_file::{self, DigestsId};
use crate::index::indexed::Indexed;
use crate::key::{KeyRef, split_key};
use crate::log::frame::{self, BATCH_LEN, Frame, HEAD_LEN, MAX_FRAME_LEN};
use crate::log::listing::Listing;
use crate::log::segment::{
    BadHeader, SEGMENT_HEADER_LEN, SEGMENT_VERSION, SegmentHeader, ends_with_seal,
};
use crate::manifest::Manifest;
use crate::place::{Place, SegmentId};
use crate::table::{BlockCursor, Table, TableId};

/// Bytes of a segment that are read at once.
const READ_LEN: u64 = 4 << 20;
/// Maximum number of segments that are kept open to check what tables refer to.
const OPEN_SEGMENTS: usize = 64;

/// Checks single files against a manifest, and gathers what it finds.
pub(crate) struct Checker<'a> {
    disk: &'a dyn Disk,
    pub(crate) manifest: &'a Manifest,
    /// The position up to which the log is known to have been synced.
    synced_upto: u64,
    pub(crate) findings: Findings,
    /// Bytes that were read.
    pub(crate) bytes: u64,
    /// Number of frames and table entries that were checked.
    pub(crate) items: u64,
    /// Segments that tables refer to, or `None` for those that are gone.
    referred: BTreeMap<SegmentId, Option<Arc<dyn DiskFile>>>,
}

impl<'a> Checker<'a> {
    pub(crate) fn new(disk: &'a dyn Disk, manifest: &'a Manifest, synced_upto: u64) -> Self {
        let (findings, referred) = (Findings::with(&manifest.discards), BTreeMap::new());
        Self {
            disk,
            manifest,
            synced_upto,
            findings,
            bytes: 0,
            items: 0,
            referred,
        }
    }

    /// Reports that a listed file is missing.
    pub(crate) fn missing(&mut self, name: String) {
        let damage = Damage::new(name, 0, DamageKind::MissingFile, Affected::Everything);
        self.findings.add(damage.mismatch(1, 0));
    }

    /// Checks a file of digests. Digests can be made from the tables, so damage of them loses no
    /// data.
    pub(crate) fn digests(&mut self, id: DigestsId) -> Result<(), OpenError> {
        let (damage, len) = digest_file::check(self.disk, id)?;
        self.bytes += len;
        damage
            .into_iter()
            .for_each(|damage| self.findings.add(damage));
        Ok(())
    }

    pub(crate) fn segment(&mut self, id: SegmentId, file: &dyn DiskFile) -> Result<(), OpenError> {
        let Some(listing) = self.manifest.segments.get(&id) else {
            return Ok(());
        };
        let name = id.file_name();
        let len = file.len().map_err(OpenError::io(&name))?;
        let mut header = [0; SEGMENT_HEADER_LEN];
        let read = disk::read_past_damage(file, 0, &mut header).map_err(OpenError::io(&name))?;
        match SegmentHeader::decode(&header[..read]) {
            Ok(header) if header.id == id => {}
            Ok(header) => {
                let damage = Damage::new(name, 0, DamageKind::SwappedFile, Affected::Everything);
                self.findings.add(damage.mismatch(id.0, header.id.0));
                return Ok(());
            }
            Err(BadHeader::Version(found)) => {
                return Err(OpenError::Version {
                    file: name,
                    found,
                    known: SEGMENT_VERSION,
                });
            }
            Err(BadHeader::Checksum { expected, found }) => {
                let damage = Damage::new(name.clone(), 0, DamageKind::Checksum, Affected::Nothing);
                self.findings
                    .add(damage.mismatch(expected.into(), found.into()));
            }
        }
        // A segment that is still written to is checked as far as it is known to be synced and not
        // void.
        let later = self.manifest.segments.range(id..).skip(1);
        let cut = later.map(|(_, later)| later.cut).min().unwrap_or(u64::MAX);
        let synced = self
            .synced_upto
            .min(cut)
            .saturating_sub(listing.base)
            .min(len);
        let end = if listing.end > 0 { listing.end } else { synced };
        // An opening that was interrupted may have cut the file.
        let is_sealed = || listing.end == 0 && ends_with_seal(file, id, len).unwrap_or(false);
        if (listing.is_cut_short(len) || len < end) && !is_sealed() {
            let expected = end.max(listing.least_len);
            let damage = Damage::new(
                name.clone(),
                len,
                DamageKind::CutShort,
                Affected::Everything,
            );
            self.findings.add(damage.mismatch(expected, len));
        }
        self.frames(file, id, SEGMENT_HEADER_LEN as u64..end.min(len), u64::MAX)?;
        if listing.end == 0 && !listing.is_cold {
            self.unsynced(file, id, end.max(SEGMENT_HEADER_LEN as u64))
        } else {
            Ok(())
        }
    }

    /// Reads the log's last frames, which may not be synced yet. A wrong checksum there is no
    /// damage. But the large records that these frames name were synced before, and are checked.
    fn unsynced(
        &mut self,
        file: &dyn DiskFile,
        id: SegmentId,
        mut offset: u64,
    ) -> Result<(), OpenError> {
        let read = |offset: u64, len: usize| {
            let mut item = vec![0; len];
            let read = disk::read_past_damage(file, offset, &mut item)
                .map_err(OpenError::io(id.file_name()))?;
            item.truncate(read);
            Ok::<_, OpenError>(item)
        };
        while let Some(head) = frame::check_head(&read(offset, HEAD_LEN)?, id, offset) {
            let item = read(offset, head.len as usize)?;
            if frame::check(&item, id, offset).is_err() {
                return Ok(());
            }
            if !head.is_batch() {
                self.staged(&item)?;
            }
            offset += u64::from(head.len);
        }
        Ok(())
    }

    /// Checks the large record that a frame of the log names, if any. Tables may not refer to it
    /// yet.
    fn staged(&mut self, item: &[u8]) -> Result<(), OpenError> {
        match Frame::read(item) {
            Ok(Frame {
                key,
                elsewhere: Some(place),
                ..
            }) => Ok(self.reference(key, &place)?),
            _ => Ok(()),
        }
    }

    /// Checks the frames in a part of a segment, up to the first one that begins at or after
    /// `limit`. Returns the offset where it stopped. That is the end of the part, or more, if there
    /// are no more frames.
    pub(crate) fn frames(
        &mut self,
        file: &dyn DiskFile,
        id: SegmentId,
        part: Range<u64>,
        limit: u64,
    ) -> Result<u64, OpenError> {
        let name = id.file_name();
        let listing = self.manifest.segments.get(&id);
        let is_covered = listing.is_some_and(|listing| listing.is_before(self.manifest.position));
        let Range { mut start, mut end } = part;
        let mut at = 0;
        let mut bytes = Vec::new();
        // Set after damage that hides where the next frame begins.
        let mut is_lost = false;
        loop {
            let offset = start + at as u64;
            if offset >= limit {
                return Ok(offset);
            }
            let is_last = start + bytes.len() as u64 >= end;
            if !is_last && bytes.len() - at < MAX_FRAME_LEN {
                (start, at) = (offset, 0);
                let wanted = READ_LEN
                    .min(limit - start)
                    .saturating_add(MAX_FRAME_LEN as u64)
                    .min(end - start);
                bytes.resize(usize::try_from(wanted).unwrap_or(usize::MAX), 0);
                let read = disk::read_past_damage(file, start, &mut bytes)
                    .map_err(OpenError::io(&name))?;
                bytes.truncate(read);
                if (read as u64) < wanted {
                    // The file was cut meanwhile.
                    end = start + read as u64;
                }
                continue;
            }
            if bytes.len() - at < HEAD_LEN {
                return Ok(end);
            }
            let next = match frame::check(&bytes[at..], id, offset) {
                Ok(head) => {
                    is_lost = false;
                    self.items += 1;
                    let next = at + head.len as usize;
                    if !is_covered && !head.is_batch() {
                        self.staged(&bytes[at..next])?;
                    }
                    Some(next)
                }
                Err(_) if !is_lost && self.is_unused(file, id, offset)? => return Ok(end),
                Err(bad) => {
                    if !is_lost {
                        let affected = match bad.head {
                            // Only frames that the index refers to are needed of this segment.
                            _ if is_covered => Affected::Nothing,
                            Some(head) if head.is_batch() => Affected::Nothing,
                            Some(head) => {
                                let discards = &self.findings.discards;
                                discards.affected(head.partition, head.keyspace)
                            }
                            None => Affected::Everything,
                        };
                        let (file, kind) = (name.clone(), DamageKind::Checksum);
                        let base = listing.map_or(0, |listing| listing.base);
                        let damage = Damage::new(file, offset, kind, affected)
                            .mismatch(bad.expected.into(), bad.found.into());
                        self.findings.add_in_log(damage, base + offset);
                    }
                    match bad.head {
                        Some(head) => Some(at + head.len as usize),
                        // Checksums depend on the offset, so this passes the offset at which the
                        // bytes begin.
                        None => frame::find_batch_at(&bytes, at, id, start),
                    }
                }
            };
            let before = at;
            at = match next {
                Some(next) if next <= bytes.len() => next,
                _ if is_last => return Ok(end),
                _ => {
                    is_lost = true;
                    (at + 1).max(bytes.len() + 1 - BATCH_LEN)
                }
            };
            self.bytes += (at - before) as u64;
        }
    }

    /// Whether a segment has only zeros from here on, if the log has left it and the manifest does
    /// not know its end yet.
    fn is_unused(&self, file: &dyn DiskFile, id: SegmentId, from: u64) -> Result<bool, OpenError> {
        let is_left = |listing: &Listing| {
            listing.end == 0
                && !listing.is_cold
                && listing.base + listing.capacity < self.synced_upto
        };
        if !self.manifest.segments.get(&id).is_some_and(is_left) {
            return Ok(false);
        }
        let mut bytes = vec![0; 64 << 10];
        let mut at = from;
        loop {
            let read = disk::read_past_damage(file, at, &mut bytes)
                .map_err(OpenError::io(id.file_name()))?;
            if read == 0 || bytes[..read].iter().any(|&byte| byte != 0) {
                return Ok(read == 0);
            }
            at += read as u64;
        }
    }

    /// Checks a table, and everything that it refers to.
    pub(crate) fn table(&mut self, id: TableId, file: Arc<dyn DiskFile>) -> Result<(), OpenError> {
        let table = match Table::of_file(file, id)? {
            Ok((table, damage)) => {
                damage
                    .into_iter()
                    .for_each(|damage| self.findings.add(damage));
                table
            }
            Err(damage) => {
                self.findings.add(damage);
                return Ok(());
            }
        };
        self.bytes += table.meta().file_len;
        for number in 0..table.blocks() {
            match self.block(&table, number) {
                Ok(()) => {}
                Err(ReadError::Damaged(damage)) => self.findings.add(damage),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn block(&mut self, table: &Table, number: usize) -> Result<(), ReadError> {
        let malformed = || table.malformed(number);
        let mut cursor = BlockCursor::first(table.read_block(number, Wait::Allowed)?)
            .map_err(|_| malformed())?;
        while let Some(key) = cursor.key() {
            let key = split_key(key).ok_or_else(malformed)?;
            let indexed = Indexed::decode(cursor.body()).map_err(|_| malformed())?;
            self.items += 1;
            for (held, _) in indexed.held().filter(|(held, _)| !held.place.is_inline()) {
                self.reference(key, &held.place)?;
            }
            cursor.advance().map_err(|_| malformed())?;
        }
        Ok(())
    }

    /// Checks that a record exists and belongs to its key, unless it was discarded. An entry that
    /// is hidden by a newer one may refer to a segment that is gone.
    pub(crate) fn reference(&mut self, key: KeyRef<'_>, place: &Place) -> Result<(), ReadError> {
        if self.findings.discards.has(key) {
            return Ok(());
        }
        let (name, affected) = (place.segment.file_name(), key.affected());
        let failed = |source: io::Error| ReadError::Io {
            file: name.clone(),
            offset: place.offset,
            source,
        };
        let Some(file) = self.referred(place.segment).map_err(failed)? else {
            return Ok(());
        };
        let mut item = vec![0; place.len as usize];
        let read = disk::read_past_damage(&*file, place.offset, &mut item).map_err(failed)?;
        item.truncate(read);
        match frame::check(&item, place.segment, place.offset) {
            // This may have been reported when the segment was read. If not, only this read has
            // found it.
            Err(bad) => {
                let damage = Damage::new(name, place.offset, DamageKind::Checksum, affected);
                self.findings
                    .add(damage.mismatch(bad.expected.into(), bad.found.into()));
            }
            Ok(_) => {
                let item = Bytes::from(item);
                let is_its = Frame::read(&item)
                    .is_ok_and(|frame| frame.key == key && frame.record.is_some());
                if !is_its {
                    let damage = Damage::new(name, place.offset, DamageKind::Malformed, affected);
                    self.findings.add(damage);
                }
            }
        }
        Ok(())
    }

    /// Returns a segment's file, or `None` if it is not listed or not there. A missing file that is
    /// listed is reported when its turn comes.
    fn referred(&mut self, id: SegmentId) -> io::Result<Option<Arc<dyn DiskFile>>> {
        if !self.manifest.segments.contains_key(&id) {
            return Ok(None);
        }
        if let Some(file) = self.referred.get(&id) {
            return Ok(file.clone());
        }
        let file = match disk::open(self.disk, &id.file_name()) {
            Ok(file) => Some(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        if self.referred.len() >= OPEN_SEGMENTS {
            self.referred.clear();
        }
        self.referred.insert(id, file.clone());
        Ok(file)
    }
}
