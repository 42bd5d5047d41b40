//! `World`: one key, its replicas, its coordinators, and the messages in flight.
//!
//! A request and its reply are one step, unless the reply is lost. A request that is never
//! delivered is lost, and one that is delivered twice is duplicated. A coordinator that gives up
//! has crashed.

use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{Millis, ReplicaSet, Stamp, Times};

use super::Break;
use super::clock::Clock;
use super::coordinator::{Answer, Attempt, Coordinator, Sent, Task, Terms};
use super::linearizability::{Entry, Status};
use super::replica::Replica;
use super::scenario::{Scenario, Step};

/// Short times, in the proportions of the real ones.
#[allow(deprecated)]
pub(crate) const TIMES: Times = Times {
    op_lifetime: Duration::from_secs(2),
    hint_window: Duration::from_secs(2),
    grace: Duration::from_secs(60),
    max_clock_skew: Duration::from_secs(1),
    redraw_window: Duration::from_millis(500),
};

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) to: usize,
    /// The client whose coordinator sent the message, or `None` for a repair.
    pub(crate) from: Option<usize>,
    /// The number of the request among all of the client, or 0 for a repair.
    pub(crate) number: u32,
    pub(crate) deadline: Millis,
    /// Whether the message is slow, once this is decided.
    pub(crate) is_slow: Option<bool>,
    pub(crate) request: Rc<RegisterRequest>,
}

/// A client, its place in its script, and its coordinator if it has one.
pub(crate) struct Actor {
    pub(crate) clock: Clock,
    pub(crate) next_step: usize,
    pub(crate) work: Option<Work>,
    /// The number of requests that its earlier attempts sent.
    requests: u32,
}

pub(crate) struct Work {
    pub(crate) coordinator: Coordinator,
    step: Step,
    /// The number of the attempt at the operation.
    attempt: u32,
    /// An offset for the coordinator's request numbers, so that they are unique among all attempts
    /// of the actor.
    base: u32,
    deadline: Millis,
}

/// The attempts at an operation.
#[derive(Clone, Copy, Default)]
struct Attempts {
    /// The number of retries that began.
    retries: u32,
    /// The replicas at which the key was serial when the operation began, without those that
    /// dropped it since.
    serial: ReplicaSet,
}

pub(crate) struct World<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) now: Millis,
    pub(crate) replicas: Vec<Replica>,
    pub(crate) actors: Vec<Actor>,
    pub(crate) messages: Vec<Message>,
    pub(crate) history: Vec<Entry>,
    attempts: Vec<Attempts>,
    terms: Terms,
    pub(crate) collected: u32,
    pub(crate) trace: Option<Vec<String>>,
}

impl<'a> World<'a> {
    pub(crate) fn new(scenario: &'a Scenario, broken: Break, traced: bool) -> Self {
        let replicas: Vec<_> = scenario
            .replica_offsets
            .iter()
            .map(|o| Replica::new(*o, broken))
            .collect();
        let actors = scenario
            .clients
            .iter()
            .enumerate()
            .map(|(i, client)| Actor {
                clock: Clock::new(i as u64 + 1, client.clock_offset, client.merges),
                next_step: 0,
                work: None,
                requests: 0,
            });
        let entry = |task: &Task| Entry {
            task: *task,
            status: Status::New,
            op_id: Stamp::ZERO,
            after: 0,
            plainly: false,
            on_serial_key: false,
        };
        let terms = Terms {
            quorums: scenario.quorums,
            lineage_limit: scenario.lineage_limit,
            plain_at_quorum: scenario.plain_at_quorum,
            local: scenario.has_fast_rounds.then_some(0),
            broken,
        };
        Self {
            scenario,
            now: Millis(1_000_000),
            actors: actors.collect(),
            messages: Vec::new(),
            history: scenario.tasks.iter().map(entry).collect(),
            attempts: vec![Attempts::default(); scenario.tasks.len()],
            replicas,
            terms,
            collected: 0,
            trace: traced.then(Vec::new),
        }
    }

