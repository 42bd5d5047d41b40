//! Replicas that an operator gives up or salvages (docs/protocol.md 2.5). Every acknowledged write
//! that a survivor holds must last, and no survivor may hold a write that was refused.

use dunlin_protocol::register::Register;
use dunlin_protocol::{Canary, Level, NodeId, OpId, ReplicaSet};

use super::needed::{KEY, is_commit};
use super::needed_for_fast::{A, B, C, D, set};
use super::operations::Does::{Create, Get, Put};
use super::schedule::{self, LOSSES};
use super::world::{Case, World};
use super::{FAST, KEYS, SEEDS, Violation, explore};

impl World {
    /// Gives up these nodes. Empty machines take over their numbers.
    pub(super) fn give_up(&mut self, lost: ReplicaSet) {
        let gone = Vec::from_iter(lost.iter().map(|it| NodeId(it as u64)));
        let left = self.placement.members().without(lost);
        let staying = Some(self.placement.new.and(left)).filter(|it| !it.is_empty());
        let target = staying.unwrap_or(left).iter().map(|it| NodeId(it as u64));
        let target = Vec::from_iter(target);
        self.make_move(|replicas, epoch| {
            replicas.give_up(epoch, &gone);
            replicas.retarget(epoch, &target, &[]);
        });
        for node in lost.iter() {
            self.nodes[node].learn(self.placement);
        }
        self.accept_loss();
    }

    /// Lets these replicas forget their keys and vote again.
    pub(super) fn salvage(&mut self, damaged: ReplicaSet) {
        if self.placement.members().len() > 1 {
            self.make_move(|replicas, epoch| replicas.need_all(epoch));
        }
        for node in damaged.iter() {
            self.nodes[node].learn(self.placement);
            (0..KEYS).for_each(|key| self.nodes[node].salvage(key));
        }
        self.accept_loss();
    }

    /// Ends the tasks in flight, and releases the history from the writes that no survivor holds.
    fn accept_loss(&mut self) {
        self.log(format_args!("a loss is accepted"));
        self.tasks.iter_mut().for_each(|task| task.work = None);
        // Until then a node would vouch for watermarks from before the loss.
        self.spread();
        self.keep_what_survives();
    }

    pub(super) fn keep_what_survives(&mut self) {
        let mut kept = Vec::new();
        for key in 0..KEYS {
            let members = self.placement.members().iter();
            let held = Vec::from_iter(members.map(|node| self.nodes[node].registers[key]));
            let fast = Vec::from_iter(held.iter().filter_map(|it| undisputed_fast(it, &held)));
            if fast.len() < held.len() && fast.iter().any(|it| self.is_acknowledged(*it)) {
                self.meet(Case::FastSurvived);
            }
            let pending = held.iter().filter_map(|it| it.pending);
            let classic = pending.filter(|it| !it.0.is_fast()).map(|it| it.1.head);
            let heads = held.iter().map(Register::head).chain(classic);
            kept.extend(heads.map(|it| self.history.write_of(&it)).chain(fast));
        }
        self.history.lose_all_but(&kept);
    }

    fn is_acknowledged(&self, op_id: OpId) -> bool {
        let mut writes = self.history.writes.iter();
        writes.any(|it| it.op_id == op_id && it.acknowledged.is_some())
    }

    pub(super) fn has_uncommitted_fast(&self) -> bool {
        let registers = self.nodes.iter().flat_map(|it| &it.registers);
        let mut pending = registers.filter_map(|it| it.pending);
        pending.any(|(ballot, held)| ballot.is_fast() && self.is_acknowledged(held.head.op_id))
    }
}

/// Returns the write of a survivor's fast proposal, unless another survivor holds a newer record or
/// another proposal. That one may be the acknowledged write instead, and nobody can tell.
fn undisputed_fast(own: &Register<usize>, all: &[Register<usize>]) -> Option<OpId> {
    let (ballot, held) = own.pending.filter(|(ballot, _)| ballot.is_fast())?;
    let agrees = |other: &Register<usize>| {
        (other.ballot, other.head().stamp) <= (own.ballot, own.head().stamp)
            && other.pending.is_none_or(|(it, _)| it == ballot)
    };
    all.iter().all(agrees).then_some(held.head.op_id)
}

fn with_losses(seed: u64, is_traced: bool) -> World {
    schedule::run_in_regions(seed | FAST | LOSSES, false, None, is_traced)
}

