//! What a node does around its inputs, once for each or for a whole group.

use dunlin_protocol::message::{ClientRequest, PeerRequest};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Millis, Now, Operation, Tick};
use dunlin_storage::KeyRef;

use super::Node;
use super::time::{Moment, is_routine};
use crate::core::input::Input;
use crate::core::outbox::Outbox;

/// In a smaller group, few cache misses would overlap.
const LEAST_PREFETCHED: usize = 4;

impl Node {
    /// Handles one event. Everything that follows from it goes to the outbox before this returns.
    pub fn handle(&mut self, now: Now, input: Input, out: &mut dyn Outbox) {
        let moment = self.moment_of(now, &input);
        self.route(moment.own, moment.cluster, input, out);
        self.conclude(moment, out);
    }

    /// Handles steps of operations that have arrived together, in order, and empties the list.
    /// Their keys are looked up in one pass. Each step has its own result, and waits for no other.
    #[doc(hidden)]
    pub fn handle_group(&mut self, now: Now, group: &mut Vec<Input>, out: &mut dyn Outbox) {
        debug_assert!(group.iter().all(is_routine));
        let is_bundle = |it: &Input| {
            matches!(
                it,
                Input::PeerRequest {
                    request: PeerRequest::Calls(_),
                    ..
                }
            )
        };
        if group.len() >= LEAST_PREFETCHED || group.iter().any(is_bundle) {
            self.prefetch(group);
        }
        // An input is large, and a draining iterator would copy it several times.
        let mut inputs = group.iter_mut();
        while let Some(input) = inputs.next() {
            let moment = self.moment_of(now, input);
            let input = std::mem::replace(input, Input::Timeout);
            self.route(moment.own, moment.cluster, input, out);
            if inputs.len() == 0 || self.tracer.is_on() {
                self.conclude(moment, out);
            }
        }
        group.clear();
    }

    /// Brings the entries of a group's keys into the processor's cache. Nothing is checked yet, so
    /// the keys may be ones that this node does not hold.
    fn prefetch(&self, group: &[Input]) {
        let (placement, store) = (self.gossip.placement(), &self.replica.store);
        let mut keys = Vec::with_capacity(group.len());
        let mut add = |keyspace, partition, key| {
            keys.push(store.stored(KeyRef {
                partition,
                keyspace,
                key,
            }));
        };
        for input in group {
            match input {
                Input::ClientRequest {
                    request:
                        ClientRequest::Operate(operation) | ClientRequest::OperateAt(operation, _),
                    ..
                }
                | Input::PeerRequest {
                    request: PeerRequest::Operate(operation) | PeerRequest::OperateAt(operation, _),
                    ..
                } if operation.action.is_write() => {
                    // For the single lookup of a read, hashing its key twice does not pay off.
                    let Operation { keyspace, key, .. } = operation;
                    add(
                        *keyspace,
                        placement.partition_of(*keyspace, key),
                        key.as_bytes(),
                    );
                }
                Input::PeerRequest {
                    request: PeerRequest::Register(call),
                    ..
                } => add(call.keyspace, call.partition, call.key.as_bytes()),
                Input::PeerRequest {
                    request: PeerRequest::Commits(commits),
                    ..
                } => {
                    for (keyspace, partition, key) in commits.keys() {
                        add(keyspace, partition, key.as_bytes());
                    }
                }
                Input::PeerRequest {
                    request: PeerRequest::Calls(calls),
                    ..
                } => {
                    // Plain writes get a pass of their own.
                    for call in calls.iter().map(|it| &it.message) {
                        if !matches!(call.request, RegisterRequest::Write { .. }) {
                            add(call.keyspace, call.partition, call.key.as_bytes());
                        }
                    }
                }
                _ => {}
            }
        }
        if keys.len() >= LEAST_PREFETCHED {
            store.engine.touch_many(&keys);
        }
    }

    /// Shows an input to the tracer, and returns its time.
    #[inline(always)]
    fn moment_of(&mut self, now: Now, input: &Input) -> Moment {
        if self.tracer.is_on() {
            let topology = self.gossip.placement().topology();
            self.tracer.see(now.tick, input, topology);
        }
        let is_routine = is_routine(input);
        let moment = match self.moment {
            Some(moment) if is_routine && moment.machine == now => moment,
            _ => self.read_time(now),
        };
        self.moment = is_routine.then_some(moment);
        moment
    }

    /// Does what any input may have made necessary.
    fn conclude(&mut self, moment: Moment, out: &mut dyn Outbox) {
        let now = moment.own;
        self.send_bundles(moment.cluster, out);
        self.gossip.serve_timekeeper(now, out);
        if self.replica.audit.lacks_chunks() || self.machines.jobs.chunks.is_wanted() {
            let wall = self.time(now);
            while self.with_jobs(Now { wall, ..now }, out, |jobs, cx| {
                jobs.chunks.fetch_next(cx)
            }) {}
        }
        self.start_computations(moment.cluster, out);
        if self.extend_at <= now.tick {
            self.extend_at = Tick::NEVER;
        }
        if let Some(until) = self.next_reserve(self.time(now)) {
            if self.peers.count_alive() <= 1 {
                self.extend_at = now.tick + dunlin_protocol::RESERVE_STEP * 3 / 4;
            }
            self.unreserved.note(now.tick, true);
            out.store_reserve(until);
        }
        // Small changes are normally stored later. A stopping node has no later.
        let keep_at = if self.is_stopping {
            Tick::NEVER
        } else {
            now.tick
        };
        self.gossip.store(keep_at, out);
        if self.feed.len() > 0 {
            let wall = self.time(now);
            self.advance_feed(Now { wall, ..now }, out);
        }
        self.send_bundles(moment.cluster, out);
        let is_awaited = self.feed.waits_for_log() || self.machines.jobs.catch_up.waits_for_log();
        self.replica.release_commits(is_awaited);
        while let Some(read) = self.replica.reads.pop() {
            out.read(read);
        }
        self.gossip.topologies.connect(out);
        self.gossip.stop_if_removed(out);
        if self.tracer.is_on() {
            self.tracer.flush(now.tick, out);
        }
        debug_assert!(
            self.dispatch.is_drained(),
            "no reply waits for the next input"
        );
        if cfg!(debug_assertions) {
            self.machines.check();
            let is_counted = self.machines.coordinator.in_flight() > 0 || self.shedding.is_idle();
            debug_assert!(is_counted, "each admitted request is answered");
        }
    }

    /// Returns the new end of the hybrid clock's reserve if it has to be stored now.
    fn next_reserve(&mut self, wall: Millis) -> Option<Millis> {
        if !self.clock.is_confirmed() {
            // A reserve that came from a clock hours ahead would stop the node from generating
            // stamps for hours after its next start.
            return None;
        }
        let until = self.clock.wants_reserve(wall)?;
        // The clock asks again until the reserve is durable. Each slightly later end would cost a
        // write.
        if until < self.reserve_asked + dunlin_protocol::RESERVE_STEP / 2 {
            return None;
        }
        if !self.reserve_asked.is_some() {
            self.gossip.lives.resume(wall);
            self.replica.cuts.resume(wall);
        }
        self.reserve_asked = until;
        Some(until)
    }
}
