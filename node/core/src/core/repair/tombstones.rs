//! [`TombstoneCollector`]: drops tombstones, stubs and old promises from all replicas
//! (docs/protocol.md 1.10).
//!
//! This node's replica nominates one batch of keys after another. All replicas are surveyed, and
//! the keys on which they agree are dropped. Batches are pipelined, so distance does not limit the
//! throughput.
//!
//! The decisions of finished transactions go the same way, minutes after they were made (X12 of
//! 2.13). Clients cause that work, so it comes first, and is not throttled.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dunlin_protocol::message::{AskSurvey, PeerRequest, RepairReply, RepairRequest, Unit};
use dunlin_protocol::register::{RegisterReply, RegisterRequest, Survey, may_collect};
use dunlin_protocol::{
    Answer, Canary, Epoch, Key, Mark, Millis, NodeId, Outcome, Status, Tick, Version,
};

use super::requests::{Requests, call};
use super::settling::settling_read;
use crate::core::context::Context;
use crate::core::dispatch::{JobKind, Owner, Reply, RequestId};
use crate::core::job::{Job, JobContext, JobStatus};
use crate::core::replica::{JobRead, JobWork, Nominated};
use crate::core::throttle::Lane;

const OWNER: Owner = Owner::Job(JobKind::Tombstones);
/// How many passes over all units there are within `grace`.
const PASSES_IN_GRACE: u32 = 3;
/// A replica that is not the first one sweeps in one of so many passes. It finds what the first one
/// lacks, such as a promise.
const PASSES_OF_OTHERS: u64 = 4;
/// How many passes over the decisions there are within `op_lifetime`.
const DECISION_PASSES: u32 = 4;
/// What a key that was looked at counts for the rate, in bytes.
const SEEN_KEY_BYTES: usize = 100;
/// What a nominated key counts, mostly for its CPU time. Once a pass is overdue, only its messages
/// count, or tombstones would pile up.
const NOMINATED_KEY_BYTES: usize = 2_000;
const OVERDUE_KEY_BYTES: usize = 200;
/// The batches in flight to replicas nearby. Each millisecond of the round trip adds one.
const NEAR_BATCHES: usize = 2;
const MAX_BATCHES: usize = 128;
/// No batch is nominated while the keys in flight have this size, or so many are being settled.
const MAX_KEY_BYTES: usize = 2 << 20;
const MAX_SETTLING: usize = 128;
/// Backoff and retry limit for work that an overloaded replica has refused.
const BACKOFF: Duration = Duration::from_millis(100);
const MAX_RETRIES: u32 = 8;
/// Maximum number of units that one step passes over.
const MAX_SKIPPED: usize = 1_024;

/// The sweeps of this node.
pub(crate) struct TombstoneCollector {
    requests: Requests<Purpose>,
    /// When the next pass may begin.
    pass_at: Tick,
    passes: u64,
    /// The units that the present pass has not finished, and where it continues in the first one.
    waiting: VecDeque<Unit>,
    next: Vec<u8>,
    /// The same for decisions, each unit with the key at which it continues.
    decisions: VecDeque<(Unit, Vec<u8>)>,
    decisions_at: Tick,
    decision_passes: u64,
    /// Whether this node's replica is listing units or nominating keys.
    is_reading: bool,
    batches: BTreeMap<u64, Batch>,
    /// Congestion window, in batches. A success adds one, and an overloaded replica halves it.
    window: usize,
    settling: usize,
    /// The replica that ended the last sweep of a unit by not answering.
    held_back: BTreeMap<Unit, NodeId>,
}

/// Keys of one unit that are collected together.
struct Batch {
    unit: Unit,
    number: Epoch,
    nodes: Vec<NodeId>,
    has_decisions: bool,
    /// When its survey began.
    started_at: Millis,
    keys: Vec<Key>,
    key_bytes: usize,
    surveys: Vec<Vec<Survey>>,
    /// The Drops, by the index of their key. This node's replica gets them last, and only those
    /// that all others have carried out. So the next pass nominates the rest again.
    drops: BTreeMap<usize, RegisterRequest>,
    /// The number of unanswered requests, and what follows them.
    open: usize,
    step: Step,
    is_overloaded: bool,
    /// Whether a replica has not confirmed a Drop. It drops a key that it must read first only
    /// after its answer, and catch-up could bring that key back before the next pass.
    is_unconfirmed: bool,
    retries: u32,
}

