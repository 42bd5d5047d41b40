//! `Coordinator`: one attempt at an operation. It runs the machines of `dunlin-quorum` and
//! `dunlin-paxos` in the same way as a node does.

use std::time::Duration;

use dunlin_paxos::{Config, Ending as SerialEnding, Proposer};
use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::transaction::{Step as Claiming, Update};
use dunlin_protocol::{
    Action, Answer as Reply, Attributes, Condition, Content, Level, Millis, Mutation, OpId,
    Quorums, Record, ReplicaSet, Stamp, Tick,
};
use dunlin_quorum::{Read, ReadEffect, ReadEnding, Target, Write, WriteEffect, WriteEnding};

use super::Break;
use super::bend::Bend;
use super::clock::Clock;
use super::collector::Collector;
use super::world::TIMES;

/// What a client asks for. Values are numbers above 0. Writing 0 deletes the value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Task {
    /// A serial write.
    Put(u32),
    /// An increment.
    Add(u32),
    /// A compare-and-set.
    Cas { expect: u32, new: u32 },
    /// A quorum read.
    Read,
    /// A plain write.
    Write(u32),
    /// An outcome query about the operation with this number.
    Outcome(usize),
    /// A transaction's claim.
    Claim,
    /// Ends the claim with this number. It writes `new` if that claim was answered.
    Release { of: usize, new: u32 },
    /// A collection of the tombstone.
    Collect,
}

impl Task {
    pub(crate) fn is_write(self) -> bool {
        matches!(
            self,
            Self::Put(_) | Self::Add(_) | Self::Cas { .. } | Self::Write(_)
        )
    }

    pub(crate) fn action(self) -> Action {
        let write = |condition: Option<Condition>, mutation| Action::Write {
            conditions: condition.into_iter().collect(),
            mutation,
        };
        match self {
            Self::Put(value) | Self::Write(value) => write(None, mutation(value)),
            Self::Add(by) => write(None, Mutation::increment(by.into())),
            Self::Cas { expect: 0, new } => write(Some(Condition::Absent), mutation(new)),
            Self::Cas { expect, new } => write(
                Some(Condition::Value(expect.to_string().into())),
                mutation(new),
            ),
            Self::Outcome(_) => Action::Outcome,
            Self::Claim | Self::Release { .. } => Claiming::action(),
            Self::Read | Self::Collect => Action::Read { value: true },
        }
    }
}

/// How an operation ended, as far as its coordinator can tell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Answer {
    Value(u32),
    /// The claimed value, and the stamp of the claim.
    Claimed(u32, Stamp),
    Written,
    /// The increment was applied. The sum is unknown if an earlier attempt made it.
    Added(Option<u32>),
    /// The condition failed. `current` is `None` if this coordinator never saw the record.
    ConditionFailed {
        current: Option<u32>,
    },
    NotApplied,
    Applied,
    Collected,
}

/// One attempt at an operation.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub(crate) task: Task,
    pub(crate) op_id: OpId,
    /// The operation that the attempt is about. For an outcome query this is another one.
    pub(crate) subject: OpId,
    pub(crate) is_retry: bool,
    /// For a release, the id of its claim and the answer to that.
    pub(crate) claim: Option<(OpId, Option<Answer>)>,
}

impl Attempt {
    fn step(&self) -> Option<Claiming> {
        let (Task::Release { new, .. }, Some((owner, answer))) = (self.task, self.claim) else {
            let is_step = matches!(self.task, Task::Claim | Task::Release { .. });
            return is_step.then_some(Claiming::Claim {
                wants_value: true,
                deletes: false,
            });
        };
        let update = match answer {
            Some(Answer::Claimed(_, claim)) => Some(Update {
                claim,
                content: content(new),
                expires_at: Millis::NONE,
            }),
            _ => None,
        };
        Some(Claiming::Release(owner, update))
    }
}

/// Settings that are the same for all attempts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    pub(crate) quorums: Quorums,
    pub(crate) lineage_limit: usize,
    /// Whether plain writes wait for a quorum rather than for one replica.
    pub(crate) plain_at_quorum: bool,
    /// The replica whose record a fast round builds on, or `None` for classic rounds.
    pub(crate) local: Option<usize>,
    pub(crate) broken: Break,
}

