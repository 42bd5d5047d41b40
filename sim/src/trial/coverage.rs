//! Coverage marks: what a range of seeds has to reach. Some marks are in the code under test, and
//! some are seen only by the simulator.

use std::collections::BTreeSet;

use dunlin_protocol::{Action, Edit, Mark, Mutation, Status};

use super::journal::Journal;
use super::journal::facts::{Facts, KeyFacts};
use super::journal::op_record::OpRecord;
use super::plan::keys::Usage;
use super::plan::troubles::{HOUR_MILLIS, PHASES};
use crate::faults::{Fault, Kind};

pub(super) const NAME_USED_AGAIN: &str = "the name of a dropped keyspace is used again";
pub(super) const DROP_WAITS: &str = "the drop of a keyspace waits for nodes";
pub(super) const REBUILT: &str = "auto-remove rebuilds the replicas of a node that stays down";
pub(super) const PREFIX_DELETED: &str = "a delete by prefix removes several keys";
pub(super) const REBUILT_AGAIN: &str = "auto-remove takes a second node";
pub(super) const REBUILT_IN_REGIONS: &str = "auto-remove takes a node of one of several regions";
pub(super) const SPLIT_BRAIN: &str = "an old home acknowledges a write after its failover";
pub(super) const SECOND_DISASTER: &str = "the region that has taken over is lost too";
pub(super) const REAPPLIED: &str = "a lost transaction is applied";
pub(super) const HELD_BACK: &str = "a lost transaction is held back";
pub(super) const SECOND_PAGE: &str = "a scan goes on after its first page";

