//! For each rule of docs/protocol.md 2.10, a schedule that goes wrong without it, and that is
//! correct with it. A to E are one region, F to H another, and K and L the third.

use dunlin_protocol::Consistency::{self, EachQuorum, LocalQuorum};
use dunlin_protocol::Level;
use dunlin_protocol::register::RegisterRequest;

use super::super::world::TIMES;
use super::needed::{KEY, is_commit, request};
use super::operations::Does::{Get, Put};
use super::regions::Serial::{self, Global, Home, Off};
use super::world::{Message, World};
use super::{Rule, Violation};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const E: usize = 4;
const F: usize = 5;
const G: usize = 6;
const H: usize = 7;
const K: usize = 10;
const L: usize = 11;
const TWO_REGIONS: &[usize] = &[A, B, C, F, G, H];
/// The second and the third region are a majority of these.
const THREE_REGIONS: &[usize] = &[A, B, C, F, G, H, K, L];
const ALL: &[usize] = &[A, B, C, D, E, F, G, H, K, L];

#[track_caller]
fn check(
    rule: Rule,
    expected: Violation,
    (nodes, serial): (&[usize], Serial),
    schedule: impl Fn(&mut World),
) {
    for (broken, expected) in [(None, None), (Some(rule), Some(expected))] {
        let mut world = World::in_regions((nodes.iter().copied().collect(), serial), broken, true);
        schedule(&mut world);
        if broken.is_none() {
            world.end();
        }
        assert_eq!(world.history.violation, expected, "without {broken:?}");
    }
}

fn is_write(message: &Message) -> bool {
    matches!(request(message), Some(RegisterRequest::Write { .. }))
}

impl World {
    /// Names other replicas or roles, and tells all nodes.
    fn alter(&mut self, nodes: &[usize], serial: Serial) {
        self.retarget(nodes.iter().copied().collect(), serial);
        self.spread();
    }

    /// Runs a put on a serial key. Its proposal reaches these replicas, and its Commits are lost.
    fn put_without_commits(&mut self, level: impl Into<Consistency>, replicas: &[usize]) {
        let task = self.start(replicas[0], KEY, Put, level);
        let is_near = |it: &Message| is_write(it) || replicas.contains(&it.replica);
        self.flow(|it| is_near(it) && !is_commit(it));
        self.crash(task);
    }

    /// Lets these members copy from the replicas that they reach, and finishes the change if it
    /// may.
    fn copy_and_finish(&mut self, members: &[usize], reached: &[usize]) {
        for node in members {
            let task = self.copy_from(*node, reached.iter().copied().collect());
            self.only(task, reached);
        }
        self.finish();
        self.spread();
    }
}

#[test]
fn a_serial_read_elsewhere_undoes_a_local_write() {
    let keyspace = (THREE_REGIONS, Global);
    check(
        Rule::LocalWritesNeedOff,
        Violation::LocalRead,
        keyspace,
        |w| {
            w.run(Put, Level::Quorum, THREE_REGIONS);
            w.pass(TIMES.grace);
            w.run(Put, LocalQuorum, &[A, B]);
            let read = w.settle(F, KEY, None);
            w.talk(read, &[F, G, H, K, L]);
            w.only(read, ALL);
            w.run(Get, LocalQuorum, &[A, B]);
        },
    );
}

#[test]
fn followers_and_one_replica_of_the_home_outvote_the_home() {
    let keyspace = (TWO_REGIONS, Home(0));
    check(Rule::FollowersHaveNoVote, Violation::Read, keyspace, |w| {
        w.run(Put, Level::Serial, &[F, G, H, C]);
        w.run(Get, Level::Serial, &[A, B]);
    });
}

#[test]
fn the_new_home_decides_without_the_old_one() {
    let keyspace = (TWO_REGIONS, Home(0));
    check(Rule::HomeMovesJointly, Violation::Read, keyspace, |w| {
        w.run(Put, Level::Serial, &[A, B]);
        w.alter(TWO_REGIONS, Home(1));
        w.run(Get, Level::Serial, &[F, G]);
    });
}

#[test]
fn a_quorum_leaves_out_most_of_a_region() {
    check(
        Rule::EachRegionCounts,
        Violation::LocalRead,
        (TWO_REGIONS, Off),
        |w| {
            w.run(Put, EachQuorum, &[A, B, C, H]);
            w.run(Get, LocalQuorum, &[F, G]);
        },
    );
}

#[test]
fn every_region_has_accepted_and_none_has_committed() {
    let keyspace = (TWO_REGIONS, Home(0));
    check(
        Rule::EachRegionCommits,
        Violation::LocalRead,
        keyspace,
        |w| {
            w.run(Put, Level::Serial, TWO_REGIONS);
            w.put_without_commits(EachQuorum, TWO_REGIONS);
            w.run(Get, LocalQuorum, &[F, G]);
        },
    );
}