impl Terms {
    /// Returns the terms by which one client goes. Quorums differ only if a rule is broken.
    pub(crate) fn of_client(self, client: usize) -> Self {
        let nobody = ReplicaSet::EMPTY;
        let quorums = match (self.broken, client % 2) {
            (Break::CountFollowers, 0) => self.quorums.with_followers(nobody, nobody),
            (Break::CountOneHome, 0) => self.quorums.of_old(false),
            (Break::CountOneHome, _) => self.quorums.of_new(),
            _ => self.quorums,
        };
        let is_fast = self.local.is_some() && client % 4 != 2;
        let local = is_fast.then(|| client % quorums.all().len());
        Self {
            quorums,
            local,
            ..self
        }
    }
}

/// How an attempt ended. Without an answer, the outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ending {
    pub(crate) answer: Option<Answer>,
    pub(crate) plainly: bool,
}

/// A request to a replica. Its answer must come back with its number.
#[derive(Debug)]
pub(crate) struct Sent {
    pub(crate) to: usize,
    pub(crate) number: u32,
    pub(crate) request: RegisterRequest,
}

/// How long a coordinator tries before it gives up.
const TIMEOUT: Duration = Duration::from_secs(2);
const SPECULATE_AFTER: Duration = Duration::from_millis(20);

#[derive(Debug)]
enum Machine {
    Write(Write),
    Read(Read),
    Propose(Box<Proposer>),
    Collect(Collector),
}

enum Step {
    Send {
        replica: usize,
        round: u32,
        request: RegisterRequest,
    },
    Finish(Finish),
}

enum Finish {
    Ended(Ending),
    GoSerial { tried: bool },
}

/// Drives one attempt. Begin with [`start`](Self::start), then call [`handle`](Self::handle) and
/// [`time_out`](Self::time_out). After each call, take what is in [`outbox`](Self::outbox) and
/// [`ending`](Self::ending).
#[derive(Debug)]
pub(crate) struct Coordinator {
    attempt: Attempt,
    terms: Terms,
    machine: Machine,
    tick: Tick,
    /// The number of the latest request to each replica, and the machine's round. Only the answer
    /// to this request counts.
    latest: Vec<Option<(u32, u32)>>,
    /// The number of the newest request.
    pub(crate) newest: u32,
    bend: Bend,
    pub(crate) outbox: Vec<Sent>,
    pub(crate) ending: Option<Ending>,
}

impl Coordinator {
    pub(crate) fn start(attempt: Attempt, terms: Terms, clock: &mut Clock, now: Millis) -> Self {
        let Attempt {
            task,
            op_id,
            is_retry,
            ..
        } = attempt;
        let (quorums, all) = (terms.quorums, terms.quorums.all());
        let tick = Tick(0);
        let target = |level| Target {
            scope: Default::default(),
            quorums,
            replicas: all.len(),
            alive: all,
            level,
            deadline: tick + TIMEOUT,
        };
        let machine = match task {
            Task::Write(value) => {
                let record = Record::plain(op_id, content(value), Millis::NONE);
                let level = if terms.plain_at_quorum {
                    Level::Quorum
                } else {
                    Level::One
                };
                let mut write = Write::new(target(level), record, is_retry);
                write.start();
                Machine::Write(write)
            }
            Task::Read => {
                let order: Vec<usize> = all.iter().collect();
                let mut read = Read::new(target(Level::Serial), &order, true, SPECULATE_AFTER);
                read.start(tick);
                Machine::Read(read)
            }
            Task::Collect => Machine::Collect(Collector::new(
                quorums,
                op_id.wall(),
                terms.broken == Break::SurveyQuorum,
            )),
            Task::Put(_) | Task::Add(_) | Task::Cas { .. } | Task::Claim | Task::Release { .. } => {
                propose(&attempt, &terms, is_retry, tick, clock, now)
            }
            Task::Outcome(_) => propose(&attempt, &terms, true, tick, clock, now),
        };
        let bend = Bend::new(terms.broken, attempt.subject);
        let latest = vec![None; all.len()];
        let (outbox, ending) = (Vec::new(), None);
        let mut this = Self {
            attempt,
            terms,
            machine,
            tick,
            latest,
            newest: 0,
            bend,
            outbox,
            ending,
        };
        this.drive(clock, now);
        this
    }

