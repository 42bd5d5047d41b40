//! The sweep with its collections (docs/protocol.md 1.10), and changes of members with their copies
//! (1.9).

use dunlin_protocol::message::{PageEntry, ReplicaPage};
use dunlin_protocol::register::{RegisterReply, RegisterRequest, Survey, Want, may_collect};
use dunlin_protocol::{Key, Millis, PartitionId, ReplicaSet, Replicas};
use dunlin_quorum::{CopyEffect, CopyState, PartitionCopy};

use super::super::world::TIMES;
use super::placement::Placement;
use super::regions::MAX_NODES;
use super::world::{Case, Reply, Request, Work, World};
use super::{KEYS, Rule};

pub(super) struct Collection {
    key: usize,
    at: Millis,
    surveys: Vec<Survey>,
    answered: ReplicaSet,
    is_dropping: bool,
}

pub(super) struct Transfer(PartitionCopy);

impl World {
    /// Does for a key what the background jobs of a replica would. Returns the task, if it has one.
    pub(super) fn sweep(&mut self, node: usize, key: usize) -> Option<usize> {
        let (replica, now) = (&mut self.nodes[node], self.now);
        if replica.stub(key, now) {
            self.log(format_args!("{node} makes a stub of key {key}"));
            self.meet(Case::Stub);
            return None;
        }
        let (register, wall) = (replica.registers[key], replica.wall(now));
        let (head, is_plain) = (register.head(), register.ballot.is_zero());
        let has_expired = !is_plain && !head.tombstone && head.is_expired(wall);
        let is_promised = is_plain && register.is_serial() && head.is_live(wall);
        let is_unsettled = register.pending.is_some() || has_expired || is_promised;
        if is_unsettled && replica.confirmed.is_some() {
            Some(self.settle(node, key, None))
        } else {
            self.collect(node, key)
        }
    }

    /// Starts to collect a key, if this replica would drop it.
    pub(super) fn collect(&mut self, node: usize, key: usize) -> Option<usize> {
        let (placement, at) = (self.nodes[node].placement, self.nodes[node].wall(self.now));
        let own = self.nodes[node].survey(key, at, self.now);
        let must_wait = placement.is_changing && self.keeps(Rule::NoChange);
        if must_wait || !matches!(own, Survey::Collectable { .. }) {
            return None;
        }
        let task = self.begin(node, format_args!("collection of key {key}"));
        for replica in placement.members().iter() {
            self.send(task, replica, 0, Request::Survey { key, at });
        }
        self.tasks[task].work = Some(Work::Collection(Collection {
            key,
            at,
            surveys: Vec::new(),
            answered: ReplicaSet::EMPTY,
            is_dropping: false,
        }));
        Some(task)
    }

    pub(super) fn go_collecting(
        &mut self,
        task: usize,
        mut it: Collection,
        replica: usize,
        reply: Reply,
    ) -> Option<Work> {
        let placement = self.tasks[task].placement;
        match reply {
            Reply::Survey(survey) if !it.is_dropping => it.surveys.push(survey),
            Reply::Register(_, RegisterReply::Dropped) => self.meet(Case::Dropped),
            _ => {}
        }
        it.answered.insert(replica);
        let is_quorum = placement
            .quorums
            .is_quorum(placement.replicas_of(it.answered));
        let is_enough =
            it.answered == placement.members() || !self.keeps(Rule::AllAgree) && is_quorum;
        if is_enough && !std::mem::replace(&mut it.is_dropping, true) {
            let request = Request::Register {
                key: it.key,
                request: may_collect(&it.surveys, it.at)?,
                deadline: it.at + TIMES.op_lifetime,
            };
            if it.surveys.contains(&Survey::Absent) {
                self.meet(Case::DroppedInPart);
            }
            for replica in placement.members().iter() {
                self.send(task, replica, 0, request.clone());
            }
        }
        Some(Work::Collection(it))
    }

    /// Decides the next placement. Nodes learn it later.
    pub(super) fn place(&mut self, placement: Placement) {
        self.log(format_args!("{placement:?}"));
        (self.placement, self.copied) = (placement, ReplicaSet::EMPTY);
    }

    /// Lets all nodes learn the newest placement.
    pub(super) fn spread(&mut self) {
        for node in &mut self.nodes {
            node.learn(self.placement);
        }
    }

    /// Whether enough members of New have copied.
    pub(super) fn may_finish(&self) -> bool {
        let quorums = if self.keeps(Rule::FinishNeedsRegions) {
            self.placement.quorums
        } else {
            self.placement.quorums.in_regions(&[(); MAX_NODES])
        };
        let copied = self.placement.replicas_of(self.copied);
        quorums.to_finish(self.placement.is_off).is_quorum(copied)
    }

    /// Finishes the change, if it may.
    pub(super) fn finish(&mut self) {
        if !self.may_finish() {
            return;
        }
        self.meet(Case::Finished);
        if self.replicas.is_some() {
            self.meet_finish();
            if !self
                .placement
                .quorums
                .of_new()
                .is_quorum(self.placement.replicas_of(self.copied))
            {
                self.meet(Case::FinishedWithHalf);
            }
            self.make_move(Replicas::finish);
        } else {
            self.place(self.placement.settle_on(self.placement.new));
        }
    }

