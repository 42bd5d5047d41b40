//! `Segments`: the open segments, and how many of their bytes the index refers to.
//!
//! Every change of a register says what it no longer refers to. So the counts are exact, unless
//! damage has destroyed entries of the index.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_protocol::register::Register;

use crate::log::segment::Segment;
use crate::place::{Place, SegmentId};
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::{RwLock, RwLockReadGuard};

/// The open segments.
pub(crate) struct Segments {
    open: RwLock<BTreeMap<SegmentId, Arc<Segment>>>,
    next_id: AtomicU64,
    /// Bytes that the index began or ceased to refer to.
    changed_bytes: AtomicU64,
}

impl Segments {
    pub(crate) fn new(segments: BTreeMap<SegmentId, Arc<Segment>>, next_id: u64) -> Self {
        Self {
            open: RwLock::new(segments),
            next_id: AtomicU64::new(next_id),
            changed_bytes: AtomicU64::new(0),
        }
    }

    /// Returns the id for a new segment. No id is used twice, even if the segment cannot be made: a
    /// part of its file may stay until the engine is opened again.
    pub(crate) fn new_id(&self) -> SegmentId {
        SegmentId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.next_id.load(Ordering::Relaxed)
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<SegmentId, Arc<Segment>>> {
        self.open
            .read()
            .expect("no thread panics while it holds the segments")
    }

    pub(crate) fn get(&self, id: SegmentId) -> Option<Arc<Segment>> {
        self.read().get(&id).cloned()
    }

    pub(crate) fn insert(&self, segment: Arc<Segment>) {
        self.open
            .write()
            .expect("no thread panics while it holds the segments")
            .insert(segment.id, segment);
    }

    pub(crate) fn remove(&self, id: SegmentId) {
        self.open
            .write()
            .expect("no thread panics while it holds the segments")
            .remove(&id);
    }

    pub(crate) fn all(&self) -> Vec<Arc<Segment>> {
        self.read().values().cloned().collect()
    }

    pub(crate) fn to_map(&self) -> BTreeMap<SegmentId, Arc<Segment>> {
        self.read().clone()
    }

    /// The bytes that the index began or ceased to refer to since the engine was opened.
    pub(crate) fn changed_bytes(&self) -> u64 {
        self.changed_bytes.load(Ordering::Relaxed)
    }

    /// The live bytes of each segment.
    pub(crate) fn live(&self) -> BTreeMap<SegmentId, u64> {
        let segments = self.read();
        segments
            .iter()
            .map(|(id, segment)| (*id, segment.live()))
            .collect()
    }

    /// Begins to count the live bytes anew. No key changes meanwhile.
    pub(crate) fn begin_count(&self) {
        self.read()
            .values()
            .for_each(|segment| segment.begin_count());
    }

    /// Sets the live bytes to those that were counted, and what has changed since. No key changes
    /// meanwhile.
    pub(crate) fn end_count(&self, counted: &BTreeMap<SegmentId, u64>) {
        for (id, segment) in &*self.read() {
            segment.end_count(counted.get(id).copied().unwrap_or(0));
        }
    }

    /// Counts what a register's change does to the live bytes of segments. The key's shard is
    /// locked. For `may_be_wrong` see [`live_without`](crate::log::segment::live_without).
    #[inline]
    pub(crate) fn account(
        &self,
        old: &Register<Place>,
        new: &Register<Place>,
        may_be_wrong: impl Fn() -> bool,
    ) {
        changes(old, new, |place, is_added| {
            let segments = self.read();
            // The missing segment was reported when the engine was opened.
            let Some(segment) = segments.get(&place.segment) else {
                return;
            };
            if is_added {
                segment.add_live(place.len)
            } else {
                segment.dead_records.mark(place);
                segment.remove_live(place.len, &may_be_wrong)
            }
            self.changed_bytes
                .fetch_add(place.len.into(), Ordering::Relaxed);
        });
    }
}

/// Calls `call` with each place in a segment that a change removes from a register (with `false`)
/// or adds to it (with `true`).
#[inline]
pub(crate) fn changes(
    old: &Register<Place>,
    new: &Register<Place>,
    mut call: impl FnMut(&Place, bool),
) {
    let (before, after) = (places(old), places(new));
    if before == after {
        return;
    }
    for place in before
        .iter()
        .flatten()
        .filter(|place| !after.contains(&Some(**place)))
    {
        call(place, false);
    }
    for place in after
        .iter()
        .flatten()
        .filter(|place| !before.contains(&Some(**place)))
    {
        call(place, true);
    }
}

fn places(register: &Register<Place>) -> [Option<Place>; 2] {
    let record = register
        .record
        .map(|held| held.place)
        .filter(|place| !place.is_inline());
    let pending = register
        .pending
        .map(|(_, held)| held.place)
        .filter(|place| !place.is_inline());
    [record, pending]
}
