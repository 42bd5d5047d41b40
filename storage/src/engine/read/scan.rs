//! Scanning ranges of keys in order.

use std::sync::Arc;

use bytes::Bytes;
use dunlin_protocol::{Key, PartitionId};

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::read::range::{ScanRange, past_internal};
use crate::engine::read::visited::Visited;
use crate::entry::Entry;
use crate::error::{Affected, Damage, DamageKind, ReadError};
use crate::index::frozen::Frozen;
use crate::index::indexed::Indexed;
use crate::index::merging::Merging;
use crate::index::pin::Pin;
use crate::index::shard::Copied;
use crate::index::view::View;
use crate::key::{KeyRef, Prefix, encode_key, prefix, split_key};
use crate::place::Position;
use crate::table::Access;

/// How many memtable entries a scan copies under one lock at first. The number doubles with each
/// step.
const SCAN_STEP: usize = 16;
const MAX_SCAN_STEP: usize = 256;
/// A scan that must not wait gives up after passing over this many forgotten keys.
const MAX_SKIPS: usize = 256;
/// Up to this limit, such a scan of one partition uses the block cache.
const SHORT_SCAN: usize = 64;

impl Engine {
    /// Visits keys in the order of partition and key, until `visit` returns `false` or `limit` keys
    /// were visited.
    ///
    /// Returns whether the range ended. If not, another scan can continue after the last key
    /// visited ([`ScanRange::after`]). The scan sees every key that exists all the time, and may or
    /// may not see keys that come or go meanwhile. Deleted, promised, and just forgotten keys are
    /// visited, too. No lock is held during a visit.
    pub fn scan(
        &self,
        range: ScanRange<'_>,
        limit: usize,
        visit: &mut dyn FnMut(PartitionId, &[u8], &Entry) -> bool,
    ) -> Result<bool, ReadError> {
        self.try_scan(range, limit, Wait::Allowed, visit)
    }

    /// Like [`scan`](Self::scan), but with [`Wait::Never`] it returns [`ReadError::WouldBlock`]
    /// instead of waiting for the disk, perhaps after some visits.
    pub fn try_scan(
        &self,
        range: ScanRange<'_>,
        limit: usize,
        wait: Wait,
        visit: &mut dyn FnMut(PartitionId, &[u8], &Entry) -> bool,
    ) -> Result<bool, ReadError> {
        let visit =
            &mut |visited: &Visited<'_>| visit(visited.partition, visited.key, visited.entry);
        self.try_scan_with(range, limit, wait, visit)
    }

