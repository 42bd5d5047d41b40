//! What a scan tells the tracer.

use dunlin_protocol::NodeId;
use dunlin_protocol::message::PeerRequest;

use super::{Caller, Context, RequestId, ScanFlight};
use crate::core::tracer::{Cause, SlowRequest, Subject};

impl ScanFlight {
    /// The client's request.
    pub(in super::super) fn caller(&self) -> Caller {
        self.caller
    }

    /// Begins the span of a request to a node, if the scan is traced.
    pub(super) fn trace_call(
        &self,
        to: NodeId,
        id: RequestId,
        request: &PeerRequest,
        cx: &mut Context<'_>,
    ) {
        if cx.tracer.is_busy() {
            let cause = Cause::Request(self.caller.to);
            cx.tracer.call(cause, to, id, request, cx.now.tick);
        }
    }

    /// Logs the scan with this number, which ends now, if it took long.
    pub(super) fn log_if_slow(&self, number: u64, cx: &mut Context<'_>) {
        let Caller {
            to, since, kind, ..
        } = self.caller;
        if !cx.tracer.slow.is_due(since, cx.now.tick) {
            return;
        }
        let silent = self.machine.outstanding().map(|(_, it)| (it.to, it.at));
        let request = SlowRequest {
            subject: Subject::new(kind, (self.request.keyspace, None), cx.placement.topology()),
            status: None,
            since,
            owners: vec![number],
            silent: silent.collect(),
            round_trips: None,
            trace: cx.tracer.trace_of(to),
        };
        cx.tracer.slow.log(&request, cx.now.tick);
    }
}
