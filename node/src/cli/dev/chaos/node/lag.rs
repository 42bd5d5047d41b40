//! [`Lag`]: holds back what would bring a replica up to date, while it answers reads at once.
//!
//! Delayed packets would give no stale read, because coordinators avoid slow replicas. This is also
//! where the node's thread takes in new rules, and where requests are recorded and failed.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use dunlin_node::{Input, Interceptor, Probe, ReplyTo, Server};
use dunlin_protocol::message::{
    ClientReply, ClientRequest, PeerReplyBody, PeerRequest, RegisterCall, RepairReply,
};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Action, Epoch, Level, Mutation, NodeId, Operation, Outcome};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::Control;
use super::failures::Failures;
use super::recorder::Recorder;
use crate::cli::dev::chaos::order::Kind;

/// Beyond this, the oldest messages are delivered early.
const MAX_HELD_BYTES: usize = 64 << 20;
/// What a message counts for beside its values.
const MESSAGE_BYTES: usize = 1 << 10;
/// What a page of catch-up counts for.
const PAGE_BYTES: usize = 256 << 10;
const POLL: Duration = Duration::from_millis(5);
/// The node handles other work after so many held messages.
const BURST: usize = 256;

struct Lag {
    control: Control,
    probe: Probe,
    recorder: Recorder,
    failures: Failures,
    /// Whether the input that was just wanted is a write that must not run.
    is_dropped: Cell<bool>,
    revision: Cell<u64>,
    held: RefCell<VecDeque<Held>>,
    held_bytes: Cell<usize>,
    has_held: Notify,
    is_delivering: Cell<bool>,
}

struct Held {
    since: Instant,
    /// The peer, or `None` for a client.
    from: Option<NodeId>,
    bytes: usize,
    input: Input,
}

pub(super) fn install(control: Control, server: &Server) {
    let lag = Rc::new(Lag {
        recorder: Recorder::new(control.clone(), server.probe()),
        control,
        probe: server.probe(),
        failures: Failures::default(),
        is_dropped: Cell::default(),
        revision: Cell::default(),
        held: RefCell::default(),
        held_bytes: Cell::default(),
        has_held: Notify::new(),
        is_delivering: Cell::default(),
    });
    server.intercept(lag.clone());
    tokio::task::spawn_local(async move {
        loop {
            if lag.held_bytes.get() == 0 {
                lag.has_held.notified().await;
            }
            sleep(POLL).await;
            lag.deliver(BURST);
        }
    });
}

impl Lag {
    /// Delivers up to `most` of the messages that are due.
    fn deliver(&self, most: usize) {
        let delay = self.control.rules.borrow().delay(Kind::Lag);
        let is_due =
            |it: &mut Held| it.since.elapsed() >= delay || self.held_bytes.get() > MAX_HELD_BYTES;
        for held in std::iter::from_fn(|| self.held.borrow_mut().pop_front_if(is_due)).take(most) {
            self.held_bytes.update(|it| it - held.bytes);
            self.is_delivering.set(true);
            self.probe.deliver(held.input);
        }
    }
}

impl Interceptor for Lag {
    fn wants(&self, input: &Input) -> bool {
        let rules = self.control.rules.borrow();
        if self.revision.replace(rules.revision) != rules.revision {
            let lagging = rules.faults.values().filter(|it| it.kind == Kind::Lag);
            self.probe.prefer_stale(
                lagging
                    .flat_map(|it| &it.nodes)
                    .map(|it| NodeId(*it))
                    .collect(),
            );
            if let Some(engine) = self.probe.engine() {
                engine.feign_full_disk(rules.at(rules.node, Kind::DiskFull).is_some());
            }
        }
        let is_new = !self.is_delivering.take();
        match input {
            Input::ClientRequest {
                reply_to, request, ..
            } if rules.is_recorded => {
                self.recorder.begin(*reply_to, request);
                if is_new && self.failures.begin(&rules, *reply_to, request) {
                    self.is_dropped.set(true);
                    return true;
                }
            }
            // Messages are lost with their connection.
            Input::PeerLost { node } => {
                let mut held = self.held.borrow_mut();
                held.retain(|it| it.from != Some(*node));
                self.held_bytes.set(held.iter().map(|it| it.bytes).sum());
            }
            _ => {}
        }
        is_new && rules.at(rules.node, Kind::Lag).is_some() && replication(input).is_some()
    }

