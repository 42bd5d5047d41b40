//! An explorer of the rules for one key. Replicas run the real
//! [`Register`](dunlin_protocol::register::Register), and coordinators run the machines of a node
//! (`dunlin-quorum`, `dunlin-paxos`).
//!
//! Random schedules lose, duplicate, delay and reorder messages. They crash coordinators, retry,
//! repair, collect, and set clocks wrong. Every history must have a legal order (docs/protocol.md
//! 1.11). The explorer must also catch rules that are broken on purpose, or it would prove nothing.
//!
//! A failure prints its trace and the command that repeats it, with `DUNLIN_EXPLORE_SEED=n` and
//! `DUNLIN_EXPLORE_SEEDS=1`. More seeds explore further.

mod bend;
mod clock;
mod collector;
mod coordinator;
mod decisions;
mod fast_histories;
mod linearizability;
mod partition;
mod replica;
mod rng;
mod scenario;
mod schedule;
mod world;

use dunlin_protocol::{Canary, Mark};

use linearizability::{Entry, Status};
use scenario::{Mode, Roles};
use schedule::{run, run_with};

/// A rule that is broken on purpose.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Break {
    /// No rule is broken.
    Nothing,
    /// A replica restarts without its promise.
    ForgetPromise,
    /// 1.3: Accept does not look at the promise.
    AcceptBelowPromise,
    /// 1.3: Write does not look whether the key is serial.
    WriteOnSerialKey,
    /// 1.3: Commit replaces a newer record.
    CommitBackwards,
    /// 1.5 P2 and 1.6: coordinators ignore pending proposals.
    IgnorePendings,
    /// 1.5 P2: every record counts as stable.
    CallAllStable,
    /// 1.5 P3: proposers do not look into the lineage.
    SkipLineage,
    /// 1.5 P4: proposers do not look at the reach.
    SkipReach,
    /// 1.6: reads do not write back.
    NoWriteBack,
    /// 1.6: higher stamps count for a write-back.
    CountHigherStamps,
    /// 1.5 P5 and 1.8: a tried operation fails without a decision.
    FailUndecided,
    /// 1.3: Install puts a tombstone over a later plain record.
    InstallTombstone,
    /// 1.10: a quorum is enough to begin a drop.
    SurveyQuorum,
    /// 1.10: Drop ignores the age.
    DropYoung,
    /// 2.10: some coordinators count the votes of followers.
    CountFollowers,
    /// 2.10: while the home moves, some coordinators count only the old one, and some the new one.
    CountOneHome,
    /// F1: Fast does not look at the promise.
    FastBelowPromise,
    /// F1: a replica that declines a fast proposal promises nothing.
    FastWithoutPromise,
    /// F1: Fast does not compare the base.
    FastOnAnyBase,
    /// F1: Fast replaces a pending proposal.
    FastOverPending,
    /// F2: coordinators treat a fast pending proposal like any other.
    FastIsAlwaysEntry,
    /// F2: reads leave all fast pending proposals out.
    ReadIgnoresFast,
}

/// Seeds with this bit mix fast and classic rounds.
const FAST: u64 = 1 << 32;
/// In seeds with this bit, transactions claim and release keys.
const CLAIMS: u64 = 1 << 39;

const MODES: [Mode; 7] = [
    Mode::Serial,
    Mode::OneWriter,
    Mode::TwoWriters,
    Mode::Plain,
    Mode::Retry,
    Mode::Collect,
    Mode::Mix,
];

/// How many seeds of each mode CI runs. This takes a few seconds.
const SEEDS: u64 = 1500;

/// The number of seeds within which each broken rule must be caught. The rarest needs about 4,000.
const SEEDS_UNTIL_CAUGHT: u64 = 20_000;

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is no number: {text}")),
    )
}

