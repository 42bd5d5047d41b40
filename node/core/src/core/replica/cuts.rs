//! The replica's side of catch-up: cuts, and the roots of what it shares with a peer
//! (docs/protocol.md 2.6).

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::message::{AskRoots, Cut, PeerReplyBody, RepairReply, Roots, Unit};
use dunlin_protocol::{Epoch, Millis, RESERVE_STEP, Status, Tick};
use dunlin_storage::{Position, Suspects};

use super::{Replica, refuse};

/// A unit with an older pending proposal is named in a cut. Younger ones only lower its time.
const YOUNG_PENDING: Duration = Duration::from_secs(1);
/// Maximum number of units that a cut names.
const MAX_UNSETTLED: usize = 1024;
/// Maximum number of spans in a request.
pub(crate) const MAX_SPANS: usize = 2048;

/// What the replica keeps for cuts.
pub(crate) struct Cuts {
    /// No change gets a lower `stored_at`. It lies above that of every cut, also of earlier lives.
    floor: Millis,
    /// The durable mark of the hybrid clock. No cut lies above it.
    pub(super) reserve: Millis,
    /// When this life first raised that mark. No cut above the previous mark is earlier.
    resumed: Millis,
    /// The time of the first cut since the node started. All cuts of earlier runs are older, even
    /// if the data directory has since been replaced by a copy.
    first: Option<Millis>,
    /// The units in which this node is far behind, and until when it shows no root of them. Peers
    /// would otherwise list what it has just got from them.
    withheld: BTreeMap<Unit, Tick>,
}

impl Cuts {
    pub(super) fn new(reserve: Millis) -> Self {
        Self {
            floor: Millis(reserve.0 + 1),
            reserve,
            resumed: Millis::NONE,
            first: None,
            withheld: BTreeMap::new(),
        }
    }

    /// The `stored_at` of a change that is made at this time. A clock that nobody has confirmed may
    /// be years ahead, and a tombstone would not age until then. A time that is too early does no
    /// harm (condition 7 in docs/protocol.md 1.10).
    pub(super) fn stored_at(&self, wall: Millis, is_confirmed: bool) -> Millis {
        if is_confirmed {
            wall.max(self.floor)
        } else {
            wall.min(self.reserve).max(self.floor)
        }
    }

    /// The time by which deadlines are judged. A node that restarts with a clock hours behind must
    /// not take a write that was stalled since before a collection.
    pub(super) fn latest_time(&self, wall: Millis) -> Millis {
        wall.max(self.reserve.minus(2 * RESERVE_STEP))
    }

    /// Returns the `stored_at` of a new cut.
    fn cut(&mut self, wall: Millis) -> Millis {
        let wall = wall.max(self.resumed);
        self.floor = self.floor.max(Millis(wall.min(self.reserve).0 + 1));
        debug_assert!(
            self.floor.0 <= self.reserve.0 + 1,
            "a restart begins above every cut"
        );
        let stored_at = Millis(self.floor.0 - 1);
        self.first.get_or_insert(stored_at.max(wall));
        stored_at
    }

    /// Whether a cut was certainly made in this life of the node.
    pub(super) fn is_of_this_life(&self, cut: Cut) -> bool {
        self.first.is_some_and(|first| cut.stored_at > first)
    }

    /// Notes that the mark of the hybrid clock is durable up to this time.
    pub(crate) fn reserved(&mut self, until: Millis) {
        self.reserve = self.reserve.max(until);
    }

    /// Notes when this life first raises the mark of the hybrid clock.
    pub(crate) fn resume(&mut self, time: Millis) {
        self.resumed = time;
    }

    /// Shows no root of a unit until this time.
    pub(crate) fn withhold(&mut self, unit: Unit, until: Tick) {
        self.withheld.insert(unit, until);
    }

    /// Whether a unit's root is not shown at this time.
    pub(crate) fn is_withheld(&self, unit: Unit, at: Tick) -> bool {
        self.withheld.get(&unit).is_some_and(|until| at < *until)
    }

    /// Forgets the units that were withheld only before this time.
    pub(crate) fn forget_withheld(&mut self, before: Tick) {
        self.withheld.retain(|_, until| *until >= before);
    }
}

impl Replica {
    /// Returns whether a cut lies beyond all that this data directory has made.
    pub(crate) fn is_ahead(&self, cut: Cut) -> bool {
        cut.stored_at >= self.cuts.floor || cut.position > self.store.engine.end().get()
    }

    /// Makes a cut for the change feed. It holds once the log is durable up to its position. A
    /// clock that was set back does not put it before what was collected.
    pub(crate) fn cut_for_reader(&mut self, wall: Millis) -> Cut {
        Cut {
            stored_at: self.cuts.cut(self.cuts.latest_time(wall)),
            position: self.store.engine.end().get(),
        }
    }

    /// Returns the present root of a unit. It is 0 if the unit has no record.
    pub(crate) fn root(&self, unit: Unit) -> u128 {
        let stored = self.store.holdings.stored(unit.keyspace, unit.partition);
        let (root, _) = self
            .store
            .engine
            .root_as_of(stored, unit.partition, u64::MAX);
        u128::from_le_bytes(root.to_bytes())
    }

