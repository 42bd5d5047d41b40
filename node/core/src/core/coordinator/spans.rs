//! What the coordinator tells the tracer: for whom it asks replicas, and which requests were slow.

use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{NodeId, Status};

use super::flight::{Flight, Requester};
use super::machine::{Machine, Sharing};
use super::{Context, Coordinator, Owner, RequestId};
use crate::core::counters::RequestKind;
use crate::core::reply_to::ReplyTo;
use crate::core::tracer::{Cause, SlowRequest, Subject};

impl Coordinator {
    /// Returns the request that an operation serves, until that is answered. Its name may stand for
    /// another request afterwards.
    fn served_by(&self, number: u64) -> Option<ReplyTo> {
        let flight = self.flights.get(&number).filter(|it| !it.answered)?;
        match flight.requester {
            Requester::Scan { number, .. } => Some(self.scans.get(&number)?.caller().to),
            _ => sender_of(flight),
        }
    }

    /// Begins the span of a request of an operation or a proposer, if that is traced.
    #[cold]
    pub(super) fn trace_call(
        &self,
        number: u64,
        round: u32,
        to: NodeId,
        id: RequestId,
        request: &PeerRequest,
        cx: &mut Context<'_>,
    ) {
        let cause = match (self.served_by(number), request) {
            _ if Owner::of(number) == Owner::Proposer => Cause::Proposer { number, round },
            (Some(served), PeerRequest::Register(_)) => Cause::Operation(number, served),
            (Some(served), _) => {
                cx.tracer.propose(served, None);
                Cause::Request(served)
            }
            (None, _) => return,
        };
        cx.tracer.call(cause, to, id, request, cx.now.tick);
    }

    /// Lets the trace of an operation show the rounds of its proposer or leading read.
    #[cold]
    pub(super) fn trace_proposal(&self, number: u64, proposer: u64, cx: &mut Context<'_>) {
        if let Some(served) = self.served_by(number) {
            cx.tracer.propose(served, Some(proposer));
        }
    }

    /// Notes that an operation no longer waits for the node to which it was handed.
    pub(super) fn note_take_over(&self, number: u64, cx: &mut Context<'_>) {
        let flight = self.flights.get(&number);
        let latest = flight.and_then(|it| it.requests.silent().max_by_key(|(_, since)| *since));
        if let Some((node, since)) = latest {
            (cx.tracer.slow).unanswered(number, node, since..cx.now.tick);
        }
    }

    /// Logs an operation that ends now, after it took long.
    #[cold]
    pub(super) fn log_slow(
        &self,
        number: u64,
        status: Status,
        round_trips: u32,
        cx: &mut Context<'_>,
    ) {
        let Some(flight) = self.flights.get(&number) else {
            return;
        };
        let (operation, topology) = (&flight.operation, cx.placement.topology());
        let kind = match flight.requester {
            Requester::Client(caller) => caller.kind,
            _ => RequestKind::of_operation(operation, topology),
        };
        let mut owners = vec![number];
        if let Machine::Proposed(other)
        | Machine::Sharing(
            Sharing::Following { leader: other } | Sharing::Served { leader: other, .. },
        ) = flight.machine
        {
            owners.push(other);
        }
        let latest = owners.last().and_then(|owner| self.requests(*owner));
        let silent = Vec::from_iter(latest.into_iter().flat_map(|it| it.silent()));
        let key = cx.tracer.shown(&operation.key);
        let request = SlowRequest {
            subject: Subject::new(kind, (operation.keyspace, key), topology),
            status: Some(status),
            since: flight.since,
            silent,
            owners,
            round_trips: Some(round_trips),
            trace: sender_of(flight).and_then(|to| cx.tracer.trace_of(to)),
        };
        cx.tracer.slow.log(&request, cx.now.tick);
    }
}

/// Returns the request of the client or the node that has sent an operation.
pub(super) fn sender_of(flight: &Flight) -> Option<ReplyTo> {
    match flight.requester {
        Requester::Client(caller) => Some(caller.to),
        Requester::Peer(to) => Some(to),
        Requester::Scan { .. } | Requester::Quota(_) | Requester::Job(..) => None,
    }
}
