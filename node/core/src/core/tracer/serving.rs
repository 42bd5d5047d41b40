//! The spans of requests that reach a node: from clients, and from other coordinators.

use dunlin_protocol::message::{ClientRequest, PeerRequest};
use dunlin_protocol::{KeyspaceId, NodeId, Tick, Topology, TraceParent};

use super::span::step_of;
use super::{Ending, Span, SpanKind, Subject, Tracer};
use crate::core::counters::RequestKind;
use crate::core::dispatch::RequestId;
use crate::core::input::Input;
use crate::core::replica::Asker;
use crate::core::reply_to::ReplyTo;

/// A traced request that the node has not answered yet.
pub(super) struct Served {
    pub(super) span: Span,
    /// The proposer at which it waits, or the read whose round it shares.
    proposer: Option<u64>,
    /// The latest round whose calls are in its trace.
    pub(super) round: Option<u64>,
}

impl Tracer {
    /// Looks at an input before the node handles it.
    pub(crate) fn see(&mut self, now: Tick, input: &Input, topology: &Topology) {
        let announced = self.announced.take();
        let parent_of = |to: &ReplyTo| announced.filter(|it| it.0 == *to).map(|it| it.1);
        match input {
            Input::Traced { reply_to, parent } => self.announced = Some((*reply_to, *parent)),
            Input::ClientRequest {
                reply_to, request, ..
            } => self.serve_client(now, *reply_to, request, parent_of(reply_to), topology),
            Input::PeerRequest {
                from,
                reply_to,
                request,
            } => {
                if let Some(parent) =
                    parent_of(reply_to).filter(|it| it.is_sampled() && self.samples_child(*it))
                {
                    self.serve_peer(now, *from, *reply_to, request, parent, topology);
                }
            }
            Input::PeerReply {
                from,
                request_id,
                reply,
            } => self.replied(*from, RequestId(*request_id), &reply.body, now),
            Input::PeerLost { node } => {
                self.end_calls(|span| span.peer == Some(*node), Ending::LOST, now);
            }
            _ => {}
        }
    }

    fn samples_child(&self, parent: TraceParent) -> bool {
        if self.config.follows_callers {
            parent.is_sampled()
        } else {
            self.is_within_ratio(parent.trace_id() as u64)
        }
    }

    /// OpenTelemetry's `TraceIdRatioBased`, on the low half of a trace id as in its Rust SDK. All
    /// nodes decide alike, and a higher ratio samples all the traces of a lower one.
    fn is_within_ratio(&self, low: u64) -> bool {
        (u128::from(low) * 1_000_000) >> 64 < self.config.sampled_millionths.into()
    }

    /// Decides whether a client's request is traced, and begins its span.
    fn serve_client(
        &mut self,
        now: Tick,
        to: ReplyTo,
        request: &ClientRequest,
        parent: Option<TraceParent>,
        topology: &Topology,
    ) {
        let low = self.generate_id();
        let is_sampled = match parent {
            Some(parent) => self.samples_child(parent),
            None => self.is_within_ratio(low),
        };
        if !is_sampled {
            return;
        }
        let (keyspace, key) = match request {
            ClientRequest::Operate(it) | ClientRequest::OperateAt(it, _) => {
                (it.keyspace, self.shown(&it.key))
            }
            ClientRequest::Scan(it)
            | ClientRequest::ScanAt(it, _)
            | ClientRequest::ScanSorted(it, ..)
            | ClientRequest::ScanAttributes(it, ..)
            | ClientRequest::ScanToDelete(it, ..)
            | ClientRequest::Count(it, _) => (it.keyspace, None),
            ClientRequest::Batch(it) => (it.keyspace, None),
            _ => return,
        };
        let place = match parent {
            Some(parent) => (parent.trace_id(), parent.span_id()),
            // Programs read the cluster's own records all the time.
            None if keyspace == KeyspaceId::SYSTEM => return,
            None => (u128::from(self.generate_id()) << 64 | u128::from(low), 0),
        };
        if let Some(kind) = RequestKind::of(request, topology) {
            let mut span = self.begin(place, (SpanKind::Request, kind.operation), now);
            span.subject = Some(Subject::new(kind, (keyspace, key), topology).into());
            self.serve(to, span);
        }
    }