    /// Shows the root of each keyspace in a lead unit's group.
    pub(super) fn keyspace_roots(
        &mut self,
        placement: &Placement,
        lead: Unit,
        epoch: Epoch,
    ) -> Result<(PeerReplyBody, Position), PeerReplyBody> {
        if epoch != placement.epoch() {
            return Err(refuse(Status::StaleEpoch, ""));
        }
        self.take_inventory(placement);
        let suspects = self.store.engine.suspect_partitions();
        if self.inventory.groups.lead_unit(lead) != Some(lead)
            || self.answers_for_group(lead, placement, &suspects).is_none()
        {
            return Err(refuse(
                Status::NotReplica,
                "it does not answer for this group",
            ));
        }
        let roots = self.inventory.roots(lead);
        let roots = roots.map(|(keyspace, it)| (keyspace, u128::from_le_bytes(it.to_bytes())));
        let reply = RepairReply::KeyspaceRoots(roots.collect());
        Ok((PeerReplyBody::Repair(reply), self.store.engine.end()))
    }

    /// Returns the number of a unit's placement if this replica answers for it.
    pub(crate) fn answers_for(
        &self,
        unit: Unit,
        placement: &Placement,
        suspects: &Suspects,
    ) -> Option<Epoch> {
        let number = self.check_held(placement, unit.keyspace, unit.partition);
        number.ok().filter(|_| !suspects.contains(unit.partition))
    }

    /// The digest of the roots of some lead units as of a second. Returns `None` unless the replica
    /// answers for all of them.
    pub(crate) fn digest(
        &self,
        units: &[Unit],
        second: u64,
        placement: &Placement,
    ) -> Option<u128> {
        let suspects = self.store.engine.suspect_partitions();
        let mut hasher = blake3::Hasher::new();
        for (place, unit) in (0u32..).zip(units) {
            self.answers_for_group(*unit, placement, &suspects)?;
            let root = self.inventory.root_as_of(*unit, second, &self.store);
            if root != 0 {
                hasher
                    .update(&place.to_le_bytes())
                    .update(&root.to_le_bytes());
            }
        }
        hasher
            .finalize()
            .as_bytes()
            .first_chunk()
            .copied()
            .map(u128::from_le_bytes)
    }

    /// Returns the units that have old pending proposals, and the age of the oldest other one.
    pub(crate) fn unsettled(&self) -> (Vec<Unit>, Duration) {
        let limit = Tick(self.tick.0.saturating_sub(YOUNG_PENDING.as_nanos() as u64));
        let (units, oldest) = self.pendings.older_than(limit);
        let age = oldest.map_or(Duration::ZERO, |since| self.tick.since(since));
        (units.into_iter().collect(), age)
    }

    /// Makes a cut, and shows roots.
    pub(super) fn roots(
        &mut self,
        wall: Millis,
        placement: &Placement,
        asked: &AskRoots,
    ) -> Result<(PeerReplyBody, Position), PeerReplyBody> {
        if asked.epoch != placement.epoch() {
            return Err(refuse(Status::StaleEpoch, ""));
        }
        let units = self.shared_leads(asked.from, placement);
        let engine = &self.store.engine;
        let second = engine.latest_second().max(wall.0 / 1000);
        let mut digests = Vec::new();
        let mut end = 0;
        for (first, behind) in asked.spans.iter().take(MAX_SPANS) {
            let span = units.get(*first as usize..*behind as usize);
            let Some(span) = span.filter(|_| *first >= std::mem::replace(&mut end, *behind)) else {
                return Err(refuse(
                    Status::InvalidArgument,
                    "the spans do not fit the units",
                ));
            };
            let is_shown = !span
                .iter()
                .any(|unit| self.cuts.is_withheld(*unit, self.tick));
            let as_of = asked.second.unwrap_or(second);
            digests.push(
                is_shown
                    .then(|| self.digest(span, as_of, placement))
                    .flatten(),
            );
        }
        let position = engine.end();
        let (mut unsettled, age) = self.unsettled();
        let is_named = unsettled.len() <= MAX_UNSETTLED;
        unsettled.retain(|_| is_named);
        let roots = Roots {
            cut: Cut {
                stored_at: self.cuts.cut(wall),
                position: position.get(),
            },
            second,
            pending_millis: is_named.then_some(age.as_micros().div_ceil(1000) as u32),
            unsettled,
            digests,
        };
        Ok((PeerReplyBody::Repair(RepairReply::Roots(roots)), position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_lie_above_every_earlier_cut_whatever_the_clock_does() {
        let mut cuts = Cuts::new(Millis(1_000));
        let mut highest = Millis(0);
        for (wall, reserve) in [(900, 1_000), (1_500, 2_000), (9_000, 2_000), (100, 2_000)] {
            cuts.reserve = Millis(reserve);
            highest = highest.max(cuts.cut(Millis(wall)));
            assert!(cuts.stored_at(Millis(0), false) > highest);
            assert!(
                Cuts::new(cuts.reserve).stored_at(Millis(0), true) > highest,
                "after a restart"
            );
        }
    }
}
