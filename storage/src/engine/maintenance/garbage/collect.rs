//! Collecting garbage: the live records of a mostly dead segment move to a cold segment, and the
//! old file is removed.
//!
//! 1. The segment, the victim, is read frame by frame. Frames that the index refers to are copied
//!    to a cold segment. Small records are part of the index, so only large ones are looked up,
//!    unless they are [marked as dead](crate::log::dead). A lookup may read the disk.
//! 2. The copies are synced and listed in the manifest. Then each index entry that still points to
//!    the old place is pointed to the new one, in the memtable. The log does not record this: after
//!    a crash, tables still refer to the old place, and the victim is still there.
//! 3. The next flush makes the new entries durable. The index then needs nothing of the victim, and
//!    the flush removes it.

use std::sync::Arc;

use crate::discards::Discards;
use crate::disk::{Wait, read_past_damage, write_all};
use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::maintenance::garbage::collection::{Cold, GarbageCollection, Moved, Victim};
use crate::error::{ReadError, WriteError};
use crate::index::indexed::Indexed;
use crate::key::{FullKey, KeyRef, encode_key, split_key};
use crate::log::frame::{self, Frame, HEAD_LEN, MAX_FRAME_LEN, change_place};
use crate::log::listing::Listing;
use crate::log::segment::{Hold, SEGMENT_HEADER_LEN, Segment};
use crate::place::{Place, SEGMENTS_DIR, SegmentId};

/// A step syncs the copies once so many bytes are unsynced. A sync of the log may wait behind them.
const SYNC_LEN: u64 = 1 << 20;

impl Engine {
    /// Does the next part of a collection. Returns whether there is more to collect.
    pub(crate) fn collect_step(
        &self,
        collection: &mut GarbageCollection,
        slice_bytes: u64,
    ) -> Result<bool, WriteError> {
        if collection.victim.is_none() {
            let Some(segment) = self.next_victim(&collection.done) else {
                return Ok(false);
            };
            collection.victim = Some(self.begin_collection(collection, segment)?);
        }
        let Some(victim) = &mut collection.victim else {
            return Ok(false);
        };
        let copied = self.copy_live(victim, slice_bytes);
        if let Ok(false) = copied {
            if victim.cold_end - victim.synced >= SYNC_LEN {
                victim.synced = victim.cold_end;
                self.sync_cold(&mut collection.cold)
                    .inspect_err(|_| collection.victim = None)?;
            }
            return Ok(true);
        }
        let victim = collection.victim.take().expect("just used");
        collection.inventory.forget();
        match copied {
            Ok(_) => {
                let moved = self.move_live(collection, &victim);
                self.end_collection(collection, &victim, &moved);
                moved?;
                let moved = victim.moved.iter().map(|moved| u64::from(moved.to.len));
                count(&self.counters.moved_bytes, moved.sum());
                Ok(true)
            }
            Err(error) => {
                match error {
                    WriteError::Read(ReadError::Damaged(_)) => {
                        collection.postpone(victim.segment.id)
                    }
                    // Copies that nothing refers to must not take space.
                    WriteError::DiskFull => self.cut_written(victim.cold.segment()),
                    _ => {}
                }
                Err(error)
            }
        }
    }

    fn begin_collection(
        &self,
        collection: &mut GarbageCollection,
        segment: Arc<Segment>,
    ) -> Result<Victim, WriteError> {
        let cold = Hold::of(&self.cold_segment(collection, segment.id)?);
        // The count may not tell whether small records are live.
        let has_small = collection.with_small.contains(&segment.id) || self.may_miscount();
        let is_retry = collection.postponed.contains(&segment.id);
        Ok(Victim {
            segment,
            at: SEGMENT_HEADER_LEN as u64,
            cold_end: cold.segment().written(),
            synced: cold.segment().written(),
            cold,
            skipped_len: (!has_small).then_some(self.options.inline_bytes),
            moved: Vec::new(),
            references: None,
            is_incomplete: false,
            is_retry,
        })
    }

    /// Notes what becomes of a victim whose live frames were copied.
    fn end_collection(
        &self,
        collection: &mut GarbageCollection,
        victim: &Victim,
        moved: &Result<(), WriteError>,
    ) {
        let id = victim.segment.id;
        let is_referred = victim.segment.live() > 0;
        match moved {
            Ok(()) if victim.is_incomplete => collection.postpone(id),
            Ok(()) if is_referred && victim.skipped_len.is_some() => {
                collection.with_small.insert(id);
            }
            Ok(()) => {
                if is_referred && self.may_miscount() {
                    // All frames were looked up, so nothing is live (see `live_without`).
                    victim.segment.set_live(0);
                }
                // Only now: an attempt that a full disk stops must look them up again.
                collection.with_small.remove(&id);
                collection.done.insert(id);
                count(&self.counters.collected, 1);
            }
            Err(WriteError::Read(ReadError::Damaged(_))) => collection.postpone(id),
            Err(_) => {}
        }
    }