    /// Whether this is the latest request to the replica, and still has no answer.
    pub(crate) fn awaits(&self, replica: usize, number: u32) -> bool {
        self.latest[replica].is_some_and(|(latest, _)| latest == number)
    }

    /// Takes a replica's answer to the request with this number.
    pub(crate) fn handle(
        &mut self,
        replica: usize,
        number: u32,
        reply: RegisterReply,
        clock: &mut Clock,
        now: Millis,
    ) {
        let Some((_, round)) = self.latest[replica].take_if(|(latest, _)| *latest == number) else {
            return;
        };
        let reply = self.bend.reply(reply);
        self.take(replica, round, reply, clock, now);
        self.drive(clock, now);
    }

    /// Lets time pass until the machine's next timeout.
    pub(crate) fn time_out(&mut self, clock: &mut Clock, now: Millis) {
        let at = match &self.machine {
            Machine::Write(write) => write.poll_timeout(),
            Machine::Read(read) => read.poll_timeout(),
            Machine::Propose(proposer) => proposer.poll_timeout(),
            Machine::Collect(_) => None,
        };
        self.tick = self.tick.max(at.unwrap_or(self.tick));
        let tick = self.tick;
        match &mut self.machine {
            Machine::Write(write) => write.handle_timeout(tick),
            Machine::Read(read) => read.handle_timeout(tick),
            Machine::Propose(proposer) if tick >= Tick(0) + TIMEOUT => proposer.give_up(0),
            Machine::Propose(proposer) => proposer.handle_timeout(&mut clock.context(tick, now)),
            Machine::Collect(collector) => collector.give_up(),
        }
        self.drive(clock, now);
    }

    fn take(
        &mut self,
        replica: usize,
        round: u32,
        reply: RegisterReply,
        clock: &mut Clock,
        now: Millis,
    ) {
        match &mut self.machine {
            Machine::Write(write) => write.handle(self.tick, replica, Reply::Reply(reply)),
            Machine::Read(read) => read.handle(self.tick, replica, Reply::Reply(reply)),
            Machine::Propose(proposer) => {
                proposer.handle(
                    &mut clock.context(self.tick, now),
                    replica,
                    round,
                    Reply::Reply(reply),
                );
            }
            Machine::Collect(collector) => collector.handle(replica, reply),
        }
    }

    fn drive(&mut self, clock: &mut Clock, now: Millis) {
        while let Some(step) = self.poll() {
            match step {
                Step::Send {
                    replica,
                    round,
                    request,
                } => match self.bend.request(&request) {
                    Some(reply) => self.take(replica, round, reply, clock, now),
                    None => {
                        self.newest += 1;
                        self.latest[replica] = Some((self.newest, round));
                        self.outbox.push(Sent {
                            to: replica,
                            number: self.newest,
                            request,
                        });
                    }
                },
                Step::Finish(Finish::Ended(ending)) => self.ending = Some(ending),
                Step::Finish(Finish::GoSerial { tried }) => {
                    self.machine =
                        propose(&self.attempt, &self.terms, tried, self.tick, clock, now);
                }
            }
        }
    }

    fn poll(&mut self) -> Option<Step> {
        use dunlin_paxos::Effect as Serial;
        Some(match &mut self.machine {
            Machine::Write(write) => match write.poll_effect()? {
                WriteEffect::Send { replica, request } => Step::Send {
                    replica,
                    round: 0,
                    request,
                },
                WriteEffect::Finish(ending) => Step::Finish(of_write(&ending)),
            },
            Machine::Read(read) => match read.poll_effect()? {
                ReadEffect::Send { replica, request } => Step::Send {
                    replica,
                    round: 0,
                    request,
                },
                ReadEffect::Finish(ending) => Step::Finish(of_read(&ending)),
            },
            Machine::Propose(proposer) => match proposer.poll_effect()? {
                Serial::Send {
                    replica,
                    round,
                    request,
                } => Step::Send {
                    replica,
                    round,
                    request,
                },
                Serial::Notify { replica, request } => Step::Send {
                    replica,
                    round: 0,
                    request,
                },
                Serial::Finish { ending, .. } => {
                    Step::Finish(Finish::Ended(self.of_serial(&ending)))
                }
            },
            Machine::Collect(collector) => match collector.poll()? {
                Ok((replica, request)) => Step::Send {
                    replica,
                    round: 0,
                    request,
                },
                Err(collected) => ended(collected.then_some(Answer::Collected), false),
            },
        })
    }

