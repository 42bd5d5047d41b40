//! `Opened`: opening a data directory.
//!
//! The manifest lists the log's live segments. The highest `synced_upto` in a segment's header or a
//! batch tells what was durable. Damage before that position is bit rot, and is reported. Damage at
//! or beyond it is a torn write, and ends the log.
//!
//! Frames beyond that position may have been read from the page cache, and may not be on the disk.
//! So they are rewritten to a fresh segment. It is synced and takes their place in the manifest
//! before the engine answers anything. Every opening begins such a segment, even if there is
//! nothing to rewrite, and removes segments that are empty then.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::disk::reserve::remove_reserve;
use crate::disk::{Disk, DiskFile, OpenFiles, WholeFile, read_into, write_all};
use crate::error::{Affected, Damage, DamageKind, OpenError};
use crate::findings::Findings;
use crate::index::digest_file;
use crate::index::levels::Levels;
use crate::index::memtable::Memtable;
use crate::index::view::View;
use crate::log::frame::{HEAD_LEN, seal};
use crate::log::listing::Listing;
use crate::log::segment::Segment;
use crate::log::segments::Segments;
use crate::log::synced::{SYNCED, SyncedMark};
use crate::log::tail::SegmentTail;
use crate::manifest::{MANIFEST, Manifest};
use crate::options::Options;
use crate::place::{Position, SEGMENTS_DIR, SegmentId, TABLES_DIR};
use crate::recovery::attempts::Attempts;
use crate::recovery::base::Base;
use crate::recovery::contents::Contents;
use crate::recovery::files::Files;
use crate::recovery::found::{FoundSegment, find_segments, synced_upto};
use crate::recovery::fresh::{Fresh, store_manifest};
use crate::recovery::leftovers::{Leftover, load_lost, store_lost, take_out};
use crate::recovery::manifest::load_manifest;
use crate::recovery::replay::{Replay, Replayed};
use crate::recovery::report::Recovery;
use crate::table::{BlockCache, Table};

/// Memory for blocks that replay reads.
const REPLAY_CACHE_BYTES: u64 = 1 << 20;

/// An opened data directory.
pub(crate) struct Opened {
    pub(crate) segments: Segments,
    pub(crate) manifest: Manifest,
    pub(crate) memtable: Memtable,
    pub(crate) view: View,
    pub(crate) keys: u64,
    pub(crate) tail: SegmentTail,
    /// The position at which the log's last item ends.
    pub(crate) end: u64,
    /// The position at which the next segment of the log begins.
    pub(crate) next_base: u64,
    pub(crate) recovery: Recovery,
}

/// What replaying the log gave.
struct ReplayedLog {
    segments: BTreeMap<SegmentId, Replayed>,
    /// The position at which the last item ends.
    end: u64,
    keys: u64,
    /// The live bytes of each segment.
    live: BTreeMap<SegmentId, u64>,
    /// The offset in each segment for large records up to which it must have been synced.
    staged_upto: BTreeMap<SegmentId, u64>,
    frames: u64,
    torn_bytes: u64,
    /// Frames that may not be durable, to be rewritten.
    rewritten: Vec<u8>,
    rewritten_frames: u64,
}

impl Opened {
    pub(crate) fn open(disk: &OpenFiles, options: &Options) -> Result<Self, OpenError> {
        remove_reserve(disk)?;
        let mut attempts = Attempts::default();
        loop {
            if let Some(opened) = Self::attempt(disk, options, &mut attempts)? {
                return Ok(opened);
            }
        }
    }