#[test]
#[ignore = "long"]
fn every_history_has_a_legal_order() {
    let first = variable("DUNLIN_EXPLORE_SEED").unwrap_or(1);
    let count = variable("DUNLIN_EXPLORE_SEEDS").unwrap_or(SEEDS);
    for mode in MODES {
        let (mut answered, mut asked, mut collected) = (0usize, 0usize, 0u64);
        for seed in first..first + count {
            let outcome = run(seed, mode, Break::Nothing, false);
            if !outcome.is_legal {
                report(seed, mode, Roles::Equal);
            }
            answered += outcome
                .history
                .iter()
                .filter(|e| matches!(e.status, Status::Done(_)))
                .count();
            asked += outcome.history.len();
            collected += u64::from(outcome.collected);
        }
        // Schedules in which little succeeds would prove nothing. Most collections are refused,
        // because the key has not aged or has a value.
        if count >= 100 {
            assert!(
                answered * 5 > asked * 2,
                "{mode:?}: {answered} of {asked} operations were answered"
            );
            assert!(
                mode != Mode::Collect || collected * 50 > count,
                "{collected} collections"
            );
        }
    }
}

#[test]
fn every_history_with_followers_has_a_legal_order() {
    let first = variable("DUNLIN_EXPLORE_SEED").unwrap_or(1);
    let count = variable("DUNLIN_EXPLORE_SEEDS").unwrap_or(SEEDS / 15);
    for roles in [Roles::Home, Roles::HomeOfOne, Roles::MovingHome] {
        let (mut answered, mut asked) = (0, 0);
        for (seed, mode) in (first..first + count).flat_map(|seed| MODES.map(|it| (seed, it))) {
            let outcome = run_with(seed, mode, roles, Break::Nothing, false);
            if !outcome.is_legal {
                report(seed, mode, roles);
            }
            let is_done = |entry: &&Entry| matches!(entry.status, Status::Done(_));
            answered += outcome.history.iter().filter(is_done).count();
            asked += outcome.history.len();
        }
        assert!(
            count < 100 || answered * 3 > asked,
            "{roles:?}: {answered} of {asked} operations were answered"
        );
    }
}

#[test]
fn broken_rules_of_followers_are_caught() {
    for (broken, roles) in [
        (Break::CountFollowers, Roles::Home),
        (Break::CountOneHome, Roles::MovingHome),
    ] {
        let is_caught = |seed: &u64| !run_with(*seed, Mode::Serial, roles, broken, false).is_legal;
        let caught = (1..=SEEDS_UNTIL_CAUGHT).find(is_caught);
        println!("{broken:?}: caught by seed {caught:?}");
        assert!(caught.is_some(), "{broken:?} was not caught");
    }
}

#[test]
fn every_history_with_fast_rounds_has_a_legal_order() {
    let first = variable("DUNLIN_EXPLORE_SEED").unwrap_or(1) | FAST;
    let count = variable("DUNLIN_EXPLORE_SEEDS").unwrap_or(SEEDS / 3);
    let was_met = Mark::watch(|| {
        for (seed, mode) in (first..first + count).flat_map(|seed| MODES.map(|it| (seed, it))) {
            let roles = match seed % 8 {
                0 => Roles::Home,
                1 => Roles::HomeOfOne,
                _ => Roles::Equal,
            };
            if !run_with(seed, mode, roles, Break::Nothing, false).is_legal {
                report(seed, mode, roles);
            }
        }
    });
    for mark in [
        Mark::FastChosen,
        Mark::FastFallsBack,
        Mark::FastIsVoid,
        Mark::ReadConfirmsFast,
    ] {
        assert!(count < 100 || was_met(mark), "{mark:?}");
    }
}

#[test]
fn broken_rules_of_fast_rounds_are_caught() {
    for (broken, mode) in [
        (Break::FastBelowPromise, Mode::Serial),
        (Break::FastWithoutPromise, Mode::Serial),
        (Break::FastOnAnyBase, Mode::OneWriter),
        (Break::FastOverPending, Mode::Serial),
        (Break::FastIsAlwaysEntry, Mode::OneWriter),
        (Break::ReadIgnoresFast, Mode::Serial),
    ] {
        let caught =
            (1..=SEEDS_UNTIL_CAUGHT).find(|seed| !run(seed | FAST, mode, broken, false).is_legal);
        println!("{broken:?}: caught by seed {caught:?}");
        assert!(caught.is_some(), "{broken:?} was not caught");
    }
}

