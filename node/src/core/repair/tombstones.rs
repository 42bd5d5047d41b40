//! [`TombstoneCollector`]: drops tombstones, stubs and old promises from all replicas
//! (docs/protocol.md 1.10).
//!
//! It sweeps one unit at a time, a batch of keys after another. This node's replica nominates them,
//! all replicas are surveyed, and those on which they agree are dropped.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dunlin_protocol::message::{AskSurvey, PeerRequest, RepairReply, RepairRequest, Unit};
use dunlin_protocol::register::{RegisterReply, RegisterRequest, Survey, may_collect};
use dunlin_protocol::{Answer, Canary, Epoch, Key, Mark, Millis, NodeId, Outcome, Tick};

use super::requests::{Requests, call};
use super::settling::settling_read;
use crate::core::context::Context;
use crate::core::dispatch::{JobKind, Owner, Reply, RequestId};
use crate::core::job::{Job, JobContext, JobStatus};
use crate::core::replica::{JobRead, JobWork, Nominated};

/// How many passes over all units there are within `grace`.
const PASSES_IN_GRACE: u32 = 3;
/// A replica that is not the first one sweeps in one of so many passes. It finds what the first one
/// lacks, such as a promise.
const PASSES_OF_OTHERS: u64 = 4;
/// What a key that was looked at counts for the rate, in bytes.
const SEEN_KEY_BYTES: usize = 100;
/// What a key that was nominated counts.
const NOMINATED_KEY_BYTES: usize = 2_000;

/// The sweeps of this node.
pub(crate) struct TombstoneCollector {
    requests: Requests<Purpose>,
    /// When the next pass may begin.
    pass_at: Tick,
    passes: u64,
    /// The units that the present pass has not reached.
    waiting: VecDeque<Unit>,
    sweep: Option<Sweep>,
    /// The replica that ended the last sweep of a unit by not answering.
    held_back: BTreeMap<Unit, NodeId>,
}

/// The sweep of one unit, in its present batch.
struct Sweep {
    unit: Unit,
    number: Epoch,
    nodes: Vec<NodeId>,
    /// The key behind which the next batch begins. The unit has ended if a batch leaves none.
    next: Option<Key>,
    /// When the batch began.
    started_at: Millis,
    keys: Vec<Key>,
    surveys: Vec<Vec<Survey>>,
    /// The Drops of the batch. This node's replica gets them last, and only those that all others
    /// have answered. So the next pass nominates the rest again.
    drops: BTreeMap<Key, RegisterRequest>,
    step: Step,
}

/// What a sweep does when all its requests are answered.
#[derive(Clone, Copy)]
enum Step {
    Nominate,
    DropElsewhere,
    DropHere,
    Continue,
    End,
}

enum Purpose {
    Nominate,
    Survey,
    Drop(Key),
    Settle,
}

impl Default for TombstoneCollector {
    fn default() -> Self {
        Self {
            requests: Requests::new(JobKind::Tombstones),
            pass_at: Tick::default(),
            passes: 0,
            waiting: VecDeque::new(),
            sweep: None,
            held_back: BTreeMap::new(),
        }
    }
}