#[derive(Clone, Copy)]
enum Step {
    Survey,
    DropElsewhere,
    DropHere,
    End,
}

enum Purpose {
    List,
    Nominate(Unit),
    Decisions(Unit),
    Survey { batch: u64 },
    Drops { batch: u64, indexes: Vec<usize> },
    Settle,
}

impl Default for TombstoneCollector {
    fn default() -> Self {
        Self {
            requests: Requests::new(JobKind::Tombstones),
            pass_at: Tick::default(),
            passes: 0,
            waiting: VecDeque::new(),
            next: Vec::new(),
            decisions: VecDeque::new(),
            decisions_at: Tick::default(),
            decision_passes: 0,
            is_reading: false,
            batches: BTreeMap::new(),
            window: NEAR_BATCHES,
            settling: 0,
            held_back: BTreeMap::new(),
        }
    }
}

impl TombstoneCollector {
    /// Begins a pass if one is due. Call it every second.
    pub(crate) fn handle_round(&mut self, cx: &mut JobContext<'_, '_>) {
        self.requests.expire(cx);
        let is_sweeping = self.batches.values().any(|it| !it.has_decisions);
        let is_idle = !self.is_reading && self.waiting.is_empty() && !is_sweeping;
        if is_idle && self.pass_at <= cx.now.tick && cx.replica.may_collect() {
            self.is_reading = true;
            self.requests.defer(JobWork::FindAging, Purpose::List, cx);
        }
        let is_due = self.decisions.is_empty() && self.decisions_at <= cx.now.tick;
        if is_due && cx.replica.may_collect() && cx.has_version(Version::BOOKKEEPING) {
            self.decisions_at = cx.now.tick + cx.times.op_lifetime / DECISION_PASSES;
            self.decision_passes += 1;
            let units = cx.replica.inventory.with_decisions();
            self.decisions = units.map(|unit| (unit, Vec::new())).collect();
            self.nominate_decisions(cx);
        }
    }

    /// Whether a replica has failed to take part in the last sweep of any unit.
    pub(crate) fn is_held_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    /// Returns a replica that keeps the tombstones of a unit from being collected.
    pub(crate) fn held_back_by(
        &self,
        unit: Unit,
        nodes: &[NodeId],
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let down = nodes.iter().find(|node| !is_alive(**node));
        let silent = self.held_back.get(&unit).filter(|it| nodes.contains(it));
        down.or(silent).copied()
    }

    /// Returns a unit's number and replicas, if this node should and can sweep it in this pass.
    fn replicas_of(unit: Unit, pass: u64, cx: &Context<'_>) -> Option<(Epoch, Vec<NodeId>)> {
        let topology = cx.placement.topology();
        topology.keyspace(unit.keyspace)?;
        let replicas = topology.replicas(unit.keyspace, unit.partition)?;
        replicas.since(cx.me)?;
        let mut nodes: Vec<NodeId> = replicas.nodes().collect();
        if Canary::CollectsWithoutAll.is_planted() {
            nodes.retain(|node| cx.peers.is_alive(*node));
        }
        let is_turn = nodes.first() == Some(&cx.me) || pass.is_multiple_of(PASSES_OF_OTHERS);
        let is_possible = replicas.new.is_none() && nodes.iter().all(|it| cx.peers.is_alive(*it));
        (is_turn && is_possible).then_some((replicas.number, nodes))
    }

    /// Whether another batch for these replicas fits the window.
    fn has_capacity(&self, nodes: &[NodeId], cx: &Context<'_>) -> bool {
        let farthest = nodes.iter().map(|node| cx.peers.round_trip(*node)).max();
        let enough = NEAR_BATCHES + farthest.unwrap_or_default().as_millis() as usize;
        let key_bytes: usize = self.batches.values().map(|it| it.key_bytes).sum();
        self.batches.len() < self.window.min(enough) && key_bytes < MAX_KEY_BYTES
    }