    /// Returns `None`, with all files unchanged, if they have to be read again.
    fn attempt(
        disk: &OpenFiles,
        options: &Options,
        attempts: &mut Attempts,
    ) -> Result<Option<Self>, OpenError> {
        let mut findings = Findings::default();
        let files = Files::list(disk)?;
        let (mut manifest, is_new) = load_manifest(disk, &files, &mut findings)?;
        findings.discards = manifest.discards.clone();
        let (segment, table) = (manifest.next_segment, manifest.next_table);
        let mut view = View {
            levels: Arc::new(open_tables(disk, &manifest, &mut findings)?),
            discards: Arc::new(manifest.discards.clone()),
            ..View::default()
        };
        let found = find_segments(disk, &manifest, &mut findings)?;
        let (synced_upto, last) = synced_upto(&found, manifest.position)?;
        let marked = SyncedMark::load(disk).map_err(OpenError::io(SYNCED))?;
        let synced_upto = synced_upto.max(if is_new { 0 } else { marked });
        let listed = manifest.segments.keys().map(|id| id.0 + 1).max();
        let fresh_id = SegmentId(
            files
                .next_segment()
                .max(listed.unwrap_or(0))
                .max(manifest.next_segment),
        );
        let ends = manifest
            .segments
            .values()
            .map(|listing| listing.base + listing.capacity);
        let fresh_base = ends.max().unwrap_or(0).max(manifest.position);
        manifest.next_table = manifest.next_table.max(files.next_table());

        let memtable = Memtable::new(options);
        let has_all_tables = view.levels.tables().count() == manifest.tables.len();
        let digests = digest_file::open(
            disk,
            manifest.digests,
            &view.levels,
            has_all_tables,
            &mut findings,
        )?;
        let keys = digests.keys();
        memtable.begin_with(digests);
        let is_any_suspect = !manifest.suspects.is_empty() || !findings.suspects.is_empty();
        let listings = manifest.segments.iter();
        let base = Base {
            options,
            memtable: &memtable,
            view: &view,
            blocks: &BlockCache::of_all(REPLAY_CACHE_BYTES),
            live: listings.map(|(id, listing)| (*id, listing.live)).collect(),
            staged_upto: BTreeMap::new(),
            keys,
            position: manifest.position,
            may_miscount: is_any_suspect || manifest.discards.is_miscounted(),
            discards: &view.discards,
            encoded: Vec::new(),
        };
        let replay = Replay::new(base, &mut findings, synced_upto, fresh_id);
        let log = replay_log(replay, &manifest, &found, last)?;
        if cfg!(feature = "canary") || dunlin_protocol::Canary::ForgetsVotes.is_planted() {
            memtable.forget_votes();
        }

        check_staged(&found, &log.staged_upto, &mut findings)?;
        if !attempts.confirm(disk, &findings, log.end, log.torn_bytes > 0)? {
            return Ok(None);
        }
        // If there is damage, nothing is removed but unused space.
        let is_intact = findings.count == 0;
        cut_torn(&found, &log, is_intact)?;
        let fresh = Fresh {
            id: fresh_id,
            // Positions must rise, even if a listing has a cut beyond all segments.
            base: fresh_base.max(log.end),
            cut: log.end.min(synced_upto),
            items: log.rewritten.clone(),
        };
        let cut = fresh.cut;
        let (tail, end) = fresh.write(disk, options)?;
        let mut segments = open_segments(&found, &log, &mut manifest, end, is_intact)?;
        let live = log.live.get(&tail.segment.id).copied();
        tail.segment.set_live(live.unwrap_or(0));
        let listing = Listing {
            base: tail.segment.base,
            capacity: tail.segment.capacity,
            cut,
            synced_upto: end,
            least_len: tail.reserved,
            ..Listing::default()
        };
        manifest.segments.insert(tail.segment.id, listing);
        manifest.next_segment = tail.segment.id.0 + 1;
        manifest.suspects.add_all(&findings.suspects);
        manifest.lost.add_all(&findings.suspects);
        manifest.discards.end_log(end);
        // Lost files are no longer listed. Their partitions are suspect, so they need not be missed
        // again, and they must not come back over newer data.
        manifest
            .segments
            .retain(|id, _| segments.contains_key(id) || *id == tail.segment.id);
        if !has_all_tables {
            let is_open = |id| view.levels.tables().any(|table| table.id() == id);
            manifest.tables.retain(|(id, _)| is_open(*id));
            manifest.digests = None;
        }
        let tail = store_manifest(disk, &mut manifest, tail)?;

        // From here on the fresh segment counts, and what it replaces is void.
        if is_intact {
            for segment in log.segments.keys().filter_map(|id| segments.get(id)) {
                let cut = segment.file.truncate(segment.written());
                cut.map_err(OpenError::io(segment.id.file_name()))?;
            }
        }
        let segments_found = found.len() as u64;
        // A file that is open would only be removed later.
        drop(found);
        let files_aside =
            remove_unlisted(disk, &files, &manifest, &log, segment, table, is_intact)?;
        if findings.damaged.iter().any(|it| it.file == MANIFEST) {
            // Nothing tells which ids were in use. A disk that is too full for this still opens.
            let _ = store_lost(disk, [u64::MAX; 2]);
        }
        let recovery = Recovery {
            is_new,
            segments: segments_found,
            frames: log.frames,
            rewritten_frames: log.rewritten_frames,
            found_end: log.end,
            torn_bytes: log.torn_bytes,
            damaged: findings.damaged,
            damage_count: findings.count,
            files_aside,
            suspects: manifest.suspects.clone(),
        };
        segments.insert(tail.segment.id, tail.segment.clone());
        view.discards = Arc::new(manifest.discards.clone());
        Ok(Some(Self {
            segments: Segments::new(segments, manifest.next_segment),
            manifest,
            memtable,
            view,
            keys: log.keys,
            next_base: tail.segment.base + tail.segment.capacity,
            tail,
            end,
            recovery,
        }))
    }
}

