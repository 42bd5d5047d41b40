//! Which acknowledged writes may be gone, and when values expire. Every excuse of the judges for a
//! missing write is here, and rests on an observed fact.

use std::time::Duration;

use dunlin_protocol::{Consistency, Mutation, OpId, RecordHead, Stamp, Status, Tick};

use super::Case;
use crate::checker::history::Expiry;
use crate::machine::clock::{EPOCH, RESYNC};
use crate::trial::journal::facts::Loss;
use crate::trial::journal::op_record::OpRecord;

/// By how much an operation id may lie off its node's time: the tolerance of a first attempt, and
/// the time between two looks at the clocks.
const ID_ERROR: Duration = Duration::from_millis(700);
/// No node notices a pause of its virtual machine up to this length (docs/clocks.md).
const UNNOTICED: Duration = Duration::from_millis(1_500);

impl Case<'_> {
    /// Returns the version of a record, or else the newest one that was collected by this time.
    pub(super) fn held(self, head: RecordHead, at: Tick) -> Stamp {
        if head.version.is_zero() {
            self.collected(at)
        } else {
            head.version
        }
    }

    pub(super) fn collected(self, by: Tick) -> Stamp {
        let earlier = self.key.collections.iter().filter(|(at, _)| *at <= by);
        earlier
            .map(|(_, head)| head.version)
            .max()
            .unwrap_or_default()
    }

    /// Returns when all replicas were seen to hold a write, or a higher version.
    pub(super) fn spread_at(self, write: &OpRecord) -> Option<Tick> {
        let (at, head) = self.key.calms.iter().find(|(at, _)| *at > write.returned)?;
        (self.held(*head, *at) >= write.written()?).then_some(*at)
    }

    /// Whether the replicas were in sync at some time between these two.
    pub(super) fn is_calm_between(self, from: Tick, to: Tick) -> bool {
        self.key
            .calms
            .iter()
            .any(|(at, _)| (from..=to).contains(at))
    }

    /// Whether the replicas have changed in the round of a write, before this time.
    pub(super) fn has_moved(self, write: &OpRecord, by: Tick) -> bool {
        let mut earlier = self.key.moves.iter().filter(|it| it.at < by);
        earlier.any(|it| !self.is_calm_between(it.at.min(write.invoked), it.at.max(write.invoked)))
    }

    /// Whether no serial write or query has met the key, and no replica was seen with a ballot.
    pub(super) fn is_plain(self) -> bool {
        !self
            .key
            .ops
            .iter()
            .any(|it| it.is_serial() && it.mutation().is_some() || it.asked.is_some())
            && self.key.looks.iter().all(|it| it.seen.ballot.is_zero())
    }

    /// Whether an acknowledged write may be gone at this time.
    pub(super) fn may_be_lost(self, write: &OpRecord, by: Tick) -> bool {
        let losses = self.key.losses.iter();
        let mut losses = losses.filter(|it| it.time.start <= by && write.invoked <= it.time.end);
        if let Some(spread) = self.spread_at(write).filter(|at| *at <= by) {
            return losses
                .any(|it| it.has_quorum && spread < it.time.start && self.takes(it, write, by));
        }
        if !write.is_serial() && self.facts.is_unsynced(&(write.invoked..write.returned)) {
            return true;
        }
        if write.is_covered() {
            return losses.any(|it| self.takes(it, write, by));
        }
        // A write below a quorum loses to any serial record, and goes with its replicas.
        // A snapshot has it, but that does not show that all replicas do.
        let vouched = losses
            .clone()
            .find(|it| !it.is_rollback() && self.is_vouched(write, it.complete));
        !self.is_plain()
            || self.has_moved(write, vouched.map_or(by, |it| it.time.start))
            || losses.any(|it| !self.is_vouched(write, it.complete))
    }

    /// Whether an accepted loss includes a covered write.
    fn takes(self, loss: &Loss, write: &OpRecord, by: Tick) -> bool {
        match write.intent.level {
            _ if self.is_vouched(write, loss.fresh) => false,
            // Nothing is lost that a survivor has (docs/protocol.md 2.5, H5).
            _ if loss.kept.contains(&write.outcome.version)
                && self.is_calm_between(loss.time.start, by) =>
            {
                false
            }
            // Each region has it, although a read may miss it until they have caught up.
            Consistency::EachQuorum
                if loss.spares_a_region
                    && self.is_plain()
                    && !self.has_moved(write, self.last_accident(loss))
                    && self.is_calm_between(loss.time.start, by) =>
            {
                false
            }
            _ if loss.has_quorum => true,
            _ if write.is_at_quorum || !self.key.subject.is_off => false,
            Consistency::LocalQuorum => loss.regions.contains(write.region),
            // A client that falls back to another region gets a majority there for its session.
            _ => true,
        }
    }

    /// Returns when the last machine of a loss was lost. Its time begins with the round's first.
    fn last_accident(self, loss: &Loss) -> Tick {
        let mut accidents = self.facts.accidents.iter().copied();
        let last = accidents.rfind(|at| loss.time.contains(at));
        last.unwrap_or(loss.time.start)
    }

    /// Whether a write was acknowledged before a watermark. A node whose virtual machine was paused
    /// overstates that by the length of the pause, until its clock is set right.
    pub(super) fn is_before(self, write: &OpRecord, mark: Tick, at: Tick) -> bool {
        write.returned + self.unnoticed_pauses(write.returned, at) < mark
    }

    /// Returns by how much the pauses after `since` may still keep the clocks behind at this time.
    pub(super) fn unnoticed_pauses(self, since: Tick, at: Tick) -> Duration {
        let of_node = |node: usize| {
            self.pauses_of(node)
                .filter(|it| since < it.end && it.start < at)
                .filter(|it| {
                    at <= self.resync_after(node, it.end) + UNNOTICED
                        || it.end.since(it.start) <= UNNOTICED
                })
                .map(|it| it.end.since(it.start))
                .sum()
        };
        let lags = self.facts.freezes.iter().map(|(node, _)| of_node(*node));
        lags.max().unwrap_or_default()
    }

    fn pauses_of(&self, node: usize) -> impl Iterator<Item = &std::ops::Range<Tick>> {
        let all = self.facts.freezes.iter();
        all.filter(move |(paused, _)| *paused == node)
            .map(|(_, time)| time)
    }

    /// Returns when a clock is corrected after a pause. Another pause before then puts it off.
    fn resync_after(self, node: usize, end: Tick) -> Tick {
        self.pauses_of(node).fold(end + RESYNC, |due, next| {
            if next.start < due {
                due.max(next.end + RESYNC)
            } else {
                due
            }
        })
    }

    fn is_vouched(self, write: &OpRecord, mark: Tick) -> bool {
        self.is_before(write, mark, mark)
    }

    /// Returns when the value of a write expires, in true time. Reads decide that by their own ids,
    /// which are as wrong as the cluster's time was seen to be.
    pub(super) fn expiry(self, write: &OpRecord) -> Expiry {
        let Some(ttl) = write.ttl() else {
            return Expiry::NEVER;
        };
        let (early, late) = (self.facts.lead + ID_ERROR, self.facts.lag + ID_ERROR);
        let (earliest, latest) = match write.op_id {
            // The coordinator generated the id, perhaps after the client had given up.
            OpId::ZERO => (
                (write.invoked + ttl).since(Tick(0) + early + late),
                Tick::NEVER,
            ),
            id => {
                let ends = (id.wall() + ttl).since(EPOCH);
                (ends.saturating_sub(early), Tick(0) + ends + late)
            }
        };
        let earliest = Tick(0) + earliest;
        // A cluster that was down when the value expired may resume from before that.
        let is_undone = self.facts.misled_to.is_some_and(|it| it <= latest);
        match self.facts.misled_at {
            Some(misled) if misled <= latest.max(write.returned) || is_undone => Expiry {
                earliest: earliest.min(misled).0,
                latest: u64::MAX,
            },
            _ => Expiry {
                earliest: earliest.0,
                latest: latest.0,
            },
        }
    }

    /// Returns the highest version that a write can have got by this time.
    fn highest_version(self, write: &OpRecord, by: Tick) -> Stamp {
        let is_plain =
            write.settled() == Status::NotApplied || !write.op_id.is_zero() && self.is_plain();
        // No write is pending once the replicas are in sync.
        let calm = self
            .key
            .calms
            .iter()
            .find(|(at, _)| write.returned < *at && *at <= by);
        let settled = calm.map(|(at, head)| {
            if head.tombstone || head.expires_at.is_some() {
                self.held(*head, *at)
            } else {
                Stamp::ZERO
            }
        });
        write
            .written()
            .or(is_plain.then_some(write.op_id))
            .or(settled)
            .unwrap_or(Stamp::MAX)
    }

    /// Returns the highest version at which the key may have had no value when it was read. A
    /// restored value has until `shown` to expire.
    pub(super) fn newest_absence(self, by: Tick, shown: Tick) -> Stamp {
        let writes = self
            .key
            .ops
            .iter()
            .filter(|it| it.may_have_written() && it.invoked <= by);
        let version = |it: &OpRecord| self.highest_version(it, by);
        let expired = writes
            .clone()
            .filter(|it| self.expiry(it).earliest <= shown.0)
            .map(version)
            .max();
        let ends = |it: &&OpRecord| match it.mutation() {
            Some(Mutation::Delete) => true,
            // An edit keeps the expiry that the value has.
            Some(Mutation::Edit { .. }) => expired.is_some(),
            _ => false,
        };
        // The decision that a value has expired has a version of its own.
        let seen = self
            .key
            .calms
            .iter()
            .filter(|(at, head)| *at <= shown && head.tombstone);
        let seen = seen.map(|(at, head)| self.held(*head, *at));
        writes
            .filter(ends)
            .map(version)
            .chain(expired)
            .chain(seen)
            .max()
            .unwrap_or_default()
    }
}
