//! An explorer of the cursors and watermarks that a group of keyspaces shares (docs/protocol.md
//! 2.6).
//!
//! Topologies, groups, cursors and their file are the real ones. Rounds, lists, copies and the
//! replicas of one partition are a model. Between any two steps of a round, keyspaces are created,
//! dropped, renamed or moved, the version rises, keys get stuck, and nodes skip epochs or restart.
//! No cursor or watermark may ever vouch for a write that its node lacks.

mod history;
mod rounds;
mod world;

use history::History;
use world::World;

const HISTORIES: u64 = 8;
/// The number of schedules for each history.
const SCHEDULES: u64 = 20;

/// A rule that can be taken away.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    /// Groups that merge keep their oldest cursors and watermarks, and not those of the lead.
    MergeTakesOldest,
    /// So do groups that have merged since the cursors were stored.
    LoadTakesOldest,
    /// A merge ends the running lists.
    MergeEndsLists,
    /// It also voids the covers that wait for the log.
    MergeVoidsCovers,
    /// A peer shows the roots of groups only in the asker's epoch.
    RootsNeedEpoch,
    /// The same for the keyspaces of a group.
    KeyspacesNeedEpoch,
    /// A list that continues from a cover with exceptions keeps these.
    ExceptionsStay,
}

/// What vouched for a missing write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Violation {
    Cursor,
    Fresh,
    Complete,
}

#[test]
fn shared_watermarks_hold_for_every_keyspace() {
    let wanted = std::env::var("DUNLIN_NODE_SEEDS").ok();
    let histories = wanted.map_or(HISTORIES, |it| it.parse().expect("a number"));
    let mut vouched = 0;
    for seed in 0..histories {
        let history = History::new(seed);
        for schedule in 0..SCHEDULES {
            match World::new(&history, seed * SCHEDULES + schedule, None).run() {
                Ok(writes) => vouched += writes,
                Err(violation) => panic!("history {seed}, schedule {schedule}: {violation:?}"),
            }
        }
    }
    // Watermarks that never rise would prove nothing.
    assert!(vouched > histories * SCHEDULES, "{vouched}");
}

#[test]
#[ignore = "long"]
fn random_schedules_catch_broken_rules() {
    let histories = Vec::from_iter((0..HISTORIES).map(History::new));
    for rule in [
        Rule::MergeTakesOldest,
        Rule::LoadTakesOldest,
        Rule::MergeEndsLists,
        Rule::MergeVoidsCovers,
        Rule::RootsNeedEpoch,
        Rule::KeyspacesNeedEpoch,
        Rule::ExceptionsStay,
    ] {
        let mut runs = (0..2_000).zip(histories.iter().cycle());
        let caught =
            runs.find_map(|(seed, it)| Some((seed, World::new(it, seed, Some(rule)).run().err()?)));
        println!("{rule:?}: {caught:?}");
        assert!(caught.is_some(), "{rule:?} was not caught");
    }
}
