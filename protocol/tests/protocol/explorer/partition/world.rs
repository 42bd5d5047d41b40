//! `World`: the nodes, their tasks, and the messages in flight.

use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::time::Duration;

use dunlin_protocol::register::{RegisterReply, RegisterRequest, Survey, View};
use dunlin_protocol::{Millis, ReplicaSet, Replicas};

use super::catch_up::Round;
use super::history::{History, Written};
use super::node::{Cut, Node};
use super::operations::Operation;
use super::placement::Placement;
use super::upkeep::{Collection, Transfer};
use super::{KEYS, NODES, Rule, Violation};

#[derive(Clone, Debug)]
pub(super) enum Request {
    Register {
        key: usize,
        request: RegisterRequest,
        deadline: Millis,
    },
    Survey {
        key: usize,
        at: Millis,
    },
    /// Asks for a cut, and for the root as of this second or of that cut.
    Cut(Option<u64>),
    /// Asks for the keys that changed after this `stored_at`, or for all.
    List(Option<Millis>),
}

#[derive(Clone, Debug)]
pub(super) enum Reply {
    Register(usize, RegisterReply),
    Survey(Survey),
    Cut(Cut, u64),
    List(Vec<(usize, View)>),
}

/// A request on its way to a replica, or the reply on its way back.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) task: usize,
    /// The node of the replica.
    pub(super) replica: usize,
    /// The round of a proposer, or the number of the request for other machines.
    pub(super) round: u32,
    pub(super) request: Request,
    pub(super) reply: Option<Reply>,
    /// The time before which a random schedule holds it back, once that is decided.
    pub(super) due: Option<Millis>,
}

pub(super) enum Work {
    Operation(Box<Operation>),
    Round(Round),
    Collection(Collection),
    Transfer(Box<Transfer>),
    Blocks,
}

/// Something that a node does, all of it under one placement.
pub(super) struct Task {
    pub(super) node: usize,
    pub(super) placement: Placement,
    /// `None` once it is over, or its node has restarted.
    pub(super) work: Option<Work>,
}

impl Task {
    pub(super) fn is_operation(&self) -> bool {
        matches!(self.work, Some(Work::Operation(_)))
    }
}

/// Something that the schedules have to reach.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Case {
    RootsAgree,
    Installed,
    Unsettled,
    CutWithPending,
    Stub,
    ReadOfStub,
    Dropped,
    DroppedInPart,
    Finished,
    HomeMoved,
    RegionCame,
    RegionWent,
    /// A majority of one region, which is no quorum, answered a read.
    LocalRead,
    /// The same for a write.
    LocalWrite,
    EachRegionCommitted,
    FastAccepted,
    /// F5 kept a member from reporting its copy.
    CopyAwaitsFast,
    /// A write was refused after a replica had accepted it.
    Withdrawn,
    /// Only some survivors of a loss held an acknowledged fast proposal.
    FastSurvived,
    /// A region with at most half of the votes was failed over.
    LosslessFailover,
    /// An old home acknowledged a write after its failover.
    SplitBrain,
    /// A region was restored before the survivors had copied the partition.
    RestoredEarly,
    /// Only half of a changing region had copied at FINISH.
    FinishedWithHalf,
    /// A tombstone stayed claimed for longer than `grace`.
    AgedClaimOfTombstone,
}

impl Case {
    pub(super) const IN_ONE_REGION: [Self; 9] = [
        Self::RootsAgree,
        Self::Installed,
        Self::Unsettled,
        Self::CutWithPending,
        Self::Stub,
        Self::ReadOfStub,
        Self::Dropped,
        Self::DroppedInPart,
        Self::Finished,
    ];
}

pub(super) type Cases = BTreeMap<Case, u64>;

pub(super) struct World {
    broken: Option<Rule>,
    is_traced: bool,
    /// Whether proposers at replicas try a fast round.
    pub(super) has_fast_rounds: bool,
    /// The true time. Every step takes at least a millisecond.
    pub(super) now: Millis,
    /// The newest placement.
    pub(super) placement: Placement,
    /// What it was made of, if there are several regions.
    pub(super) replicas: Option<Replicas>,
    /// The members of New that have copied under it.
    pub(super) copied: ReplicaSet,
    /// The replicas that the last failover of a quorum has kept.
    pub(super) survivors: ReplicaSet,
    pub(super) claims: super::claims::Claims,
    pub(super) nodes: Vec<Node>,
    pub(super) tasks: Vec<Task>,
    pub(super) messages: Vec<Message>,
    pub(super) history: History,
    pub(super) met: Cases,
}

impl World {
    pub(super) fn new(broken: Option<Rule>, is_traced: bool) -> Self {
        Self::with(Placement::first(), NODES, broken, is_traced)
    }

    pub(super) fn with(
        placement: Placement,
        nodes: usize,
        broken: Option<Rule>,
        is_traced: bool,
    ) -> Self {
        let node = |node| Node::new(node, nodes, placement, broken);
        Self {
            broken,
            is_traced,
            has_fast_rounds: false,
            now: Millis(1_000_000),
            placement,
            replicas: None,
            copied: ReplicaSet::EMPTY,
            survivors: ReplicaSet::EMPTY,
            claims: Default::default(),
            nodes: (0..nodes).map(node).collect(),
            tasks: Vec::new(),
            messages: Vec::new(),
            history: History::default(),
            met: Cases::new(),
        }
    }

