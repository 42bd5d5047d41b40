//! An explorer of a whole partition: catch-up, watermarks, stubs and collection (docs/protocol.md
//! 1.10, 2.3 and 2.6).
//!
//! Registers, proposers, reads, writes, copies, [`covers`](dunlin_protocol::register::covers) and
//! [`may_collect`](dunlin_protocol::register::may_collect) are the real ones. Cuts, roots, cursors,
//! watermarks and the placements of one region are a model. `regions.rs` has those of several.
//!
//! Messages are lost and delayed, nodes are away for longer than `grace`, restart with clocks that
//! are far off, and are replaced. At every step no read and no watermark may show what was
//! overwritten, and no value may end before its time. At the end the replicas must become equal
//! without any read, and must forget every key that has no value.
//!
//! `schedule.rs` generates random schedules. `needed.rs` and `needed_in_regions.rs` have, for each
//! [`Rule`], a schedule that goes wrong without it. `losses.rs` gives up and salvages replicas,
//! and `failover.rs` gives up a region that keeps running.

mod catch_up;
mod claims;
mod ending;
mod failover;
mod history;
mod losses;
mod needed;
mod needed_for_fast;
mod needed_in_regions;
mod node;
mod operations;
mod placement;
mod regions;
mod schedule;
mod upkeep;
mod world;

use super::{FAST, variable};
use world::{Case, World};

/// The number of nodes in a cluster of one region.
const NODES: usize = 5;
const KEYS: usize = 2;

/// A rule that can be taken away. The numbers are the conditions of docs/protocol.md 1.10.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    /// 1: all replicas agree to a collection.
    AllAgree,
    /// 2: nobody has a pending proposal.
    NoPending,
    /// 3: the key is aged.
    Aged,
    /// 3: it is aged at every replica before any of them drops it.
    AgedEverywhere,
    /// 4: Drop tests all this again.
    DropTests,
    /// 5: Old equals New.
    NoChange,
    /// 6: an Install's deadline counts from when its record was asked for.
    DeadlineFromAsking,
    /// 6: a deadline before the durable mark of the clock has passed, whatever the clock says.
    DeadlineByMark,
    /// 7: the replica's clock is confirmed.
    Confirmed,
    /// 7: it has been confirmed for longer than a request lives.
    ConfirmedForLong,
    /// 8: an expired value with a ballot stays.
    NoBallot,
    /// Only a confirmed clock makes a stub.
    StubConfirmed,
    /// Every change after a cut has a higher `stored_at`.
    StoredAtRises,
    /// That also holds across a restart.
    StoredAtRisesAfterRestart,
    /// A cut covers only the time before its oldest pending proposal.
    CutCountsPendings,
    /// A pending proposal that another one replaces counts until its own ballot is committed.
    ReplacedPendingsCount,
    /// A pending proposal from before a restart may have any age.
    OldPendingsCount,
    /// The times of covers count only under the present number.
    CoversEndWithNumber,
    /// A root undoes no change from before the cut.
    UndoOnlyLater,
    /// A replica that begins anew forgets its cursors.
    CursorsEndWithReplica,
    /// The read that settles a key proposes even if a quorum agrees.
    SettleProposes,
    /// Only a keyspace without serial operations takes writes that one region confirms.
    LocalWritesNeedOff,
    /// No coordinator counts a follower for a quorum.
    FollowersHaveNoVote,
    /// While the home moves, a quorum has a majority of the old one, too.
    HomeMovesJointly,
    /// `each-quorum` needs a majority of every region.
    EachRegionCounts,
    /// On a serial key, `each-quorum` counts Commits and no Accepts.
    EachRegionCommits,
    /// Except at `serial`, a write-back counts higher stamps.
    HigherStampsCount,
    /// In `off`, a copy asks half of each region whose replicas change.
    CopyAsksRegions,
    /// In `off`, `fresh` covers half of each region.
    FreshCoversRegions,
    /// A replica that returns after a failover begins empty.
    ReturnsEmpty,
    /// A region that has a quorum on its own must be stopped, or else its writes are lost.
    MajorityIsFenced,
    /// FINISH needs a part of each region whose replicas change, or that stops deciding alone.
    FinishNeedsRegions,
    /// While a region stops deciding alone, its local reads leave no pending proposal out.
    LocalReadsHeedPendings,
    /// A key that is settled for a copy counts as copied once the copier has committed it.
    CopierCommits,
    /// F5: a member with a fast pending proposal does not report its copy.
    CopierSettlesFast,
}

/// What went wrong in a schedule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Violation {
    /// A read found what was overwritten, deleted or expired, or missed a live value.
    Read,
    /// A replica lacks a record of a cut that has become its cursor.
    Cursor,
    /// A replica lacks a write that its watermark `fresh` promises.
    Fresh,
    /// The same for `complete`.
    Complete,
    /// The replicas did not become equal, or their watermarks did not reach the present.
    Unequal,
    /// A tombstone, an expired value or a promise was never collected.
    Uncollected,
    /// A read at `local-quorum` missed a write that R1 promises.
    LocalRead,
    /// An operation needed a proposer in a keyspace without serial operations.
    Proposer,
    /// A replica holds a write that was refused.
    Refusal,
    /// A replica holds a write that an old home took after its failover.
    Returned,
    /// A claim has ended without its release.
    Claim,
}

