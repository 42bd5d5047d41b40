//! The serial path: brings an operation to the proposer of its key (docs/protocol.md 2.1).
//!
//! All serial operations on a key should meet at one proposer, which decides them together. This is
//! the key's first live replica. [`hand_over`] gives an operation to that node and [`proposing`] to
//! the proposer of this one. Where the replicas are in several regions, each region has a proposer
//! of its own, unless there is [`contention`]. [`acceptors`] says when a round may be fast, and
//! [`commits`] batches the Commits.

mod acceptors;
mod commits;
mod contention;
mod hand_over;
mod key;
mod proposing;

pub(super) use acceptors::Acceptors;
pub(super) use commits::CommitBatches;
pub(super) use contention::Contention;
pub(super) use hand_over::{HandOver, is_answer};
pub(super) use key::SerialKeys;

use std::time::Duration;

use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Action, Failure, Key, KeyspaceId, Mark, Outliers, Status, Tick};
use dunlin_protocol::{Outcome, ReplicaSet, Version};
use dunlin_quorum::{Read, Scope};

use super::flight::Flight;
use super::flight::Requester;
use super::machine::Machine;
use super::ordering::due_at;
use super::requests::Requests;
use super::selection::serial_is_off;
use super::{Context, Coordinator, Route, reply};

/// How many nodes get an operation before this one decides it.
const MOST_HAND_OVERS: usize = 2;

impl Coordinator {
    /// Lets an operation go the serial way. `tried` says whether it may have been tried before.
    pub(super) fn start_serial(&mut self, number: u64, tried: bool, cx: &mut Context<'_>) {
        let Some(flight) = self.flights.get(&number) else {
            return;
        };
        let keyspace = flight.operation.keyspace;
        if cx.placement.topology().is_serial_off(keyspace) {
            let outcome = match flight.requester {
                Requester::Job(..) => serial_is_off(keyspace, cx),
                _ => Outcome::because(
                    reply::timeout(flight.operation.action.is_write()),
                    "the key changes faster than it can be read",
                ),
            };
            self.answer(number, outcome, cx);
            return self.set_timer(number, cx);
        }
        // A proposer's stamps exceed the id. The node that hands an operation over has waited.
        if !matches!(flight.requester, Requester::Peer(_))
            && !flight.settles()
            && let Some(until) = due_at(flight.operation.op_id, cx)
            && let Some(flight) = self.flights.get_mut(&number)
        {
            flight.in_doubt |= tried && !flight.operation.tried;
            flight.operation.tried |= tried;
            flight.machine = Machine::Checking { until };
            return self.set_timer(number, cx);
        }
        let Some(flight) = self.flights.get(&number) else {
            return;
        };
        let list = &flight.requests.list;
        let alive = cx.peers.alive(list);
        // Another node may not know yet which members keep the topology that a job has read.
        let is_own = matches!(flight.requester, Requester::Peer(_) | Requester::Job(..));
        let may_refuse = !tried || flight.is_clean_retry(cx);
        let quorums = match flight.selection.scope {
            Scope::EachRegion if may_refuse => list.quorums.in_each_region(),
            _ => list.quorums,
        };
        if (may_refuse || is_own) && !quorums.is_quorum(alive) {
            // Without a quorum a promise would achieve nothing, but turn the key serial. If another
            // node has handed the operation over, it knows whether that was tried, and continues.
            let (need, alive) = quorums.count_quorum(alive);
            let failure = Failure::Unavailable { need, alive };
            let mut outcome = reply::of_failure(failure, flight.operation.action.is_write());
            if matches!(flight.machine, Machine::Write(_)) {
                outcome.message.insert_str(0, "the key is serial, so ");
            }
            self.answer(number, outcome, cx);
            return self.set_timer(number, cx);
        }
        let proposers = &cx.peers.avoidance.proposers;
        if list.nodes.iter().any(|node| proposers.is_avoided(*node)) {
            cx.ping(&list.nodes, Outliers::PROBE_GAP);
        }
        match self.other_proposer(flight, cx) {
            Some(replica) => {
                Mark::HandedOver.meet();
                self.hand_over(number, replica, tried, cx);
            }
            None => self.propose(number, tried, cx),
        }
    }

