//! Begins again what is in progress when the replicas of its key change (docs/protocol.md 1.9).

use dunlin_protocol::{Canary, Mark, Outcome, ReplicaSet, Status};

use super::admission::{check_name, no_keyspace};
use super::flight::Requester;
use super::launch::list_for;
use super::machine::{Machine, plain_machine};
use super::requests::Requests;
use super::selection::Selection;
use super::transactions::check_claim;
use super::{Context, Coordinator, Route, reply};

impl Coordinator {
    /// Begins all operations and scans again whose replicas are others in the present topology.
    /// Nothing that they had counted counts any more.
    pub(crate) fn handle_placement(&mut self, cx: &mut Context<'_>) {
        let placement = cx.placement;
        self.acceptors.retain_members(placement.topology());
        let is_over = |requests: &Requests| {
            let list = placement.preference_list(requests.keyspace, requests.partition);
            list.is_none_or(|list| list.number != requests.list.number)
        };
        let flights = self.flights.iter();
        let flights = flights.filter(|(_, flight)| is_over(&flight.requests));
        let flights: Vec<_> = flights
            .map(|(number, _)| (*number, self.has_tried(*number)))
            .collect();
        let proposers = self.serial.iter().filter(|(_, key)| is_over(&key.requests));
        let proposers: Vec<u64> = proposers.map(|(number, _)| number).collect();
        for number in proposers {
            self.drop_proposer(number, cx);
        }
        for (number, tried) in flights {
            self.move_flight(number, tried, cx);
        }
        self.move_batches(cx);
        let scans: Vec<u64> = self.scans.keys().copied().collect();
        for number in scans {
            self.restart_scan(number, cx);
        }
    }

    /// Forgets a proposer, as if this node had crashed.
    pub(super) fn drop_proposer(&mut self, number: u64, cx: &mut Context<'_>) {
        if let Some(mut key) = self.serial.remove(number) {
            self.in_flight_bytes -= key.requests.forget_answers();
            if let Some(timer) = key.timer {
                cx.dispatch.cancel_timer(timer, number);
            }
        }
    }

    /// Whether an operation may have been tried by now.
    pub(super) fn has_tried(&self, number: u64) -> bool {
        let Some(flight) = self.flights.get(&number) else {
            return false;
        };
        let is_sent = match &flight.machine {
            Machine::Checking { .. } | Machine::Read(_) | Machine::Sharing(_) => false,
            Machine::Write(_) | Machine::Handed(_) => true,
            Machine::Proposed(key) => {
                let key = self.serial.get(*key);
                key.is_none_or(|key| key.proposer.has_tried(number))
            }
        };
        flight.operation.action.is_write() && (flight.operation.tried || is_sent)
    }

    /// Begins an operation again at the replicas that its key has now.
    fn move_flight(&mut self, number: u64, tried: bool, cx: &mut Context<'_>) {
        self.forget_rounds(number);
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        if flight.answered {
            return self.remove_flight(number, cx);
        }
        let old = &flight.requests;
        let (keyspace, partition) = (old.keyspace, old.partition);
        let list = list_for(flight.requester, keyspace, partition, cx);
        let is_fetch = matches!(flight.requester, Requester::Job(_, Route::Only(_)));
        let Some(list) = list.filter(|_| !is_fetch) else {
            let is_dropped = cx.placement.topology().keyspace(keyspace).is_none();
            let outcome = match tried {
                true if is_dropped => {
                    let message = "its keyspace was dropped while the write was in flight";
                    Outcome::because(reply::timeout(true), message)
                }
                true => Outcome::of(reply::timeout(true)),
                false if is_dropped => no_keyspace(keyspace, cx.placement.topology()),
                false => Outcome::of(Status::StaleEpoch),
            };
            self.answer(number, outcome, cx);
            return self.remove_flight(number, cx);
        };
        let named = match flight.requester {
            _ if Canary::RenameHasNoFence.is_planted() => Ok(()),
            Requester::Client(_) | Requester::Peer(_) => {
                check_name(&flight.operation, cx.placement)
                    .and_then(|()| check_claim(&flight.operation, &flight.task, cx.placement))
            }
            Requester::Scan { .. } | Requester::Quota(_) | Requester::Job(..) => Ok(()),
        };
        // This node may no longer be the replica whose watermark the read relied on.
        let select =
            |()| Selection::of_operation(&flight.operation, &flight.options, None, &list, cx);
        flight.selection = match named.and_then(select) {
            Ok(selection) => selection,
            Err(refused) => {
                let outcome = reply::undecided(refused.status, refused.message, tried);
                self.answer(number, outcome, cx);
                return self.remove_flight(number, cx);
            }
        };
        Mark::ReplicasChanged.meet();
        self.in_flight_bytes -= flight.byte_len();
        let is_plain = matches!(
            flight.machine,
            Machine::Write(_) | Machine::Read(_) | Machine::Sharing(_)
        );
        let machine = plain_machine(flight, &list, flight.deadline, tried, cx);
        flight.requests = flight.requests.moved_to(list);
        flight.handed_to = ReplicaSet::EMPTY;
        flight.serial.is_read_only = false;
        flight.is_restarted = true;
        flight.in_doubt |= tried && !flight.operation.tried;
        self.in_flight_bytes += flight.byte_len();
        if let Machine::Checking { .. } = flight.machine {
            // It has sent nothing, and continues as planned.
            return;
        }
        self.start_machine(number, machine.filter(|_| is_plain), tried, cx);
        self.drive(number, cx);
    }
}