    /// Like [`try_scan`](Self::try_scan), but `visit` also gets the records that are small.
    pub fn try_scan_with(
        &self,
        range: ScanRange<'_>,
        limit: usize,
        wait: Wait,
        visit: &mut dyn FnMut(&Visited<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        self.scan_of(Scope::All, range, limit, wait, visit)
    }

    /// Like [`scan`](Self::scan), but `visit` also gets the records that are small.
    pub fn scan_with(
        &self,
        range: ScanRange<'_>,
        limit: usize,
        visit: &mut dyn FnMut(&Visited<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        self.scan_of(Scope::All, range, limit, Wait::Allowed, visit)
    }

    /// Scans the keys of a scope.
    pub(super) fn scan_of(
        &self,
        scope: Scope<'_>,
        range: ScanRange<'_>,
        limit: usize,
        wait: Wait,
        visit: &mut dyn FnMut(&Visited<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let mut left = limit;
        let prefix = |partition| prefix(range.keyspace, partition);
        let changed_after = match scope {
            Scope::After(position) => Some((position, prefix(range.first), prefix(range.last))),
            Scope::All | Scope::Pinned(_) => None,
        };
        let is_short = range.first == range.last && limit <= SHORT_SCAN && wait == Wait::Never;
        let cache = is_short.then(|| self.blocks.clone());
        let mut below = Below {
            access: Access { wait, cache },
            changed_after,
            kept: None,
        };
        for partition in (range.first.0..=range.last.0).map(PartitionId) {
            let ended = self.scan_partition(scope, &range, partition, &mut below, &mut left, visit);
            if !ended.inspect_err(|error| self.note_read_error(error))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn scan_partition(
        &self,
        scope: Scope<'_>,
        range: &ScanRange<'_>,
        partition: PartitionId,
        below: &mut Below,
        left: &mut usize,
        visit: &mut dyn FnMut(&Visited<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let full = |key: &[u8]| {
            encode_key(KeyRef {
                partition,
                keyspace: range.keyspace,
                key,
            })
        };
        let (start, mut inclusive) = range.start_in(partition);
        let mut from = Bytes::from(full(start));
        let prefix: Prefix = *from.first_chunk().expect("partition and keyspace");
        let mut step = SCAN_STEP;
        let mut skips = if below.access.wait == Wait::Never {
            MAX_SKIPS
        } else {
            usize::MAX
        };
        loop {
            let wanted = Wanted {
                partition,
                prefix: &prefix,
                from: &from,
                inclusive,
                step,
            };
            let Newer {
                entries,
                upto,
                shown_from,
                view,
            } = match scope {
                Scope::All => self.newer(&wanted, None),
                Scope::After(position) => self.newer(&wanted, Some(position)),
                Scope::Pinned(pin) => self.newer_pinned(pin, &wanted),
            };
            step = (2 * step).min(MAX_SCAN_STEP);
            let merging = below.at(view, &from, inclusive)?;
            let newer = (&entries[..], shown_from);
            match self.visit(
                newer,
                merging,
                range,
                &prefix,
                upto.as_deref(),
                (left, &mut skips),
                visit,
            )? {
                Reached::Stop => return Ok(false),
                Reached::EndOfRange => return Ok(true),
                Reached::Hidden => {
                    (from, inclusive) = (full(&past_internal()).into(), true);
                    continue;
                }
                Reached::Upto => {}
            }
            match upto {
                Some(upto) => (from, inclusive) = (upto, false),
                None => return Ok(true),
            }
        }
    }

    /// Copies the memtable's next entries, and takes the view of the same moment.
    fn newer(&self, wanted: &Wanted<'_>, changed_after: Option<Position>) -> Newer {
        let Wanted {
            partition,
            prefix,
            from,
            inclusive,
            step,
        } = *wanted;
        let mut shard = self.memtable.lock(partition);
        let view = self.view();
        // Entries that were replayed or moved have no position. They changed before the opening or
        // before the view's position, and may hide entries of the view.
        let changed_after =
            changed_after.filter(|after| after.0 >= self.opened_at.max(view.position()));
        let entries = shard.copy(prefix, from, inclusive, changed_after, step);
        drop(shard);
        Newer {
            upto: wanted.upto(&entries),
            entries,
            shown_from: self.durable_upto(),
            view,
        }
    }

    /// Like [`newer`](Self::newer), at the moment of a pin.
    fn newer_pinned(&self, pin: &Pin, wanted: &Wanted<'_>) -> Newer {
        let Wanted {
            partition,
            prefix,
            from,
            inclusive,
            step,
        } = *wanted;
        let of_frozen = |frozen: &Frozen| {
            let mut entries = frozen.copy(prefix, from, inclusive, step);
            let upto = wanted.upto(&entries);
            pin.restore(&mut entries);
            (entries, upto)
        };
        let of_memtable = || {
            let mut shard = self.memtable.lock(partition);
            if pin.frozen().is_some() {
                return None;
            }
            let mut entries = shard.copy(prefix, from, inclusive, None, step);
            let upto = wanted.upto(&entries);
            pin.restore(&mut entries);
            Some((entries, upto))
        };
        let (entries, upto) = loop {
            match pin.frozen() {
                Some(frozen) => break of_frozen(frozen),
                // The memtable may be frozen between the two looks.
                None => match of_memtable() {
                    Some(copied) => break copied,
                    None => continue,
                },
            }
        };
        Newer {
            entries,
            upto,
            shown_from: Position(u64::MAX),
            view: pin.view.clone(),
        }
    }

    /// Visits the next keys, merging newer entries with those below, up to and including `upto`.
    #[expect(
        clippy::too_many_arguments,
        reason = "it is the inner half of one function"
    )]
    fn visit(
        &self,
        (newer, shown_from): (&[Copied], Position),
        below: &mut Merging,
        range: &ScanRange<'_>,
        prefix: &Prefix,
        upto: Option<&[u8]>,
        (left, skips): (&mut usize, &mut usize),
        visit: &mut dyn FnMut(&Visited<'_>) -> bool,
    ) -> Result<Reached, ReadError> {
        let mut newer = newer.iter().peekable();
        loop {
            let next_below = below
                .key()
                .filter(|key| upto.is_none_or(|upto| *key <= upto));
            let (is_newer, is_below) = match (newer.peek(), next_below) {
                (None, None) => return Ok(Reached::Upto),
                (Some(_), None) => (true, false),
                (None, Some(_)) => (false, true),
                (Some(newer), Some(below)) => (*newer.key <= *below, *below <= *newer.key),
            };
            let newest = if is_newer { newer.next() } else { None };
            let (full, body, position) = match (newest, next_below) {
                (Some(newest), _) => (&*newest.key, &*newest.body, newest.position),
                (None, Some(key)) => (key, below.body(), below.position()),
                (None, None) => return Ok(Reached::Upto),
            };
            let Some(key) = split_key(full) else {
                return Err(malformed_key());
            };
            if !full.starts_with(prefix) || !range.contains(key.key) {
                return Ok(Reached::EndOfRange);
            }
            if range.hides_internal && Key::is_hidden(key.key, range.prefix) {
                return Ok(Reached::Hidden);
            }
            let indexed = match Indexed::decode(body) {
                Ok(indexed) => indexed,
                Err(bad) => return Err(self.malformed(key, bad)),
            };
            let entry = Entry {
                register: indexed.register,
                position,
            };
            // A forgotten key is visited until its removal is durable, so that a reply that says
            // "absent" waits for that.
            if !entry.register.is_absent() || entry.position > shown_from {
                let visited = Visited::new(key, &entry, indexed.record);
                if *left == 0 || !visit(&visited) {
                    return Ok(Reached::Stop);
                }
                *left -= 1;
            } else {
                *skips = skips.checked_sub(1).ok_or(ReadError::WouldBlock)?;
            }
            if is_below {
                below.advance()?;
            }
        }
    }
}

fn malformed_key() -> ReadError {
    ReadError::Damaged(Damage::new(
        String::new(),
        0,
        DamageKind::Malformed,
        Affected::Everything,
    ))
}

/// What a scan looks at.
#[derive(Clone, Copy)]
pub(super) enum Scope<'a> {
    /// All keys as they are now.
    All,
    /// At least the keys that changed after this position, as they are now.
    After(Position),
    /// All keys as they were at the moment of a pin.
    Pinned(&'a Pin),
}

/// Which of the memtable's entries a scan wants next.
struct Wanted<'a> {
    partition: PartitionId,
    prefix: &'a Prefix,
    from: &'a [u8],
    /// Whether `from` itself is wanted.
    inclusive: bool,
    /// Maximum number of entries.
    step: usize,
}

impl Wanted<'_> {
    /// Returns the last key that was copied, or `None` if the memtable certainly has no more.
    fn upto(&self, entries: &[Copied]) -> Option<Bytes> {
        entries.get(self.step - 1).map(|last| last.key.clone())
    }
}

/// The memtable's next entries.
struct Newer {
    entries: Vec<Copied>,
    /// The last key of `entries`, or `None` if the partition has no more.
    upto: Option<Bytes>,
    /// A forgotten key is visited if its position is after this one.
    shown_from: Position,
    view: Arc<View>,
}

/// A scan's place in what lies below the memtable. It is kept from step to step while the view
/// stays the same.
struct Below {
    access: Access,
    /// The arguments of [`View::changed_after`], if only that part is wanted.
    changed_after: Option<(Position, Prefix, Prefix)>,
    kept: Option<(Arc<View>, Merging)>,
}

impl Below {
    /// Moves to the key `from`, or to the next one if `inclusive` is not set. The last step ended
    /// at or before this key.
    fn at(
        &mut self,
        view: Arc<View>,
        from: &[u8],
        inclusive: bool,
    ) -> Result<&mut Merging, ReadError> {
        let is_good = |(of, merging): &(Arc<View>, Merging)| {
            Arc::ptr_eq(of, &view) && merging.key().is_none_or(|key| key >= from)
        };
        if !self.kept.as_ref().is_some_and(is_good) {
            let part = self.changed_after.as_ref();
            let part = part.map(|(after, first, last)| view.changed_after(*after, first, last));
            let merging =
                part.as_ref()
                    .unwrap_or(&view)
                    .sources(from, None, self.access.clone())?;
            self.kept = Some((view, merging));
        }
        let (_, merging) = self.kept.as_mut().expect("just put there");
        if !inclusive && merging.key() == Some(from) {
            merging.advance()?;
        }
        Ok(merging)
    }
}

/// Why the visits of one step ended.
enum Reached {
    /// The step's last key was reached.
    Upto,
    EndOfRange,
    /// The first of the keys that the scan passes over.
    Hidden,
    /// The caller wants no more keys.
    Stop,
}