#[test]
#[ignore = "long"]
fn survivors_keep_what_they_hold_and_refusals_stay_refusals() {
    let cases = [Case::FastSurvived, Case::Withdrawn, Case::Finished];
    explore(SEEDS, &cases, 2, |seed, _, is_traced| {
        with_losses(seed, is_traced)
    });
}

#[test]
#[ignore = "long"]
fn random_schedules_catch_broken_rules_of_losses() {
    for (canary, expected) in [
        (
            Canary::RecoveryDropsFastWrite,
            &[Violation::Read, Violation::Fresh][..],
        ),
        (Canary::RefusalLeavesProposal, &[Violation::Refusal]),
    ] {
        Canary::plant(Some(canary));
        let caught = (1..10 * SEEDS).find_map(|seed| with_losses(seed, false).history.violation);
        Canary::plant(None);
        let is_caught = caught.is_some_and(|it| expected.contains(&it));
        assert!(is_caught || !Canary::ARE_BUILT, "{canary:?}: {caught:?}");
    }
}

#[test]
fn an_empty_new_replica_does_not_outvote_a_chosen_fast_proposal() {
    let mut w = World::fast(&[A, B, C], None);
    w.choose_fast(&[]);
    w.move_to(&[B, C, D]);
    w.give_up(set(&[A, B]));
    assert_eq!(w.met.get(&Case::FastSurvived), Some(&1));
    w.run(Get, Level::Serial, &[C, D]);
    assert_eq!(w.verdict(), None);
}

/// A salvage lets any replicas forget the key and keep voting.
#[test]
fn a_salvage_keeps_a_chosen_proposal_that_any_replica_holds() {
    let subsets = || (0..8).map(|bits| Vec::from_iter((A..=C).filter(|it| bits >> it & 1 == 1)));
    for (committed, salvaged) in subsets().flat_map(|a| subsets().map(move |b| (a.clone(), b))) {
        let mut w = World::fast(&[A, B, C], None);
        w.choose_fast(&committed);
        w.salvage(set(&salvaged));
        let put = w.history.writes[0];
        assert_eq!(put.acknowledged.is_some(), salvaged.len() < 3);
        for pair in [[A, B], [B, C], [C, A]] {
            w.run(Get, Level::Quorum, &pair);
        }
        assert_eq!(w.verdict(), None, "{committed:?}, {salvaged:?} salvaged");
    }
}

#[test]
fn a_refusal_waits_for_the_replica_that_has_accepted_the_write() {
    let mut w = World::fast(&[A, B, C], None);
    w.has_fast_rounds = false;
    w.run(Put, Level::Serial, &[B, C]);
    w.has_fast_rounds = true;
    // A has missed the value, and accepts the fast proposal. It then hears nothing for a while.
    let task = w.start(A, KEY, Create, Level::Serial);
    w.talk(task, &[A]);
    w.talk(task, &[B, C]);
    assert!(w.nodes[A].view(KEY).fast_ballot().is_some() && w.history.refused.is_empty());
    w.flow(|_| true);
    assert_eq!(w.history.refused.len(), 1);
    w.give_up(set(&[B, C]));
    assert_eq!(w.verdict(), None);
}

/// The two histories of docs/protocol.md 2.5, after which A holds the same proposal.
#[test]
fn a_lone_survivor_cannot_tell_a_chosen_proposal_from_a_lost_one() {
    let survivor = |is_chosen: bool| {
        let mut w = World::fast(&[A, B, C], None);
        let task = w.start(A, KEY, Create, Level::Serial);
        w.flow(|it| !is_commit(it) && (is_chosen || it.replica == A));
        w.crash(task);
        if !is_chosen {
            w.has_fast_rounds = false;
            w.run(Create, Level::Serial, &[B, C]);
        }
        let (first, view) = (w.history.writes[0], w.nodes[A].view(KEY));
        assert_eq!(first.acknowledged.is_some(), is_chosen);
        w.give_up(set(&[B, C]));
        w.end();
        assert_eq!(w.nodes[A].registers[KEY].head().op_id, first.op_id);
        view
    };
    assert_eq!(survivor(true), survivor(false));
}

#[test]
fn a_refusal_is_left_in_doubt_if_that_replica_stays_silent() {
    let mut w = World::fast(&[A, B, C], None);
    w.has_fast_rounds = false;
    w.run(Put, Level::Serial, &[B, C]);
    w.has_fast_rounds = true;
    let task = w.start(A, KEY, Create, Level::Serial);
    w.talk(task, &[A]);
    w.talk(task, &[B, C]);
    (0..2).for_each(|_| w.time_out(task));
    assert!(w.tasks[task].work.is_none() && w.history.refused.is_empty());
}