/// A mark that the simulator sees: its name, and whether it was reached.
type Sight<A, B> = (&'static str, fn(&A, &B) -> bool);

const OF_OPS: [Sight<KeyFacts, OpRecord>; 10] = [
    ("a plain value that has ended is read", |key, op| {
        let is_its_put =
            |it: &OpRecord| it.ttl().is_some() && it.written() == Some(op.outcome.version);
        op.outcome.status == Status::NotFound && key.ops.iter().any(is_its_put)
    }),
    ("a brief key turns serial", |key, op| {
        key.subject.usage == Usage::Brief && op.is_serial() && op.written().is_some()
    }),
    ("a value of half a megabyte is read", |_, op| {
        op.has_read() && op.bytes().is_some_and(|it| it.len() >= 1 << 19)
    }),
    ("a refused increment is made again", |key, op| {
        let repeats = |it: &OpRecord| {
            it.user == op.user
                && it.invoked > op.returned
                && it.intent == op.intent
                && it.written().is_some()
        };
        matches!(op.mutation(), Some(Mutation::Edit { .. }))
            && !op.may_have_written()
            && key.ops.iter().any(repeats)
    }),
    ("a client asks about an acknowledged write", |_, op| {
        op.asked.is_some() && op.written().is_some()
    }),
    ("a client asks about a refused write", |_, op| {
        op.asked.is_some() && op.outcome.status == Status::PreconditionFailed
    }),
    ("a limit refuses an append", |_, op| {
        let appends = matches!(
            op.mutation(),
            Some(Mutation::Edit {
                edit: Edit::Append { .. },
                ..
            })
        );
        appends && op.outcome.status == Status::PreconditionFailed
    }),
    ("a write with two conditions is applied", |_, op| {
        let Action::Write { conditions, .. } = &op.intent.action else {
            return false;
        };
        conditions.len() == 2 && op.written().is_some()
    }),
    ("a client asks about an old write", |_, op| {
        op.asked
            .as_ref()
            .is_some_and(|it| it.outcome.status == Status::OpExpired)
    }),
    ("an operation is refused for overload", |_, op| {
        op.outcome.status == Status::Overloaded
    }),
];

const OF_FAULTS: [Sight<Journal, Fault>; 4] = [
    ("a clock jumps an hour ahead", |_, fault| {
        matches!(
            fault.kind,
            Kind::Clock {
                millis: HOUR_MILLIS,
                ..
            }
        )
    }),
    (
        "a clock jumps an hour back",
        |_, fault| matches!(fault.kind, Kind::Clock { millis, .. } if millis == -HOUR_MILLIS),
    ),
    ("a node restarts with a wrong clock", |journal, wrong| {
        let Kind::Clock { node, .. } = wrong.kind else {
            return false;
        };
        let restarts = |it: &Fault| {
            it.kind == Kind::Crash { node } && wrong.begins < it.begins && it.ends < wrong.ends
        };
        journal
            .net
            .world()
            .faults()
            .iter()
            .any(|(fault, _)| restarts(fault))
    }),
    (
        "a node that has joined crashes",
        |journal, fault| matches!(fault.kind, Kind::Crash { node } if node > journal.plan.layout.founders),
    ),
];

const OF_RUNS: [Sight<Journal, Facts>; 6] = [
    ("a collected key is written again", |_, facts| {
        facts.keys.iter().any(|key| {
            let is_written = |after| {
                key.ops
                    .iter()
                    .any(|it| it.invoked > after && it.written().is_some())
            };
            key.collections.iter().any(|(at, _)| is_written(*at))
        })
    }),
    ("keys have one replica", |journal, _| {
        journal.plan.fixed_replicas(0) == Some(1)
    }),
    ("keys have five replicas", |journal, _| {
        journal.plan.fixed_replicas(0) == Some(5)
    }),
    ("power goes while writes are not synced", |_, facts| {
        !facts.unsynced.is_empty()
    }),
    ("a majority boots with a wrong time", |_, facts| {
        facts.misled_at.is_some()
    }),
    (
        "a command vouches for writes without their quorum",
        |_, facts| {
            let mut losses = facts.keys.iter().flat_map(|it| &it.losses);
            losses.any(|it| it.has_quorum && it.fresh.0 > 0 && !it.regions.is_empty())
        },
    ),
];

/// Returns the name of the mark for a crash right after another one.
fn crash_after(mark: Mark) -> String {
    format!("a node crashes right after {mark:?}")
}

/// Returns the names of all marks.
pub fn all() -> BTreeSet<String> {
    let names = [
        NAME_USED_AGAIN,
        DROP_WAITS,
        REBUILT,
        REBUILT_AGAIN,
        REBUILT_IN_REGIONS,
        PREFIX_DELETED,
        SECOND_PAGE,
        SPLIT_BRAIN,
        SECOND_DISASTER,
        REAPPLIED,
        HELD_BACK,
    ]
    .into_iter();
    names
        .chain(OF_OPS.map(|it| it.0))
        .chain(OF_FAULTS.map(|it| it.0))
        .chain(OF_RUNS.map(|it| it.0))
        .map(str::to_owned)
        .chain(Mark::ALL.iter().map(|mark| format!("{mark:?}")))
        .chain(PHASES.into_iter().chain([Mark::Proposes]).map(crash_after))
        .collect()
}

/// Returns the names of the marks that a run reached.
pub(super) fn met(journal: &Journal, facts: &Facts) -> BTreeSet<String> {
    let (mut seen, faults) = (journal.marks.take(), journal.net.world().faults());
    for (name, is_seen) in OF_OPS {
        seen.extend(
            facts
                .keys
                .iter()
                .any(|key| key.ops.iter().any(|it| is_seen(key, it)))
                .then_some(name),
        );
    }
    for (name, is_seen) in OF_FAULTS {
        seen.extend(
            faults
                .iter()
                .any(|(it, _)| is_seen(journal, it))
                .then_some(name),
        );
    }
    seen.extend(
        OF_RUNS
            .iter()
            .filter(|(_, is_seen)| is_seen(journal, facts))
            .map(|it| it.0),
    );
    let crashes = faults.iter().filter_map(|(fault, hits)| match fault.kind {
        Kind::CrashAfter { mark } if *hits > 0 => Some(crash_after(mark)),
        _ => None,
    });
    let marks = Mark::take_met().map(|mark| format!("{mark:?}"));
    seen.into_iter()
        .map(str::to_owned)
        .chain(marks)
        .chain(crashes)
        .collect()
}