/// How many schedules CI runs.
const SEEDS: u64 = 300;

/// The same for each kind of keyspace in regions, whose schedules take longer.
const SEEDS_IN_REGIONS: u64 = 30;

#[test]
fn nothing_comes_back_no_watermark_lies_and_all_is_collected() {
    explore(SEEDS, &Case::IN_ONE_REGION, 5, schedule::run);
}

#[test]
fn regions_with_serial_operations_keep_their_promises() {
    let cases = [
        Case::Dropped,
        Case::HomeMoved,
        Case::RegionCame,
        Case::RegionWent,
        Case::LocalRead,
        Case::EachRegionCommitted,
    ];
    explore(SEEDS_IN_REGIONS, &cases, 2, |seed, broken, is_traced| {
        schedule::run_in_regions(seed, false, broken, is_traced)
    });
}

#[test]
fn regions_without_serial_operations_keep_their_promises() {
    let cases = [
        Case::Dropped,
        Case::RegionCame,
        Case::RegionWent,
        Case::LocalRead,
        Case::LocalWrite,
    ];
    explore(SEEDS_IN_REGIONS, &cases, 2, |seed, broken, is_traced| {
        schedule::run_in_regions(seed, true, broken, is_traced)
    });
}

#[test]
fn fast_rounds_keep_all_promises() {
    let cases = [
        Case::FastAccepted,
        Case::Finished,
        Case::Dropped,
        Case::CutWithPending,
    ];
    explore(SEEDS / 3, &cases, 5, |seed, broken, is_traced| {
        schedule::run(seed | FAST, broken, is_traced)
    });
    explore(SEEDS_IN_REGIONS, &cases, 2, |seed, broken, is_traced| {
        schedule::run_in_regions(seed | FAST, false, broken, is_traced)
    });
}

#[test]
fn blocks_from_any_old_replica_keep_all_promises() {
    let with_blocks = |seed: u64| seed | schedule::BLOCKS | (seed % 2 * FAST);
    explore(
        SEEDS / 3,
        &[Case::Finished],
        5,
        |seed, broken, is_traced| schedule::run(with_blocks(seed), broken, is_traced),
    );
    explore(
        SEEDS_IN_REGIONS,
        &[Case::Finished],
        2,
        |seed, broken, is_traced| {
            schedule::run_in_regions(with_blocks(seed), seed.is_multiple_of(4), broken, is_traced)
        },
    );
}

/// Runs schedules, which together must meet each case more than `times` times.
fn explore(seeds: u64, cases: &[Case], times: u64, run: impl Fn(u64, Option<Rule>, bool) -> World) {
    let first = variable("DUNLIN_EXPLORE_SEED").unwrap_or(1);
    let count = variable("DUNLIN_EXPLORE_SEEDS").unwrap_or(seeds);
    let mut met = world::Cases::new();
    for seed in first..first + count {
        let world = run(seed, None, false);
        if let Some(violation) = world.history.violation {
            run(seed, None, true);
            panic!(
                "seed {seed}: {violation:?}. Repeat it with\n    DUNLIN_EXPLORE_SEED={seed} \
                 DUNLIN_EXPLORE_SEEDS=1 cargo test -p dunlin-protocol --test protocol partition -- --include-ignored"
            );
        }
        for (case, times) in world.met {
            *met.entry(case).or_default() += times;
        }
    }
    println!("{met:?}");
    // Schedules in which these never happen would prove nothing.
    for case in cases.iter().filter(|_| count >= seeds) {
        assert!(met.get(case) > Some(&times), "{case:?} in {met:?}");
    }
}

/// Shows that the random schedules reach faults, too. To save time, the search for each rule begins
/// a little before the first seed that catches it.
#[test]
fn random_schedules_catch_broken_rules() {
    for (rule, from) in [
        (Rule::AllAgree, 1),
        (Rule::Aged, 260),
        (Rule::DropTests, 860),
        (Rule::StubConfirmed, 170),
        (Rule::StoredAtRises, 130),
        (Rule::CutCountsPendings, 1),
        (Rule::UndoOnlyLater, 1),
        (Rule::CursorsEndWithReplica, 1),
    ] {
        let is_caught = |seed: &u64| {
            let world = schedule::run(*seed, Some(rule), false);
            world.history.violation.is_some()
        };
        let caught = (from..from + 10 * SEEDS).find(is_caught);
        println!("{rule:?}: caught by seed {caught:?}");
        assert!(caught.is_some(), "{rule:?} was not caught");
    }
}

/// The same in regions.
#[test]
fn random_schedules_catch_broken_rules_of_regions() {
    for (rule, is_off, from) in [
        (Rule::LocalWritesNeedOff, false, 45),
        (Rule::FollowersHaveNoVote, false, 575),
        (Rule::HomeMovesJointly, false, 12),
        (Rule::EachRegionCounts, true, 23),
        (Rule::EachRegionCommits, false, 56),
        (Rule::CopyAsksRegions, true, 467),
        (Rule::FreshCoversRegions, true, 8),
    ] {
        let is_caught = |seed: &u64| {
            let world = schedule::run_in_regions(*seed, is_off, Some(rule), false);
            world.history.violation.is_some()
        };
        let caught = (from..from + 10 * SEEDS).find(is_caught);
        println!("{rule:?}: caught by seed {caught:?}");
        assert!(caught.is_some(), "{rule:?} was not caught");
    }
}
