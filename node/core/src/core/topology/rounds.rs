//! The rounds of the [`Reconfigurer`]: members report what they have copied or lost, and the keeper
//! in turn makes the next topology of it (docs/protocol.md 2.4).

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_membership::{Chore, mergers, system_awaits_witness};
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Change, Epoch, Holder, Moving, NodeId, Serial, Tick, Version};

use super::soundness::REPORTED_WITHIN;
use super::{Reconfigurer, Step};
use crate::core::context::Context;
use crate::core::job::JobContext;

/// Time between two reports of what was copied, and between two epochs that follow from reports.
const ROUND: Duration = Duration::from_secs(1);
/// How long all members report to the same keeper.
const TURN: Duration = Duration::from_secs(10);
/// Time between two reads of the stored topology while a member is down.
const LOOK: Duration = Duration::from_secs(5);
/// Otherwise it is read in one of so many turns. No number of keepers divides that.
const LOOK_TURNS: u64 = 7;
/// Maximum number of rounds for which finished partitions wait for others. Each epoch costs all
/// nodes some work.
const MOST_WAITS: u32 = 5;
/// How long all members must have known two placements before these merge. By then, no stored
/// cursor is left of an earlier replica with the same `since`.
const MERGE_AFTER: Duration = Duration::from_secs(15);

impl Reconfigurer {
    /// What follows [`begin_round`](Self::begin_round). The node hands out all replies after each
    /// step, so a step sees what the one before has ended.
    pub(crate) const ROUND_STEPS: [fn(&mut Self, &mut JobContext<'_, '_>); 5] = [
        Self::ask_what_became,
        Self::take_turn,
        Self::look_after_restart,
        Self::see_to_drops,
        Self::settle_newcomers,
    ];

    pub(crate) fn next_round(&self) -> Tick {
        self.round_at
    }

    /// Begins a round: notes who is alive.
    pub(crate) fn begin_round(&mut self, cx: &Context<'_>) {
        let (topology, now) = (cx.placement.topology(), cx.now.tick);
        self.round_at = now + ROUND;
        self.soundness.refresh(topology, cx.peers, now);
    }

    /// Finishes what enough members have copied, if it is this node's turn.
    fn take_turn(&mut self, cx: &mut JobContext<'_, '_>) {
        let (mut partitions, ripe) = (self.finished(cx), self.ripe_epoch(cx));
        if self.keeper_in_turn(cx) != Some(cx.me) || !matches!(self.step, Step::Idle) {
            return;
        }
        self.waits += 1;
        let before = std::mem::replace(&mut self.finished, partitions.len());
        if partitions.len() > before && self.waits < MOST_WAITS {
            // More may follow soon.
            partitions.clear();
        } else {
            (self.finished, self.waits) = (0, 0);
        }
        let keepers = &cx.placement.topology().keepers;
        if !partitions.is_empty() || keepers.new.is_some() || self.has_to_look(cx) {
            let node = cx.me;
            let change = Change::Copied { node, partitions };
            self.wanted.push_front(change.into());
            self.next_change(cx);
        }
        self.rely_on_healthy_replicas(cx);
        let topology = cx.placement.topology();
        if let Some(known) = ripe.filter(|it| !mergers(topology, *it).is_empty()) {
            self.want_chore(Chore::Merge(known), cx);
        }
        if cx
            .placement
            .extension()
            .is_some_and(|it| it.version >= Version::FAILOVER)
            && system_awaits_witness(topology)
            && topology.staying().all(|it| cx.peers.is_working(it.id))
            && cx.clock.is_confirmed()
        {
            self.want_chore(Chore::EnlistWitness, cx);
        }
    }

    /// Returns an epoch that all members have had for [`MERGE_AFTER`], once in each such period.
    fn ripe_epoch(&mut self, cx: &Context<'_>) -> Option<Epoch> {
        let (topology, now) = (cx.placement.topology(), cx.now.tick);
        let is_due = |it: &mut (Epoch, Tick)| now.since(it.1) >= MERGE_AFTER;
        let ripe = self.common_epoch.take_if(is_due);
        let has_adopted = |node| {
            topology.newcomers.contains_key(&node) || cx.peers.has_epoch(node, topology.epoch)
        };
        if topology.members.iter().all(|it| has_adopted(it.id)) {
            self.common_epoch.get_or_insert((topology.epoch, now));
        }
        let can_merge = cx.placement.extension()?.version >= Version::PACKING
            && !dunlin_protocol::Canary::TopologyHasNoRoom.is_planted();
        ripe.filter(|_| can_merge && can_look(cx)).map(|it| it.0)
    }

    fn look_after_restart(&mut self, cx: &mut JobContext<'_, '_>) {
        let is_due = self.first_look_at.is_some_and(|at| at <= cx.now.tick);
        if is_due && self.wanted.is_empty() && can_look(cx) {
            self.first_look_at = Some(cx.now.tick + LOOK);
            let (node, partitions) = (cx.me, Vec::new());
            self.wanted
                .push_back(Change::Copied { node, partitions }.into());
            self.next_change(cx);
        }
    }

    fn see_to_drops(&mut self, cx: &mut JobContext<'_, '_>) {
        self.ask_for_epochs(cx);
        self.advance_drops(cx);
    }

