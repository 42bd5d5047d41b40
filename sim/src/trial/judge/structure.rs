//! The checks that need no history: successive quorums intersect, and a lock has one holder.

use std::collections::BTreeSet;

use dunlin_protocol::{NodeId, Replicas, Times};

use super::{Case, Findings};
use crate::trace::seconds;
use crate::trial::invariant::Invariant;

/// Returns a quorum of `before` that a quorum of `after` can avoid.
fn avoided(before: &Replicas, after: &Replicas) -> Option<BTreeSet<NodeId>> {
    let nodes = Vec::from_iter(before.nodes());
    let is_in = |set: u32, node| {
        nodes
            .iter()
            .position(|it| *it == node)
            .is_some_and(|at| set >> at & 1 == 1)
    };
    let set = (0..1 << nodes.len()).find(|set| {
        before.has_quorum(|it| is_in(*set, it)) && after.has_quorum(|it| !is_in(*set, it))
    })?;
    Some(before.nodes().filter(|it| is_in(set, *it)).collect())
}

impl Case<'_> {
    /// Few schedules turn quorums that miss each other into a lost write, so all are enumerated.
    pub(super) fn check_quorums(self, findings: &mut Findings) {
        for change in self
            .key
            .moves
            .iter()
            .filter(|it| !self.key.lost_quorum(&(it.at..it.at)))
        {
            if let Some([before, after]) = &change.step
                && before.old != after.old
                && let Some(quorum) = avoided(before, after)
            {
                let how = format!(
                    "at {:.3} s, {quorum:?} of {before:?}\nis missed by {after:?}",
                    seconds(change.at)
                );
                findings.add(Invariant::QuorumsMeet, self, how);
            }
        }
    }

    pub(super) fn check_grants(self, findings: &mut Findings) {
        let (facts, grants) = (self.facts, &self.key.grants);
        for grant in grants {
            // A lease allows for clocks that are off by `max_clock_skew`.
            let has_jumped = facts.misled_at.is_some_and(|at| at <= grant.at)
                || facts.lead + facts.lag > Times::default().max_clock_skew;
            let earlier = grants
                .iter()
                .rfind(|it| it.at < grant.asked && it.token >= grant.token);
            let conflict = grant
                .rival
                .filter(|_| !has_jumped)
                .or(earlier.map(|it| it.asked));
            if conflict.is_some_and(|since| !self.key.lost_quorum(&(since..grant.at))) {
                findings.add(
                    Invariant::LocksExclude,
                    self,
                    format!("{earlier:?}\n{grant:?}"),
                );
            }
        }
    }
}