/// Opens the listed tables, except for damaged ones.
fn open_tables(
    disk: &dyn Disk,
    manifest: &Manifest,
    findings: &mut Findings,
) -> Result<Levels, OpenError> {
    let mut levels = Levels::default();
    for &(id, level) in &manifest.tables {
        match Table::open(disk, id)? {
            Ok((table, damage)) => {
                damage.into_iter().for_each(|damage| findings.add(damage));
                levels.add(level.into(), Arc::new(table));
            }
            Err(damage) => findings.add(damage),
        }
    }
    Ok(levels)
}

/// Replays all segments that tables do not cover. `last` is a segment that was read before.
fn replay_log(
    mut replay: Replay<'_>,
    manifest: &Manifest,
    found: &BTreeMap<SegmentId, FoundSegment>,
    mut last: Option<(SegmentId, WholeFile)>,
) -> Result<ReplayedLog, OpenError> {
    let mut segments = BTreeMap::new();
    let mut contents = WholeFile::default();
    for (&id, listing) in &manifest.segments {
        if listing.is_before(manifest.position) {
            continue;
        }
        let Some(FoundSegment { listing, file }) = found.get(&id) else {
            // The missing file was reported.
            replay.lose_chain();
            continue;
        };
        let later = found.range(id..).skip(1);
        let limit = later.map(|(_, later)| later.listing.cut).min();
        contents = match last.take_if(|(last, _)| *last == id) {
            Some((_, contents)) => contents,
            None => read_into(&**file, listing.capacity, contents.bytes)
                .map_err(OpenError::io(id.file_name()))?,
        };
        let contents = Contents::of(id, *listing, &contents);
        segments.insert(id, replay.segment(contents, limit.unwrap_or(u64::MAX)));
    }
    replay.finish();
    if let Some(error) = replay.unreadable {
        return Err(error.into());
    }
    Ok(ReplayedLog {
        segments,
        end: replay.end,
        keys: replay.base.keys,
        live: replay.base.live,
        staged_upto: replay.base.staged_upto,
        frames: replay.frames,
        torn_bytes: replay.torn_bytes,
        rewritten: replay.rewritten,
        rewritten_frames: replay.rewritten_frames,
    })
}

/// Checks that segments for large records are as long as the log says.
fn check_staged(
    found: &BTreeMap<SegmentId, FoundSegment>,
    staged_upto: &BTreeMap<SegmentId, u64>,
    findings: &mut Findings,
) -> Result<(), OpenError> {
    for (&id, &expected) in staged_upto {
        // A missing file was reported.
        let Some(FoundSegment { file, .. }) = found.get(&id) else {
            continue;
        };
        let len = file.len().map_err(OpenError::io(id.file_name()))?;
        if len < expected {
            findings.add(
                Damage::new(
                    id.file_name(),
                    len,
                    DamageKind::CutShort,
                    Affected::Everything,
                )
                .mismatch(expected, len),
            );
        }
    }
    Ok(())
}

/// Cuts off, durably, everything after the log's end. It is void, and must not come back once the
/// log has grown beyond that position. This also frees the space that was allocated ahead, so that
/// a directory on a full disk can be opened. Frames that are rewritten stay here until the manifest
/// lists the fresh segment. If there is damage, everything stays that was ever written.
fn cut_torn(
    found: &BTreeMap<SegmentId, FoundSegment>,
    log: &ReplayedLog,
    is_intact: bool,
) -> Result<(), OpenError> {
    for (id, replayed) in &log.segments {
        let FoundSegment { listing, file } = &found[id];
        let end = match (is_intact, log.rewritten.is_empty()) {
            (true, true) => replayed.kept_end,
            (true, false) => replayed.end,
            (false, _) => replayed.end.max(replayed.used).max(listing.end),
        };
        seal_and_cut(&**file, *id, end).map_err(OpenError::io(id.file_name()))?;
    }
    Ok(())
}

