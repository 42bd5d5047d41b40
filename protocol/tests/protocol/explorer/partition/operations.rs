//! The operations of clients, and the read that settles a key. They run the machines of a node.

use std::time::Duration;

use dunlin_paxos::{Attempt, Config, Context, Ending, Proposer};
use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::transaction::Step;
use dunlin_protocol::{
    Action, Answer, Attributes, Condition, Consistency, Content, Level, Millis, Mutation, Now,
    OpId, Quorums, Record, RecordHead, ReplicaSet, Stamp, Tick,
};
use dunlin_quorum::{Effect, Read, ReadEnding, Scope, Target, Write, WriteEnding};

use super::super::world::TIMES;
use super::history::{Seen, Written};
use super::regions::{MAX_NODES, region_of};
use super::world::{Case, Message, Reply, Request, Task, Work, World};
use super::{Rule, Violation};

/// How long an operation tries, by the ticks that its timeouts let pass.
const DEADLINE: Tick = Tick(2_000_000_000);

/// What an operation does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Does {
    Put,
    /// Puts a value if there is none. Its level must be `serial`.
    Create,
    /// Puts a value with this time to live.
    Lease(Duration),
    Delete,
    Get,
    Claim,
    /// Ends the claim of this transaction, and keeps the value.
    Release(OpId),
    /// Settles the key, for the task with this number or for nobody.
    Settle(Option<usize>),
}

impl Does {
    fn mutation(self) -> Option<Mutation> {
        let put = |ttl: Duration| Mutation::Put {
            value: "v".into(),
            attributes: Attributes::default(),
            ttl_millis: ttl.as_millis() as u64,
        };
        match self {
            Self::Put | Self::Create => Some(put(Duration::ZERO)),
            Self::Lease(ttl) => Some(put(ttl)),
            Self::Delete => Some(Mutation::Delete),
            Self::Get | Self::Settle(_) | Self::Claim | Self::Release(_) => None,
        }
    }
}

enum Machine {
    Write(Write),
    Read(Read),
    Propose(Box<Proposer>),
}

pub(super) struct Operation {
    key: usize,
    does: Does,
    consistency: Consistency,
    target: Target,
    op_id: OpId,
    began: Millis,
    tick: Tick,
    machine: Machine,
    /// The number of the latest request to each replica, and the machine's round then.
    latest: [(u32, u32); MAX_NODES],
    /// The copy that continues when the replica of this node has committed.
    copy: Option<usize>,
}

impl World {
    /// Starts an operation at a node whose clock is confirmed. Returns its task.
    pub(super) fn start(
        &mut self,
        node: usize,
        key: usize,
        does: Does,
        consistency: impl Into<Consistency>,
    ) -> usize {
        let consistency = consistency.into();
        let task = self.begin(node, format_args!("{does:?} of key {key} at {consistency}"));
        let (placement, began) = (self.tasks[task].placement, self.now);
        let Some((level, scope)) = self.aim(node, consistency, does.mutation().is_some()) else {
            return task;
        };
        let target = Target {
            scope,
            quorums: self.quorums_at(node),
            replicas: placement.replicas,
            alive: placement.quorums.all(),
            level,
            deadline: DEADLINE,
        };
        // The ids of writes follow the true time, so a later write has a later stamp.
        let time = does.mutation().map_or(self.wall(task), |_| began);
        let op_id = Stamp::new(time, 0, 100 + task as u64);
        let machine = match does.mutation() {
            Some(mutation) => {
                let stored = mutation.stored(op_id);
                let (content, expires_at) = stored.unwrap_or((Content::Tombstone, Millis::NONE));
                let expiry = Some(expires_at).filter(|at| at.is_some());
                let is_informed =
                    |it: usize| self.nodes[it].placement.number >= self.history.failed_over;
                if !is_informed(node) && self.survivors.iter().all(is_informed) {
                    self.history.abandoned.push(op_id);
                }
                self.history.writes.push(Written {
                    key,
                    op_id,
                    began,
                    acknowledged: None,
                    is_at_quorum: target.is_quorum(),
                    consistency,
                    region: region_of(node),
                    is_off: placement.is_off,
                    old: placement.old,
                    number: placement.number,
                    ends: expiry.or((does == Does::Delete).then_some(began)),
                });
                let mut write =
                    Write::new(target, Record::plain(op_id, content, expires_at), false);
                write.start();
                Machine::Write(write)
            }
            None => {
                let order = placement.order(node);
                let is_strict = level == Level::Quorum && !self.keeps(Rule::HigherStampsCount);
                let level = if is_strict { Level::Serial } else { level };
                let mut read = Read::new(
                    Target { level, ..target },
                    &order,
                    true,
                    Duration::from_millis(20),
                );
                read.start(Tick(0));
                Machine::Read(read)
            }
        };
        let mut it = Box::new(Operation {
            key,
            does,
            consistency,
            target,
            op_id,
            began,
            tick: Tick(0),
            machine,
            latest: Default::default(),
            copy: None,
        });
        if level == Level::Serial && does != Does::Get {
            self.go_serial(task, &mut it, false);
        }
        self.tasks[task].work = self.drive(task, it);
        task
    }

