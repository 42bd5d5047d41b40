//! Many schedules, with all rules and with one taken away.

use dunlin_protocol::Mark;

use super::Rule;
use super::counts::Counts;
use super::schedule::{CONTESTS, FAST, FUTURE, RENEWALS, SLOW, run};

fn seeds(default: u64) -> u64 {
    std::env::var("DUNLIN_PAXOS_SEEDS")
        .ok()
        .and_then(|seeds| seeds.parse().ok())
        .unwrap_or(default)
}

#[test]
#[ignore = "long"]
fn every_schedule_is_linearizable() {
    let mut counts = Counts::default();
    for seed in 0..seeds(5000) {
        match run(seed, None) {
            Some(of_seed) => counts.add(of_seed),
            None => panic!("seed {seed}: no legal order"),
        }
    }
    println!("{counts:?}");
    let Counts {
        answered,
        conditions_failed,
        unknown,
        void,
        retried,
        ..
    } = counts;
    let Counts {
        not_applied,
        queried_applied,
        lineage_forgot,
        plain,
        fell_back,
        fell_back_untried,
        redrawn,
        expired,
        stubs,
        at_all,
        ..
    } = counts;
    let rare = [
        void,
        not_applied,
        queried_applied,
        lineage_forgot,
        expired,
        stubs,
        fell_back_untried,
        redrawn,
    ];
    let common = [
        answered,
        conditions_failed,
        unknown,
        retried,
        plain,
        fell_back,
        at_all,
    ];
    assert!(
        rare.iter().all(|&count| count > 10) && common.iter().all(|&count| count > 200),
        "{counts:?}"
    );
}

#[test]
fn every_contest_is_linearizable() {
    let mut counts = Counts::default();
    for seed in CONTESTS..CONTESTS + seeds(1000) {
        counts.add(run(seed, None).unwrap_or_else(|| panic!("seed {seed}: no legal order")));
    }
    println!("{counts:?}");
    let met = [
        counts.held,
        counts.delayed,
        counts.retried,
        counts.not_applied,
    ];
    assert!(met.iter().all(|&count| count > 200), "{counts:?}");
}

#[test]
fn every_schedule_with_fast_rounds_is_linearizable() {
    let mut met = [Mark::FastChosen, Mark::FastFallsBack, Mark::FastIsVoid].map(|mark| (mark, 0));
    let count = seeds(3000);
    for seed in (0..count)
        .chain(CONTESTS..CONTESTS + count / 10)
        .map(|seed| seed | FAST)
    {
        let was_met =
            Mark::watch(|| assert!(run(seed, None).is_some(), "seed {seed}: no legal order"));
        for (mark, times) in &mut met {
            *times += u64::from(was_met(*mark));
        }
    }
    println!("{met:?}");
    assert!(met.iter().all(|(_, times)| *times > 50), "{met:?}");
}

/// Runs schedules of one kind, every second one with fast rounds.
fn explore(kind: u64) -> Counts {
    let mut counts = Counts::default();
    for seed in (0..seeds(2000)).map(|it| kind + it + it % 2 * FAST) {
        counts.add(run(seed, None).unwrap_or_else(|| panic!("seed {seed}: no legal order")));
    }
    println!("{counts:?}");
    counts
}

#[test]
fn a_plain_value_that_a_quorum_read_has_found_expired_stays_expired() {
    assert!(explore(RENEWALS).expired_plainly > 200);
}

#[test]
fn operations_continue_after_future_ballots() {
    let counts = explore(FUTURE);
    assert!(counts.successors > 200 && counts.redrawn > 10);
}

#[test]
fn slow_ids_are_applied_once_behind_plain_writes() {
    let counts = explore(SLOW);
    assert!(counts.plain > 200 && counts.retried > 200);
}

#[test]
fn the_same_seed_gives_the_same_schedule() {
    let of = |seed| format!("{:?}", run(seed, None));
    for seed in 0..20 {
        assert_eq!(of(seed), of(seed));
    }
}

/// Checks that some schedule goes wrong without this rule: its history has no legal order, or two
/// records with one stamp or in one lineage contradict each other.
///
/// To save time, the search begins at `from`, a little before the first such seed. With
/// `DUNLIN_PAXOS_SEEDS`, the number of seeds to try, it begins at the first seed of its kind.
fn check_needed(rule: Rule, from: u64) {
    let from = if std::env::var_os("DUNLIN_PAXOS_SEEDS").is_some() {
        from & (CONTESTS | FAST | RENEWALS | SLOW)
    } else {
        from
    };
    let until = from + seeds(1000);
    let first = (from..until).find(|seed| run(*seed, Some(rule)).is_none());
    println!("{rule:?}: {first:?}");
    assert!(
        first.is_some(),
        "without {rule:?} nothing was caught by seeds {from} to {until}"
    );
}

#[test]
fn each_rule_is_needed() {
    for (rule, from) in [
        (Rule::Pendings, 0),
        (Rule::Stable, 0),
        (Rule::Applied, 0),
        (Rule::Never, 0),
        (Rule::Reach, 0),
        (Rule::Lineage, 0),
        (Rule::Dropped, 1_100),
        (Rule::Mark, 0),
        (Rule::Expiry, 5_200),
        (Rule::Fence, 9_100),
        (Rule::NextOnce, 0),
        (Rule::NextUnstable, 0),
        (Rule::NextPromised, 1_000),
        (Rule::AcceptedBallot, 1_400),
        (Rule::BatchWaits, 0),
        (Rule::OwnStamp, 0),
        (Rule::OwnMemory, 0),
        (Rule::CountsCommits, 0),
        (Rule::LoserBeforeAccept, CONTESTS),
        (Rule::LoserAfterChoice, CONTESTS + 700),
        (Rule::LoserStillFails, CONTESTS),
        (Rule::GuessAnswersNothing, FAST + 1_350),
        (Rule::FastIsTried, FAST),
        (Rule::FastNeedsAll, FAST + 550),
        (Rule::ExpiryNeedsPromises, FAST + RENEWALS),
        (Rule::Results, FAST),
        (Rule::WholeLineage, SLOW + 4_900),
        (Rule::MayBePlain, SLOW + 11_100),
    ] {
        check_needed(rule, from);
    }
}