    fn of_serial(&self, ending: &SerialEnding) -> Ending {
        let answer = match ending {
            SerialEnding::Read { record } => Some(match self.attempt.task {
                Task::Claim => {
                    Answer::Claimed(value_of(record.content.as_ref()), record.head.stamp)
                }
                Task::Release { .. } => Answer::Written,
                _ => Answer::Value(value_of(record.content.as_ref())),
            }),
            SerialEnding::Applied { number, .. } if matches!(self.attempt.task, Task::Add(_)) => {
                Some(Answer::Added(
                    number.and_then(|number| u32::try_from(number).ok()),
                ))
            }
            SerialEnding::Applied { .. } => Some(Answer::Written),
            SerialEnding::NotApplied => Some(Answer::NotApplied),
            SerialEnding::ConditionFailed { current, .. } => Some(Answer::ConditionFailed {
                current: self.bend.value(*current),
            }),
            SerialEnding::OutcomeApplied { .. } => Some(Answer::Applied),
            SerialEnding::NotANumber | SerialEnding::Reused => {
                panic!("no operation here ends as {ending:?}")
            }
            _ => None,
        };
        Ending {
            answer,
            plainly: false,
        }
    }
}

fn propose(
    attempt: &Attempt,
    terms: &Terms,
    tried: bool,
    tick: Tick,
    clock: &mut Clock,
    now: Millis,
) -> Machine {
    let subject = attempt.subject;
    let config = Config {
        lineage: terms.lineage_limit,
        times: TIMES,
        ..Config::default()
    };
    let seed = subject.hlc() ^ now.0;
    let attempt = dunlin_paxos::Attempt {
        plain: dunlin_paxos::Plain::Stored,
        action: attempt.task.action(),
        step: attempt.step().map(Box::new),
        op_id: subject,
        tried,
        need: 0,
        wants_current: false,
    };
    let mut proposer = Proposer::new(config, terms.quorums, seed);
    if let Some(local) = terms.local {
        proposer.allow_fast_round(local, Duration::ZERO);
        proposer.allow_notifications();
    }
    proposer.submit(&mut clock.context(tick, now), 0, attempt);
    Machine::Propose(Box::new(proposer))
}

fn ended(answer: Option<Answer>, plainly: bool) -> Step {
    Step::Finish(Finish::Ended(Ending { answer, plainly }))
}

fn of_write(ending: &WriteEnding) -> Finish {
    match ending {
        WriteEnding::Written { .. } => Finish::Ended(Ending {
            answer: Some(Answer::Written),
            plainly: true,
        }),
        WriteEnding::GoSerial { tried } => Finish::GoSerial { tried: *tried },
        _ => Finish::Ended(Ending {
            answer: None,
            plainly: false,
        }),
    }
}

fn of_read(ending: &ReadEnding) -> Finish {
    let answer = match ending {
        ReadEnding::Found { record, .. }
            if record.head.is_claimed()
                && !dunlin_protocol::Canary::ReadIgnoresClaim.is_planted() =>
        {
            return Finish::GoSerial { tried: false };
        }
        ReadEnding::Found { record, .. } => Some(Answer::Value(value_of(record.content.as_ref()))),
        ReadEnding::GoSerial => return Finish::GoSerial { tried: false },
        _ => None,
    };
    Finish::Ended(Ending {
        answer,
        plainly: false,
    })
}

fn mutation(value: u32) -> Mutation {
    match value {
        0 => Mutation::Delete,
        value => Mutation::Put {
            value: value.to_string().into(),
            attributes: Attributes::default(),
            ttl_millis: 0,
        },
    }
}

pub(crate) fn content(value: u32) -> Content {
    if value == 0 {
        Content::Tombstone
    } else {
        Content::value(value.to_string())
    }
}

/// Returns the number that a record holds.
pub(crate) fn value_of(content: Option<&Content>) -> u32 {
    let Some(bytes) = content.expect("the value was asked for").bytes() else {
        return 0;
    };
    std::str::from_utf8(bytes)
        .ok()
        .and_then(|text| text.parse().ok())
        .expect("only numbers are written here")
}
