//! Members that come and go during a schedule, and replicas that lose what they hold.

use std::collections::BTreeSet;

use dunlin_protocol::{Change, KeyspaceId, Level, NodeId, Replicas, Topology};

use super::{KEY, Message, World};
use crate::schedules::net::{joining, read};

/// Maximum number of nodes that ever were members.
const MOST: usize = 10;

/// The members that come and go.
#[derive(Default)]
pub(super) struct Members {
    /// Whether a new node joins, and the one that it replaces.
    joining: Option<Option<usize>>,
    /// The request for that, until it is answered or the node that got it fails. Asking two nodes
    /// could let it join again after it has left.
    asked: Option<(u64, usize)>,
    /// The nodes that are lost for good.
    lost: BTreeSet<usize>,
}

impl World {
    /// The nodes that run and are members.
    pub(super) fn nodes(&self) -> Vec<usize> {
        let lost = self.members.as_ref().map(|members| &members.lost);
        let is_there = |node: &usize| lost.is_none_or(|lost| !lost.contains(node));
        (0..self.net.nodes.len()).filter(is_there).collect()
    }

    pub(super) fn pick_node(&mut self) -> usize {
        let nodes = self.nodes();
        nodes[self.below(nodes.len())]
    }

    /// Stops the nodes that have left, and drops what was sent to lost nodes and by them.
    pub(super) fn drop_lost(&mut self) {
        if self.members.is_none() {
            return;
        }
        for node in self.nodes() {
            let topology = self.net.nodes[node].placement().topology();
            if topology.member(id(node)).is_none() || self.net.stopped.contains(&node) {
                self.lose(node);
            }
        }
        if let Some(members) = &self.members {
            let lost = &members.lost;
            let arrives = |m: &Message| !lost.contains(&m.from) && !lost.contains(&m.to);
            self.net.queue.retain(arrives);
            self.late.retain(|(_, message)| arrives(message));
        }
    }

    /// Forgets a change of the members that was answered, or asked of a node that has failed.
    pub(super) fn forget_asked(&mut self, is_over: impl Fn(u64, usize) -> bool) {
        if let Some(members) = &mut self.members {
            members
                .asked
                .take_if(|(request, node)| is_over(*request, *node));
        }
    }

    /// Stops a node for ever.
    fn lose(&mut self, node: usize) {
        self.members.get_or_insert_default().lost.insert(node);
        self.forget_asked(|_, asked| asked == node);
        self.net.lose(node);
        self.lose_connections(node);
    }

    fn newest(&self) -> &Topology {
        let nodes = self.nodes().into_iter();
        let known = nodes.map(|node| self.net.nodes[node].placement().topology());
        known.max_by_key(|topology| topology.epoch).expect("nodes")
    }

    /// Whether nothing moves, and every replica is healthy.
    fn is_healthy(&self) -> bool {
        let (topology, members) = (self.newest(), self.members.as_ref());
        let partitions = topology.assignments.iter().flat_map(|a| &a.partitions);
        let is_healthy = |replicas: &Replicas| {
            let lost = |node: NodeId| {
                members.is_some_and(|members| members.lost.contains(&(node.0 as usize - 1)))
            };
            replicas.new.is_none() && !replicas.nodes().any(lost)
        };
        let engines = self.nodes().into_iter().map(|node| &self.net.engines[node]);
        partitions.chain([&topology.keepers]).all(is_healthy)
            && engines
                .into_iter()
                .all(|e| e.suspect_partitions().is_empty())
    }

    /// Whether the cluster can lose another replica for good.
    fn can_lose(&self) -> bool {
        let topology = self.newest();
        let partitions = topology.assignments.iter().flat_map(|a| &a.partitions);
        let has_copies = partitions
            .into_iter()
            .all(|replicas| replicas.old.len() > 1);
        self.is_healthy() && has_copies && topology.keepers.old.len() > 2
    }

