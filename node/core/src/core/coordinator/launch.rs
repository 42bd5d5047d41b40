//! The first steps of an operation: choose its machine, and look for a later version on the disk
//! before a plain write is sent.

use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::{
    KeyspaceId, Level, Outcome, PartitionId, PreferenceList, ReplicaSet, Status, Task, Tick,
};
use dunlin_storage::Found;

use crate::core::replica::Work;

use super::admission::no_keyspace;
use super::flight::{Flight, Requester, SerialNotes};
use super::machine::{Machine, plain_machine};
use super::ordering::{Cold, superseded_before};
use super::requests::Requests;
use super::rounds::is_shared;
use super::selection::Selection;
use super::{Context, Coordinator, Owner, Request, Route};

/// How long a plain write waits for this node's disk before it is sent anyway.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_millis(20);

/// The backoff between the attempts that a coordinator makes for its client. It doubles.
const FIRST_BACKOFF: Duration = Duration::from_millis(25);
const LONGEST_BACKOFF: Duration = Duration::from_millis(400);

/// The delay between the reads of a session that waits for a write.
const SESSION_BACKOFF: Duration = Duration::from_millis(100);

impl Coordinator {
    /// Admits an operation and starts it. Refuses it if it fails a check.
    pub(crate) fn operate(
        &mut self,
        mut requester: Requester,
        mut request: Request,
        cx: &mut Context<'_>,
    ) {
        match self.admit(&mut requester, &mut request, cx) {
            Ok(timeout) if !matches!(request.task, Task::Key | Task::Command) => {
                self.begin_transaction(requester, request, timeout, cx)
            }
            Ok(timeout) if matches!(requester, Requester::Client(_)) => {
                self.launch_within_quota(requester, request, cx.now.tick + timeout, cx)
            }
            Ok(timeout) => self.launch(requester, request, cx.now.tick + timeout, cx),
            Err(refused) => self.deliver(requester, refused, cx),
        }
    }

    /// Starts an admitted operation.
    pub(super) fn launch(
        &mut self,
        requester: Requester,
        request: Request,
        deadline: Tick,
        cx: &mut Context<'_>,
    ) {
        let flight = match Self::prepare(requester, request, deadline, cx) {
            Ok(flight) => flight,
            Err(refused) => return self.deliver(requester, refused, cx),
        };
        let number = cx.dispatch.allocate(Owner::Operation);
        let is_shared = is_shared(requester, &flight.operation);
        let tried = flight.operation.tried;
        let machine = match superseded_before(&flight, None, cx) {
            Ok(Some(refusal)) => return self.deliver(requester, refusal, cx),
            Ok(None) if flight.settles() || is_shared => None,
            // If this node's disk is slow or hangs, the other replicas may still take the write.
            Err(Cold)
                if !cx.peers.avoidance.reads_slowly()
                    && cx.replica.defer(check_of(number, &flight)).is_ok() =>
            {
                Some(Machine::Checking {
                    until: cx.now.tick + CHECK_TIMEOUT,
                })
            }
            Ok(None) | Err(Cold) => plain_machine(
                &flight,
                &flight.requests.list,
                deadline,
                tried && !flight.is_clean_retry(cx),
                cx,
            ),
        };
        self.register(number, flight);
        if is_shared {
            self.coalesce_read(number, cx);
        } else {
            self.start_machine(number, machine, tried, cx);
        }
        self.drive(number, cx);
    }

    /// Selects the replicas of a request and creates its flight, which has no machine yet.
    pub(super) fn prepare(
        requester: Requester,
        request: Request,
        deadline: Tick,
        cx: &Context<'_>,
    ) -> Result<Box<Flight>, Outcome> {
        let Request {
            operation,
            options,
            fresh,
            lacks_id,
            has_uuid,
            removes,
            task,
        } = request;
        let (keyspace, key) = (operation.keyspace, operation.key.clone());
        let partition = cx.placement.partition_of(keyspace, &key);
        let list = list_for(requester, keyspace, partition, cx);
        let list = list.ok_or_else(|| no_keyspace(keyspace, cx.placement.topology()))?;
        let selection = Selection::of_operation(&operation, &options, fresh, &list, cx)?;
        let mut requests = Requests::new(keyspace, key, partition, list);
        if options.names_regions && operation.wants_receipt {
            requests.time_answers();
        }
        Ok(Box::new(Flight {
            requester,
            operation,
            options,
            selection,
            has_uuid,
            removes,
            task,
            serial: SerialNotes::default(),
            requests,
            machine: Machine::Checking { until: deadline },
            followers: None,
            charge: None,
            deadline,
            since: cx.now.tick,
            timer: None,
            answered: false,
            in_doubt: false,
            is_restarted: false,
            backoff: lacks_id.then_some(FIRST_BACKOFF),
            handed_to: ReplicaSet::EMPTY,
            serial_round_trips: 0,
            repaired: false,
        }))
    }

