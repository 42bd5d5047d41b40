//! Proposers against real registers under random schedules. Messages are lost, doubled, delayed and
//! reordered. Clocks differ, attempts overlap, coordinators crash, and records expire.
//!
//! Every history is checked for linearizability. With a rule taken away, the check must fail.

mod counts;
mod history;
mod network;
mod schedule;
mod tests;

use dunlin_protocol::register::{RecordView, View};
use dunlin_protocol::{Action, Ancestor, Content, SplitMix, Stamp};

use crate::effect::Ending;
use crate::judge::{Case, Judgement, Reply};
use crate::lineage::Lineage;

/// A rule that can be taken away from the proposers of a schedule. The numbers are those of
/// docs/protocol.md.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rule {
    /// P2 looks at pending proposals.
    Pendings,
    /// P2 judges `stable`.
    Stable,
    /// P3 finds the operation in the lineage.
    Applied,
    /// P3 finds that the operation never will be applied.
    Never,
    /// P4.
    Reach,
    /// P5: a tried operation fails only by a decision.
    Fence,
    /// P6 inherits the lineage.
    Lineage,
    /// P6: an operation that leaves the lineage raises the reach.
    Dropped,
    /// 1.8: an outcome query decides that the operation never will be applied.
    Mark,
    /// 2.3: it is decided that a record has expired.
    Expiry,
    /// 1.7: the next ballot is used once.
    NextOnce,
    /// 1.7: nothing is answered at the next ballot without an Accept.
    NextUnstable,
    /// 1.3: an Accepted counts only for the ballot that it names.
    AcceptedBallot,
    /// 1.7: replicas promise the next ballot.
    NextPromised,
    /// 2.1: if an Accept is sent, all answers of the round wait for it.
    BatchWaits,
    /// 2.1: each combined operation has its own stamp.
    OwnStamp,
    /// 2.1: the proposer's longer lineage counts only for its own records.
    OwnMemory,
    /// 1.5: a write that needs more than a quorum counts Commits, not Accepts.
    CountsCommits,
    /// T1: a round answers only the losers that arrived before its Accept was sent.
    LoserBeforeAccept,
    /// T2: a loser learns of a later record only when that is chosen.
    LoserAfterChoice,
    /// T2: a loser learns of a later record only if that fails its condition, too.
    LoserStillFails,
    /// F3: nothing is answered from the local replica's record.
    GuessAnswersNothing,
    /// F3: a fast proposal makes its operations tried.
    FastIsTried,
    /// F4: only all deciding replicas choose a fast proposal.
    FastNeedsAll,
    /// F3: no fast round builds on a plain record with an expiry.
    ExpiryNeedsPromises,
    /// 2.1: the lineage has the results of commands.
    Results,
    /// P4: only a lineage that has dropped nothing shows that an id behind a plain write is new.
    WholeLineage,
    /// P4: an operation that may have been plain is not applied behind a plain write.
    MayBePlain,
}

/// Returns what a proposer without the rule sees of the views.
pub(crate) fn bend_views(
    broken: Option<Rule>,
    mut views: Vec<(usize, View)>,
) -> Vec<(usize, View)> {
    if broken == Some(Rule::Pendings) {
        views.iter_mut().for_each(|(_, view)| view.pending = None);
    }
    views
}

/// Returns what a proposer without the rule does instead of `judgement`.
pub(crate) fn bend(broken: Option<Rule>, case: &Case<'_>, judgement: Judgement) -> Judgement {
    let again = |lineage: &Lineage| {
        Case {
            lineage,
            action: case.action,
            current: case.current,
            ..*case
        }
        .judge()
    };
    let without = |never: bool| {
        let mut lineage = case.lineage.clone();
        if lineage
            .find(case.op_id)
            .is_some_and(|stamp| stamp.is_zero() == never)
        {
            lineage.remove(case.op_id);
        }
        lineage
    };
    let is_write = matches!(case.action, Action::Write { .. });
    match (broken, judgement) {
        (Some(Rule::Stable), Judgement::Settle { answer, .. })
            if case.current.content.is_some() =>
        {
            Judgement::Settle {
                answer,
                shortcut: true,
            }
        }
        (Some(Rule::Applied), _) if is_write => again(&without(false)),
        (Some(Rule::Never), _) if is_write => again(&without(true)),
        (Some(Rule::Reach), _) if is_write => again(&case.lineage.clone().with_reach(Stamp::ZERO)),
        (Some(Rule::MayBePlain), _) if is_write => Case {
            plain: crate::Plain::Never,
            ..*case
        }
        .judge(),
        (Some(Rule::Fence), Judgement::Propose { answer, .. })
            if matches!(
                &answer,
                Reply::Fixed(
                    Ending::ConditionFailed { .. } | Ending::NotANumber | Ending::TooLarge
                )
            ) =>
        {
            Judgement::Settle {
                answer,
                shortcut: case.stable,
            }
        }
        (Some(Rule::Mark), Judgement::Propose { answer, .. })
            if *case.action == Action::Outcome =>
        {
            Judgement::Settle {
                answer,
                shortcut: case.stable,
            }
        }
        (Some(Rule::Expiry), Judgement::Propose { draft, answer })
            if draft.op_id.is_zero()
                && draft.content == Content::Tombstone
                && !case.current.head.tombstone =>
        {
            match answer {
                Reply::Record => {
                    let record = RecordView::absent();
                    Judgement::Settle {
                        answer: Reply::Fixed(Ending::Read { record }),
                        shortcut: case.stable,
                    }
                }
                answer => Judgement::Settle {
                    answer,
                    shortcut: case.stable && !case.tried,
                },
            }
        }
        (_, judgement) => judgement,
    }
}

/// Returns the lineage and the reach that a proposal gets without the rule.
pub(crate) fn bend_lineage(
    broken: Option<Rule>,
    lineage: Vec<Ancestor>,
    reach: Stamp,
    unraised: Stamp,
) -> (Vec<Ancestor>, Stamp) {
    match broken {
        Some(Rule::Lineage) => (
            lineage
                .into_iter()
                .filter(|ancestor| ancestor.stamp.is_zero())
                .collect(),
            reach,
        ),
        Some(Rule::Dropped) => (lineage, unraised),
        _ => (lineage, reach),
    }
}

/// What a schedule is generated from. A seed names one schedule for ever.
#[derive(Clone, Debug)]
struct Random(SplitMix);

impl Random {
    fn next(&mut self) -> u64 {
        self.0.draw()
    }

    fn below(&mut self, limit: usize) -> usize {
        (self.next() % limit as u64) as usize
    }

    fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())]
    }
}
