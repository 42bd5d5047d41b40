//! Coverage marks: what a range of seeds has to reach. Some marks are in the code under test, and
//! some are seen only by the simulator.

use std::collections::BTreeSet;

use dunlin_protocol::{Action, Edit, Mark, Mutation, Status};

use super::operator::PHASES;
use super::run::Run;
use super::run::finished::Finished;
use super::scenario::NODES;
use super::scenario::absence::HOUR_MILLIS;
use super::scenario::calendar::GRACE;
use crate::faults::{Fault, Kind};

/// A mark that the simulator sees: its name, and whether a run reached it.
type Sight = (&'static str, fn(&Run) -> bool);

const SIGHTS: [Sight; 23] = [
    ("the name of a dropped keyspace is used again", |run| {
        run.tenancy.uses_a_name_again()
    }),
    ("the drop of a keyspace waits for nodes", |run| {
        run.tenancy.waits > 0
    }),
    ("a plain value that has ended is read", reads_ended_value),
    ("a brief key turns serial", |run| {
        let brief = |f: &Finished| !run.scenario.lasting().contains(&f.intent.key);
        run.finished
            .iter()
            .any(|f| brief(f) && f.intent.action.is_conditional() && f.outcome.status == Status::Ok)
    }),
    ("a value of half a megabyte is read", |run| {
        let len = |f: &Finished| {
            f.outcome
                .content
                .as_ref()
                .and_then(|c| c.bytes())
                .map_or(0, |bytes| bytes.len())
        };
        run.finished.iter().any(|f| len(f) >= 1 << 19)
    }),
    ("a scan goes on after its first page", |run| {
        run.scanned
            .iter()
            .any(|s| s.ending.as_ref().is_ok_and(|page| page.from.is_some()))
    }),
    ("a refused increment is made again", increments_again),
    ("a client asks about an acknowledged write", |run| {
        run.finished
            .iter()
            .any(|f| f.asked.is_some() && f.outcome.status == Status::Ok)
    }),
    ("a client asks about a refused write", |run| {
        run.finished
            .iter()
            .any(|f| f.asked.is_some() && f.outcome.status == Status::PreconditionFailed)
    }),
    ("a limit refuses an append", |run| {
        let appends = |f: &Finished| {
            matches!(
                f.intent.action,
                Action::Write {
                    mutation: Mutation::Edit {
                        edit: Edit::Append { .. },
                        ..
                    },
                    ..
                }
            )
        };
        run.finished
            .iter()
            .any(|f| appends(f) && f.outcome.status == Status::PreconditionFailed)
    }),
    ("a write with two conditions is applied", |run| {
        let has_two = |f: &Finished| matches!(&f.intent.action, Action::Write { conditions, .. } if conditions.len() == 2);
        run.finished
            .iter()
            .any(|f| has_two(f) && f.outcome.status == Status::Ok)
    }),
    ("a client asks about an old write", |run| {
        run.finished.iter().any(|f| {
            f.asked
                .as_ref()
                .is_some_and(|a| a.outcome.status == Status::OpExpired)
        })
    }),
    ("the cluster rests for longer than grace", |run| {
        run.scenario
            .calendar
            .rests()
            .iter()
            .any(|rest| rest.length > GRACE)
    }),
    ("keys are collected in a run with a long absence", |run| {
        run.scenario.absence.is_some() && run.marks.contains(&Mark::KeyCollected)
    }),
    ("a clock jumps an hour ahead", |run| jumps(run, HOUR_MILLIS)),
    ("a clock jumps an hour back", |run| jumps(run, -HOUR_MILLIS)),
    ("members change while the cluster is upgraded", |run| {
        run.scenario.is_upgraded && !run.scenario.changes.is_empty()
    }),
    ("keys have one replica", |run| run.scenario.replicas == 1),
    ("keys have five replicas", |run| run.scenario.replicas == 5),
    ("power goes while writes are not synced", |run| {
        run.scenario.sync_interval.is_some() && !run.power_losses.is_empty()
    }),
    ("a node restarts with a wrong clock", |run| {
        let restarts = |wrong: &Fault, at| {
            let mut faults = run.faults.iter();
            faults.any(|(fault, _)| {
                matches!(fault.kind, Kind::Crash { node } if node == at)
                    && wrong.begins < fault.begins
                    && fault.ends < wrong.ends
            })
        };
        run.faults.iter().any(|(fault, hits)| {
            *hits > 0 && matches!(fault.kind, Kind::Clock { node, .. } if restarts(fault, node))
        })
    }),
    ("a node that has joined crashes", |run| {
        let is_new = |fault: &Fault| matches!(fault.kind, Kind::Crash { node } if node > NODES);
        run.faults.iter().any(|(f, hits)| *hits > 0 && is_new(f))
    }),
    ("an operation is refused for overload", |run| {
        run.finished
            .iter()
            .any(|f| f.outcome.status == Status::Overloaded)
    }),
];

fn jumps(run: &Run, by: i64) -> bool {
    let is_jump = |fault: &Fault| matches!(fault.kind, Kind::Clock { millis, .. } if millis == by);
    run.faults.iter().any(|(f, hits)| *hits > 0 && is_jump(f))
}

fn reads_ended_value(run: &Run) -> bool {
    let ends = |f: &&Finished| {
        matches!(
            f.intent.action,
            Action::Write {
                mutation: Mutation::Put {
                    ttl_millis: 1..,
                    ..
                },
                ..
            }
        )
    };
    let ending: BTreeSet<_> = run.finished.iter().filter(ends).map(|f| f.op_id).collect();
    run.finished
        .iter()
        .any(|f| f.outcome.status == Status::NotFound && ending.contains(&f.outcome.version))
}

fn increments_again(run: &Run) -> bool {
    let is_increment = |f: &&Finished| {
        matches!(
            &f.intent.action,
            Action::Write {
                mutation: Mutation::Edit { .. },
                ..
            }
        )
    };
    let refused =
        |f: &&Finished| !f.outcome.status.is_indefinite() && f.outcome.status != Status::Ok;
    run.finished
        .iter()
        .filter(is_increment)
        .filter(refused)
        .any(|first| {
            run.finished.iter().any(|f| {
                f.client == first.client
                    && f.invoked >= first.returned
                    && f.intent == first.intent
                    && f.settled() == Status::Ok
            })
        })
}

/// Returns the name of the mark for a crash right after another one.
fn crash_after(mark: Mark) -> String {
    format!("a node crashes right after {mark:?}")
}

/// Returns the names of all marks.
pub fn all() -> BTreeSet<String> {
    SIGHTS
        .iter()
        .map(|(name, _)| (*name).to_owned())
        .chain(Mark::ALL.iter().map(|mark| format!("{mark:?}")))
        .chain(PHASES.into_iter().chain([Mark::Proposes]).map(crash_after))
        .collect()
}

/// Returns the names of the marks that a run reached.
pub(crate) fn met(run: &Run) -> BTreeSet<String> {
    let seen = SIGHTS
        .iter()
        .filter(|(_, is_seen)| is_seen(run))
        .map(|(name, _)| (*name).to_owned());
    let crashes = run.faults.iter().filter_map(|(f, hits)| match f.kind {
        Kind::CrashAfter { mark } if *hits > 0 => Some(crash_after(mark)),
        _ => None,
    });
    seen.chain(run.marks.iter().map(|mark| format!("{mark:?}")))
        .chain(crashes)
        .collect()
}