    fn hold(&self, mut input: Input) {
        if self.is_dropped.take()
            && let Input::ClientRequest { request, .. } = &mut input
        {
            // A harmless request gets the reply that the failure replaces.
            *request = ClientRequest::Topology { epoch: Epoch(0) };
            return self.probe.deliver(input);
        }
        let (from, bytes) = replication(&input).expect("it was wanted");
        let (since, bytes) = (Instant::now(), bytes + MESSAGE_BYTES);
        self.held.borrow_mut().push_back(Held {
            since,
            from,
            bytes,
            input,
        });
        self.held_bytes.update(|it| it + bytes);
        self.has_held.notify_one();
        while self.held_bytes.get() > MAX_HELD_BYTES {
            self.deliver(1);
        }
    }

    fn replied(&self, to: ReplyTo, reply: &ClientReply) {
        self.recorder.end(to, &reply.body);
    }

    fn replacement(&self, to: ReplyTo) -> Option<Outcome> {
        self.failures.end(to)
    }
}

/// Returns the sender and size of a message that can change the replica.
fn replication(input: &Input) -> Option<(Option<NodeId>, usize)> {
    match input {
        // A coordinator would store these at once. The client tries another node meanwhile.
        Input::ClientRequest { request, .. } => match request {
            ClientRequest::Operate(it) | ClientRequest::OperateAt(it, _) if is_plain_write(it) => {
                Some((None, it.byte_len()))
            }
            ClientRequest::Batch(batch) if batch.is_write() => Some((None, batch.byte_len())),
            _ => None,
        },
        Input::PeerRequest { from, request, .. } => Some(Some(*from)).zip(match request {
            PeerRequest::Register(call) => write_len(call),
            PeerRequest::Calls(calls) => calls.iter().map(|it| write_len(&it.message)).sum(),
            PeerRequest::Commits(_) => Some(0),
            PeerRequest::Batch(call) if call.is_write() => Some(call.byte_len()),
            _ => None,
        }),
        Input::PeerReply { from, reply, .. } => {
            use RepairReply::{Blocks, Changes, ManyChanges};
            let has_data = matches!(
                reply.body,
                PeerReplyBody::Repair(Changes(_) | ManyChanges(_) | Blocks(_))
            );
            has_data.then_some((Some(*from), PAGE_BYTES))
        }
        _ => None,
    }
}

/// Other writes go to a proposer, which is never a lagging node unless all replicas lag.
fn is_plain_write(operation: &Operation) -> bool {
    let Action::Write {
        conditions,
        mutation,
    } = &operation.action
    else {
        return false;
    };
    conditions.is_empty()
        && !matches!(mutation, Mutation::Edit { .. })
        && !operation.is_foreign
        && operation.level != Some(Level::Serial)
        && !operation.keyspace.is_chunks()
}

fn write_len(call: &RegisterCall) -> Option<usize> {
    use RegisterRequest::{Accept, Commit, Fast, Install, Read, Write};
    let value_len = match &call.request {
        // No read sees a chunk before its value is written.
        _ if call.keyspace.is_chunks() => return None,
        Read { .. } => return None,
        Write { record }
        | Accept { record, .. }
        | Install { record, .. }
        | Fast { record, .. }
        | Commit {
            record: Some(record),
            ..
        } => record.content.byte_len(),
        _ => 0,
    };
    Some(call.key.as_bytes().len() + value_len)
}
