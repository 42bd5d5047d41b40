//! [`Relays`]: sends a chunk to each other region once (docs/protocol.md 2.9).
//!
//! The coordinator asks all replicas as usual. Its requests to the replicas of one region then
//! become one request to the first of them, the *relay*. That passes the chunk on, and returns each
//! answer as it comes. If the relay fails or is late, the others get the chunk directly.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::message::{PeerReply, PeerReplyBody, PeerRequest, RegisterCall, Relay};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Answer, NodeId, Outcome, Status, Tick};

use crate::core::context::Context;
use crate::core::dispatch::{Crossing, JobKind, Owner, Reply, RequestId};
use crate::core::distance::are_apart;
use crate::core::job::{Job, JobContext, JobStatus};
use crate::core::replica::refuse;
use crate::core::reply_to::ReplyTo;

const OWNER: Owner = Owner::Job(JobKind::Relay);
/// How long a relay waits for a replica of its own region. It says so before it counts as late.
const PASS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A relay is late if it returns no answer at all for this long, and for so many round trips. A
/// new connection needs most of them for its first chunks.
const LATE_AFTER: Duration = Duration::from_secs(2);
const LATE_ROUND_TRIPS: u32 = 12;
/// How long a relay that was late is asked last.
const DISTRUST: Duration = Duration::from_secs(30);
/// Maximum size in bytes of the chunks that are kept for a relay that fails. More go directly.
const MAX_KEPT_BYTES: usize = 128 << 20;
/// Maximum number of replicas to which a chunk is passed on. No key has more.
const MAX_OTHERS: usize = 32;

/// The chunks that relays pass on for this node, and that it passes on for others.
#[derive(Default)]
pub(crate) struct Relays {
    /// By the number of their requests.
    sent: BTreeMap<u64, Sent>,
    kept_bytes: usize,
    /// When each relay last returned an answer, and when each one last was late.
    heard: BTreeMap<NodeId, Tick>,
    late: BTreeMap<NodeId, Tick>,
    passed: BTreeMap<RequestId, Passed>,
}

/// A chunk that was sent to a relay.
struct Sent {
    relay: NodeId,
    call: RegisterCall,
    /// The replicas whose answers are missing, with the ids of the coordinator, by their slots.
    open: BTreeMap<u16, (NodeId, RequestId)>,
    timer: Tick,
}

/// A chunk that this node has passed on to a replica.
struct Passed {
    node: NodeId,
    reply_to: ReplyTo,
    timer: Tick,
}

impl Relays {
    /// Sends the chunks that the coordinator has for other regions.
    pub(crate) fn send(&mut self, mut crossings: Vec<Crossing>, cx: &mut Context<'_>) {
        let now = cx.now.tick;
        self.late.retain(|_, at| now.since(*at) < DISTRUST);
        while !crossings.is_empty() {
            let Crossing { to, id, call } = crossings.remove(0);
            let goes_along = |other: &mut Crossing| {
                other.id.number() == id.number()
                    && other.call.key == call.key
                    && !are_apart(to, other.to, cx.placement.topology())
            };
            let others = crossings
                .extract_if(.., goes_along)
                .map(|it| (it.to, it.id));
            let mut replicas = Vec::from_iter([(to, id)].into_iter().chain(others));
            replicas
                .sort_by_key(|(node, _)| (!cx.peers.is_alive(*node), self.late.contains_key(node)));
            self.send_to_region(call, &replicas, cx);
        }
    }

    /// Sends a chunk to the first of these replicas that can take it, to relay to the later ones.
    fn send_to_region(
        &mut self,
        call: RegisterCall,
        mut replicas: &[(NodeId, RequestId)],
        cx: &mut Context<'_>,
    ) {
        while let [(relay, id), others @ ..] = replicas
            && !others.is_empty()
            && cx.peers.is_alive(*relay)
            && self.kept_bytes < MAX_KEPT_BYTES
        {
            let (relay, number) = (*relay, cx.dispatch.allocate(OWNER));
            let open = BTreeMap::from_iter((0..).zip(others.iter().copied()));
            let ids = open.iter();
            let ids = ids.map(|(slot, (node, _))| (*node, RequestId::new(number, *slot).0));
            let request = PeerRequest::Relay(Relay {
                call: call.clone(),
                others: ids.collect(),
            });
            // The relay's own answer goes straight to the coordinator.
            if cx.out.request(relay, id.0, &request) {
                let timer = cx.now.tick + timeout(relay, cx);
                cx.dispatch.set_timer(timer, number);
                self.kept_bytes += chunk_len(&call).unwrap_or(0);
                let sent = Sent {
                    relay,
                    call,
                    open,
                    timer,
                };
                self.sent.insert(number, sent);
                return;
            }
            cx.dispatch.push_reply(*id, Reply::Answer(Answer::NotSent));
            replicas = others;
        }
        let request = PeerRequest::Register(call);
        for (node, id) in replicas {
            cx.send(*node, *id, &request);
        }
    }

    /// Takes what a relay says of another replica, or the loss of its connection.
    fn take_answer(&mut self, id: RequestId, reply: Reply, cx: &mut Context<'_>) {
        let Some(sent) = self.sent.get_mut(&id.number()) else {
            return;
        };
        let Some((node, asked)) = sent.open.remove(&id.slot()) else {
            return;
        };
        self.heard.insert(sent.relay, cx.now.tick);
        match reply {
            Reply::Answer(Answer::Reply(_)) => cx.dispatch.push_reply(asked, reply),
            Reply::Answer(Answer::Refused { status, .. }) if status != Status::Unavailable => {
                cx.dispatch.push_reply(asked, reply);
            }
            _ => cx.send(node, asked, &PeerRequest::Register(sent.call.clone())),
        }
        if sent.open.is_empty() {
            self.remove(id.number(), cx);
        }
    }

