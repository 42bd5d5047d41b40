//! An explorer of whole nodes. Real clients increment one key through any coordinator, while
//! messages are slow, answers get lost and nodes crash.
//!
//! It covers what the explorers of `paxos` and `protocol` cannot see: operations in the hands of
//! other nodes, which fail or answer late, and what one node tells the next about earlier attempts.
//! It must also catch rules that are broken on purpose.

mod schedule;

use std::collections::BTreeSet;

use dunlin_protocol::Mark;

use schedule::{run, run_changing};

/// A rule of docs/protocol.md that is broken on purpose, by changing messages between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Break {
    Nothing,
    /// 2.1: `tried` travels along when an operation is handed over.
    TriedTravels,
    /// 2.1: handing an operation over again is a new attempt, and tried.
    AgainIsTried,
    /// 1.2: after another attempt has begun, only the success of an earlier one counts.
    LateRefusals,
}

/// From this seed on, the cluster has the newest version, and so fast rounds.
const UPGRADED: u64 = 1 << 32;

fn seeds(usual: u64) -> u64 {
    let seeds = std::env::var("DUNLIN_NODE_SEEDS").ok();
    seeds.and_then(|seeds| seeds.parse().ok()).unwrap_or(usual)
}

#[test]
#[ignore = "long"]
fn every_schedule_keeps_its_promises() {
    Mark::take_met().for_each(drop);
    for seed in 0..seeds(40) {
        if let Err((why, ledger)) = run(seed, Break::Nothing) {
            panic!("seed {seed}: {why}\n{ledger:#x?}");
        }
    }
    let met: BTreeSet<Mark> = Mark::take_met().collect();
    for mark in [
        Mark::HandedOver,
        Mark::TakenOver,
        Mark::OperationsCombined,
        Mark::OneRoundTrip,
        Mark::AlreadyApplied,
        Mark::DecidedNever,
        Mark::SettlesUndecided,
    ] {
        assert!(met.contains(&mark), "no schedule met {mark:?}");
    }
}

#[test]
#[ignore = "long"]
fn every_schedule_keeps_its_promises_while_replicas_change() {
    Mark::take_met().for_each(drop);
    for seed in 0..seeds(10) {
        if let Err((why, ledger)) = run_changing(seed, 3) {
            panic!("seed {seed}: {why}\n{ledger:#x?}");
        }
    }
    let met: BTreeSet<Mark> = Mark::take_met().collect();
    for mark in [
        Mark::ReplicasChanged,
        Mark::WaitsForTopology,
        Mark::PartitionCopied,
        Mark::SettledForCopy,
    ] {
        assert!(met.contains(&mark), "no schedule met {mark:?}");
    }
}

/// Half of the replicas continue alone when the others are damaged or lost (docs/protocol.md 2.5).
#[test]
#[ignore = "long"]
fn every_schedule_keeps_its_promises_with_an_even_number_of_replicas() {
    Mark::take_met().for_each(drop);
    for seed in 0..seeds(6) {
        if let Err((why, ledger)) = run_changing(seed, [2, 2, 4][seed as usize % 3]) {
            panic!("seed {seed}: {why}\n{ledger:#x?}");
        }
    }
    assert!(Mark::take_met().any(|mark| mark == Mark::ReplicaRenewed));
}

#[test]
#[ignore = "long"]
fn every_schedule_keeps_its_promises_with_fast_rounds() {
    let was_met = Mark::watch(|| {
        for seed in UPGRADED..UPGRADED + seeds(20) {
            let ended = match seed % 10 {
                replicas @ 2..=4 => run_changing(seed, replicas as u8),
                _ => run(seed, Break::Nothing),
            };
            if let Err((why, ledger)) = ended {
                panic!("seed {seed}: {why}\n{ledger:#x?}");
            }
        }
    });
    assert!(was_met(Mark::FastChosen) && was_met(Mark::FastFallsBack));
}

/// Without this test, the first one could pass because it looks at nothing. To save time, the
/// search begins a little before the first seed that shows the damage.
#[test]
#[ignore = "long"]
fn broken_rules_are_caught() {
    for (broken, from) in [
        (Break::TriedTravels, 105),
        (Break::AgainIsTried, 470),
        (Break::LateRefusals, 227),
    ] {
        let until = from + seeds(40);
        let caught = (from..until).find(|seed| run(*seed, broken).is_err());
        println!("{broken:?}: caught by seed {caught:?}");
        assert!(caught.is_some(), "{broken:?} was not caught");
    }
}