#[test]
fn every_history_with_claims_has_a_legal_order() {
    let first = variable("DUNLIN_EXPLORE_SEED").unwrap_or(1) | CLAIMS;
    let count = variable("DUNLIN_EXPLORE_SEEDS").unwrap_or(SEEDS / 5);
    for (seed, mode) in (first..first + count).flat_map(|seed| MODES.map(|it| (seed, it))) {
        let roles = match seed % 9 {
            0 => Roles::Home,
            1 => Roles::MovingHome,
            _ => Roles::Equal,
        };
        let seed = seed | (seed % 2 * FAST);
        if !run_with(seed, mode, roles, Break::Nothing, false).is_legal {
            report(seed, mode, roles);
        }
    }
}

#[test]
fn broken_rules_of_claims_are_caught() {
    for canary in [Canary::ClaimedTombstoneIsFree, Canary::ReadIgnoresClaim] {
        Canary::plant(Some(canary));
        let is_caught =
            |seed: &u64| !run(seed | CLAIMS, Mode::Collect, Break::Nothing, false).is_legal;
        let caught = (1..=SEEDS_UNTIL_CAUGHT).find(is_caught);
        Canary::plant(None);
        println!("{canary:?}: caught by seed {caught:?}");
        assert_eq!(caught.is_some(), Canary::ARE_BUILT, "{canary:?}");
    }
}

fn report(seed: u64, mode: Mode, roles: Roles) -> ! {
    let outcome = run_with(seed, mode, roles, Break::Nothing, true);
    for line in &outcome.trace {
        println!("{line}");
    }
    for (i, entry) in outcome.history.iter().enumerate() {
        println!("op{i} {entry:?}");
    }
    panic!(
        "{mode:?}, {roles:?}, seed {seed}: the history has no legal order. Repeat it with\n    \
         DUNLIN_EXPLORE_SEED={seed} DUNLIN_EXPLORE_SEEDS=1 cargo test -p dunlin-protocol --test protocol explorer -- --include-ignored"
    );
}

#[test]
fn the_same_seed_gives_the_same_schedule() {
    for mode in MODES {
        assert_eq!(
            run(7, mode, Break::Nothing, true).trace,
            run(7, mode, Break::Nothing, true).trace
        );
    }
}

/// Without this test, the one above could pass because it looks at nothing.
#[test]
fn broken_rules_are_caught() {
    for (broken, mode) in [
        (Break::ForgetPromise, Mode::Serial),
        (Break::AcceptBelowPromise, Mode::Serial),
        (Break::WriteOnSerialKey, Mode::OneWriter),
        (Break::CommitBackwards, Mode::OneWriter),
        (Break::IgnorePendings, Mode::Serial),
        (Break::CallAllStable, Mode::Serial),
        (Break::SkipLineage, Mode::Retry),
        (Break::SkipReach, Mode::Retry),
        (Break::NoWriteBack, Mode::Plain),
        (Break::CountHigherStamps, Mode::Plain),
        (Break::FailUndecided, Mode::Retry),
        (Break::SurveyQuorum, Mode::Collect),
        (Break::DropYoung, Mode::Collect),
        (Break::InstallTombstone, Mode::Collect),
    ] {
        let caught =
            (1..=SEEDS_UNTIL_CAUGHT).find(|seed| !run(*seed, mode, broken, false).is_legal);
        println!("{broken:?}: caught by seed {caught:?} of {mode:?}");
        assert!(
            caught.is_some(),
            "{broken:?} was not caught by {SEEDS_UNTIL_CAUGHT} seeds of {mode:?}"
        );
    }
}
