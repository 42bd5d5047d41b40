//! The promises of catch-up: no watermark lies, and replicas become equal without any read.

use std::time::Duration;

use dunlin_protocol::{Level, Status, Tick};

use super::has_rotted;
use super::history::may_be_lost;
use crate::trace::seconds;
use crate::trial::invariant::Invariant;
use crate::trial::run::Run;
use crate::trial::run::claim::Claim;
use crate::trial::run::finished::Finished;

/// In a healthy cluster, `complete` is at most this old. A pending may have to be settled first.
const LEVEL_WITHIN: Duration = Duration::from_secs(14);

/// A replica holds every write that was acknowledged before its watermark, or something newer.
pub(super) fn no_watermark_lies(run: &Run, fail: &mut impl FnMut(String)) {
    let replicas = usize::from(run.scenario.replicas);
    let grace = run.scenario.times().grace;
    // What a minority has confirmed is lost with these replicas.
    let keeps_replicas = run.scenario.changes.is_empty() && !has_rotted(run);
    let mut writes = vec![Vec::new(); run.keys.len()];
    for write in &run.finished {
        let is_done = write.intent.action.is_write() && write.outcome.status == Status::Ok;
        if is_done && !may_be_lost(run, write.invoked, write.returned) {
            writes[write.intent.key].push(write);
        }
    }
    for claim in &run.claims {
        let is_broken = |write: &&&Finished| {
            let level = write.intent.level;
            match level == Level::Serial || level.is_quorum(replicas) {
                true => Some(write.returned) < claim.fresh && !holds(claim, write, grace),
                // It loses to any serial record.
                false if claim.has_ballot || !keeps_replicas => false,
                false => Some(write.returned) < claim.complete && !holds(claim, write, grace),
            }
        };
        if let Some(write) = writes[claim.key].iter().find(is_broken) {
            let (key, version) = (&run.keys[claim.key], write.outcome.version);
            let acknowledged = seconds(write.returned);
            return fail(Invariant::TrueWatermarks.broken(format!(
                "key {key} lacks {version}, which was acknowledged at {acknowledged:.3} s: {claim:?}"
            )));
        }
    }
}

/// Whether a replica holds a write or something newer, which may have been collected.
fn holds(claim: &Claim, write: &Finished, grace: Duration) -> bool {
    let may_be_collected = claim.at.since(write.invoked) + Duration::from_secs(10) > grace;
    claim.stamp >= write.outcome.version || claim.stamp.is_zero() && may_be_collected
}

/// At the end all replicas know that they are level. They are, also for keys that nobody has read.
pub(super) fn replicas_become_equal(run: &Run, fail: &mut impl FnMut(String)) {
    // A damaged replica may be unable to heal.
    if has_rotted(run) {
        return;
    }
    let last_use = run.finished.iter().map(|it| it.returned).max();
    for (number, (key, replicas)) in run.keys.iter().zip(&run.replicas).enumerate() {
        let claims: Vec<&Claim> = run
            .last_claims
            .iter()
            .filter(|it| it.key == number)
            .collect();
        let is_level = |claim: &&Claim| {
            claim
                .complete
                .is_some_and(|it: Tick| claim.at.since(it) <= LEVEL_WITHIN)
        };
        let knows = |(node, _): &(_, _)| claims.iter().any(|it| it.node == *node && is_level(it));
        if !replicas.iter().all(knows) {
            return fail(Invariant::BecomeEqual.broken(format!(
                "key {key}: not all replicas are level in the end: {claims:?}"
            )));
        }
        // An absent key equals one whose tombstone has yet to be dropped.
        let held = |claim: &Claim| claim.lasts.then_some((claim.stamp, claim.has_ballot));
        let is_quiet = claims.iter().all(|claim| claim.complete > last_use);
        if is_quiet && claims.iter().any(|claim| held(claim) != held(claims[0])) {
            return fail(Invariant::BecomeEqual.broken(format!(
                "key {key}: its replicas differ in the end: {claims:?}"
            )));
        }
    }
}