impl TombstoneCollector {
    /// Begins a pass if one is due. Call it every second.
    pub(crate) fn handle_round(&mut self, cx: &mut JobContext<'_, '_>) {
        self.requests.expire(cx);
        if self.sweep.is_some() || cx.now.tick < self.pass_at || !cx.replica.may_collect() {
            return;
        }
        self.pass_at = cx.now.tick + cx.times.grace / PASSES_IN_GRACE;
        self.passes += 1;
        let (me, placement) = (cx.me, cx.placement);
        let units = cx.replica.shared_with(me, placement);
        self.held_back
            .retain(|unit, _| units.binary_search(unit).is_ok());
        self.waiting = units.iter().copied().collect();
        self.advance(cx);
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

    /// Returns the sweep of a unit, if this node should and can sweep it in this pass.
    fn sweep_of(&self, unit: Unit, cx: &Context<'_>) -> Option<Sweep> {
        let replicas = cx
            .placement
            .topology()
            .replicas(unit.keyspace, unit.partition)?;
        let mut nodes: Vec<NodeId> = replicas.nodes().collect();
        if Canary::CollectsWithoutAll.is_planted() {
            nodes.retain(|node| cx.peers.is_alive(*node));
        }
        let is_turn = nodes.first() == Some(&cx.me) || self.passes.is_multiple_of(PASSES_OF_OTHERS);
        let is_possible = replicas.new.is_none() && nodes.iter().all(|it| cx.peers.is_alive(*it));
        (is_turn && is_possible && cx.replica.may_have_waste(unit)).then(|| Sweep {
            unit,
            number: replicas.number,
            nodes,
            next: None,
            started_at: Millis::NONE,
            keys: Vec::new(),
            surveys: Vec::new(),
            drops: BTreeMap::new(),
            step: Step::Nominate,
        })
    }

    /// Takes steps until one has to wait.
    fn advance(&mut self, cx: &mut JobContext<'_, '_>) {
        while self.requests.len() == 0 {
            let Some(sweep) = &mut self.sweep else {
                let Some(unit) = self.waiting.pop_front() else {
                    return;
                };
                self.held_back.remove(&unit);
                self.sweep = self.sweep_of(unit, cx);
                continue;
            };
            match sweep.step {
                Step::Nominate => {
                    let now = cx.now.tick;
                    if let Some(at) = cx.throttle.opens_at(now) {
                        return cx
                            .dispatch
                            .set_timer(at, Owner::Job(JobKind::Tombstones).number(0));
                    }
                    cx.throttle.pass(now);
                    (sweep.started_at, sweep.step) = (cx.now.wall, Step::End);
                    let work = JobWork::Nominate {
                        unit: sweep.unit,
                        after: sweep.next.take(),
                        at: sweep.started_at,
                        times: cx.replica.times_in(sweep.unit.keyspace, cx.placement),
                    };
                    self.requests.defer(work, Purpose::Nominate, cx);
                }
                Step::DropElsewhere => {
                    sweep.judge();
                    sweep.step = Step::DropHere;
                    let me = cx.me;
                    for node in sweep.nodes.iter().filter(|node| **node != me) {
                        sweep.send_drops(*node, &mut self.requests, cx);
                    }
                }
                Step::DropHere => {
                    sweep.step = Step::Continue;
                    sweep.send_drops(cx.me, &mut self.requests, cx);
                }
                Step::Continue if sweep.next.is_some() => sweep.step = Step::Nominate,
                Step::Continue | Step::End => self.sweep = None,
            }
        }
    }

    /// Surveys the keys that this node's replica has nominated, and has the undecided ones settled.
    fn survey(&mut self, found: Nominated, cx: &mut JobContext<'_, '_>) {
        let Some(sweep) = &mut self.sweep else { return };
        let nominated = found.collectable.len() + found.undecided.len();
        let bytes = found.seen * SEEN_KEY_BYTES + nominated * NOMINATED_KEY_BYTES;
        cx.throttle
            .observe(cx.context.now.tick, bytes, Duration::ZERO);
        (sweep.keys, sweep.next, sweep.step) = (found.collectable, found.next, Step::DropElsewhere);
        sweep.surveys.clear();
        let request = PeerRequest::Repair(RepairRequest::Survey(AskSurvey {
            unit: sweep.unit,
            number: sweep.number,
            started_at: sweep.started_at,
            keys: sweep.keys.clone(),
        }));
        for node in sweep.nodes.iter().filter(|_| !sweep.keys.is_empty()) {
            self.requests.send(*node, &request, Purpose::Survey, cx);
        }
        for key in found.undecided {
            let id = self.requests.note(cx.me, Purpose::Settle, cx);
            cx.start(id, settling_read(sweep.unit, key));
        }
    }
}

impl Sweep {
    /// Chooses the keys to drop, by the surveys of all replicas.
    fn judge(&mut self) {
        self.drops.clear();
        let is_whole = self.keys.is_empty() || self.surveys.len() == self.nodes.len();
        debug_assert!(
            is_whole,
            "nothing is dropped unless all replicas have answered"
        );
        for (place, key) in self.keys.drain(..).enumerate() {
            let surveys: Vec<Survey> = self.surveys.iter().map(|of| of[place]).collect();
            self.drops
                .extend(may_collect(&surveys, self.started_at).map(|drop| (key, drop)));
        }
    }

    fn send_drops(&self, node: NodeId, requests: &mut Requests<Purpose>, cx: &mut Context<'_>) {
        let deadline = self.started_at + cx.times.op_lifetime;
        for (key, drop) in &self.drops {
            let request = call(self.unit, self.number, key.clone(), deadline, drop.clone());
            requests.send(node, &request, Purpose::Drop(key.clone()), cx);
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
        let (Some(asked), Some(sweep)) = (self.requests.take(id), &mut self.sweep) else {
            return;
        };
        match (asked.purpose, reply) {
            (Purpose::Nominate, Reply::Read(JobRead::Nominated(found))) => self.survey(found, cx),
            (Purpose::Survey, Reply::Repair(RepairReply::Survey(surveys)))
                if surveys.len() == sweep.keys.len() =>
            {
                sweep.surveys.push(surveys);
            }
            (Purpose::Drop(_), Reply::Answer(Answer::Reply(reply))) => {
                if asked.node == cx.me && matches!(reply, RegisterReply::Dropped) {
                    Mark::KeyCollected.meet();
                    cx.counters.collected_keys += 1;
                }
            }
            (Purpose::Drop(key), _) => drop(sweep.drops.remove(&key)),
            _ => {
                sweep.step = Step::End;
                self.held_back.insert(sweep.unit, asked.node);
            }
        }
        self.advance(cx);
    }

    fn handle_timeout(&mut self, _: u64, cx: &mut JobContext<'_, '_>) {
        self.advance(cx);
    }

    fn handle_outcome(&mut self, id: RequestId, _: Outcome, cx: &mut JobContext<'_, '_>) {
        self.requests.take(id);
        self.advance(cx);
    }

    fn status(&self) -> JobStatus {
        JobStatus {
            name: "tombstones",
            running: usize::from(self.sweep.is_some()),
            waiting: self.waiting.len(),
        }
    }
}