    /// Returns the cold segment that a victim's live frames move to. It is never the victim itself.
    fn cold_segment(
        &self,
        collection: &mut GarbageCollection,
        victim: SegmentId,
    ) -> Result<Arc<Segment>, WriteError> {
        if let Some(cold) = &collection.cold
            && cold.segment.id != victim
            && cold.segment.written() < self.options.segment_bytes
        {
            return Ok(cold.segment.clone());
        }
        let id = self.segments.new_id();
        let segment = Segment::create_cold(&*self.disk, id, self.options.segment_bytes)
            .map_err(WriteError::io_or_full(id.file_name()))
            .inspect_err(|_| self.remove_unused(id))?;
        collection.cold = Some(Cold {
            segment: segment.clone(),
            is_listed: false,
        });
        Ok(segment)
    }

    /// Copies the live frames in the next part of the victim. Returns whether that was the last
    /// part.
    fn copy_live(&self, victim: &mut Victim, slice_bytes: u64) -> Result<bool, WriteError> {
        let cold = victim.cold.segment();
        let (id, end) = (victim.segment.id, victim.segment.written());
        let bytes = read_part(victim, slice_bytes)?;
        let discards = self.view().discards.clone();
        let mut out = Vec::new();
        let mut at = 0;
        while bytes.len() - at >= HEAD_LEN {
            let offset = victim.at + at as u64;
            let head = match frame::check(&bytes[at..], id, offset) {
                Ok(head) => head,
                // The frame continues in the next part, or is read again there.
                Err(_) if at > 0 => break,
                Err(_) => return Ok(self.skip_damage(victim)?),
            };
            let item = &bytes[at..at + head.len as usize];
            at += item.len();
            if head.is_batch() {
                continue;
            }
            let from = Place {
                segment: id,
                offset,
                len: head.len,
            };
            if victim.skipped_len.is_some() && victim.segment.dead_records.has(&from) {
                continue;
            }
            if let Some(key) = self.live_key(item, &from, victim.skipped_len, &discards)? {
                let to = Place {
                    segment: cold.id,
                    offset: victim.cold_end + out.len() as u64,
                    len: head.len,
                };
                let start = out.len();
                out.extend_from_slice(item);
                change_place(&mut out[start..], (id, offset), (to.segment, to.offset));
                let key = encode_key(key);
                victim.moved.push(Moved { key, from, to });
            }
        }
        write_all(&*cold.file, victim.cold_end, &out)
            .map_err(WriteError::io_or_full(cold.id.file_name()))?;
        victim.cold_end += out.len() as u64;
        victim.at += at as u64;
        let rest = end.saturating_sub(victim.at);
        if at == 0 && rest >= HEAD_LEN as u64 {
            // The file ends early.
            return Ok(self.skip_damage(victim)?);
        }
        Ok(rest < HEAD_LEN as u64)
    }

    /// Continues after a damaged frame, at the next record that the index refers to. Returns
    /// whether there is none.
    fn skip_damage(&self, victim: &mut Victim) -> Result<bool, ReadError> {
        let references = match &mut victim.references {
            Some(known) => known,
            unknown => unknown.insert(self.references(victim.segment.id)?),
        };
        victim.is_incomplete |= !references.is_complete;
        if let Some((key, place)) = references.records.get(&victim.at)
            && let Some(key) = split_key(key)
            && self.refers(key, place)?
        {
            victim.is_incomplete = true;
            match self.damage_at(key, place)? {
                Some(_) if victim.is_retry => {}
                Some(damage) => self.note_damage(&[damage]),
                None => self.rot.note_repair(),
            }
        }
        let next = references.records.range(victim.at + 1..).next();
        victim.at = next.map_or(victim.segment.written(), |(offset, _)| *offset);
        Ok(next.is_none())
    }