    fn log(&mut self, line: impl FnOnce(&Self) -> String) {
        if let Some(mut trace) = self.trace.take() {
            trace.push(format!("{:>9} {}", self.now.0, line(self)));
            self.trace = Some(trace);
        }
    }

    pub(crate) fn is_idle(&self, client: usize) -> bool {
        self.actors[client].work.is_none()
    }

    fn next_step(&self, client: usize) -> Option<Step> {
        self.scenario.clients[client]
            .steps
            .get(self.actors[client].next_step)
            .copied()
    }

    pub(crate) fn next_task(&self, client: usize) -> Option<Task> {
        self.next_step(client)
            .map(|step| self.scenario.tasks[step.op])
    }

    /// Whether the client has a next step, and may begin it.
    pub(crate) fn can_start(&self, client: usize) -> bool {
        let Some(step) = self.next_step(client).filter(|_| self.is_idle(client)) else {
            return false;
        };
        let (asked, is_query) = match self.scenario.tasks[step.op] {
            Task::Outcome(of) => (of, true),
            _ if step.is_retry => (step.op, false),
            _ => return true,
        };
        let (first, place) = self.first_attempt(asked);
        match self.history[asked].status {
            Status::New => {
                self.scenario.overlap
                    && self.scenario.may_come_late
                    && self.actors[first].next_step <= place
            }
            Status::Done(_) => is_query && self.scenario.query_answered,
            Status::Running | Status::Unknown => {
                let at_work = |a: &Actor| a.work.as_ref().is_some_and(|w| w.step.op == asked);
                let begun = self.actors[first].next_step > place;
                self.scenario.overlap || begun && !self.actors.iter().any(at_work)
            }
        }
    }

    /// Returns the client that makes the first attempt, and the place in its script.
    fn first_attempt(&self, op: usize) -> (usize, usize) {
        let place = |steps: &[Step]| steps.iter().position(|s| s.op == op && !s.is_retry);
        let mut clients = self.scenario.clients.iter().enumerate();
        clients
            .find_map(|(i, client)| Some((i, place(&client.steps)?)))
            .expect("every operation has a first attempt")
    }

    /// Begins an operation, and generates its id.
    fn invoke(&mut self, client: usize, op: usize) {
        let op_id = self.actors[client].clock.generate(self.now);
        let serial = (0..self.replicas.len())
            .filter(|r| self.replicas[*r].register.is_serial())
            .collect();
        let answered = |e: &Entry| matches!(e.status, Status::Done(_));
        let after = (0..self.history.len())
            .filter(|i| answered(&self.history[*i]))
            .fold(0, |bits, i| bits | 1 << i);
        self.attempts[op] = Attempts { retries: 0, serial };
        let entry = &mut self.history[op];
        (entry.status, entry.op_id, entry.after) = (Status::Running, op_id, after);
        entry.on_serial_key = self.terms.quorums.is_quorum(serial);
    }

    pub(crate) fn start(&mut self, client: usize) {
        let step = self.next_step(client).expect("only who can start does");
        let task = self.scenario.tasks[step.op];
        if self.history[step.op].status == Status::New {
            let first = self.first_attempt(step.op).0;
            self.invoke(first, step.op);
        }
        let subject = match task {
            Task::Outcome(of) => of,
            _ => step.op,
        };
        if self.history[subject].status == Status::New {
            let first = self.first_attempt(subject).0;
            self.invoke(first, subject);
        }
        let (op_id, subject_id) = (self.history[step.op].op_id, self.history[subject].op_id);
        let mut attempt_number = 0;
        if step.is_retry {
            self.attempts[step.op].retries += 1;
            attempt_number = self.attempts[step.op].retries;
        }
        let deadline = subject_id.wall() + TIMES.op_lifetime;
        let attempt = Attempt {
            task,
            op_id,
            subject: subject_id,
            is_retry: step.is_retry,
            claim: match task {
                Task::Release { of, .. } => {
                    Some((self.history[of].op_id, self.history[of].answer()))
                }
                _ => None,
            },
        };
        self.log(|_| format!("C{client} starts op{} {attempt:?}", step.op));
        let actor = &mut self.actors[client];
        if actor.clock.wall(self.now) > deadline {
            return self.finish(client, step, attempt_number, None, false);
        }
        let terms = self.terms.of_client(client);
        let coordinator = Coordinator::start(attempt, terms, &mut actor.clock, self.now);
        let base = actor.requests;
        actor.work = Some(Work {
            coordinator,
            step,
            attempt: attempt_number,
            base,
            deadline,
        });
        self.settle(client);
    }

