//! Changes of the members in a [`Net`].

use std::sync::Arc;

use dunlin_node::{Input, Node, NodeConfig, Standing};
use dunlin_protocol::message::{ClientRequest, Health, ReplyBody};
use dunlin_protocol::{
    Change, DataId, KeyspaceId, Member, Millis, NodeId, Outcome, Setting, Status, Topology,
};
use dunlin_storage::{MemoryDisk, Sync};

use super::{Net, Out, open};
use crate::transport::life;

impl Net {
    /// Lets a new node join, or take the place of one that is gone. Returns its number.
    pub(crate) fn join(&mut self, asked: usize, gone: Option<usize>) -> usize {
        let new = self.nodes.len();
        let outcome = self.change(asked, joining(new, gone));
        assert_eq!(outcome.status, Status::Ok, "{}", outcome.message);
        while !self.start(asked) {
            self.pass(10);
        }
        if let Some(gone) = gone {
            self.lose(gone);
        }
        new
    }

    /// Starts the next new node, if the one that is asked knows it as a member.
    pub(crate) fn start(&mut self, asked: usize) -> bool {
        let new = self.nodes.len();
        // Ids are never reused. So the cluster numbers its nodes like this harness.
        let id = NodeId(new as u64 + 1);
        let topology = self.nodes[asked].placement().topology();
        if topology.member(id).is_none() {
            return false;
        }
        let disk = Arc::new(MemoryDisk::new());
        let engine = open(&disk, self.options);
        let config = NodeConfig {
            node: id,
            data: DataId(7 + new as u128),
            life: life(1),
            reserve: Millis(0),
            lives: Default::default(),
            standing: Standing::new(id, Topology::clone(topology)),
            seed: new as u64,
            ..self.configs[0].clone()
        };
        self.nodes.push(Node::new(config.clone(), engine.clone()));
        self.configs.push(config);
        self.engines.push(engine);
        self.disks.push(disk);
        self.skew.push(0);
        self.left.push(Out::default());
        self.paused.push(None);
        for flags in [
            &mut self.stalled,
            &mut self.unreserved,
            &mut self.unreadable,
        ] {
            flags.push(false);
        }
        for other in 0..new {
            self.connect(new, other);
            self.connect(other, new);
        }
        true
    }

    /// Passes time until a new node has its share, as another one sees it.
    pub(crate) fn await_share(&mut self, new: usize, seen_by: usize) {
        let (id, until) = (NodeId(new as u64 + 1), self.millis + 10_000);
        let is_new = |net: &Self| {
            let topology = net.nodes[seen_by].placement().topology();
            topology.newcomers.contains_key(&id)
        };
        while is_new(self) {
            assert!(self.millis < until, "the new node gets no share");
            self.pass(100);
        }
    }

    /// Asks a node for a change of the topology.
    pub(crate) fn change(&mut self, node: usize, change: Change) -> Outcome {
        let request = self.begin_change(node, change);
        self.run();
        self.wait_for(request)
    }

    /// Makes a change that has to succeed.
    #[track_caller]
    pub(crate) fn decide(&mut self, node: usize, change: Change) {
        let changed = self.change(node, change);
        assert_eq!(changed.status, Status::Ok, "{}", changed.message);
    }

    /// Creates a keyspace, and waits until all nodes know it.
    pub(crate) fn create_keyspace(&mut self, name: &str, replicas: u8) -> KeyspaceId {
        let (name, settings) = (name.to_owned(), vec![Setting::Replicas(replicas)]);
        let id = self.nodes[0].placement().topology().next_keyspace;
        self.decide(0, Change::CreateKeyspace { name, settings });
        self.pass_seconds(1);
        id
    }

    /// Cuts these nodes off from the others. Both sides notice it.
    pub(crate) fn cut(&mut self, side: &'static [usize]) {
        self.hold(move |m| side.contains(&m.from) != side.contains(&m.to));
        for (a, b) in (0..self.nodes.len()).flat_map(|a| side.iter().map(move |b| (a, *b))) {
            if !side.contains(&a) {
                let lost = |node: usize| Input::PeerLost {
                    node: NodeId(node as u64 + 1),
                };
                self.input(a, lost(b));
                self.input(b, lost(a));
            }
        }
    }

    /// Returns what a node says of its own state.
    pub(crate) fn health(&self, node: usize) -> (Health, String) {
        match self.nodes[node].status(self.now(node)) {
            ReplyBody::Status { health, reason, .. } => (health, reason),
            body => panic!("no status: {body:?}"),
        }
    }

    /// Passes this many seconds, in small steps.
    pub(crate) fn pass_seconds(&mut self, seconds: u64) {
        (0..seconds * 10).for_each(|_| self.pass(100));
    }

    /// Lets the nodes that join from now on sync their logs only if they have to.
    pub(crate) fn join_without_syncs(&mut self) {
        self.options.sync = Sync::Never;
    }

    /// Restarts a node without what its disk had not synced.
    pub(crate) fn lose_power(&mut self, node: usize) {
        self.disks[node].crash(0);
        self.engines[node] = open(&self.disks[node], self.options);
        self.restart(node);
    }

    /// Asks a node for a change of the topology, and returns the number of the request.
    /// Delivers no messages.
    pub(crate) fn begin_change(&mut self, node: usize, change: Change) -> u64 {
        let epoch = None;
        self.send(node, ClientRequest::Change { change, epoch })
    }

    /// Passes time until no partition moves any more, as a node sees it.
    pub(crate) fn settle(&mut self, node: usize) {
        let until = self.millis + 120_000;
        while self.moves(node) {
            assert!(self.millis < until, "the partitions do not settle");
            self.pass(100);
        }
    }

    /// Whether partitions move, or new members wait for some, as a node sees it.
    pub(crate) fn moves(&self, node: usize) -> bool {
        let topology = self.nodes[node].placement().topology();
        let partitions = topology.assignments.iter().flat_map(|a| &a.partitions);
        let mut all = partitions.chain([&topology.keepers]);
        !topology.newcomers.is_empty() || all.any(|replicas| replicas.new.is_some())
    }
}

/// The change with which a new node gets this number, and perhaps the place of another one.
pub(crate) fn joining(new: usize, gone: Option<usize>) -> Change {
    let by = newcomer(new);
    match gone {
        Some(gone) => Change::Replace {
            gone: NodeId(gone as u64 + 1),
            by,
        },
        None => Change::Join(by),
    }
}

/// Describes a new node that would have this number.
pub(crate) fn newcomer(new: usize) -> Member {
    Member {
        id: NodeId(0),
        address: format!("node-{}:7400", new + 1),
        region: "r".into(),
        zone: format!("z{}", new + 1),
        host: String::new(),
        weight: 64,
        data: DataId(7 + new as u128),
        is_leaving: false,
    }
}
