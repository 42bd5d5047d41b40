//! `Verdict`: whether the cluster kept its promises in a run, and whether the run tested anything.

mod counts;
pub(super) mod history;
mod replicas;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_protocol::{Action, Level, Status, Tick};

use super::coverage;
use super::run::Run;
use super::run::finished::Finished;
use super::user::{is_decided, is_told};
use crate::checker;
use crate::faults::{Fault, Kind};
use crate::machine::clock::EPOCH;
use crate::machine::replicas::Holding;
use crate::trace::seconds;

pub use counts::Counts;
use counts::{count, is_acknowledged, is_cas};
use history::{history_of, may_be_lost};

/// Minimum number of operations in a run.
const FEWEST_OPERATIONS: usize = 300;
/// Minimum number of faults that must hit something in a run.
const FEWEST_HITS: usize = 5;

/// A promise that was broken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// What was promised and what happened.
    pub what: String,
    /// The history of the key, if the promise is about a single one.
    pub history: Option<String>,
}

/// The judgement on one run.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// The run's seed.
    pub seed: u64,
    /// All broken promises. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// Numbers of operations and other events.
    pub counts: Counts,
    /// Hash over all events. It is the same for every run of the seed.
    pub trace_hash: u64,
    /// Number of events.
    pub events: u64,
    /// The features of the scenario.
    pub manner: String,
    /// The coverage marks that the run reached.
    pub met: BTreeSet<String>,
    /// Each fault with the number of messages and operations that it hit.
    pub faults: Vec<String>,
    /// The page with the timeline, if a promise was broken.
    pub page: Option<PathBuf>,
}

impl Verdict {
    /// Returns whether no promise was broken.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// Returns the judgement on a run that did not come to its end.
    pub(crate) fn broken(seed: u64, why: String) -> Self {
        let violation = Violation {
            what: why,
            history: None,
        };
        Self {
            seed,
            violations: vec![violation],
            counts: Counts::default(),
            trace_hash: 0,
            events: 0,
            manner: "broken off".to_owned(),
            met: BTreeSet::new(),
            faults: Vec::new(),
            page: None,
        }
    }

    pub(crate) fn of(seed: u64, run: &Run) -> Self {
        let mut counts = count(run);
        let mut violations = Vec::new();
        let mut fail = |what: String| {
            violations.push(Violation {
                what,
                history: None,
            })
        };
        run.mishaps.iter().cloned().for_each(&mut fail);
        run.tenancy.check().unwrap_or_else(&mut fail);
        promised_success(run, &mut fail);
        convergence(run, &mut fail);
        replicas::no_watermark_lies(run, &mut fail);
        replicas::replicas_become_equal(run, &mut fail);
        liveliness(run, &counts, &mut fail);
        let history = history_of(run);
        let names: Vec<String> = run.keys.iter().map(|key| key.to_string()).collect();
        let checked = checker::check(&history);
        if let Err(broken) = &checked {
            let key = &names[broken.key as usize];
            let what = format!("key {key}: {} ({:?})", broken.claim.broken(), broken.claim);
            violations.push(Violation {
                what,
                history: Some(broken.to_string()),
            });
        }
        counts.undecided = checked.map_or(0, |checked| checked.undecided.len() as u64);
        let faults = run
            .faults
            .iter()
            .map(|(fault, hits)| format!("{fault}, {hits} hits"))
            .collect();
        let (trace_hash, events) = (run.trace.hash(), run.trace.events());
        let manner = run.scenario.to_string();
        Self {
            seed,
            violations,
            counts,
            trace_hash,
            events,
            manner,
            met: coverage::met(run),
            faults,
            page: None,
        }
    }
}

fn has_rotted(run: &Run) -> bool {
    has_rot(&run.faults)
}

/// Whether one of these faults, which come with their hits, has flipped a bit.
pub(super) fn has_rot(faults: &[(Fault, u64)]) -> bool {
    faults
        .iter()
        .any(|(fault, hits)| matches!(fault.kind, Kind::Rot { .. }) && *hits > 0)
}