    /// Whether the client's coordinator still waits for the answer to this message.
    pub(crate) fn is_awaited(&self, client: usize, message: &Message) -> bool {
        let awaits = |work: &Work| {
            let number = message.number.checked_sub(work.base);
            number.is_some_and(|number| work.coordinator.awaits(message.to, number))
        };
        message.from == Some(client) && self.actors[client].work.as_ref().is_some_and(awaits)
    }

    /// Sends the requests of the client's coordinator, and takes its ending.
    fn settle(&mut self, client: usize) {
        let Some(work) = &mut self.actors[client].work else {
            return;
        };
        for Sent {
            to,
            number,
            request,
        } in work.coordinator.outbox.drain(..)
        {
            self.messages.push(Message {
                to,
                from: Some(client),
                number: work.base + number,
                deadline: work.deadline,
                is_slow: None,
                request: Rc::new(request),
            });
        }
        if let Some(ending) = work.coordinator.ending {
            let (step, attempt) = (work.step, work.attempt);
            self.finish(client, step, attempt, ending.answer, ending.plainly);
        }
    }

    /// Lets the client take the answer of its coordinator, or notice that there is none.
    fn finish(
        &mut self,
        client: usize,
        step: Step,
        attempt: u32,
        answer: Option<Answer>,
        plainly: bool,
    ) {
        self.log(|_| format!("C{client} ends op{}: {answer:?}", step.op));
        let actor = &mut self.actors[client];
        if let Some(work) = actor.work.take() {
            actor.requests = work.base + work.coordinator.newest;
        }
        actor.next_step += 1;
        if answer == Some(Answer::Collected) {
            self.collected += 1;
        }
        let is_lost =
            self.scenario.lost_answers >> step.op & 1 == 1 && self.will_be_asked_again(step.op);
        let success = matches!(answer, Some(Answer::Written | Answer::Added(_)));
        let is_stale =
            attempt != self.attempts[step.op].retries && !(self.scenario.any_success && success);
        if self.history[step.op].status != Status::Running {
            return;
        }
        let status = match answer.filter(|_| !is_lost && !is_stale) {
            // Below a quorum, an acknowledgement promises nothing.
            Some(Answer::Written) if plainly && !self.scenario.plain_at_quorum => Status::Unknown,
            Some(answer) => Status::Done(answer),
            None if self.is_attempted_elsewhere(step.op) => Status::Running,
            None => Status::Unknown,
        };
        let entry = &mut self.history[step.op];
        (entry.status, entry.plainly) = (status, plainly);
    }