    /// Starts the copy of a member of New whose clock is confirmed.
    pub(super) fn copy(&mut self, node: usize) -> usize {
        self.copy_from(node, self.placement.old)
    }

    /// The same, where only these nodes seem to be alive.
    pub(super) fn copy_from(&mut self, node: usize, alive: ReplicaSet) -> usize {
        self.nodes[node].learn(self.placement);
        let task = self.begin(node, format_args!("copy"));
        let asks_regions = self.placement.is_off && self.keeps(Rule::CopyAsksRegions);
        let old = self.placement.quorums.of_old(asks_regions);
        let mut copy = PartitionCopy::new(old, None);
        let mut order = self.placement.order(node);
        let open = old.all().and(self.placement.replicas_of(alive));
        order.retain(|replica| open.contains(*replica));
        copy.resume(order);
        self.tasks[task].work = self.drive_copy(task, Box::new(Transfer(copy)));
        task
    }

    pub(super) fn go_copying(
        &mut self,
        task: usize,
        mut it: Box<Transfer>,
        replica: usize,
        reply: Reply,
    ) -> Option<Work> {
        match reply {
            Reply::List(entries) => {
                let entries = entries.into_iter().map(|(key, view)| PageEntry {
                    partition: PartitionId(0),
                    key: name(key),
                    view,
                });
                let page = ReplicaPage {
                    entries: entries.collect(),
                    done: true,
                    digest: None,
                };
                let replica = self.tasks[task].placement.replica_of(replica)?;
                it.0.take_page(replica, Some(page));
            }
            Reply::Register(key, reply) => {
                it.0.take_stored(&name(key), reply != RegisterReply::Unsettled);
            }
            Reply::Survey(_) | Reply::Cut(..) => unreachable!("a copy asks for neither"),
        }
        self.drive_copy(task, it)
    }

    /// Starts the bulk phase of a copy. Its records and promises may arrive at any time, and no
    /// copy waits for them.
    pub(super) fn ask_blocks(&mut self, node: usize, source: usize) {
        self.nodes[node].learn(self.placement);
        let task = self.begin(node, format_args!("blocks from {source}"));
        self.send(task, source, 0, Request::List(None));
        self.tasks[task].work = Some(Work::Blocks);
    }

    pub(super) fn ingest(&mut self, task: usize, reply: Reply) -> Option<Work> {
        let Reply::List(entries) = reply else {
            unreachable!("it has asked for a list");
        };
        for (key, view) in entries
            .into_iter()
            .filter(|(_, it)| !it.record.head.stamp.is_zero())
        {
            let (ballot, record) = (
                view.ballot,
                view.record.to_record().expect("lists are whole"),
            );
            let mut requests = vec![RegisterRequest::Install { ballot, record }];
            if !ballot.is_zero() && view.promised > ballot && !self.tasks[task].placement.is_off {
                let (ballot, want) = (view.promised, Want::HEAD);
                requests.push(RegisterRequest::Prepare { ballot, want });
            }
            for request in requests {
                let (node, deadline) = (self.tasks[task].node, Millis::MAX);
                self.send(
                    task,
                    node,
                    0,
                    Request::Register {
                        key,
                        request,
                        deadline,
                    },
                );
            }
        }
        None
    }

    pub(super) fn take_settled(&mut self, task: usize, key: usize) {
        if let Some(Work::Transfer(mut it)) = self.tasks[task].work.take() {
            it.0.take_settled(&name(key));
            self.tasks[task].work = self.drive_copy(task, it);
        }
    }

    fn drive_copy(&mut self, task: usize, mut it: Box<Transfer>) -> Option<Work> {
        let (node, number) = (self.tasks[task].node, self.tasks[task].placement.number);
        while let Some(effect) = it.0.poll() {
            match effect {
                CopyEffect::Page { replica, .. } => {
                    let to = self.tasks[task].placement.node_of(replica);
                    self.send(task, to, 0, Request::List(None));
                }
                CopyEffect::Install { key, request } => {
                    // A copy may take any time. Only its number ends it.
                    let (key, deadline) = (index(&key), Millis::MAX);
                    let request = Request::Register {
                        key,
                        request,
                        deadline,
                    };
                    self.send(task, node, 0, request);
                }
                CopyEffect::Settle { key, .. } => {
                    self.settle(node, index(&key), Some(task));
                }
                CopyEffect::Blocks { .. } => unreachable!("they are a task of their own"),
                CopyEffect::Fetch { .. } => unreachable!("pages are whole"),
            }
        }
        if it.0.state() == CopyState::Done && number == self.placement.number {
            let is_fast = |key: &usize| self.nodes[node].view(*key).fast_ballot().is_some();
            match (0..KEYS).find(is_fast) {
                Some(key) if self.keeps(Rule::CopierSettlesFast) => {
                    self.meet(Case::CopyAwaitsFast);
                    self.settle(node, key, None);
                }
                _ => drop(self.copied.insert(node)),
            }
        }
        (it.0.state() == CopyState::Working).then_some(Work::Transfer(it))
    }
}

fn name(key: usize) -> Key {
    Key::new(vec![b'a' + key as u8]).expect("a key")
}

fn index(key: &Key) -> usize {
    usize::from(key.as_bytes()[0] - b'a')
}