    pub(super) fn keeps(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    pub(super) fn log(&self, line: Arguments<'_>) {
        if self.is_traced && self.history.violation.is_none() {
            println!("{:>8} {line}", self.now.0);
        }
    }

    pub(super) fn meet(&mut self, case: Case) {
        *self.met.entry(case).or_default() += 1;
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
    }

    /// The time of the physical clock at the node of a task.
    pub(super) fn wall(&self, task: usize) -> Millis {
        self.nodes[self.tasks[task].node].wall(self.now)
    }

    /// Creates a task that has no work yet.
    pub(super) fn begin(&mut self, node: usize, what: Arguments<'_>) -> usize {
        self.pass(Duration::from_millis(1));
        let (task, placement) = (self.tasks.len(), self.nodes[node].placement);
        self.log(format_args!("task {task} at {node}: {what}, {placement:?}"));
        let work = None;
        self.tasks.push(Task {
            node,
            placement,
            work,
        });
        task
    }

    pub(super) fn send(&mut self, task: usize, replica: usize, round: u32, request: Request) {
        self.messages.push(Message {
            task,
            replica,
            round,
            request,
            reply: None,
            due: None,
        });
    }

    /// Delivers messages in the order of their sending, until `which` takes none.
    pub(super) fn flow(&mut self, which: impl Fn(&Message) -> bool) {
        while let Some(at) = self.messages.iter().position(&which) {
            self.deliver(at);
        }
    }

    pub(super) fn deliver(&mut self, at: usize) {
        self.pass(Duration::from_millis(1));
        let mut message = self.messages.remove(at);
        let (task, replica) = (message.task, message.replica);
        let Some(reply) = message.reply.take() else {
            let reply = self.serve(&message);
            let request = &message.request;
            self.log(format_args!(
                "task {task} -> {replica}: {request:?} => {reply:?}"
            ));
            if let Some(Reply::Register(key, RegisterReply::Dropped)) = reply {
                self.history.dropped[key] = self.now;
            }
            if let Some(Reply::Register(_, RegisterReply::AcceptedFast { .. })) = reply {
                self.meet(Case::FastAccepted);
            }
            if reply.is_some() {
                let due = None;
                self.messages.push(Message {
                    reply,
                    due,
                    ..message
                });
            }
            return self.check_watermarks(replica);
        };
        self.log(format_args!("task {task} <- {replica}"));
        self.tasks[task].work = match self.tasks[task].work.take() {
            Some(Work::Operation(it)) => self.operate(task, it, &message, reply),
            Some(Work::Round(it)) => self.go_round(task, it, reply),
            Some(Work::Collection(it)) => self.go_collecting(task, it, replica, reply),
            Some(Work::Blocks) => self.ingest(task, reply),
            Some(Work::Transfer(it)) => self.go_copying(task, it, replica, reply),
            None => None,
        };
        self.check_watermarks(self.tasks[task].node);
    }

    /// Lets a replica carry out a request. A refusal is as good as a loss.
    fn serve(&mut self, message: &Message) -> Option<Reply> {
        let (placement, now) = (self.tasks[message.task].placement, self.now);
        let node = &mut self.nodes[message.replica];
        node.learn(placement);
        if node.placement.number != placement.number {
            return None;
        }
        node.reserve(now);
        Some(match message.request {
            Request::Register {
                key,
                ref request,
                deadline,
            } => Reply::Register(key, node.handle(key, request, deadline, now)?),
            Request::Survey { key, at } => Reply::Survey(node.survey(key, at, now)),
            Request::Cut(as_of) => {
                let cut = node.cut(now);
                Reply::Cut(cut, node.root(as_of.unwrap_or(cut.second)))
            }
            Request::List(after) => Reply::List(node.list(after)),
        })
    }

    /// Restarts a node with a clock that is `offset` milliseconds ahead. Its messages stay.
    pub(super) fn restart(&mut self, node: usize, offset: i64) {
        self.log(format_args!("{node} restarts, {offset} ms ahead"));
        self.nodes[node].restart(offset);
        for task in self.tasks.iter_mut().filter(|task| task.node == node) {
            task.work = None;
        }
    }

    /// Sets a clock within the tolerance, and has a majority confirm it.
    pub(super) fn confirm(&mut self, node: usize, offset: i64) {
        self.log(format_args!("{node} is confirmed, {offset} ms ahead"));
        self.nodes[node].offset = offset;
        self.nodes[node].confirmed.get_or_insert(self.now);
    }

    /// No watermark lies: a replica holds the writes that its watermarks promise, or newer ones.
    fn check_watermarks(&mut self, node: usize) {
        let (node, history) = (&self.nodes[node], &mut self.history);
        if node.placement.number < history.failed_over {
            return;
        }
        let mut held = node.registers.iter().map(|it| it.head().op_id);
        let has_returned = node.is_member() && held.any(|it| history.abandoned.contains(&it));
        history.require(!has_returned, Violation::Returned);
        let (fresh, complete) = (node.fresh(), node.complete());
        for key in 0..KEYS {
            let head = node.registers[key].head();
            history.hold(&node.registers[key]);
            let holds = |at: Option<Millis>, counts: &dyn Fn(&Written) -> bool| {
                at.is_none_or(|at| history.allows(key, &head, (at, self.now), counts))
            };
            // A write below a quorum may lose to a serial record, or leave with its replica.
            let is_kept =
                |write: &Written| !history.was_serial[key] && write.number == node.placement.number;
            let is_fresh = holds(fresh, &Written::is_covered);
            let is_complete = holds(complete, &|write| write.is_at_quorum || is_kept(write));
            history.require(is_fresh, Violation::Fresh);
            history.require(is_complete, Violation::Complete);
        }
    }
}