    fn serve_peer(
        &mut self,
        now: Tick,
        from: NodeId,
        to: ReplyTo,
        request: &PeerRequest,
        parent: TraceParent,
        topology: &Topology,
    ) {
        let (what, subject) = match (request, step_of(request)) {
            (
                PeerRequest::Operate(it) | PeerRequest::OperateAt(it, _) | PeerRequest::Settle(it),
                _,
            ) => {
                let kind = RequestKind::of_operation(it, topology);
                let subject = Subject::new(kind, (it.keyspace, self.shown(&it.key)), topology);
                ((SpanKind::Decision, kind.operation), Some(subject.into()))
            }
            (_, Some(step)) => ((SpanKind::Replica, step), None),
            (_, None) => return,
        };
        let mut span = self.begin((parent.trace_id(), parent.span_id()), what, now);
        (span.peer, span.subject) = (Some(from), subject);
        self.serve(to, span);
    }

    fn serve(&mut self, to: ReplyTo, span: Span) {
        // A peer may use an id twice.
        self.answered(to, Ending::NO_ANSWER, span.start);
        if self.has_capacity() {
            let (proposer, round) = (None, None);
            let served = Served {
                span,
                proposer,
                round,
            };
            self.served.insert(to, served);
        }
    }

    /// Notes whose rounds a request waits for from now on: those of a proposer or of another read.
    pub(crate) fn propose(&mut self, to: ReplyTo, proposer: Option<u64>) {
        let Some(served) = self.served.get_mut(&to) else {
            return;
        };
        let since = served.span.start;
        if let Some(old) = std::mem::replace(&mut served.proposer, proposer) {
            self.proposed.remove(&(old, since, to));
        }
        self.proposed.extend(proposer.map(|new| (new, since, to)));
    }

    /// Ends the span of a request, if it has one.
    #[inline]
    pub(crate) fn answered(&mut self, to: ReplyTo, ending: impl Into<Ending>, now: Tick) {
        if !self.served.is_empty() {
            self.end_served(to, ending.into(), now);
        }
    }

    fn end_served(&mut self, to: ReplyTo, ending: Ending, now: Tick) {
        self.propose(to, None);
        if let Some(Served { span, round, .. }) = self.served.remove(&to) {
            round.into_iter().for_each(|it| self.leave_round(it, now));
            self.finish(span, Some(ending), now);
        }
    }

    /// Returns the id of a request's trace, if it has one.
    pub(crate) fn trace_of(&self, to: ReplyTo) -> Option<u128> {
        self.served.get(&to).map(|served| served.span.trace)
    }

    /// Notes that a request to this node's replica has waited until now. `kind` is
    /// [`SpanKind::Sync`] or [`SpanKind::Disk`].
    #[inline]
    pub(crate) fn waited(&mut self, asker: Asker, kind: SpanKind, since: Tick, now: Tick) {
        if self.is_busy() || self.slow.is_slow_disk(now.since(since)) {
            self.report_wait(asker, kind, since, now);
        }
    }

    fn report_wait(&mut self, asker: Asker, kind: SpanKind, since: Tick, now: Tick) {
        let parent = match asker {
            Asker::Own(id) => self.calls.get(&RequestId(id)).map(|call| &call.span),
            Asker::Peer(to) | Asker::Client(to) => self.served.get(&to).map(|it| &it.span),
        };
        let parent = parent.map(|span| (span.place(), span.step));
        if self.slow.is_slow_disk(now.since(since)) {
            let trace = parent.map(|((trace, _), _)| trace);
            self.slow.log_disk(kind, since, now, trace);
        }
        if let Some((place, step)) = parent {
            let span = self.begin(place, (kind, step), since);
            self.finish(span, None, now);
        }
    }
}
