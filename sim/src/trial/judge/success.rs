//! In a healthy cluster every operation succeeds, and no outcome query contradicts an answer.

use std::time::Duration;

use dunlin_protocol::{Status, Tick, Times};

use super::{Case, Findings};
use crate::machine::clock::EPOCH;
use crate::trial::invariant::Invariant;
use crate::trial::journal::op_record::{OpRecord, is_acknowledged, is_decided, is_told};
use crate::trial::plan::keys::Usage;

/// How long it may take until all replicas know that a key is serial, in a healthy cluster.
const TURN: Duration = Duration::from_secs(1);

impl Case<'_> {
    pub(super) fn check_success(self, findings: &mut Findings) {
        for op in &self.key.ops {
            let told = op.outcome.status;
            let is_fine = match told {
                // An attempt found the condition false, and its answer was lost. The library keeps
                // the user's id. The history has to show that the condition was false.
                Status::NotApplied => op.has_own_id && op.intent.action.is_conditional(),
                Status::OutcomeUnknown => self.met_a_turn(op),
                Status::ClockSkew => self.meets_future_record(op),
                status => is_acknowledged(status),
            };
            if op.must_succeed && !is_fine {
                findings.add(Invariant::Succeeds, self, op.to_string());
            }
            let Some(asked) = &op.asked else { continue };
            let status = asked.outcome.status;
            // The id's time has not come yet: it is from a clock that was far ahead, or the nodes
            // were paused. The deadline may cut the last of the refused attempts short, and a retry
            // stays in doubt.
            let lag = self
                .unnoticed_pauses(op.invoked, asked.since)
                .min(self.facts.lag);
            let is_early = matches!(
                status,
                Status::ClockSkew | Status::ReadTimeout | Status::Timeout
            ) && op.op_id.wall() + lag > EPOCH + asked.returned.since(Tick(0));
            // Replicas refuse the remaining rounds of a retry once its id expires.
            let expiry = Tick(0) + (op.op_id.wall() + self.facts.op_lifetime).since(EPOCH);
            let has_expired =
                status == Status::Timeout && (asked.since..=asked.returned).contains(&expiry);
            if asked.must_succeed && !is_told(status) && !is_early && !has_expired {
                findings.add(Invariant::Succeeds, self, op.to_string());
            }
            let contradicts = match status {
                Status::NotApplied => told == Status::Ok && !self.may_be_lost(op, asked.returned),
                Status::Ok => {
                    told != Status::Ok
                        && is_decided(told)
                        && !self.may_return(op, asked.returned)
                        && !(asked.is_repeated && self.was_rolled_back(op, asked.returned))
                }
                _ => false,
            };
            if contradicts {
                findings.add(Invariant::OutcomesHold, self, op.to_string());
            }
        }
    }

    /// Whether a write from before the upgrade has left a future stamp, which no write can replace
    /// without Paxos (docs/protocol.md 2.7). From version 5, no region makes such stamps.
    fn meets_future_record(self, write: &OpRecord) -> bool {
        let limit = EPOCH + write.invoked.since(Tick(0)) + Times::default().max_clock_skew;
        let mut earlier = self.key.ops.iter().filter(|it| it.mutation().is_some());
        self.key.subject.is_off
            && write.mutation().is_some()
            && earlier.any(|it| {
                it.may_have_written()
                    && it.invoked < self.facts.upgraded_at
                    && it.op_id.wall() > limit
            })
    }

    /// Checks that no read returns the value of a refused write. The history has a gap at each
    /// accepted loss, and this check has none.
    pub(super) fn check_refusals(self, findings: &mut Findings) {
        let is_refused = |it: &&OpRecord| {
            it.bytes().is_some() && it.settled() != Status::Ok && !it.settled().is_indefinite()
        };
        // A client that asks for the outcome itself does so from the start of the write.
        let was_in_doubt = |write: &OpRecord| {
            let asked = write.asked.as_ref();
            write.outcome.status.is_indefinite()
                || asked.is_some_and(|it| it.since == write.invoked)
        };
        // Edits make values that a put may have, too.
        let reads = self.key.ops.iter().filter(|it| it.has_read());
        let reads = reads
            .filter(|_| !self.key.losses.is_empty() && self.key.subject.usage != Usage::Edited);
        for read in reads {
            let writes = self.key.ops.iter().filter(|it| it.mutation().is_some());
            let same = Vec::from_iter(writes.filter(|it| it.bytes() == read.bytes()));
            if let [write] = same[..]
                && is_refused(&write)
                // One replica may hold a plain write in doubt, until it is ruled out there.
                && (read.is_at_quorum || write.is_serial() || !was_in_doubt(write))
                && !self.may_return(write, read.returned)
                && !self.was_undone(write, read)
                && !self.was_applied_anew(write, read)
            {
                findings.add(Invariant::RefusalsHold, self, format!("{write}\n{read}"));
            }
        }
    }

    /// Whether a refusal may have been lost by this time, while its write was pending.
    fn may_return(self, write: &OpRecord, by: Tick) -> bool {
        let is_queried = write.outcome.status.is_indefinite();
        let asked = write.asked.as_ref().filter(|_| is_queried);
        let refused = asked.map_or(write.returned, |it| it.returned);
        let losses = self.key.losses.iter();
        let mut losses = losses.filter(|it| it.time.start <= by && write.invoked <= it.time.end);
        losses.any(|it| {
            if it.is_rollback() {
                (write.invoked..refused).contains(&it.fresh)
            } else {
                // Only another proposer can refuse a write that a replica still holds (1.5).
                it.is_undecided && (write.may_be_retried || is_queried)
            }
        })
    }

    /// Whether all disks went back to before a write's answer by this time. A retry is then judged
    /// anew, against an older value.
    pub(super) fn was_rolled_back(self, write: &OpRecord, by: Tick) -> bool {
        let mut rollbacks = self.key.losses.iter().filter(|it| it.is_rollback());
        rollbacks
            .any(|it| it.fresh < write.returned && (write.invoked..by).contains(&it.time.start))
    }

    /// Whether a read shows the version with which a write succeeded when it was sent again, after
    /// a rollback had undone its refusal.
    fn was_applied_anew(self, write: &OpRecord, read: &OpRecord) -> bool {
        write.asked.as_ref().is_some_and(|it| {
            it.is_repeated
                && (it.outcome.status, it.outcome.version) == (Status::Ok, read.outcome.version)
                && self.was_rolled_back(write, it.returned)
        })
    }

    /// Whether a read shows what lost replicas had applied, before the survivors refused a retry.
    fn was_undone(self, write: &OpRecord, read: &OpRecord) -> bool {
        let refused = write
            .asked
            .as_ref()
            .map_or(write.returned, |it| it.returned);
        let mut losses = self.key.losses.iter();
        losses.any(|it| it.has_quorum && read.invoked <= it.time.end && it.time.start <= refused)
    }

    /// Returns whether the key may have become serial during a plain write, or so shortly before it
    /// that some replica did not know. If one replica stored the write and the others a later one,
    /// nobody can tell whether the write was ever visible. So `OUTCOME_UNKNOWN` is right.
    fn met_a_turn(self, write: &OpRecord) -> bool {
        // After a rename, the library itself asks for the outcome of a write in doubt. P4 also
        // needs a write with a higher id.
        let is_overtaken = self.key.ops.iter().any(|it| {
            it.may_have_written() && it.op_id > write.op_id && it.invoked < write.returned
        });
        let has_queried = |it: &OpRecord| {
            is_overtaken && it.outcome.message.contains("query of its outcome ended")
        };
        let may_turn = |it: &OpRecord| {
            it.asked
                .as_ref()
                .is_some_and(|it| it.since < write.returned)
                || (it.is_serial() || has_queried(it)) && it.invoked < write.returned
        };
        let is_over = |returned: Tick, status| {
            let since = returned..write.returned;
            let is_undone = self.key.lost_quorum(&since)
                || self
                    .key
                    .collections
                    .iter()
                    .any(|(at, _)| since.contains(at));
            is_acknowledged(status) && returned + TURN < write.invoked && !is_undone
        };
        // A serial read of a plain key leaves it plain.
        let has_turned = |it: &OpRecord| {
            it.asked
                .as_ref()
                .is_some_and(|it| is_over(it.returned, it.outcome.status))
                || it.is_serial()
                    && it.mutation().is_some()
                    && is_over(it.returned, it.outcome.status)
        };
        !write.is_serial()
            && self.key.ops.iter().any(may_turn)
            && !self.key.ops.iter().any(has_turned)
    }
}
