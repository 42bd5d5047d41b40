//! Judges writes by real time: a write at a quorum wins over every write that had ended before it
//! began (docs/protocol.md 1.11, C4).

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_protocol::{Mutation, Stamp, Tick};

use super::{Case, Findings};
use crate::machine::clock::EPOCH;
use crate::trace::seconds;
use crate::trial::invariant::Invariant;
use crate::trial::journal::op_record::OpRecord;
use crate::trial::plan::keys::Usage;

/// The gap, beyond the skew of right clocks, within which two writes may win in either order.
const MARGIN: Duration = Duration::from_millis(25);
/// How long peers go by their samples of a clock after it was corrected.
const SAMPLES_LAST: Duration = Duration::from_secs(20);

impl Case<'_> {
    pub(super) fn check_order(self, findings: &mut Findings) {
        let (behind, ahead) = self.facts.right_clocks;
        let tolerance = Duration::from_millis(ahead.abs_diff(behind)) + MARGIN;
        let writes = || self.key.ops.iter().filter(|it| it.written().is_some());
        for earlier in writes() {
            let sightings = self.sightings(earlier);
            // A rollback or a loss between two copies undoes the first. The second applies it anew.
            let is_lost = self.key.losses.iter().any(|it| {
                it.has_quorum
                    && it.fresh < earlier.acknowledged_at()
                    && (earlier.acknowledged_at()..earlier.returned).contains(&it.time.start)
                    // No record that has applied the write is older than its id.
                    && it.kept.iter().all(|version| *version < earlier.op_id)
            });
            let ended = if is_lost || self.was_rolled_back(earlier, earlier.returned) {
                earlier.returned
            } else {
                earlier.acknowledged_at()
            };
            let has_followed = |it: &&OpRecord| it.is_at_quorum && ended + tolerance < it.invoked;
            for later in writes().filter(has_followed) {
                // Two deletes of a field's one version leave the same tombstone (M2).
                let is_delete = |it: &OpRecord| it.mutation() == Some(&Mutation::Delete);
                let is_same =
                    self.key.subject.cell().is_some() && earlier.written() == later.written();
                if is_same && is_delete(earlier) && is_delete(later) {
                    continue;
                }
                let is_beaten = earlier.outcome.version > later.outcome.version;
                let seen = sightings
                    .iter()
                    .find(|it| later.returned < it.0 && !self.may_be_lost(later, it.1));
                let how = match seen {
                    _ if is_beaten && self.cannot_order(earlier, later) => continue,
                    Some((_, _, how)) => how,
                    None if is_beaten
                        && earlier.is_at_quorum
                        && !self.may_be_lost(earlier, later.returned) =>
                    {
                        "the first has the higher version"
                    }
                    None => continue,
                };
                let history = format!("{earlier}\n{later}\n{how}");
                return findings.add(Invariant::LaterWins, self, history);
            }
        }
    }

    /// Returns from when to when a quorum has shown the state that a write left, and how.
    fn sightings(self, write: &OpRecord) -> Vec<(Tick, Tick, String)> {
        // A user who sends a write again may get it applied anew, and edits repeat values.
        let is_unique = self.key.subject.usage != Usage::Edited
            && write.bytes().is_some()
            && write.asked.as_ref().is_none_or(|it| !it.is_repeated)
            && (self.key.ops.iter())
                .filter(|it| it.mutation().is_some() && it.bytes() == write.bytes())
                .count()
                == 1;
        let is_own = |version: Stamp| version == write.outcome.version;
        let reads = self.key.ops.iter().filter(|it| {
            let shows = is_own(it.outcome.version) || is_unique && it.bytes() == write.bytes();
            it.has_read() && it.is_at_quorum && shows
        });
        let calms = self.key.calms.iter().filter(|it| is_own(it.1.version));
        let calms =
            calms.map(|(at, _)| (*at, *at, format!("at {:.3} s all hold it", seconds(*at))));
        let reads = reads.map(|it| (it.invoked, it.returned, it.to_string()));
        reads.chain(calms).collect()
    }

    /// Whether an observed wrong time explains the lower stamp of the later write. Its reply must
    /// still say so, unless the earlier write may have been on none of the replicas that it met.
    fn cannot_order(self, earlier: &OpRecord, later: &OpRecord) -> bool {
        let began = (EPOCH + later.invoked.since(Tick(0))).minus(MARGIN / 2);
        let began = began.0.saturating_add_signed(self.facts.right_clocks.0);
        let (first, second) = (
            earlier.outcome.version.wall().0,
            later.outcome.version.wall().0,
        );
        // If the cluster's time is ahead, an id can be behind that although it is after `began`.
        let is_slow = second < began
            || later.id_error < 0
                && later.outcome.version == later.op_id
                && second.saturating_sub_signed(later.id_error) > first;
        let wrong = self.facts.wrong_clocks.iter().filter(|(_, time)| {
            time.start <= earlier.returned && earlier.invoked <= time.end + SAMPLES_LAST
        });
        let wrong = BTreeSet::from_iter(wrong.map(|(node, _)| node)).len();
        let is_misled = wrong > 0 && 2 * wrong >= self.facts.fewest_clocks
            || self
                .facts
                .misled_at
                .is_some_and(|at| at <= earlier.returned);
        let is_hidden = !earlier.is_at_quorum || self.may_be_lost(earlier, later.returned);
        // Older versions hold no region's time back, and their batches cannot say "superseded".
        if earlier.invoked < self.facts.upgraded_at {
            return is_slow || is_misled || wrong > 0;
        }
        (is_slow || is_misled) && (is_hidden || later.outcome.is_superseded())
    }
}
