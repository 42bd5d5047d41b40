//! Looking for garbage in segments, and deciding what to collect.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::engine::Engine;
use crate::engine::maintenance::garbage::collection::GarbageCollection;
use crate::engine::maintenance::garbage::inventory::{Changes, Inventory};
use crate::log::segment::{PERHAPS_DEAD, SEGMENT_HEADER_LEN, Segment};
use crate::place::SegmentId;
use crate::sync::atomic::Ordering;

/// There may be twice as much garbage as live data, plus this many segments.
const GARBAGE_SEGMENTS: u64 = 16;
/// A segment with this percentage of dead bytes is collected even within the budget.
const CHEAP_PERCENT: u8 = 90;
/// While there is other work, maintenance looks at the segments again when this fraction of a
/// segment (1 / 8) has changed.
const CHANGED_PART: u64 = 8;

impl Engine {
    /// Brings the inventory up to date, if that is worth a look at all segments. `is_idle` says
    /// that there is nothing else to do.
    pub(crate) fn take_inventory(&self, collection: &mut GarbageCollection, is_idle: bool) {
        if !self.is_inventory_due(&collection.inventory, is_idle) {
            return;
        }
        // What changes from here on is looked at the next time.
        let at = Some(self.changed());
        let segments = self.segments.all();
        let held = segments
            .into_iter()
            .filter(|segment| segment.is_held())
            .collect();
        collection.inventory = Inventory {
            at,
            held,
            ..self.measure_garbage(collection)
        };
    }

    fn is_inventory_due(&self, inventory: &Inventory, is_idle: bool) -> bool {
        let Some(at) = inventory.at else { return true };
        let now = self.changed();
        let enough = if is_idle {
            1
        } else {
            self.options.segment_bytes / CHANGED_PART
        };
        now.flushes != at.flushes
            || now.bytes - at.bytes >= enough
            || self.backlog.is_lazy.load(Ordering::Relaxed) && self.is_disk_full()
            // Other programs may have taken the space.
            || is_idle && inventory.waiting > 0 && inventory.waiting > self.garbage_budget(inventory.live)
            || inventory.held.iter().any(|held| !held.is_held())
    }

    fn changed(&self) -> Changes {
        Changes {
            bytes: self.segments.changed_bytes(),
            flushes: self.counters.flushes.load(Ordering::Relaxed),
        }
    }

    /// Measures the garbage. If it exceeds a limit, writes are refused.
    fn measure_garbage(&self, collection: &GarbageCollection) -> Inventory {
        let manifest = self.lock_manifest();
        let (mut dead, mut all_dead, mut live) = (0, 0, 0);
        for (id, listing) in &manifest.segments {
            // The next flush removes what was emptied.
            let is_in_use = |it: &Arc<Segment>| it.live() > 0 && !collection.done.contains(id);
            let Some(segment) = self.segments.get(*id).filter(is_in_use) else {
                continue;
            };
            live += segment.live().min(segment.written());
            if listing.is_before(manifest.position) {
                all_dead += segment.dead();
                // Garbage that is not worth collecting stays, so refusing writes would not help.
                if self.is_worth_collecting(&segment, false) {
                    dead += segment.dead();
                }
            }
        }
        drop(manifest);
        self.measure_victims();
        let budget = self.garbage_budget(live);
        let is_lazy = dead > 0 && all_dead < budget;
        self.backlog.is_lazy.store(is_lazy, Ordering::Relaxed);
        let limit = 2 * live + GARBAGE_SEGMENTS * self.options.segment_bytes;
        self.backpressure.set_too_much_garbage(dead > limit);
        let emptied: u64 = self.emptied_segments().iter().map(|it| it.written()).sum();
        let waiting = if is_lazy { all_dead } else { 0 }.max((2 * emptied).min(budget));
        Inventory {
            is_behind: dead > limit / 2,
            live,
            waiting,
            ..Inventory::default()
        }
    }