    /// Returns the quorums that a node counts.
    fn quorums_at(&self, node: usize) -> Quorums {
        let (placement, nobody) = (&self.nodes[node].placement, ReplicaSet::EMPTY);
        let quorums = placement.quorums;
        let follows = |own| quorums.followers().contains(own);
        if !self.keeps(Rule::FollowersHaveNoVote) && placement.replica_of(node).is_some_and(follows)
        {
            quorums.with_followers(nobody, nobody)
        } else if !self.keeps(Rule::HomeMovesJointly) {
            quorums.in_regions(&[(); MAX_NODES]).of_new()
        } else {
            quorums
        }
    }

    pub(super) fn settle(&mut self, node: usize, key: usize, for_task: Option<usize>) -> usize {
        self.start(node, key, Does::Settle(for_task), Level::Serial)
    }

    /// Hands a reply to the machine, if it answers the latest request to its replica.
    pub(super) fn operate(
        &mut self,
        task: usize,
        mut it: Box<Operation>,
        message: &Message,
        reply: Reply,
    ) -> Option<Work> {
        let (replica, tick) = (
            self.tasks[task].placement.replica_of(message.replica)?,
            it.tick,
        );
        let (latest, round) = it.latest[replica];
        if let (Reply::Register(_, reply), true) = (reply, latest == message.round) {
            let is_own = message.replica == self.tasks[task].node;
            if let Some(copy) = it
                .copy
                .take_if(|_| is_own && reply == RegisterReply::Committed)
            {
                self.take_settled(copy, it.key);
            }
            let answer = Answer::Reply(self.bend(&it, reply));
            match &mut it.machine {
                Machine::Write(write) => write.handle(tick, replica, answer),
                Machine::Read(read) => read.handle(tick, replica, answer),
                Machine::Propose(proposer) => {
                    proposer.handle(&mut self.context(task, tick), replica, round, answer);
                }
            }
        }
        self.drive(task, it)
    }

    /// Returns what a machine sees of a reply.
    fn bend(&self, it: &Operation, mut reply: RegisterReply) -> RegisterReply {
        if let (RegisterReply::View(view), Scope::Within(_)) = (&mut reply, it.target.scope)
            && !self.keeps(Rule::LocalReadsHeedPendings)
        {
            view.pending = None;
        }
        reply
    }

    /// Fires the next timer of an operation. Other tasks have none.
    pub(super) fn time_out(&mut self, task: usize) {
        if !self.tasks.get(task).is_some_and(Task::is_operation) {
            return;
        }
        let Some(Work::Operation(mut it)) = self.tasks[task].work.take() else {
            return;
        };
        self.log(format_args!("task {task} times out"));
        let at = match &it.machine {
            Machine::Write(write) => write.poll_timeout(),
            Machine::Read(read) => read.poll_timeout(),
            Machine::Propose(proposer) => proposer.poll_timeout(),
        };
        let Some(tick) = at.filter(|at| *at < DEADLINE) else {
            return;
        };
        it.tick = tick;
        match &mut it.machine {
            Machine::Write(write) => write.handle_timeout(tick),
            Machine::Read(read) => read.handle_timeout(tick),
            Machine::Propose(proposer) => proposer.handle_timeout(&mut self.context(task, tick)),
        }
        self.tasks[task].work = self.drive(task, it);
    }

