//! Finds reads that are too old for what came before them.

use std::collections::BTreeMap;

use super::judge::Contradiction;
use super::origins::{Origin, Origins};
use crate::history::{Call, Record};

/// After `call`, a read must not return a value that was written before `since`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Bound {
    pub(super) since: u64,
    pub(super) call: usize,
}

/// The bounds of each group of calls. A group is what the calls have in common, such as their key.
pub(super) struct Bounds<G> {
    /// The end of each call, with the strictest bound until then.
    groups: BTreeMap<G, Vec<(u64, Bound)>>,
}

/// A read that returned something too old.
pub(super) struct Stale {
    /// The call after which it is too old.
    pub(super) after: usize,
    pub(super) read: usize,
    pub(super) origin: Origin,
}

impl<G: Ord> Bounds<G> {
    /// Bounds from acknowledged writes. Later reads must not return anything older.
    pub(super) fn by_writes<'a>(record: &'a Record, group: impl Fn(&'a Call) -> G) -> Self {
        let since = |call: &Call| call.is_acknowledged_write().then_some(call.began);
        Self::new(record, group, since)
    }

    /// Bounds from reads. Later reads must not return anything older than their values.
    pub(super) fn by_reads<'a>(
        record: &'a Record,
        origins: &Origins<'_>,
        group: impl Fn(&'a Call) -> G,
    ) -> Self {
        let since = |call: &Call| origins.of(call).map(|origin| origin.earliest);
        Self::new(record, group, since)
    }

    /// Bounds from the calls for which `since` gives a time.
    pub(super) fn new<'a>(
        record: &'a Record,
        group: impl Fn(&'a Call) -> G,
        since: impl Fn(&Call) -> Option<u64>,
    ) -> Self {
        let mut groups: BTreeMap<G, Vec<(u64, Bound)>> = BTreeMap::new();
        for (place, call) in record.calls.iter().enumerate() {
            if let Some(since) = since(call) {
                let bound = Bound { since, call: place };
                groups
                    .entry(group(call))
                    .or_default()
                    .push((call.ended, bound));
            }
        }
        for bounds in groups.values_mut() {
            bounds.sort_unstable();
            let mut strictest = Bound { since: 0, call: 0 };
            for (_, bound) in bounds {
                strictest = strictest.max(*bound);
                *bound = strictest;
            }
        }
        Self { groups }
    }

    /// Returns the strictest bound of the calls that ended before `time`.
    pub(super) fn before(&self, group: &G, time: u64) -> Option<Bound> {
        let bounds = self.groups.get(group)?;
        let count = bounds.partition_point(|(ended, _)| *ended < time);
        Some(bounds[count.checked_sub(1)?].1)
    }

    /// Returns the first read after `from` that is older than its group allows.
    pub(super) fn first_stale<'a>(
        &self,
        record: &'a Record,
        origins: &Origins<'_>,
        group: impl Fn(&'a Call) -> G,
        from: u64,
    ) -> Option<Stale> {
        let reads = record.calls.iter().enumerate();
        reads
            .filter(|(_, call)| call.began > from)
            .find_map(|(read, call)| {
                let origin = origins.of(call)?;
                let bound = self.before(&group(call), call.began)?;
                (origin.latest < bound.since).then_some(Stale {
                    after: bound.call,
                    read,
                    origin,
                })
            })
    }
}

impl Stale {
    /// Returns the contradiction between the two calls and the write that the read still saw.
    pub(super) fn contradiction(self, what: String) -> Contradiction {
        let mut calls = vec![self.after, self.read];
        calls.extend(self.origin.write);
        Contradiction { what, calls }
    }
}