/// In a healthy cluster, every operation succeeds.
fn promised_success(run: &Run, fail: &mut impl FnMut(String)) {
    if run.unfinished > 0 {
        fail(format!(
            "{} operations never came to an end",
            run.unfinished
        ));
    }
    // If the scenario has low limits, overload is no failure. It may also leave the outcome of an
    // operation unknown.
    let is_excused = |status| {
        let of_overload = matches!(
            status,
            Status::Overloaded | Status::Timeout | Status::ReadTimeout | Status::OutcomeUnknown
        );
        run.scenario.is_tight && of_overload
    };
    for finished in run.finished.iter().filter(|f| f.must_succeed) {
        let status = finished.outcome.status;
        // A suspect replica does not answer. That is no failure if the operation needs all
        // replicas, or if another one was overloaded.
        let needs_all = finished.intent.level == Level::All || run.scenario.is_tight;
        let is_lost_to_rot = has_rotted(run) && status == Status::Suspect && needs_all;
        if is_excused(status)
            || is_lost_to_rot
            || status == Status::OutcomeUnknown && met_a_turn(run, finished)
        {
            continue;
        }
        // An earlier attempt found the condition false, and its answer was lost. The library can
        // ask again only under a new id, and may not replace one that the client chose.
        // A proposer makes such an attempt by itself if overloaded replicas fail its round.
        let is_retried = finished.attempts > 1 || run.scenario.is_tight;
        let was_refused = is_retried && !finished.op_id.is_zero();
        if !is_acknowledged(status) || status == Status::NotApplied && !was_refused {
            let action = &finished.intent.action;
            let (at, message) = (seconds(finished.invoked), &finished.outcome.message);
            fail(format!(
                "{status} in a healthy cluster, at {at:.3} s, to {action:?}: {message}"
            ));
        }
    }
    for finished in &run.finished {
        let Some(asked) = &finished.asked else {
            continue;
        };
        let (status, at, message) = (
            asked.outcome.status,
            seconds(asked.since),
            &asked.outcome.message,
        );
        // A crowd asks until it is told.
        let must_be_told = asked.must_succeed || run.scenario.is_crowded();
        // The id came from a node whose clock was far ahead, and its time has not come yet. The
        // deadline may cut the last of the refused attempts short.
        let is_early = matches!(status, Status::ClockSkew | Status::ReadTimeout)
            && finished.op_id.wall() > EPOCH + asked.returned.since(Tick(0));
        if must_be_told && !is_told(status) && !is_excused(status) && !is_early {
            fail(format!(
                "{status} in a healthy cluster, at {at:.3} s, to an outcome query: {message}"
            ));
        }
        let is_lost = may_be_lost(run, finished.invoked, finished.returned);
        let told = finished.outcome.status;
        if status == Status::NotApplied && told == Status::Ok && !is_lost {
            fail(format!(
                "at {at:.3} s operation {} is reported as not applied, but was acknowledged",
                finished.op_id
            ));
        }
        if status == Status::Ok && told != Status::Ok && is_decided(told) {
            fail(format!(
                "at {at:.3} s operation {} is reported as applied, but was refused with {told}",
                finished.op_id
            ));
        }
    }
    for scanned in run.scanned.iter().filter(|scanned| scanned.must_succeed) {
        if let Err(refusal) = &scanned.ending
            && !is_excused(refusal.status)
        {
            let (at, status, message) =
                (seconds(scanned.invoked), refusal.status, &refusal.message);
            fail(format!(
                "{status} in a healthy cluster, at {at:.3} s, to a scan: {message}"
            ));
        }
    }
}

/// How long it may take until all replicas know that a key is serial, in a healthy cluster.
const TURN: Duration = Duration::from_secs(1);