    /// Does without a relay that is late. One that answers for earlier chunks gets more time: the
    /// line is full then, and more copies would only slow it down.
    fn check_relay(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(sent) = self.sent.get_mut(&number) else {
            return;
        };
        let heard = self.heard.get(&sent.relay);
        let until = heard.map(|heard| *heard + timeout(sent.relay, cx));
        if let Some(until) =
            until.filter(|it| *it > cx.now.tick && cx.now.wall < sent.call.deadline)
        {
            sent.timer = until;
            return cx.dispatch.set_timer(until, number);
        }
        self.late.insert(sent.relay, cx.now.tick);
        if let Some(Sent { call, open, .. }) = self.remove(number, cx) {
            let request = PeerRequest::Register(call);
            for (node, id) in open.into_values() {
                cx.send(node, id, &request);
            }
        }
    }

    fn remove(&mut self, number: u64, cx: &mut Context<'_>) -> Option<Sent> {
        let sent = self.sent.remove(&number)?;
        cx.dispatch.cancel_timer(sent.timer, number);
        self.kept_bytes -= chunk_len(&sent.call).unwrap_or(0);
        if self.sent.is_empty() {
            self.heard.clear();
        }
        Some(sent)
    }

    /// Passes a chunk on for the coordinator that has sent it with `to`. This node's own replica is
    /// not asked here.
    pub(crate) fn pass_on(&mut self, to: ReplyTo, relay: &Relay, cx: &mut Context<'_>) {
        let is_valid = chunk_len(&relay.call).is_some() && relay.others.len() <= MAX_OTHERS;
        let request = PeerRequest::Register(relay.call.clone());
        for (node, request_id) in relay.others.iter().copied().take(MAX_OTHERS) {
            let reply_to = to.beside(request_id);
            if !is_valid {
                let refusal = refuse(Status::InvalidArgument, "only chunks are passed on");
                reply(reply_to, refusal, cx);
                continue;
            }
            let id = RequestId::new(cx.dispatch.allocate(OWNER), 0);
            let timer = cx.now.tick + PASS_TIMEOUT;
            cx.dispatch.set_timer(timer, id.number());
            let passed = Passed {
                node,
                reply_to,
                timer,
            };
            self.passed.insert(id, passed);
            cx.send(node, id, &request);
        }
    }
}

impl Job for Relays {
    fn asked(&self, id: RequestId) -> Option<NodeId> {
        let relay = || Some(self.sent.get(&id.number())?.relay);
        self.passed.get(&id).map(|it| it.node).or_else(relay)
    }

    fn outstanding_at(&self, node: NodeId) -> Vec<RequestId> {
        let sent = self.sent.iter().filter(|(_, sent)| sent.relay == node);
        let sent = sent.flat_map(|(number, sent)| {
            let slots = sent.open.keys();
            slots.map(|slot| RequestId::new(*number, *slot))
        });
        let passed = self.passed.iter().filter(|(_, it)| it.node == node);
        sent.chain(passed.map(|(id, _)| *id)).collect()
    }

    fn handle_reply(&mut self, id: RequestId, answer: Reply, cx: &mut JobContext<'_, '_>) {
        let Some(passed) = self.passed.remove(&id) else {
            return self.take_answer(id, answer, cx);
        };
        cx.dispatch.cancel_timer(passed.timer, id.number());
        let body = match answer {
            Reply::Answer(Answer::Reply(reply)) => PeerReplyBody::Register(reply),
            Reply::Answer(Answer::Refused { status, seen }) => PeerReplyBody::Refused {
                status,
                message: String::new(),
                seen,
            },
            _ => refuse(Status::Unavailable, "the relay gets no answer"),
        };
        reply(passed.reply_to, body, cx);
    }

    fn handle_timeout(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        match RequestId::new(number, 0) {
            id if self.passed.contains_key(&id) => {
                self.handle_reply(id, Reply::Answer(Answer::Lost), cx);
            }
            _ => self.check_relay(number, cx),
        }
    }

    /// It starts no operations.
    fn handle_outcome(&mut self, _: RequestId, _: Outcome, _: &mut JobContext<'_, '_>) {}

    fn status(&self) -> JobStatus {
        JobStatus {
            name: "relay",
            running: self.sent.len() + self.passed.len(),
            waiting: 0,
        }
    }
}

/// How long a relay may be silent.
fn timeout(relay: NodeId, cx: &Context<'_>) -> Duration {
    LATE_AFTER + cx.distance([relay]).0 * LATE_ROUND_TRIPS
}

/// Returns the length of the chunk that a call stores, or `None` if it does something else.
fn chunk_len(call: &RegisterCall) -> Option<usize> {
    match &call.request {
        RegisterRequest::Write { record } if call.keyspace.is_chunks() => {
            Some(record.content.byte_len())
        }
        _ => None,
    }
}

fn reply(to: ReplyTo, body: PeerReplyBody, cx: &mut Context<'_>) {
    let (now, epoch) = (cx.now.wall, cx.placement.epoch());
    cx.out.reply_peer(to, &PeerReply { now, epoch, body });
}