    pub(super) fn register(&mut self, number: u64, flight: Box<Flight>) {
        self.in_flight_bytes += flight.byte_len();
        self.flights.insert(number, flight);
        self.recharge(number);
    }

    /// Gives an operation its machine, or lets it go the serial way if it has none.
    pub(super) fn start_machine(
        &mut self,
        number: u64,
        machine: Option<Machine>,
        tried: bool,
        cx: &mut Context<'_>,
    ) {
        match (self.flights.get_mut(&number), machine) {
            (Some(flight), Some(machine)) => flight.machine = machine,
            _ => self.start_serial(number, tried, cx),
        }
    }

    /// Continues a write after its key was looked up on the disk. `found` is `None` if the disk
    /// could not be read.
    pub(crate) fn handle_found(&mut self, number: u64, found: Option<Found>, cx: &mut Context<'_>) {
        let Some(flight) = self.flights.get(&number) else {
            return;
        };
        if !matches!(flight.machine, Machine::Checking { .. }) {
            return;
        }
        let superseded_by = match &found {
            Some(_) => superseded_before(flight, found.as_ref(), cx),
            None => Ok(None),
        };
        match superseded_by {
            Ok(Some(refusal)) => self.answer(number, refusal, cx),
            Ok(None) => self.begin(number, cx),
            // A memtable was frozen meanwhile, so the key may have moved.
            Err(Cold) => {
                if cx.replica.defer(check_of(number, flight)).is_err() {
                    self.begin(number, cx);
                }
            }
        }
        self.drive(number, cx);
    }

    /// Creates the machine of a write that no longer waits for the disk.
    pub(super) fn begin(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(flight) = self.flights.get(&number) else {
            return;
        };
        let list = &flight.requests.list;
        let tried = flight.operation.tried;
        let machine = plain_machine(flight, list, flight.deadline, tried, cx);
        self.start_machine(number, machine, tried, cx);
    }

    /// Answers the requester, or retries a write in doubt whose id only this node knows
    /// (docs/protocol.md 2.1). The caller sets the timer.
    pub(super) fn answer_or_retry(&mut self, number: u64, outcome: Outcome, cx: &mut Context<'_>) {
        if outcome.status == Status::Timeout
            && let Some(flight) = self.flights.get_mut(&number).filter(|it| !it.answered)
            && let Some(backoff) = flight.backoff
            && cx.now.tick + 2 * backoff < flight.deadline
        {
            flight.backoff = Some(LONGEST_BACKOFF.min(2 * backoff));
            (flight.operation.tried, flight.in_doubt) = (true, true);
            flight.handed_to = ReplicaSet::EMPTY;
            let until = cx.now.tick + backoff;
            flight.machine = Machine::Checking { until };
            return;
        }
        self.answer(number, outcome, cx);
    }

    /// Repeats a read at a quorum, because the nearby replicas were not up to date.
    pub(super) fn fall_back_to_quorum(&mut self, number: u64, cx: &mut Context<'_>) {
        if let Some(flight) = self.flights.get_mut(&number) {
            flight.selection = Selection::fallback(flight.operation.keyspace, cx);
            flight.requests.end_round_trip();
            self.begin(number, cx);
        }
    }

    /// Repeats a read whose session has seen a write that no quorum has so far. It asks all
    /// replicas and a quorum in turns, until all answer or one has it. The caller sets the timer.
    pub(super) fn seek_session_version(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        flight.requests.end_round_trip();
        let list = &flight.requests.list;
        if !flight.seeks_version() && list.nodes.iter().all(|it| cx.peers.is_alive(*it)) {
            flight.selection = Selection::at(Level::All);
            // A replica that hangs must leave time for the next quorum.
            let until = cx.now.tick + flight.deadline.since(cx.now.tick) / 3;
            let machine = plain_machine(flight, list, until, false, cx);
            self.start_machine(number, machine, false, cx);
        } else {
            flight.selection = Selection::fallback(flight.operation.keyspace, cx);
            let until = flight.deadline.min(cx.now.tick + SESSION_BACKOFF);
            flight.machine = Machine::Checking { until };
        }
    }
}

/// Returns the replicas that an operation goes to. A chunk is fetched from one of them.
pub(super) fn list_for(
    requester: Requester,
    keyspace: KeyspaceId,
    partition: PartitionId,
    cx: &Context<'_>,
) -> Option<Arc<PreferenceList>> {
    let list = cx.placement.shared_list(keyspace, partition)?;
    Some(match requester {
        Requester::Job(_, Route::Only(from)) => Arc::new(list.only(from)),
        _ => list.clone(),
    })
}

/// The read that looks for a later version of an operation's key.
fn check_of(number: u64, flight: &Flight) -> Work {
    Work::Check {
        flight: number,
        partition: flight.requests.partition,
        keyspace: flight.operation.keyspace,
        key: flight.operation.key.clone(),
    }
}
