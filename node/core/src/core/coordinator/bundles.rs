//! [`Bundles`]: the writes and proposals of a group, which share one frame for each replica
//! (docs/decisions/turns.md).

use dunlin_protocol::message::{Bundled, MAX_BUNDLED, PeerRequest, RegisterCall};
use dunlin_protocol::register::RegisterRequest::{Accept, Fast, Prepare, Write};
use dunlin_protocol::{NodeId, Version};

use super::{Context, Coordinator, RequestId};
use crate::core::replica::{Asker, record_of};

/// Maximum size in bytes of a call's key and value. A larger one gains nothing from a bundle.
const MAX_CALL_BYTES: usize = 4 << 10;
/// A bundle leaves at this size in bytes, so that it stays on the stream for small frames.
const MAX_BYTES: usize = 24 << 10;

/// The calls that have not left yet. There are none between two groups.
#[derive(Default)]
pub(super) struct Bundles {
    open: Vec<Bundle>,
    /// Emptied lists, which keep their memory.
    spare: Vec<Vec<Bundled<RegisterCall>>>,
}

struct Bundle {
    to: NodeId,
    calls: Vec<Bundled<RegisterCall>>,
    bytes: usize,
}

/// Returns the size of a call that may be bundled. Reads are not, because they wait for no sync.
fn bundled_len(to: NodeId, call: &RegisterCall, cx: &Context<'_>) -> Option<usize> {
    let may_wait = match call.request {
        Write { .. } => true,
        // A proposer relies on the order of its own replica's steps.
        Prepare { .. } | Accept { .. } | Fast { .. } => to != cx.me,
        _ => false,
    };
    let record = record_of(&call.request);
    let record = record.map_or(0, |it| it.content.byte_len() + size_of_val(&*it.lineage));
    let len = call.key.as_bytes().len() + record;
    let is_small = len <= MAX_CALL_BYTES && !call.keyspace.is_chunks();
    (may_wait && is_small && !call.deletes && cx.has_version(Version::BUNDLES)).then_some(len)
}

impl Coordinator {
    /// Sends a request of an operation or a proposer, now or with the others of its group.
    pub(super) fn send_call(
        &mut self,
        to: NodeId,
        id: RequestId,
        request: PeerRequest,
        cx: &mut Context<'_>,
    ) {
        let len = match &request {
            PeerRequest::Register(call) if cx.tracer.context_of(id).is_none() => {
                bundled_len(to, call, cx)
            }
            _ => None,
        };
        let Some(len) = len else {
            self.commits.send_to(to, cx);
            return cx.ask(to, id, &request);
        };
        cx.peers.avoidance.sent(to, id.0, &request, cx.now.tick);
        let Bundles { open, spare } = &mut self.bundles;
        let at = open.iter().position(|it| it.to == to).unwrap_or_else(|| {
            open.push(Bundle {
                to,
                calls: spare.pop().unwrap_or_default(),
                bytes: 0,
            });
            open.len() - 1
        });
        let bundle = &mut open[at];
        bundle.bytes += len;
        if let PeerRequest::Register(call) = request {
            bundle.calls.push(Bundled::new(id.0, call));
        }
        if bundle.calls.len() >= MAX_BUNDLED || bundle.bytes >= MAX_BYTES {
            let bundle = open.remove(at);
            self.send_bundle(bundle, cx);
        }
    }

    /// Whether [`send_bundles`](Self::send_bundles) has work.
    pub(crate) fn has_bundles(&self) -> bool {
        !self.bundles.open.is_empty()
    }

    /// Sends all calls that wait. Call it at the end of a group.
    pub(crate) fn send_bundles(&mut self, cx: &mut Context<'_>) {
        let mut open = std::mem::take(&mut self.bundles.open);
        for bundle in open.drain(..) {
            self.send_bundle(bundle, cx);
        }
        self.bundles.open = open;
    }

    fn send_bundle(&mut self, bundle: Bundle, cx: &mut Context<'_>) {
        let (to, mut calls) = (bundle.to, bundle.calls);
        self.commits.send_to(to, cx);
        if calls.len() > 1 && to == cx.me {
            let (wall, replica) = (cx.now.wall, &mut *cx.replica);
            let now = replica.write_together(wall, cx.placement, cx.clock, &mut calls, Asker::Own);
            now.into_iter().for_each(|it| cx.take_own(it));
        } else if calls.len() > 1 {
            let request = PeerRequest::Calls(calls);
            let is_sent = cx.out.request(to, RequestId::UNHEEDED.0, &request);
            let PeerRequest::Calls(sent) = request else {
                unreachable!("it was just made");
            };
            calls = sent;
            for call in calls.drain(..).filter(|_| !is_sent) {
                cx.not_sent(to, RequestId(call.request_id));
            }
        }
        for call in calls.drain(..) {
            let request = PeerRequest::Register(call.message);
            cx.send(to, RequestId(call.request_id), &request);
        }
        self.bundles.spare.push(calls);
    }
}