    /// The steps that a client has not finished yet.
    fn steps_left(&self, client: usize) -> &'a [Step] {
        &self.scenario.clients[client].steps[self.actors[client].next_step..]
    }

    fn is_attempted_elsewhere(&self, op: usize) -> bool {
        (0..self.actors.len()).any(|c| self.steps_left(c).iter().any(|s| s.op == op))
    }

    /// Whether a retry or an outcome query has yet to begin.
    fn will_be_asked_again(&self, op: usize) -> bool {
        let asks =
            |s: &Step| s.op == op && s.is_retry || self.scenario.tasks[s.op] == Task::Outcome(op);
        (0..self.actors.len()).any(|c| {
            let begun = usize::from(!self.is_idle(c));
            self.steps_left(c).iter().skip(begun).any(asks)
        })
    }

    /// Delivers a message. If it `stays`, it is delivered again later.
    pub(crate) fn deliver(&mut self, index: usize, reply_arrives: bool, stays: bool) {
        let client = self.messages[index]
            .from
            .filter(|client| self.is_awaited(*client, &self.messages[index]));
        let message = if stays {
            self.messages[index].clone()
        } else {
            self.messages.swap_remove(index)
        };
        let Message {
            to,
            from,
            number,
            deadline,
            request,
            ..
        } = message;
        let reply = self.replicas[to].handle(&request, deadline, self.now, &TIMES);
        self.log(|w| {
            let lost = if reply_arrives { "" } else { " (reply lost)" };
            let sender = from.map_or("repair".to_owned(), |c| format!("C{c}"));
            let register = w.replicas[to].register;
            format!("{sender} -> R{to} {request:?}\n          => {reply:?}{lost}\n          R{to} {register:?}")
        });
        if reply == Some(RegisterReply::Dropped) {
            self.forget_serial(to);
        }
        let (Some(reply), Some(client), true) = (reply, client, reply_arrives) else {
            return;
        };
        let actor = &mut self.actors[client];
        let Some(work) = &mut actor.work else { return };
        work.coordinator
            .handle(to, number - work.base, reply, &mut actor.clock, self.now);
        self.settle(client);
    }

    /// Notes that a replica dropped the key. For C3, the key no longer counts as serial there.
    fn forget_serial(&mut self, replica: usize) {
        let dropped: ReplicaSet = [replica].into_iter().collect();
        for (entry, attempts) in self.history.iter_mut().zip(&mut self.attempts) {
            attempts.serial = attempts.serial.without(dropped);
            if entry.status == Status::Running {
                entry.on_serial_key &= self.terms.quorums.is_quorum(attempts.serial);
            }
        }
    }

    pub(crate) fn time_out(&mut self, client: usize) {
        let actor = &mut self.actors[client];
        if let Some(work) = &mut actor.work {
            work.coordinator.time_out(&mut actor.clock, self.now);
            self.log(|_| format!("C{client} times out"));
            self.settle(client);
        }
    }

    /// Crashes a coordinator. What it has sent is still in flight.
    pub(crate) fn give_up(&mut self, client: usize) {
        if let Some(work) = &self.actors[client].work {
            let (step, attempt) = (work.step, work.attempt);
            self.finish(client, step, attempt, None, false);
        }
    }

    pub(crate) fn restart(&mut self, replica: usize) {
        self.replicas[replica].restart();
        self.log(|_| format!("R{replica} restarts"));
    }

    pub(crate) fn purge(&mut self, replica: usize) {
        if self.replicas[replica].purge(self.now, &TIMES) {
            self.log(|_| format!("R{replica} purges its promise"));
        }
    }

    pub(crate) fn repair(&mut self, from: usize, to: usize) {
        let Some(request) = self.replicas[from].repair() else {
            return;
        };
        self.log(|_| format!("R{from} repairs R{to}"));
        let deadline = self.replicas[from].wall(self.now) + TIMES.op_lifetime;
        let request = Rc::new(request);
        self.messages.push(Message {
            to,
            from: None,
            number: 0,
            deadline,
            is_slow: None,
            request,
        });
    }

    pub(crate) fn jump_clock(&mut self, client: usize, by_millis: i64) {
        self.actors[client].clock.jump(by_millis);
        self.log(|w| {
            format!(
                "C{client}'s clock jumps to {}",
                w.actors[client].clock.wall(w.now)
            )
        });
    }

    pub(crate) fn pass_time(&mut self, by: Duration) {
        self.now = self.now + by;
    }
}