    /// Notes the most that the collection of one segment may have to copy.
    pub(crate) fn measure_victims(&self) {
        let percent = u64::from(100 - self.options.garbage_percent);
        let segments = self.segments.all().into_iter();
        let most = segments
            .map(|it| it.live().min(it.written() * percent / 100))
            .max();
        (self.backlog.victim_bytes).store(most.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns how much garbage may wait beside this much live data. It stays below half of the
    /// limit for writes, and small enough to be collected before the disk fills.
    fn garbage_budget(&self, live: u64) -> u64 {
        let was_full = (self.backlog.was_full).fetch_or(self.is_disk_full(), Ordering::Relaxed);
        let is_resting = self.log.is_idle() && !self.backlog.is_paused.load(Ordering::Relaxed);
        if !self.options.lazy_collection || was_full || is_resting || self.is_disk_short() {
            return 0;
        }
        live.min(self.disk.free_bytes().unwrap_or(u64::MAX) / 4)
    }

    /// Returns the segment with the largest share of dead bytes, among those that are worth
    /// collecting and that tables cover.
    pub(crate) fn next_victim(&self, done: &BTreeSet<SegmentId>) -> Option<Arc<Segment>> {
        let manifest = self.lock_manifest();
        let covered = manifest
            .segments
            .iter()
            .filter(|(id, listing)| listing.is_before(manifest.position) && !done.contains(id));
        let is_lazy = self.backlog.is_lazy.load(Ordering::Relaxed);
        let victims = covered
            .filter_map(|(id, _)| self.segments.get(*id))
            .filter(|segment| self.is_worth_collecting(segment, is_lazy));
        victims.max_by_key(|segment| segment.dead() * 1000 / segment.written().max(1))
    }

    /// Returns the dead bytes of all segments that tables cover, and those of them in segments that
    /// wait to be collected.
    ///
    /// Locks nothing. So bytes that are just being flushed or collected may or may not be counted.
    pub(crate) fn garbage(&self, segments: &[Arc<Segment>]) -> (u64, u64) {
        let covered = self.backlog.covered();
        let covered = segments
            .iter()
            .filter(|segment| segment.is_cold || segment.base + segment.capacity <= covered);
        let is_lazy = self.backlog.is_lazy.load(Ordering::Relaxed);
        let (mut dead, mut debt) = (0, 0);
        for segment in covered {
            dead += segment.dead();
            if self.is_worth_collecting(segment, is_lazy) {
                debt += segment.dead();
            }
        }
        (dead, debt)
    }

    fn is_worth_collecting(&self, segment: &Segment, is_lazy: bool) -> bool {
        let mut percent = self.options.garbage_percent;
        // The space of expired values is reclaimed within seconds.
        if is_lazy && segment.expiring_since().is_none() {
            percent = percent.max(CHEAP_PERCENT);
        }
        let (live, written) = (segment.live(), segment.written());
        // The header does not count: a new segment would have one, too.
        let dead = written.saturating_sub(live + SEGMENT_HEADER_LEN as u64);
        live > 0
            && !segment.is_held()
            && !self.is_spared(segment)
            && (live == PERHAPS_DEAD
                || segment.is_rotten.load(Ordering::Relaxed)
                || dead * 100 > written * u64::from(percent))
    }

    /// Returns the segments that a flush would remove: nothing refers to them now, but the last
    /// flush does not say so.
    pub(crate) fn emptied_segments(&self) -> Vec<Arc<Segment>> {
        let manifest = self.lock_manifest();
        // A cold segment may have died before any flush knew that something in it was live.
        let listed = (manifest.segments.iter())
            .filter(|(_, it)| it.is_before(manifest.position) && (it.live > 0 || it.is_cold));
        let segments = listed.filter_map(|(id, _)| self.segments.get(*id));
        segments
            .filter(|it| it.live() == 0 && !it.is_held())
            .collect()
    }

    /// Whether emptied segments need a flush of their own. Under load they wait for the next one
    /// that the log needs, since each flush leads to compactions.
    pub(crate) fn is_flush_worth_it(&self) -> bool {
        let emptied = self.emptied_segments();
        if emptied.is_empty() {
            return false;
        }
        let is_urgent = |it: &Arc<Segment>| {
            it.expiring_since().is_some() || it.is_rotten.load(Ordering::Relaxed)
        };
        let bytes: u64 = emptied.iter().map(|it| it.written()).sum();
        let budget = self.garbage_budget(self.segments.live().values().sum());
        self.log.is_idle()
            || emptied.iter().any(is_urgent)
            || bytes >= (budget / 2).min(self.options.log_limit())
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::register::Change;
    use dunlin_protocol::{Ballot, Content, KeyspaceId, Millis, PartitionId, Record, Stamp};

    use super::*;
    use crate::disk::MemoryDisk;
    use crate::key::KeyRef;
    use crate::options::Options;

    #[test]
    fn segments_are_looked_at_only_after_a_change() {
        let engine = Engine::open(Arc::new(MemoryDisk::new()), Options::default())
            .expect("opens")
            .0;
        let put = |len: usize| {
            let key = KeyRef {
                partition: PartitionId(1),
                keyspace: KeyspaceId::DEFAULT,
                key: b"key",
            };
            let record = Record::plain(
                Stamp::new(Millis(1), 0, 1),
                Content::value(vec![1; len]),
                Millis::NONE,
            );
            let store = Change::Store {
                ballot: Ballot::ZERO,
            };
            engine
                .update(key, Some(&record), Millis(1), |_| ((), Some(store)))
                .expect("stores");
            while engine.write_pending().expect("writes") {}
        };
        let is_due = |is_idle| {
            let maintenance = engine.maintenance.lock().expect("nobody panics with it");
            engine.is_inventory_due(&maintenance.collection.inventory, is_idle)
        };
        let maintain = || while engine.maintain(1 << 20).expect("maintains") {};
        assert!(is_due(true), "nobody has looked yet");
        maintain();
        put(10);
        assert!(!is_due(true), "a small record lies in the index");
        put(5000);
        assert_eq!([is_due(true), is_due(false)], [true, false]);
        maintain();
        assert!(!is_due(true));
        let held = engine
            .maintenance
            .lock()
            .map(|maintenance| maintenance.collection.inventory.held.len());
        assert_eq!(held.ok(), Some(0));
    }
}