    /// Changes the members, or damages a replica.
    pub(super) fn change(&mut self) {
        let asked = self.pick_node();
        let new = self.net.nodes.len();
        if let Some(gone) = self.members.as_ref().and_then(|members| members.joining) {
            let is_asked = self.members.as_ref().is_some_and(|m| m.asked.is_some());
            if self.net.start(asked) {
                self.begun(new);
            } else if !is_asked {
                self.add(asked, gone);
            }
            return;
        }
        let topology = self.newest();
        let partition = self.net.partition(KEY);
        let replicas = topology.replicas(KeyspaceId::DEFAULT, partition);
        let holders: Vec<NodeId> = replicas.expect("placed").nodes().collect();
        let staying = topology.members.iter().filter(|m| !m.is_leaving).count();
        let can_lose = self.can_lose();
        let holder = holders[self.below(holders.len())];
        let node = holder.0 as usize - 1;
        match self.below(4) {
            0 if new < MOST => self.add(asked, None),
            1 if staying > 3 => {
                self.net.begin_change(asked, Change::Leave(holder));
            }
            2 if can_lose && new < MOST && asked != node => {
                self.lose(node);
                self.add(asked, Some(node));
            }
            3 if can_lose => {
                let marked = self.net.engines[node].mark_suspect(partition);
                marked.expect("a disk without faults");
            }
            _ => {}
        }
    }

    fn add(&mut self, asked: usize, gone: Option<usize>) {
        let new = self.net.nodes.len();
        let request = self.net.begin_change(asked, joining(new, gone));
        let members = self.members.get_or_insert_default();
        members.joining = Some(gone);
        members.asked = Some((request, asked));
    }

    /// A node that starts is connected to all others, but a lost machine accepts no connection.
    pub(super) fn disconnect_lost(&mut self) {
        let lost = self.members.iter().flat_map(|it| it.lost.clone());
        for node in Vec::from_iter(lost) {
            self.net.lose(node);
        }
    }

    /// Tells everybody about a node that has started.
    fn begun(&mut self, new: usize) {
        self.members.get_or_insert_default().joining = None;
        self.disconnect_lost();
        let (now, wall) = (self.net.now(0).tick, self.net.wall());
        for client in &mut self.clients {
            client.session.welcomed(id(new), now, now, wall);
        }
    }

    /// Lets all changes come to their end. Then one replica after the other is away while the key
    /// is read.
    pub(super) fn settle(&mut self) {
        while self
            .members
            .as_ref()
            .is_some_and(|members| members.joining.is_some())
        {
            self.change();
            self.pass(100);
        }
        let is_settled = |world: &Self| {
            let (nodes, epoch) = (world.nodes(), world.newest().epoch);
            let knows = |node: &usize| world.net.nodes[*node].placement().epoch() == epoch;
            world.is_healthy() && nodes.iter().all(knows)
        };
        for _ in 0..1_200 {
            if is_settled(self) {
                break;
            }
            self.pass(100);
        }
        if !is_settled(self) {
            self.failure = Some(format!("the replicas do not settle: {:?}", self.newest()));
            return;
        }
        self.recover();
        let partition = self.net.partition(KEY);
        let replicas = self.newest().replicas(KeyspaceId::DEFAULT, partition);
        let nodes: Vec<NodeId> = replicas.expect("placed").nodes().collect();
        if nodes.len() < 3 {
            return;
        }
        for away in nodes.into_iter().map(|node| node.0 as usize - 1) {
            self.net.hold(move |m| m.from == away || m.to == away);
            self.net.lose(away);
            let staying = self.newest().members.iter().filter(|m| !m.is_leaving);
            let mut asked = staying.map(|m| m.id.0 as usize - 1);
            let asked = asked.find(|node| *node != away).expect("several nodes");
            self.check(asked, read(KEY, Level::Quorum));
            self.net.restart(away);
            self.disconnect_lost();
            self.net.let_go();
            self.recover();
        }
    }

    /// Lets the nodes notice that all others are alive again.
    fn recover(&mut self) {
        (0..50).for_each(|_| self.pass(100));
    }

    /// Lets time pass, and delivers everything that can arrive.
    fn pass(&mut self, millis: u64) {
        self.net.advance(millis);
        self.drop_lost();
        while let Some(message) = self.net.queue.pop_front() {
            self.net.deliver(message);
            self.drop_lost();
        }
        self.take_replies();
    }
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}
