//! The crash matrix.
//!
//! A run of random operations is stopped at every operation of the disk. Everything that was not
//! synced is lost, kept or torn, and the engine is opened again. It must then hold what a prefix of
//! the operations made, and all durable operations must be in that prefix.

use std::time::Duration;

use dunlin_storage::{Options, Sync};
use proptest::prelude::*;

use crate::crash::world::World;
use crate::support::TINY;

/// What happened in all runs.
#[derive(Debug, Default)]
struct Seen {
    maintained: u64,
    collected: u64,
    staged: u64,
    rested: u64,
    snapshots: u64,
    /// Runs in which the disk was full before it stopped.
    full: u64,
    merged_pieces: u64,
}

/// Runs until the `stop`th operation of the disk, crashes, recovers, continues, and crashes again.
/// Returns whether the run reached the stop.
fn run(seed: u64, options: Options, stop: u64, seen: &mut Seen) -> bool {
    run_within(None, seed, options, stop, seen)
}

/// Like [`run`], on a disk with this capacity.
fn run_within(
    capacity: Option<u64>,
    seed: u64,
    options: Options,
    stop: u64,
    seen: &mut Seen,
) -> bool {
    let mut world = World::new(
        seed,
        options,
        format!("seed {seed}, {:?}, {capacity:?}, stop {stop}", options.sync),
    );
    if capacity.is_some() {
        // Enough for several tables.
        world.names = 20;
    }
    world.disk.set_capacity(capacity);
    world.disk.stop_at(stop);
    world.run(STEPS);
    let stopped = world.disk.is_stopped();
    seen.full += u64::from(world.refused > 0);
    seen.merged_pieces += world.merged_pieces;
    world.disk.set_capacity(None);
    match stop % 3 {
        0 => world.crash_twice(stop, 1 + seed.wrapping_mul(stop) % 25),
        _ => world.crash(stop),
    }
    world.run(12);
    world.flush();
    world.crash(stop + 1);
    seen.maintained += world.maintained;
    seen.collected += world.collected;
    seen.staged += world.staged;
    seen.rested += world.rested;
    seen.snapshots += world.snapshots_checked;
    stopped
}

const STEPS: usize = 130;

#[test]
#[ignore = "long"]
fn every_stop_of_every_run() {
    let (mut runs, mut seen) = (0, Seen::default());
    for seed in 0..4 {
        let sync = match seed {
            2 => Sync::Never,
            3 => Sync::Interval(Duration::from_millis(100)),
            _ => Sync::Always,
        };
        let options = Options { sync, ..TINY };
        let mut stop = 1;
        while run(seed, options, stop, &mut seen) {
            stop += 1;
        }
        runs += stop;
    }
    println!("{runs} runs, {seen:?}");
    let Seen {
        maintained,
        collected,
        staged,
        rested,
        snapshots,
        ..
    } = seen;
    let is_enough = maintained > runs
        && collected > runs / 4
        && staged > runs
        && rested > runs / 2
        && snapshots > runs;
    assert!(runs > 800 && is_enough, "too few to prove anything");
}

/// The disks are full again and again, so that upkeep has to use its reserve. This tries a third of
/// the stops.
#[test]
#[ignore = "long"]
fn stops_on_a_full_disk() {
    let (mut runs, mut seen) = (0, Seen::default());
    let options = Options {
        table_bytes: 1 << 10,
        ..TINY
    };
    for (seed, capacity) in [(50, 14_000), (51, 18_000), (52, 22_000)] {
        let mut stop = seed % 3;
        while run_within(Some(capacity), seed, options, stop, &mut seen) {
            (runs, stop) = (runs + 1, stop + 3);
        }
    }
    println!("{runs} runs, {seen:?}");
    let is_enough = seen.maintained > runs && seen.full > runs / 3 && seen.merged_pieces > runs / 3;
    assert!(runs > 600 && is_enough, "too few to prove anything");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    /// Random runs with random stops.
    #[test]
    fn some_stops_of_any_run(seed: u64, stop in 1..400u64, is_synced: bool, inline_bytes in 0..200usize) {
        let sync = if is_synced { Sync::Always } else { Sync::Never };
        run(seed, Options { sync, inline_bytes, ..TINY }, stop, &mut Seen::default());
    }
}
