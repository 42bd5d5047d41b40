//! Members that join, leave and replace each other during a run.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::{Change, DataId, Member, MemberChange, NodeId, Topology};

use super::{World, founders_at};
use crate::machine::Machine;
use crate::machine::member::Role;
use crate::network::socket::Medium;

/// How long an operator waits before asking another node for the same change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request to join may still take effect after it was given up.
const STRAGGLERS: Duration = Duration::from_secs(15);

impl World {
    /// The newest topology that a running node knows.
    pub(crate) fn topology(&self) -> Option<Arc<Topology>> {
        let known = self
            .machines
            .iter()
            .filter_map(|machine| machine.topology());
        known.max_by_key(|topology| topology.epoch)
    }

    /// The numbers of the machines that run a member.
    pub(crate) fn members(&self) -> Vec<usize> {
        let is_member = |n: &usize| self.machine(*n).role() == Role::Member;
        (1..=self.machines.len()).filter(is_member).collect()
    }

    /// Whether no partition moves any more.
    pub(crate) fn is_settled(&self) -> bool {
        self.topology().is_some_and(|topology| {
            let partitions = topology.assignments.iter().flat_map(|a| &a.partitions);
            let mut all = partitions.chain([&topology.keepers]);
            topology.newcomers.is_empty() && all.all(|replicas| replicas.new.is_none())
        })
    }

    /// Whether a node is still a member, and no data are lost if its machine is lost now, although
    /// others fail for a while.
    pub(crate) fn can_lose(&self, node: usize) -> bool {
        let has_copies = |topology: &Topology| {
            let mut keyspaces = topology.keyspaces.iter();
            keyspaces.all(|k| topology.assignments[usize::from(k.assignment)].factor > 2)
        };
        self.is_settled()
            && self
                .topology()
                .is_some_and(|t| has_copies(&t) && t.member(NodeId(node as u64)).is_some())
    }

    /// The newest topology that a member has, even if it is down.
    pub(crate) fn last_topology(&self) -> Arc<Topology> {
        let known = self
            .members()
            .into_iter()
            .filter_map(|it| self.machine(it).last_topology());
        known
            .max_by_key(|it| it.epoch)
            .unwrap_or_else(|| self.placement.topology().clone())
    }

    /// The spare machine whose number is the next node id.
    pub(crate) fn next_spare(&self) -> Option<usize> {
        let node = self.last_topology().next_node.0 as usize;
        (self.machines.get(node - 1)?.role() == Role::Spare).then_some(node)
    }

    /// Whether a spare machine is left that would get its number as its id.
    pub(crate) fn can_join(&self) -> bool {
        self.next_spare().is_some()
    }

    /// Describes a spare machine as a member that has no id yet.
    pub(crate) fn candidate(&self, node: usize, data: DataId) -> Member {
        Member {
            id: NodeId(0),
            data,
            region: self.region_of(node),
            zone: self.shape.zone_of(node),
            ..founders_at(&[self.addresses[node - 1]]).members.remove(0)
        }
    }

    /// Lets a spare machine join. If a member is named, it is lost for good, and the new one takes
    /// its place. Returns the number of the new node, or `None` if none [can join](Self::can_join).
    /// If that turns out only after the member was lost, it is asked to leave.
    pub(crate) async fn join(self: &Rc<Self>, gone: Option<usize>) -> Option<usize> {
        self.take_over(gone, true).await
    }

    /// Like [`join`](Self::join). Unless the member `is_lost`, it hands its data over.
    pub(crate) async fn take_over(
        self: &Rc<Self>,
        gone: Option<usize>,
        is_lost: bool,
    ) -> Option<usize> {
        let _turn = self.joining.lock().await;
        let node = self.next_spare()?;
        if let Some(gone) = gone.filter(|_| is_lost) {
            self.machine(gone).lose();
        }
        let gone = gone.map(|it| NodeId(it as u64));
        let data = DataId(u128::from(self.random_u64()) << 1 | 1);
        let by = self.candidate(node, data);
        let change = match gone {
            Some(gone) => Change::Replace { gone, by },
            None => Change::Join(by),
        };
        let is_over = |t: &Topology| {
            let has_left = |id| id < t.next_node && t.member(id).is_none();
            self.next_spare() != Some(node) || gone.is_some_and(has_left)
        };
        self.insist(&change, is_over).await;
        let joined = self.finish_join(node, data).await;
        if let (None, Some(gone)) = (joined, gone) {
            // The cluster refuses this if too few members would be left.
            tokio::time::timeout(STRAGGLERS, self.leave(gone.0 as usize))
                .await
                .ok();
        }
        joined
    }

    /// Whether a spare machine has become a member with its number as its id.
    pub(super) fn is_enrolled(&self, node: usize, data: DataId) -> bool {
        let topology = self.last_topology();
        let member = topology.member(NodeId(node as u64));
        self.machine(node).role() == Role::Spare && member.is_some_and(|it| it.data == data)
    }

    /// Starts a machine that is enrolled. Otherwise removes the member that its requests may have
    /// added, which no machine can run.
    pub(super) async fn finish_join(&self, node: usize, data: DataId) -> Option<usize> {
        let until = self.now() + STRAGGLERS;
        while !self.is_enrolled(node, data) {
            let topology = self.last_topology();
            if let Some(id) = topology
                .members
                .iter()
                .find(|it| it.data == data)
                .map(|it| it.id)
            {
                let leaves = |_: &Topology| {
                    self.last_topology()
                        .member(id)
                        .is_none_or(|it| it.is_leaving)
                };
                self.insist(&Change::Leave(id), leaves).await;
                return None;
            }
            if self.now() >= until {
                return None;
            }
            tokio::time::sleep(super::LOOK).await;
        }
        let machine = self.machine(node).clone();
        machine.join(Topology::clone(&self.last_topology()));
        // On turmoil, the machine's own host starts it.
        if self.medium == Medium::Own {
            tokio::task::spawn_local(machine.host());
        }
        Some(node)
    }

    /// Lets a member leave. If it was about to replace a lost one, that one leaves, too.
    pub(crate) async fn leave(&self, node: usize) {
        let id = NodeId(node as u64);
        let replaces = self.last_topology().newcomers.get(&id).copied().flatten();
        for id in [id].into_iter().chain(replaces) {
            let leaves = |t: &Topology| t.member(id).is_none_or(|member| member.is_leaving);
            self.insist(&Change::Leave(id), leaves).await;
        }
    }

    /// Gives a member another share of the data.
    pub(crate) async fn weigh(&self, node: usize, weight: u16) {
        let (node, weight) = (NodeId(node as u64), Some(weight));
        let to = MemberChange {
            weight,
            ..MemberChange::default()
        };
        let is_done = |t: &Topology| {
            t.member(node)
                .is_none_or(|member| Some(member.weight) == weight)
        };
        self.insist(&Change::Set { node, to }, is_done).await;
    }

    /// Asks one node after the other for a change, until a topology shows it.
    async fn insist(&self, change: &Change, is_done: impl Fn(&Topology) -> bool) -> Arc<Topology> {
        let running = |machine: &&Rc<Machine>| machine.topology().is_some();
        loop {
            let machines: Vec<_> = self.machines.iter().filter(running).collect();
            if let Some(last) = machines.len().checked_sub(1) {
                let turn = self.random_u64() as usize % (last + 1);
                machines[turn].change(change.clone());
            }
            let until = self.now() + CHANGE_TIMEOUT;
            while self.now() < until {
                if let Some(topology) = self.topology().filter(|topology| is_done(topology)) {
                    return topology;
                }
                tokio::time::sleep(super::LOOK).await;
            }
        }
    }
}