/// Returns whether the key may have become serial during a plain write, or so shortly before it
/// that some replica did not know. If one replica stored the write and the others a later one,
/// nobody can tell whether the write was ever visible. So `OUTCOME_UNKNOWN` is the right answer.
fn met_a_turn(run: &Run, write: &Finished) -> bool {
    let is_serial = |f: &Finished| is_cas(f) || f.intent.level == Level::Serial;
    let may_turn = |f: &Finished| {
        let asks = f
            .asked
            .as_ref()
            .is_some_and(|asked| asked.since < write.returned);
        asks || is_serial(f) && f.invoked < write.returned
    };
    // A serial read of a plain key leaves it plain.
    let has_turned = |f: &Finished| {
        let is_over =
            |returned: Tick, status| is_acknowledged(status) && returned + TURN < write.invoked;
        let asks = f
            .asked
            .as_ref()
            .is_some_and(|asked| is_over(asked.returned, asked.outcome.status));
        asks || is_serial(f) && f.intent.action.is_write() && is_over(f.returned, f.outcome.status)
    };
    let of_key = || {
        run.finished
            .iter()
            .filter(|f| f.intent.key == write.intent.key)
    };
    !is_serial(write) && of_key().any(may_turn) && !of_key().any(has_turned)
}

/// After the last write, a majority of the replicas holds what was read last. Not all of them need
/// to: what a majority has accepted may not have been committed anywhere, and repair sends only
/// committed records.
fn convergence(run: &Run, fail: &mut impl FnMut(String)) {
    let audit = run.scenario.calendar.audit();
    for (number, (key, replicas)) in run.keys.iter().zip(&run.replicas).enumerate() {
        // If a replica never answers, a client that writes at level `all` may still be busy during
        // the audit.
        let is_late = |f: &Finished| f.intent.key == number && f.returned >= audit;
        if has_rotted(run)
            && run
                .finished
                .iter()
                .any(|f| is_late(f) && matches!(f.intent.action, Action::Write { .. }))
        {
            continue;
        }
        let is_look = |f: &&Finished| {
            f.must_succeed
                && f.intent.key == number
                && f.invoked >= audit
                && is_acknowledged(f.outcome.status)
        };
        // Only a sample of the brief keys is read during the audit.
        let Some(last) = run
            .finished
            .iter()
            .filter(is_look)
            .max_by_key(|f| f.returned)
        else {
            continue;
        };
        let version = last.outcome.version;
        // The client library returns no version for a missing value.
        let is_absent = last.outcome.status == Status::NotFound && version.is_zero();
        let agreed = |held: &Holding| {
            let content = |held: &Holding| (held.version, held.deleted, held.expires);
            replicas
                .iter()
                .filter(|(_, other)| content(other) == content(held))
                .count()
        };
        let holders = match is_absent {
            true => replicas
                .iter()
                .filter(|(_, held)| held.deleted || held.expires || held.version.is_zero())
                .map(|(_, held)| agreed(held))
                .max(),
            false => Some(
                replicas
                    .iter()
                    .filter(|(_, held)| held.version == version)
                    .count(),
            ),
        };
        // After this look, a scan may have found a write in doubt at one replica and brought it to
        // the others.
        let is_made_by = |held: &Holding, f: &Finished| {
            f.op_id == held.version || !f.op_id.is_zero() && f.op_id == held.op_id
        };
        let is_in_doubt = |held: &Holding| {
            run.finished.iter().any(|f| {
                f.intent.key == number && is_made_by(held, f) && f.settled().is_indefinite()
            })
        };
        let surfaced = replicas.iter().filter(|(_, held)| is_in_doubt(held));
        let surfaced = surfaced.map(|(_, held)| agreed(held)).max();
        let holders = holders.max(surfaced).unwrap_or(0);
        if holders <= replicas.len() / 2 {
            fail(format!(
                "key {key}: in the end {version:?} is read, and its replicas hold {replicas:?}"
            ));
        }
    }
}

/// A simulation that tests nothing is a defect.
fn liveliness(run: &Run, counts: &Counts, fail: &mut impl FnMut(String)) {
    let Counts {
        operations,
        acknowledged,
        cas_won,
        ..
    } = *counts;
    if (operations as usize) < FEWEST_OPERATIONS {
        fail(format!("only {operations} operations were made"));
    }
    if acknowledged * 2 < operations {
        fail(format!(
            "only {acknowledged} of {operations} operations were acknowledged"
        ));
    }
    let cas = run.finished.iter().filter(|f| is_cas(f)).count() as u64;
    if cas_won * 10 < cas {
        fail(format!(
            "only {cas_won} of {cas} conditional operations were applied"
        ));
    }
    if (counts.faults as usize) < FEWEST_HITS {
        fail(format!("only {} faults hit traffic", counts.faults));
    }
}