#[test]
fn each_write_back_meets_a_later_write() {
    check(
        Rule::HigherStampsCount,
        Violation::Proposer,
        (&[A, F, K], Off),
        |w| {
            w.run(Put, LocalQuorum, &[A]);
            let read = w.start(A, KEY, Get, Level::Quorum);
            for _ in 0..100 {
                if let Some(at) = w.messages.iter().position(|it| it.task == read) {
                    w.deliver(at);
                    w.run(
                        Put,
                        LocalQuorum,
                        &[w.messages.first().map_or(A, |it| it.replica)],
                    );
                }
            }
        },
    );
}

#[test]
fn a_region_is_removed_while_it_is_cut_off() {
    check(
        Rule::CopyAsksRegions,
        Violation::Read,
        (THREE_REGIONS, Off),
        |w| {
            w.run(Put, LocalQuorum, &[A, B]);
            let others = &[F, G, H, K, L];
            w.alter(others, Off);
            w.copy_and_finish(&[F, G, K], others);
            w.run(Get, EachQuorum, ALL);
        },
    );
}

#[test]
fn a_covered_quorum_lacks_a_local_write() {
    check(
        Rule::FreshCoversRegions,
        Violation::Fresh,
        (THREE_REGIONS, Off),
        |w| {
            w.run(Put, LocalQuorum, &[A, B]);
            for peer in [C, F, G, H, K, L] {
                w.round(F, peer);
            }
        },
    );
}

#[test]
fn the_new_replicas_of_a_region_have_not_copied() {
    check(
        Rule::FinishNeedsRegions,
        Violation::LocalRead,
        (TWO_REGIONS, Off),
        |w| {
            w.run(Put, LocalQuorum, &[A, B]);
            w.alter(&[C, D, E, F, G, H], Off);
            w.copy_and_finish(&[C, F, G, H], ALL);
            w.run(Get, LocalQuorum, &[D, E]);
        },
    );
}

#[test]
fn half_of_a_changing_region_must_have_copied_and_is_enough() {
    for copiers in [&[F, G, H][..], &[D, F, G, H]] {
        let mut w = World::in_regions(([A, B, F, G, H].into_iter().collect(), Global), None, true);
        w.run(Put, EachQuorum, ALL);
        w.alter(&[D, E, F, G, H], Global);
        w.copy_and_finish(copiers, ALL);
        assert_eq!(w.placement.is_changing, !copiers.contains(&D));
        w.run(Get, LocalQuorum, &[E, D]);
        w.end();
        assert_eq!(w.history.violation, None);
    }
}

/// The home acknowledges a write at `local-quorum` that is only a pending proposal, then moves.
fn move_a_home_with_pendings(w: &mut World) {
    w.run(Put, Level::Serial, TWO_REGIONS);
    w.put_without_commits(LocalQuorum, &[B, C]);
    w.alter(TWO_REGIONS, Home(1));
}

#[test]
fn a_home_that_moves_has_a_write_only_as_pending_proposals() {
    let keyspace = (TWO_REGIONS, Home(0));
    check(
        Rule::LocalReadsHeedPendings,
        Violation::LocalRead,
        keyspace,
        |w| {
            move_a_home_with_pendings(w);
            w.run(Get, LocalQuorum, TWO_REGIONS);
        },
    );
}

#[test]
fn a_home_that_has_moved_has_a_write_only_as_pending_proposals() {
    let keyspace = (TWO_REGIONS, Home(0));
    check(
        Rule::FinishNeedsRegions,
        Violation::LocalRead,
        keyspace,
        |w| {
            move_a_home_with_pendings(w);
            for node in [F, G] {
                w.copy(node);
                w.flow(|it| it.replica >= F || !is_commit(it));
                w.messages.clear();
            }
            w.finish();
            w.spread();
            w.run(Get, LocalQuorum, TWO_REGIONS);
        },
    );
}

#[test]
fn a_new_follower_has_its_copy_only_as_a_pending() {
    check(
        Rule::CopierCommits,
        Violation::LocalRead,
        (&[A, B, C], Home(0)),
        |w| {
            w.run(Put, EachQuorum, &[A, B, C]);
            w.put_without_commits(Level::Serial, &[A]);
            w.alter(&[A, B, C, F], Home(0));
            for node in [F, A, B] {
                w.copy(node);
                w.flow(|it| it.replica != F || !is_commit(it));
                w.messages.clear();
            }
            w.finish();
            w.spread();
            w.run(Get, LocalQuorum, &[F]);
        },
    );
}