    /// Answers with the outcome of a proposer. A user's read whose proposal the replicas cannot
    /// store continues without one (1.6).
    fn answer_serial(&mut self, number: u64, outcome: Outcome, cx: &mut Context<'_>) {
        if matches!(outcome.status, Status::DiskFull | Status::MissingChunks)
            && let Some(flight) = self.flights.get_mut(&number)
            && let Action::Read { value } = flight.operation.action
            && matches!(
                flight.requester,
                Requester::Client(_) | Requester::Scan { .. } | Requester::Quota(_)
            )
            && !flight.answered
            && cx.now.tick < flight.deadline
            && !std::mem::replace(&mut flight.serial.is_read_only, true)
        {
            let list = &flight.requests.list;
            let target = flight.selection.target(list, flight.deadline, cx);
            if target.is_quorum() {
                // It asks all replicas at once, so it needs no order and no hedging.
                let mut read = Read::new(target, &[], value, Duration::ZERO);
                read.start_read_only(outcome.status);
                flight.machine = Machine::Read(read);
                flight.requests.end_round_trip();
                return self.drive(number, cx);
            }
        }
        if matches!(outcome.status, Status::Ok | Status::NotFound)
            && let Some(flight) = self.flights.get(&number).filter(|it| !it.answered)
            && matches!(flight.operation.action, Action::Read { .. })
            && flight.goes_back(outcome.version, cx)
        {
            self.seek_session_version(number, cx);
            return self.drive(number, cx);
        }
        self.answer_or_retry(number, outcome, cx);
        self.set_timer(number, cx);
    }

    /// Returns the replica whose node should decide an operation, or `None` for this node.
    fn other_proposer(&self, flight: &Flight, cx: &Context<'_>) -> Option<usize> {
        let Requests {
            keyspace,
            key,
            list,
            ..
        } = &flight.requests;
        let (followers, near) = (list.quorums.followers(), || {
            cx.placement.near(list, self.me)
        });
        let is_local = list.quorums.spans_regions()
            && followers.is_empty()
            && !self.contention.has(*keyspace, key, cx.now.tick);
        let open = if is_local {
            near()
        } else {
            ReplicaSet::first(list.nodes.len())
        };
        let mut others = open.without(followers).without(flight.handed_to).iter();
        let first = others.find(|replica| cx.peers.is_responsive(list.nodes[*replica]))?;
        let may_leave = match flight.requester {
            Requester::Client(_) | Requester::Scan { .. } | Requester::Quota(_) => true,
            // It stays in the region to which it goes, and so never comes back.
            Requester::Peer(_) => flight.serial.is_from_region && !near().contains(first),
            Requester::Job(_, Route::Settle) => {
                list.quorums.spans_regions() && cx.has_version(Version::FAR_WORK)
            }
            Requester::Job(_, route) => route == Route::Step,
        };
        (may_leave && list.nodes[first] != self.me && flight.handed_to.len() < MOST_HAND_OVERS)
            .then_some(first)
    }

    pub(crate) fn note_contention(&mut self, keyspace: KeyspaceId, key: &Key, now: Tick) {
        self.contention.note(keyspace, key, now);
    }

    /// Hands the operations of a proposer that was outbid or blocked to the key's first replica, if
    /// the other proposer may be in another region. Across a WAN, two would hinder each other for
    /// long, and the waiters of one would never get a key that the other passes on.
    fn yield_key(&mut self, key: u64, cx: &mut Context<'_>) {
        let Some(serial) = self.serial.get(key) else {
            return;
        };
        let requests = &serial.requests;
        let (quorums, first) = (requests.list.quorums, requests.list.nodes[0]);
        if !quorums.spans_regions() || !quorums.followers().is_empty() {
            return;
        }
        let is_blocked = serial.proposer.is_blocked() && cx.has_version(Version::BOOKKEEPING);
        if is_blocked
            && self
                .contention
                .announce(requests.keyspace, &requests.key, cx.now.tick)
        {
            let contended = PeerRequest::Contended((requests.keyspace, requests.key.clone()));
            for node in requests.list.nodes.iter().filter(|it| **it != self.me) {
                cx.tell(*node, &contended);
            }
        }
        if !(serial.proposer.is_outbid() || is_blocked) || first == self.me {
            return;
        }
        self.contention
            .note(requests.keyspace, &requests.key, cx.now.tick);
        let is_its = |flight: &Flight| {
            !flight.answered && matches!(flight.machine, Machine::Proposed(its) if its == key)
        };
        let flights = || self.flights.iter().filter(|(_, flight)| is_its(flight));
        if flights().any(|(_, flight)| self.other_proposer(flight, cx).is_none()) {
            return;
        }
        let state = |(number, _): (&u64, _)| {
            (
                *number,
                self.has_tried(*number),
                serial.proposer.numbers_of(*number),
            )
        };
        let left: Vec<_> = flights().map(state).collect();
        self.drop_proposer(key, cx);
        for (number, tried, numbers) in left {
            if let Some(flight) = self.flights.get_mut(&number) {
                flight.is_restarted = true;
                flight.in_doubt |= tried && !flight.operation.tried;
                flight.serial.numbers.extend(numbers);
            }
            self.start_serial(number, tried, cx);
        }
    }
}