    /// Returns the key of a frame whose record the index refers to.
    fn live_key<'a>(
        &self,
        item: &'a [u8],
        place: &Place,
        skipped_len: Option<usize>,
        discards: &Discards,
    ) -> Result<Option<KeyRef<'a>>, ReadError> {
        let Ok(frame) = Frame::read(item) else {
            return Ok(None);
        };
        let is_skipped = skipped_len.is_some_and(|len| frame.body().bytes.len() <= len);
        if frame.record.is_none() || is_skipped || discards.has(frame.key) {
            return Ok(None);
        }
        let is_live = self.refers(frame.key, place)?;
        Ok(is_live.then_some(frame.key))
    }

    /// Whether the index refers to a place for a key.
    pub(in crate::engine) fn refers(
        &self,
        key: KeyRef<'_>,
        place: &Place,
    ) -> Result<bool, ReadError> {
        self.with_body(key, &FullKey::new(key), None, Wait::Allowed, |body, _| {
            let indexed = body
                .map(Indexed::decode)
                .transpose()
                .map_err(|bad| self.malformed(key, bad))?;
            Ok(indexed.is_some_and(|indexed| indexed.held().any(|(held, _)| held.place == *place)))
        })
    }

    /// Makes the copies durable, and points the index to them.
    fn move_live(
        &self,
        collection: &mut GarbageCollection,
        victim: &Victim,
    ) -> Result<(), WriteError> {
        if victim.moved.is_empty() {
            return Ok(());
        }
        self.sync_cold(&mut collection.cold)?;
        let Some(cold) = &mut collection.cold else {
            return Ok(());
        };
        self.list_cold(cold, victim.cold_end)?;
        victim
            .moved
            .iter()
            .try_for_each(|moved| self.move_entry(moved))
    }

    /// Syncs the cold segment, or abandons it. Nobody can say what the disk has after a failed
    /// sync, and no later sync helps.
    fn sync_cold(&self, current: &mut Option<Cold>) -> Result<(), WriteError> {
        let Some(cold) = current else { return Ok(()) };
        let (is_listed, name) = (cold.is_listed, cold.segment.id.file_name());
        let mut synced = cold.segment.file.sync();
        if !is_listed {
            synced = synced.and_then(|()| self.disk.sync_dir(SEGMENTS_DIR));
        }
        if synced.is_err() {
            *current = None;
            if !is_listed {
                self.remove_file(&name);
            }
        }
        synced.map_err(WriteError::io_or_full(name))
    }

    fn list_cold(&self, cold: &mut Cold, end: u64) -> Result<(), WriteError> {
        let segment = &cold.segment;
        let mut manifest = self.lock_manifest();
        let mut changed = manifest.clone();
        changed
            .segments
            .entry(segment.id)
            .or_insert(Listing::cold(segment.capacity))
            .end = end;
        changed.next_segment = self.segments.next_id();
        self.replace_manifest(&mut manifest, changed)?;
        drop(manifest);
        segment.set_written(end);
        cold.is_listed = true;
        self.segments.insert(segment.clone());
        Ok(())
    }

    /// Points an entry to the new place, if it still points to the old one.
    fn move_entry(&self, moved: &Moved) -> Result<(), WriteError> {
        let Some(key) = split_key(&moved.key) else {
            return Ok(());
        };
        if self.view().discards.has(key) {
            return Ok(());
        }
        self.edit_entry(key, &|register| {
            let pending = register.pending.iter_mut().map(|(_, held)| held);
            for held in register.record.iter_mut().chain(pending) {
                if held.place == moved.from {
                    held.place = moved.to;
                }
            }
        })
    }
}

/// Reads the next part of a victim: enough for two frames at least.
fn read_part(victim: &Victim, slice_bytes: u64) -> Result<Vec<u8>, ReadError> {
    let segment = &victim.segment;
    let len = slice_bytes
        .max(2 * MAX_FRAME_LEN as u64)
        .min(segment.written().saturating_sub(victim.at));
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    let read = read_past_damage(&*segment.file, victim.at, &mut bytes).map_err(|source| {
        ReadError::Io {
            file: segment.id.file_name(),
            offset: victim.at,
            source,
        }
    })?;
    bytes.truncate(read);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::register::Change;
    use dunlin_protocol::{Ballot, Content, KeyspaceId, Millis, PartitionId, Record, Stamp};

    use super::*;
    use crate::disk::MemoryDisk;
    use crate::options::Options;

    /// Overwrites all of 100 keys but the first. Returns the lookups of collection.
    fn collect(spoil: impl Fn(&Engine, &Place)) -> u64 {
        let options = Options {
            segment_bytes: 64 << 10,
            lazy_collection: false,
            ..Options::default()
        };
        let opened = Engine::open(Arc::new(MemoryDisk::new()), options);
        let (engine, names) = (opened.expect("opens").0, Vec::from_iter(0..100_u8));
        let key = |at: usize| KeyRef {
            partition: PartitionId(1),
            keyspace: KeyspaceId::DEFAULT,
            key: &names[at..=at],
        };
        for (at, time) in (0..100).chain(1..100).zip(1..) {
            let (stamp, value) = (
                Stamp::new(Millis(time), 0, 1),
                Content::value(vec![7; 1_000]),
            );
            let (record, ballot) = (Record::plain(stamp, value, Millis::NONE), Ballot::ZERO);
            let store = |_: &_| ((), Some(Change::Store { ballot }));
            (engine.update(key(at), Some(&record), Millis(1), store)).expect("stores");
            while engine.write_pending().expect("writes") {}
        }
        let held = || (engine.entry(key(0)).expect("reads").register.record).expect("is stored");
        let place = held().place;
        spoil(&engine, &place);
        let looks = || engine.memtable.hot_looks().0 + engine.memtable.hot_looks().1;
        let before = looks();
        while engine.maintain(1 << 20).expect("maintains") || engine.rest().expect("rests") {}
        let looks = looks() - before;
        assert!(engine.segments.get(place.segment).is_none());
        engine.load(key(0), &held()).expect("it has moved");
        looks
    }

    #[test]
    fn marks_spare_lookups_and_a_wrong_one_loses_nothing() {
        let mark = |engine: &Engine, place: &Place| {
            let segment = engine.segments.get(place.segment).expect("is open");
            segment.dead_records.mark(place);
        };
        let (right, wrong) = (collect(|_, _| ()), collect(mark));
        assert!(right + 30 < wrong, "{right}, {wrong}");
    }
}
