//! A region that is failed over while it runs (docs/protocol.md 2.10). Its tasks and messages
//! continue, and every node learns of the failover in its own time.

use dunlin_protocol::{Level, NodeId, ReplicaSet};

use super::operations::Does::{Get, Put};
use super::regions::{Serial, nodes_in, region_of};
use super::schedule::{self, FAILOVERS};
use super::world::{Case, World};
use super::{FAST, Rule, SEEDS, Violation, explore};

const EU: [usize; 3] = [0, 1, 2];
const US: [usize; 3] = [5, 6, 7];

impl World {
    /// Gives up the replicas in a region, and returns them, if the partition needs that.
    pub(super) fn fail_over(&mut self, region: usize) -> ReplicaSet {
        let lost = self.placement.members().and(nodes_in(region));
        let left = self.placement.members().without(lost);
        let gone = Vec::from_iter(nodes_in(region).iter().map(|it| NodeId(it as u64)));
        let replicas = self.replicas.as_ref().expect("there are regions");
        let is_left = |node| !gone.contains(&node);
        if replicas.has_quorum(is_left) || self.placement.old.and(left).is_empty() {
            return ReplicaSet::EMPTY;
        }
        let is_lossy = !replicas.meets_every_quorum(is_left) && self.keeps(Rule::MajorityIsFenced);
        // What a node holds under an older placement may not be the surviving replica.
        left.iter()
            .for_each(|it| self.nodes[it].learn(self.placement));
        let target = Vec::from_iter(left.iter().map(|it| NodeId(it as u64)));
        let is_far = |it: &&NodeId| region_of(it.0 as usize) != region_of(target[0].0 as usize);
        let followers = Vec::from_iter(target.iter().filter(is_far).copied());
        self.make_move(|replicas, epoch| {
            replicas.give_up(epoch, &gone);
            replicas.retarget_with(epoch, &target, &followers, &[]);
        });
        if is_lossy {
            (self.history.failed_over, self.survivors) = (self.placement.number, left);
            self.keep_what_survives();
        } else {
            self.meet(Case::LosslessFailover);
        }
        lost
    }

    pub(super) fn restore(&mut self, nodes: ReplicaSet, serial: Serial) {
        if self.placement.is_changing && self.placement.number == self.history.failed_over {
            self.meet(Case::RestoredEarly);
        }
        self.retarget(self.placement.new.or(nodes), serial);
    }
}

#[test]
#[ignore = "long"]
fn a_failover_keeps_all_promises_although_the_region_runs() {
    let cases = [
        Case::LosslessFailover,
        Case::SplitBrain,
        Case::RestoredEarly,
        Case::FinishedWithHalf,
    ];
    explore(SEEDS, &cases, 1, |seed, broken, is_traced| {
        schedule::run_in_regions(
            seed | FAILOVERS | (seed % 2 * FAST),
            false,
            broken,
            is_traced,
        )
    });
}

/// Both sides write, the old one last and so with the higher ballot.
fn split_brain(serial: Serial, broken: Option<Rule>) -> Option<Violation> {
    let mut w = World::in_regions((EU.into_iter().chain(US).collect(), serial), broken, true);
    let lost = w.fail_over(0);
    w.nodes[US[0]].learn(w.placement);
    w.run(Put, Level::Serial, &US);
    w.run(Put, Level::Serial, &EU);
    w.run(Get, Level::Serial, &US);
    w.restore(lost, serial);
    w.end();
    w.history.violation
}

#[test]
fn an_old_home_that_kept_its_records_would_undo_later_writes() {
    assert_eq!(split_brain(Serial::Home(0), None), None);
    let kept = split_brain(Serial::Home(0), Some(Rule::ReturnsEmpty));
    assert_eq!(kept, Some(Violation::Returned));
}

#[test]
fn only_a_region_with_a_majority_needs_a_fence() {
    let unfenced = |serial| split_brain(serial, Some(Rule::MajorityIsFenced));
    assert_eq!(unfenced(Serial::Global), None);
    assert_eq!(unfenced(Serial::Home(0)), Some(Violation::Read));
}
