//! Fast proposals that meet rebalancing, healing and lost replicas (docs/protocol.md 1.13).

use dunlin_protocol::{Level, NodeId, ReplicaSet};

use super::needed::{KEY, is_commit};
use super::operations::Does::{Get, Put};
use super::regions::Serial;
use super::world::World;
use super::{Rule, Violation};

pub(super) const A: usize = 0;
pub(super) const B: usize = 1;
pub(super) const C: usize = 2;
pub(super) const D: usize = 3;
const E: usize = 4;

pub(super) fn set(nodes: &[usize]) -> ReplicaSet {
    nodes.iter().copied().collect()
}

impl World {
    pub(super) fn fast(nodes: &[usize], broken: Option<Rule>) -> Self {
        let mut world = Self::in_regions((set(nodes), Serial::Global), broken, true);
        world.has_fast_rounds = true;
        world
    }

    /// Has a put chosen by a fast round, whose Commits reach only these replicas.
    pub(super) fn choose_fast(&mut self, committed: &[usize]) {
        let task = self.start(A, KEY, Put, Level::Serial);
        self.flow(|it| !is_commit(it));
        assert!(self.nodes[A].view(KEY).fast_ballot().is_some());
        assert!(
            self.history
                .writes
                .iter()
                .all(|it| it.acknowledged.is_some())
        );
        self.only(task, committed);
    }

    pub(super) fn move_to(&mut self, nodes: &[usize]) {
        self.retarget(set(nodes), Serial::Global);
        self.spread();
    }

    pub(super) fn verdict(mut self) -> Option<Violation> {
        self.end();
        self.history.violation
    }
}

#[test]
fn an_entry_needs_no_majority_of_the_new_replicas() {
    let mut w = World::fast(&[A, B, C], None);
    w.choose_fast(&[]);
    w.move_to(&[A, D, E]);
    let task = w.settle(D, KEY, None);
    w.only(task, &[B, C, D, E]);
    assert_eq!(
        w.nodes[D].registers[KEY].head().op_id,
        w.history.writes[0].op_id
    );
    assert_eq!(w.verdict(), None);
}

#[test]
fn a_copy_stores_a_record_that_only_one_replica_has_committed() {
    let mut w = World::fast(&[A, B, C], None);
    w.choose_fast(&[A]);
    w.move_to(&[A, C, D]);
    for node in [A, D] {
        let task = w.copy_from(node, set(&[A, C]));
        w.only(task, &[A, C, D]);
    }
    w.finish();
    w.spread();
    assert!(!w.placement.is_changing);
    w.run(Get, Level::Serial, &[C, D]);
    assert_eq!(w.verdict(), None);
}

#[test]
fn a_copier_settles_its_fast_proposal_before_it_reports() {
    let without_f5 = Some(Rule::CopierSettlesFast);
    for (broken, first, stays) in [
        (None, &[A, B, C][..], true),
        (without_f5, &[A, B, C], false),
        (None, &[A, B], true),
        // The copy changes the record of C, so F6 removes the proposal.
        (without_f5, &[A, B], true),
    ] {
        let mut w = World::fast(&[A, B, C], broken);
        w.has_fast_rounds = false;
        w.run(Put, Level::Serial, first);
        w.has_fast_rounds = true;
        w.run(Put, Level::Serial, &[C]);
        w.move_to(&[C]);
        w.copy(C);
        w.flow(|_| true);
        w.end();
        // No quorum has accepted the second put, so its proposer may have reported a failure.
        let is_kept = w.nodes[C].registers[KEY].head().op_id == w.history.writes[0].op_id;
        assert_eq!(is_kept, stays, "{broken:?} {first:?}");
    }
}

#[test]
fn a_chosen_proposal_survives_a_replica_that_heals() {
    for count in 2..=5 {
        let mut w = World::fast(&[A, B, C, D, E][..count], None);
        w.choose_fast(&[A]);
        w.make_move(|replicas, epoch| replicas.renew(epoch, &[NodeId(A as u64)]));
        w.spread();
        w.run(Get, Level::Serial, &[A, B, C, D, E]);
        assert_eq!(w.verdict(), None, "{count} replicas");
    }
}

#[test]
fn a_chosen_proposal_survives_while_any_deciding_replica_does() {
    for (count, lost) in (2..=9).flat_map(|count| (1..count).map(move |lost| (count, lost))) {
        let mut w = World::fast(&Vec::from_iter(0..count), None);
        w.choose_fast(&[]);
        let gone = Vec::from_iter((0..lost as u64).map(NodeId));
        w.make_move(|replicas, epoch| replicas.give_up(epoch, &gone));
        w.move_to(&Vec::from_iter(lost..count));
        assert_eq!(w.verdict(), None, "{lost} of {count} are lost");
    }
}