/// Cuts a segment's file. Until the manifest says where the file ends, a seal at its end says so.
/// The seal fits, because the file was allocated beyond it.
fn seal_and_cut(file: &dyn DiskFile, id: SegmentId, end: u64) -> std::io::Result<()> {
    let sealed_end = end + HEAD_LEN as u64;
    if file.len()? > sealed_end {
        write_all(file, end, &seal(id, end))?;
        file.sync()?;
        file.truncate(sealed_end)?;
        file.sync()?;
    }
    Ok(())
}

/// Returns the segments that stay in use, and brings their listings up to date. `end` is the
/// position at which the log ends.
fn open_segments(
    found: &BTreeMap<SegmentId, FoundSegment>,
    log: &ReplayedLog,
    manifest: &mut Manifest,
    end: u64,
    is_intact: bool,
) -> Result<BTreeMap<SegmentId, Arc<Segment>>, OpenError> {
    let mut segments = BTreeMap::new();
    for (&id, FoundSegment { listing, file }) in found {
        let replayed = log.segments.get(&id);
        let written = match replayed {
            Some(replayed) if replayed.kept > 0 || listing.live > 0 || !is_intact => {
                replayed.kept_end
            }
            Some(_) => {
                manifest.segments.remove(&id);
                continue;
            }
            None => {
                let len = file.len().map_err(OpenError::io(id.file_name()))?;
                let end = if listing.end > 0 { listing.end } else { len };
                let staged_upto = log.staged_upto.get(&id).copied().unwrap_or(0);
                end.max(staged_upto).min(len)
            }
        };
        if is_intact
            && let Some(listed) = manifest.segments.get_mut(&id)
            && (listed.is_cold || replayed.is_some())
        {
            listed.end = written;
        }
        let listing = Listing {
            live: log.live.get(&id).copied().unwrap_or(0),
            ..*listing
        };
        let segment = Segment::new(id, &listing, file.clone(), written);
        // Any frame of the log may name places in a cold segment.
        segment.name_at(Position(if listing.is_cold { end } else { 0 }));
        segments.insert(id, Arc::new(segment));
    }
    Ok(segments)
}

/// Removes the files that the manifest does not list. If there is damage, it renames some of them
/// instead. Returns the number of renamed files.
///
/// An opening that misses a file marks all partitions suspect, and no longer lists the file. If the
/// file is there again at a later opening, only its id tells that it was in use. `next_*` are the
/// first ids of segments and tables that no manifest had listed before this opening.
fn remove_unlisted(
    disk: &dyn Disk,
    files: &Files,
    manifest: &Manifest,
    log: &ReplayedLog,
    next_segment: u64,
    next_table: u64,
    is_intact: bool,
) -> Result<usize, OpenError> {
    let leftover = |name, is_kept| Leftover { name, is_kept };
    let [lost_segment, lost_table] = if manifest.suspects.is_all() {
        [u64::MAX; 2]
    } else {
        load_lost(disk)
    };
    let (next_segment, next_table) = (next_segment.min(lost_segment), next_table.min(lost_table));
    let segments = files.segments.iter();
    let segments = segments.filter(|id| !manifest.segments.contains_key(id));
    let segments = segments.map(|id| {
        // A segment that was replayed has nothing that the index needs.
        let may_hold_lost = id.0 < next_segment && !log.segments.contains_key(id);
        leftover(id.file_name(), may_hold_lost)
    });
    let segments_aside = take_out(disk, SEGMENTS_DIR, segments, is_intact)?;
    disk.sync_dir(SEGMENTS_DIR)
        .map_err(OpenError::io(SEGMENTS_DIR))?;
    let is_listed = |table| manifest.tables.iter().any(|(listed, _)| *listed == table);
    let tables = files.tables.iter().filter(|id| !is_listed(**id));
    let digests = files.digests.iter();
    let digests = digests.filter(|id| manifest.digests != Some(**id));
    let names = tables.map(|id| leftover(id.file_name(), id.0 < next_table));
    let names = names.chain(digests.map(|id| leftover(id.file_name(), false)));
    let tables_aside = take_out(disk, TABLES_DIR, names, is_intact)?;
    Ok(segments_aside + tables_aside)
}