    /// Has the next batch of decisions nominated, if the window allows it.
    fn nominate_decisions(&mut self, cx: &mut Context<'_>) {
        while !self.is_reading
            && let Some((unit, start)) = self.decisions.pop_front()
        {
            let Some((_, nodes)) = Self::replicas_of(unit, self.decision_passes, cx) else {
                continue;
            };
            if !self.has_capacity(&nodes, cx) {
                return self.decisions.push_front((unit, start));
            }
            // Most transactions end within a second. Other replicas take only what the first left.
            let mut age = cx.times.expired_everywhere() + Duration::from_secs(1);
            age += cx.times.op_lifetime * u32::from(nodes[0] != cx.me);
            let before = cx.now.wall.minus(age);
            let work = JobWork::NominateDecisions {
                unit,
                start,
                before,
            };
            self.is_reading = true;
            self.requests.defer(work, Purpose::Decisions(unit), cx);
        }
    }

    /// Has the next batch nominated, if the window and the throttle allow it.
    fn nominate(&mut self, cx: &mut JobContext<'_, '_>) {
        let now = cx.now.tick;
        self.nominate_decisions(cx);
        if self.is_reading || self.settling >= MAX_SETTLING {
            return;
        }
        for _ in 0..MAX_SKIPPED {
            let Some(&unit) = self.waiting.front() else {
                return;
            };
            if self.next.is_empty() {
                self.held_back.remove(&unit);
            }
            let replicas = Self::replicas_of(unit, self.passes, cx);
            let Some((_, nodes)) = replicas.filter(|_| !self.held_back.contains_key(&unit)) else {
                self.end_unit();
                continue;
            };
            if !self.has_capacity(&nodes, cx) {
                return;
            }
            if let Some(at) = cx.throttle.opens_at(Lane::Maintenance, now) {
                return cx.dispatch.set_timer(at, OWNER.number(0));
            }
            cx.throttle.pass(Lane::Maintenance, now);
            let work = JobWork::Nominate {
                unit,
                start: self.next.clone(),
                at: cx.now.wall,
                times: cx.replica.times_in(unit.keyspace, cx.placement),
            };
            self.is_reading = true;
            return self.requests.defer(work, Purpose::Nominate(unit), cx);
        }
        cx.dispatch.set_timer(now + BACKOFF, OWNER.number(0));
    }

    fn end_unit(&mut self) {
        self.waiting.pop_front();
        self.next.clear();
    }

    /// Starts a batch with the keys that were nominated, and has the undecided ones settled.
    fn take_nominated(&mut self, unit: Unit, found: Nominated, cx: &mut JobContext<'_, '_>) {
        let now = cx.now.tick;
        let each = if now < self.pass_at {
            NOMINATED_KEY_BYTES
        } else {
            OVERDUE_KEY_BYTES
        };
        let nominated = found.collectable.len() + found.undecided.len();
        let bytes = found.seen * SEEN_KEY_BYTES + nominated * each;
        cx.throttle
            .observe(Lane::Maintenance, now, bytes, Duration::ZERO);
        match found.next {
            Some(next) => self.next = next,
            None => self.end_unit(),
        }
        for key in found.undecided {
            self.settling += 1;
            let id = self.requests.note(cx.me, Purpose::Settle, cx);
            cx.start(id, settling_read(unit, key));
        }
        self.start_batch(unit, found.collectable, false, cx);
    }

    fn start_batch(
        &mut self,
        unit: Unit,
        keys: Vec<Key>,
        has_decisions: bool,
        cx: &mut Context<'_>,
    ) {
        let pass = if has_decisions {
            self.decision_passes
        } else {
            self.passes
        };
        let Some((number, nodes)) = Self::replicas_of(unit, pass, cx).filter(|_| !keys.is_empty())
        else {
            return;
        };
        let batch = Batch {
            unit,
            number,
            nodes,
            has_decisions,
            started_at: Millis::NONE,
            key_bytes: keys.iter().map(|key| key.as_bytes().len()).sum(),
            keys,
            surveys: Vec::new(),
            drops: BTreeMap::new(),
            open: 0,
            step: Step::Survey,
            is_overloaded: false,
            is_unconfirmed: false,
            retries: 0,
        };
        let id = cx.dispatch.allocate(OWNER);
        self.batches.insert(id, batch);
        self.advance(id, cx);
    }