    fn context(&mut self, task: usize, tick: Tick) -> Context<'_> {
        let wall = self.wall(task);
        Context {
            now: Now { tick, wall },
            clock: &mut self.nodes[self.tasks[task].node].clock,
        }
    }

    fn go_serial(&mut self, task: usize, it: &mut Operation, tried: bool) {
        self.history.was_serial[it.key] = true;
        self.history
            .require(!self.placement.is_off, Violation::Proposer);
        let write = |mutation| Action::Write {
            conditions: Vec::from_iter((it.does == Does::Create).then_some(Condition::Absent)),
            mutation,
        };
        let step = match it.does {
            Does::Claim => Some(
                Step::Claim {
                    wants_value: true,
                    deletes: false,
                }
                .into(),
            ),
            Does::Release(owner) => Some(Step::Release(owner, None).into()),
            _ => None,
        };
        let read = step
            .as_ref()
            .map_or(Action::Read { value: true }, |_| Step::action());
        let proposes = matches!(it.does, Does::Settle(_)) && self.keeps(Rule::SettleProposes);
        let need = match it.target.scope {
            _ if proposes => usize::MAX,
            Scope::EachRegion if it.does != Does::Get => Attempt::EACH_REGION,
            _ => 0,
        };
        let attempt = Attempt {
            plain: dunlin_paxos::Plain::Stored,
            action: it.does.mutation().map_or(read, write),
            op_id: it.op_id,
            tried,
            need,
            wants_current: false,
            step,
        };
        let config = Config {
            times: TIMES,
            ..Config::default()
        };
        let mut proposer = Proposer::new(config, it.target.quorums, task as u64);
        let Task {
            node, placement, ..
        } = &self.tasks[task];
        if let Some(local) = placement.replica_of(*node)
            && self.has_fast_rounds
            && placement.members().contains(*node)
        {
            proposer.allow_fast_round(local, Duration::ZERO);
        }
        proposer.submit(&mut self.context(task, it.tick), 0, attempt);
        it.machine = Machine::Propose(Box::new(proposer));
    }

    /// Carries out what the machine wants done.
    fn drive(&mut self, task: usize, mut it: Box<Operation>) -> Option<Work> {
        use dunlin_paxos::Effect as Serial;
        loop {
            let (replica, round, request) = match &mut it.machine {
                Machine::Write(write) => match write.poll_effect() {
                    Some(Effect::Send { replica, request }) => (replica, 0, request),
                    Some(Effect::Finish(ending)) => {
                        self.end_write(task, &mut it, &ending);
                        continue;
                    }
                    None if write.is_done() => return None,
                    None => break,
                },
                Machine::Read(read) => match read.poll_effect() {
                    Some(Effect::Send { replica, request }) => (replica, 0, request),
                    Some(Effect::Finish(ending)) => {
                        self.end_read(task, &mut it, &ending);
                        continue;
                    }
                    None if read.is_done() => return None,
                    None => break,
                },
                Machine::Propose(proposer) => match proposer.poll_effect() {
                    Some(Serial::Send {
                        replica,
                        round,
                        request,
                    }) => (replica, round, request),
                    Some(Serial::Notify { .. }) => unreachable!("copies here wait for Commits"),
                    Some(Serial::Finish { ending, .. }) => {
                        self.end_serial(task, &mut it, &ending);
                        continue;
                    }
                    None if proposer.is_idle() => return None,
                    None => break,
                },
            };
            let is_install = matches!(request, RegisterRequest::Install { .. });
            let from = if is_install && !self.keeps(Rule::DeadlineFromAsking) {
                self.wall(task)
            } else {
                it.op_id.wall()
            };
            // Only a replica that has accepted gets a Commit without the record.
            if let (Machine::Propose(proposer), RegisterRequest::Commit { record: None, .. }) =
                (&mut it.machine, &request)
                && !self.keeps(Rule::EachRegionCommits)
            {
                let answer = Answer::Reply(RegisterReply::Committed);
                proposer.handle(&mut self.context(task, it.tick), replica, round, answer);
            }
            let number = it.latest[replica].0 + 1;
            it.latest[replica] = (number, round);
            let request = Request::Register {
                key: it.key,
                request,
                deadline: from + TIMES.op_lifetime,
            };
            let to = self.tasks[task].placement.node_of(replica);
            self.send(task, to, number, request);
        }
        Some(Work::Operation(it))
    }

    fn end_write(&mut self, task: usize, it: &mut Operation, ending: &WriteEnding) {
        match ending {
            WriteEnding::Written { .. } => self.acknowledge(it),
            WriteEnding::GoSerial { tried } => self.go_serial(task, it, *tried),
            WriteEnding::Failed(_) => {}
        }
    }

    fn end_read(&mut self, task: usize, it: &mut Operation, ending: &ReadEnding) {
        match ending {
            ReadEnding::Found { record, ballot } => {
                let (head, at) = (&record.head, it.op_id.wall());
                if head.is_stub() {
                    self.meet(Case::ReadOfStub);
                }
                let decides_expiry =
                    it.target.level == Level::Serial || !ballot.is_zero() && it.target.is_quorum();
                if head.is_expired(at) && decides_expiry {
                    self.go_serial(task, it, false)
                } else {
                    self.answer(task, it, head, head.is_live(at))
                }
            }
            ReadEnding::GoSerial => self.go_serial(task, it, false),
            ReadEnding::Failed(_) => {}
        }
    }

    fn end_serial(&mut self, task: usize, it: &mut Operation, ending: &Ending) {
        // Only R1 needs that: quorums look at pending proposals.
        let awaits_commit = self.replicas.is_some() && self.keeps(Rule::CopierCommits);
        match (ending, it.does) {
            (Ending::Applied { .. }, _) => {
                if it.target.scope == Scope::EachRegion {
                    self.meet(Case::EachRegionCommitted);
                }
                self.acknowledge(it);
            }
            (Ending::Read { .. }, Does::Settle(Some(copy))) if awaits_commit => {
                it.copy = Some(copy)
            }
            (Ending::Read { .. }, Does::Settle(Some(copy))) => self.take_settled(copy, it.key),
            (Ending::Read { record }, _) => {
                self.answer(task, it, &record.head, !record.head.tombstone)
            }
            (Ending::ConditionFailed { .. } | Ending::Redraw { .. }, Does::Create) => {
                if self.history.accepted.values().any(|id| *id == it.op_id) {
                    self.meet(Case::Withdrawn);
                }
                self.history.refused.push(it.op_id);
                let registers = self.nodes.iter().map(|node| &node.registers[it.key]);
                registers.for_each(|register| self.history.hold(register));
            }
            (Ending::Reused, _) => panic!("no operation id was reused"),
            _ => {}
        }
    }

    fn acknowledge(&mut self, it: &Operation) {
        self.log(format_args!("{:?} is acknowledged", it.op_id));
        if let Scope::Within(_) = it.target.scope {
            self.meet(Case::LocalWrite);
        }
        let mut writes = self.history.writes.iter_mut();
        let write = writes.find(|write| write.op_id == it.op_id);
        match write.expect("it was noted") {
            write if write.number < self.history.failed_over => self.meet(Case::SplitBrain),
            write => write.acknowledged = Some(self.now),
        }
    }

    fn answer(&mut self, task: usize, it: &Operation, head: &RecordHead, is_live: bool) {
        if self.tasks[task].placement.number < self.history.failed_over {
            return;
        }
        let seen = Seen {
            key: it.key,
            began: it.began,
            answered: self.now,
            is_serial: it.target.level == Level::Serial,
            is_everywhere: it.consistency == Consistency::EachQuorum,
            value_of: is_live.then_some(self.history.write_of(head)),
        };
        self.log(format_args!("{seen:?} of {head:?}"));
        match it.target.scope {
            Scope::Within(_) => self.meet(Case::LocalRead),
            _ => {
                self.history.read(seen, head);
                self.check_claims(it.key, it.began, head);
            }
        }
        if it.consistency == Consistency::LocalQuorum {
            let Task {
                node, placement, ..
            } = &self.tasks[task];
            self.history
                .read_locally(seen, head, region_of(*node), placement);
        }
    }
}