    /// Renews damaged replicas, and does without members that are gone, if the rest is healthy.
    fn rely_on_healthy_replicas(&mut self, cx: &mut JobContext<'_, '_>) {
        // Members of version 1 may report their damage only to the keeper whose turn it is.
        if Duration::from_millis(cx.now.wall.0 % TURN.as_millis() as u64) < REPORTED_WITHIN {
            return;
        }
        let (topology, now) = (cx.placement.topology(), cx.now.tick);
        for (node, partitions) in self.soundness().renewable(topology, now) {
            let change = Change::Renew { node, partitions };
            self.wanted.push_back(change.into());
            self.next_change(cx);
        }
        if let Some(chore) = self.soundness().do_without(topology, now) {
            self.want_chore(chore, cx);
        }
    }

    /// Returns whether to read the stored topology now, although nothing is to be changed. A member
    /// may have decided a later one, and told nobody. Not every such member is seen to be stuck.
    fn has_to_look(&mut self, cx: &Context<'_>) -> bool {
        if cx.now.tick < self.look_at {
            return false;
        }
        self.look_at = cx.now.tick + LOOK;
        let members = &cx.placement.topology().members;
        let is_one_down = members.iter().any(|it| !cx.peers.is_working(it.id));
        (is_one_down || turn(cx).is_multiple_of(LOOK_TURNS)) && can_look(cx)
    }

    /// The member to which the others report now: a working one that keeps the topology.
    pub(super) fn keeper_in_turn(&self, cx: &Context<'_>) -> Option<NodeId> {
        let keepers = cx.placement.topology().keepers.nodes();
        let alive: Vec<NodeId> = keepers.filter(|node| cx.peers.is_working(*node)).collect();
        let place = turn(cx).checked_rem(alive.len() as u64)?;
        alive.get(place as usize).copied()
    }

    /// Tells the keeper in turn of a change. Call this again until a topology shows that it has
    /// arrived.
    pub(crate) fn tell_keeper(&mut self, change: Change, cx: &mut JobContext<'_, '_>) {
        match self.keeper_in_turn(cx) {
            Some(keeper) if keeper == cx.me => self.want_change(change, None, cx),
            Some(keeper) => {
                cx.tell(keeper, &PeerRequest::Change(change));
            }
            None => {}
        }
    }

    /// Tells all members of this node's damage. Whoever has the next turn then knows all of it, and
    /// other damaged replicas can say what becomes of them.
    pub(crate) fn report_damage(&mut self, partitions: Vec<Moving>, cx: &mut JobContext<'_, '_>) {
        let (node, soundness) = (cx.me, &mut self.soundness);
        soundness.report(node, &partitions, cx.now.tick);
        let request = PeerRequest::Change(Change::Renew { node, partitions });
        let members = &cx.placement.topology().members;
        for member in members.iter().filter(|member| member.id != node) {
            cx.tell(member.id, &request);
        }
    }

    /// The partitions that a majority of the new replicas has copied, and every one that takes
    /// writes or holds nothing yet.
    fn finished(&mut self, cx: &Context<'_>) -> Vec<Moving> {
        let topology = cx.placement.topology();
        let replicas = |moving: &Moving| {
            let assignment = topology.assignments.get(usize::from(moving.assignment))?;
            let replicas = assignment.partitions.get(usize::from(moving.partition.0))?;
            (replicas.number == moving.number).then_some((replicas, replicas.new.as_ref()?))
        };
        // The others may have relied on a sick replica to cover the leavers, so they report again.
        let is_newly_sick = |it: &Holder| self.soundness.is_newly_sick(it.node, cx.now.tick);
        let is_valid = |moving: &Moving| {
            replicas(moving).is_some_and(|(_, new)| !new.iter().any(is_newly_sick))
        };
        self.copied.retain(|moving, _| is_valid(moving));
        let is_finished = |(moving, nodes): &(&Moving, &BTreeSet<NodeId>)| {
            let Some((replicas, new)) = replicas(moving) else {
                return false;
            };
            let old = &replicas.old;
            let (mut copied, mut missing): (Vec<&Holder>, Vec<&Holder>) =
                new.iter().partition(|holder| nodes.contains(&holder.node));
            // Without a new replica that has not started yet, there would be a copy too few for
            // ever.
            let is_old = |new: &Holder| {
                old.iter()
                    .any(|it| (it.node, it.since) == (new.node, new.since))
            };
            missing.retain(|holder| cx.peers.takes_writes(holder.node) || !is_old(holder));
            // A damaged one cannot copy, or has lost what it had copied. It begins anew.
            let soundness = &self.soundness;
            let is_healthy = |it: &&Holder| !soundness.is_damaged(it.node, **moving, replicas);
            copied.retain(is_healthy);
            missing.retain(is_healthy);
            // One that has failed since may never come back with its copy, and the old replicas
            // forget theirs.
            copied.retain(|holder| cx.peers.is_working(holder.node));
            let list = cx.placement.list_of(replicas);
            let copied = copied
                .iter()
                .filter_map(|holder| list.number_of(holder.node));
            let rule = &topology.assignments[usize::from(moving.assignment)].replication;
            missing.is_empty()
                && list
                    .quorums
                    .to_finish(rule.serial == Serial::Off)
                    .is_quorum(copied.collect())
        };
        let copied = self.copied.iter().filter(is_finished);
        copied.map(|(moving, _)| *moving).collect()
    }
}

fn turn(cx: &Context<'_>) -> u64 {
    cx.now.wall.0 / TURN.as_millis() as u64
}

fn can_look(cx: &Context<'_>) -> bool {
    let keepers = &cx.placement.topology().keepers;
    cx.clock.is_confirmed() && keepers.has_quorum(|node| cx.peers.is_working(node))
}