    /// Takes the steps of a batch until one has to wait.
    fn advance(&mut self, id: u64, cx: &mut Context<'_>) {
        let (me, in_flight) = (cx.me, self.batches.len());
        while let Some(batch) = self.batches.get_mut(&id).filter(|it| it.open == 0) {
            match batch.step {
                Step::Survey => {
                    batch.step = Step::DropElsewhere;
                    batch.send_surveys(id, &mut self.requests, cx);
                }
                Step::DropElsewhere => {
                    batch.judge();
                    batch.step = Step::DropHere;
                    batch.send_drops(id, |node| node != me, &mut self.requests, cx);
                }
                Step::DropHere => {
                    batch.step = Step::End;
                    batch.send_drops(id, |node| node == me, &mut self.requests, cx);
                }
                Step::End if batch.is_overloaded || batch.is_unconfirmed && batch.retries < 2 => {
                    if batch.is_overloaded {
                        self.window = self.window.min(in_flight).div_ceil(2);
                    }
                    (batch.is_overloaded, batch.is_unconfirmed) = (false, false);
                    batch.step = Step::Survey;
                    batch.retries += 1;
                    let at = cx.now.tick + BACKOFF * batch.retries;
                    return cx.dispatch.set_timer(at, id);
                }
                Step::End => {
                    self.window = MAX_BATCHES.min(self.window + 1);
                    self.batches.remove(&id);
                }
            }
        }
    }

    /// Takes a replica's answer to the Drops with these indexes, or else to the survey.
    fn take_answer(
        &mut self,
        id: u64,
        indexes: Option<Vec<usize>>,
        node: NodeId,
        reply: Reply,
        cx: &mut JobContext<'_, '_>,
    ) {
        let Some(batch) = self.batches.get_mut(&id) else {
            return;
        };
        let is_retried = is_overload(&reply) && batch.retries < MAX_RETRIES;
        batch.is_overloaded |= is_retried;
        batch.open -= 1;
        match (indexes, reply) {
            (Some(indexes), reply) => {
                let is_own = node == cx.me;
                let is_dropped = |at: usize| match &reply {
                    // Another replica that refuses may hold nothing.
                    Reply::Answer(Answer::Reply(it)) => {
                        matches!(it, RegisterReply::Dropped) || !is_own
                    }
                    Reply::Repair(RepairReply::Survey(it)) => it.get(at) == Some(&Survey::Absent),
                    _ => false,
                };
                for (at, index) in indexes.iter().enumerate() {
                    if !is_dropped(at) {
                        batch.drops.remove(index);
                        batch.is_unconfirmed |= !is_own && matches!(reply, Reply::Repair(_));
                    } else if is_own && batch.has_decisions {
                        Mark::DecisionCollected.meet();
                    } else if is_own {
                        Mark::KeyCollected.meet();
                        cx.counters.collected_keys += 1;
                    }
                }
            }
            (None, Reply::Repair(RepairReply::Survey(it))) if it.len() == batch.keys.len() => {
                batch.surveys.push(it);
            }
            (None, _) => {
                batch.step = Step::End;
                if !is_retried && !batch.has_decisions {
                    self.held_back.insert(batch.unit, node);
                }
            }
        }
        if batch.open == 0 {
            self.advance(id, cx);
            self.nominate(cx);
        }
    }
}

fn is_overload(reply: &Reply) -> bool {
    matches!(reply, Reply::Answer(Answer::Refused { status, .. }) if *status == Status::Overloaded)
}

impl Batch {
    fn asked(&self, keys: Vec<Key>) -> AskSurvey {
        AskSurvey {
            unit: self.unit,
            number: self.number,
            started_at: self.started_at,
            keys,
        }
    }

    fn send_surveys(&mut self, batch: u64, requests: &mut Requests<Purpose>, cx: &mut Context<'_>) {
        (self.started_at, self.open) = (cx.now.wall, self.nodes.len());
        self.surveys.clear();
        let request = PeerRequest::Repair(RepairRequest::Survey(self.asked(self.keys.clone())));
        for node in &self.nodes {
            requests.send(*node, &request, Purpose::Survey { batch }, cx);
        }
    }

    /// Chooses the keys to drop, by the surveys of all replicas.
    fn judge(&mut self) {
        debug_assert!(
            self.surveys.len() == self.nodes.len(),
            "nothing is dropped unless all replicas have answered"
        );
        let drop_of = |index| {
            let surveys: Vec<Survey> = self.surveys.iter().map(|of| of[index]).collect();
            Some((index, may_collect(&surveys, self.started_at)?))
        };
        self.drops = (0..self.keys.len()).filter_map(drop_of).collect();
    }

    fn send_drops(
        &mut self,
        batch: u64,
        is_asked: impl Fn(NodeId) -> bool,
        requests: &mut Requests<Purpose>,
        cx: &mut Context<'_>,
    ) {
        let deadline = self.started_at + cx.times.op_lifetime;
        let mut messages = Vec::new();
        if !cx.has_version(Version::BOOKKEEPING) {
            for (&index, drop) in &self.drops {
                let key = self.keys[index].clone();
                let request = call(self.unit, self.number, key, deadline, drop.clone());
                messages.push((request, vec![index]));
            }
        } else if !self.drops.is_empty() {
            let named = |(index, drop): (&usize, &RegisterRequest)| match *drop {
                RegisterRequest::Drop { ballot, stamp, .. } => {
                    (self.keys[*index].clone(), (ballot, stamp))
                }
                _ => unreachable!("a survey leads to a Drop"),
            };
            let (keys, records) = self.drops.iter().map(named).unzip();
            let request = PeerRequest::Repair(RepairRequest::Drops(self.asked(keys), records));
            messages.push((request, self.drops.keys().copied().collect()));
        }
        for (request, indexes) in messages {
            for node in self.nodes.iter().filter(|node| is_asked(**node)) {
                self.open += 1;
                let indexes = indexes.clone();
                requests.send(*node, &request, Purpose::Drops { batch, indexes }, cx);
            }
        }
    }
}

impl Job for TombstoneCollector {
    fn asked(&self, id: RequestId) -> Option<NodeId> {
        self.requests.asked(id)
    }

    fn outstanding_at(&self, node: NodeId) -> Vec<RequestId> {
        self.requests.outstanding_at(node)
    }

    fn handle_reply(&mut self, id: RequestId, reply: Reply, cx: &mut JobContext<'_, '_>) {
        let Some(asked) = self.requests.take(id) else {
            return;
        };
        let now = cx.now.tick;
        match (asked.purpose, reply) {
            (Purpose::Settle, _) => return,
            (Purpose::Survey { batch }, reply) => {
                return self.take_answer(batch, None, asked.node, reply, cx);
            }
            (Purpose::Drops { batch, indexes }, reply) => {
                return self.take_answer(batch, Some(indexes), asked.node, reply, cx);
            }
            (Purpose::List, Reply::Read(JobRead::Aging(units))) => {
                self.pass_at = now + cx.times.grace / PASSES_IN_GRACE;
                self.passes += 1;
                (self.held_back).retain(|unit, _| units.binary_search(unit).is_ok());
                (self.waiting, self.window) = (units.into(), NEAR_BATCHES);
            }
            (Purpose::Decisions(unit), Reply::Read(JobRead::Nominated(found))) => {
                if let Some(next) = found.next {
                    self.decisions.push_front((unit, next));
                }
                self.start_batch(unit, found.collectable, true, cx);
            }
            (Purpose::List | Purpose::Decisions(_), _) => {}
            (Purpose::Nominate(unit), Reply::Read(JobRead::Nominated(found))) => {
                self.take_nominated(unit, found, cx);
            }
            (Purpose::Nominate(_), reply) if is_overload(&reply) => {
                self.is_reading = false;
                return cx.dispatch.set_timer(now + BACKOFF, OWNER.number(0));
            }
            (Purpose::Nominate(unit), _) => {
                self.held_back.insert(unit, cx.me);
                self.end_unit();
            }
        }
        self.is_reading = false;
        self.nominate(cx);
    }

    fn handle_timeout(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        self.advance(number, cx);
        self.nominate(cx);
    }

    fn handle_outcome(&mut self, id: RequestId, _: Outcome, cx: &mut JobContext<'_, '_>) {
        self.settling -= usize::from(self.requests.take(id).is_some());
        self.nominate(cx);
    }

    fn status(&self) -> JobStatus {
        JobStatus {
            name: "tombstones",
            running: self.batches.len() + usize::from(self.is_reading),
            waiting: self.waiting.len(),
        }
    }
}
