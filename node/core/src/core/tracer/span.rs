//! [`Span`]: one step of a traced request, and the words that describe steps.

use dunlin_protocol::message::{PeerReplyBody, PeerRequest};
use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{Key, KeyspaceId, NodeId, Status, Tick, Topology, TraceParent};

use crate::core::counters::RequestKind;

/// Maximum number of bytes of a key that a span or a line of the log shows.
const KEY_BYTES: usize = 128;

/// One step of a traced request, as one node saw it. It never holds a value.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Span {
    /// The id of the trace.
    pub trace: u128,
    /// The id of the span. It is not zero.
    pub id: u64,
    /// The span that caused this one, or `None` if the trace begins here.
    pub parent: Option<u64>,
    /// What kind of step it is.
    pub kind: SpanKind,
    /// What is asked for: an operation such as `cas`, or a request to a replica such as `accept`.
    pub step: &'static str,
    /// When it began, by the node's monotonic clock.
    pub start: Tick,
    /// When it ended.
    pub end: Tick,
    /// How it ended. Rounds and waits do not say.
    pub ending: Option<Ending>,
    /// The node that was asked, or that asked.
    pub peer: Option<NodeId>,
    /// For a round that several requests share: the span that has its calls.
    pub link: Option<TraceParent>,
    /// The request, for the spans of a coordinator.
    pub subject: Option<Box<Subject>>,
}

/// The kinds of steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpanKind {
    /// A coordinator serves a client.
    Request,
    /// A coordinator waits for the proposer at another node.
    HandOver,
    /// A node decides an operation that another one has handed over.
    Decision,
    /// A round of Paxos, or of a plain read or write.
    Round,
    /// A coordinator waits for one replica, which may be its own.
    Call,
    /// A replica serves another node.
    Replica,
    /// A reply waits until the log is synced.
    Sync,
    /// A request waits until the disk was read, or a large value staged there.
    Disk,
}

/// How a step ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ending {
    /// The code of a [`Status`], or a word like it.
    pub code: &'static str,
    /// Whether the cluster failed. A condition that does not hold is no failure.
    pub is_failure: bool,
}

/// What a client has asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Subject {
    /// The operation and its level.
    pub kind: RequestKind,
    /// The name of the keyspace, or empty if there is no such keyspace.
    pub keyspace: String,
    /// The beginning of the key, if the operator wants to see keys.
    pub key: Option<String>,
}

impl Span {
    /// The name that a viewer of traces shows.
    pub fn name(&self) -> String {
        let step = self.step;
        match self.kind {
            SpanKind::Request => step.to_owned(),
            SpanKind::HandOver => "hand over".to_owned(),
            SpanKind::Decision => format!("decide {step}"),
            SpanKind::Round => format!("{step} round"),
            SpanKind::Call => format!("call {step}"),
            SpanKind::Replica => format!("replica {step}"),
            SpanKind::Sync => "wait for sync".to_owned(),
            SpanKind::Disk => "wait for disk".to_owned(),
        }
    }

    /// Returns the trace and the id, for the spans that this one causes.
    pub(super) fn place(&self) -> (u128, u64) {
        (self.trace, self.id)
    }
}

impl Ending {
    /// A request could not be sent.
    pub(crate) const NOT_SENT: Self = Self::failure("NOT_SENT");
    /// The connection broke before the reply came.
    pub(super) const LOST: Self = Self::failure("LOST");
    /// No reply came for a long time.
    pub(super) const NO_ANSWER: Self = Self::failure("NO_ANSWER");

    const fn failure(code: &'static str) -> Self {
        let is_failure = true;
        Self { code, is_failure }
    }
}

impl From<Status> for Ending {
    fn from(status: Status) -> Self {
        Self {
            code: status.code(),
            is_failure: status.http() >= 500,
        }
    }
}

impl From<&PeerReplyBody> for Ending {
    fn from(body: &PeerReplyBody) -> Self {
        let code = match body {
            PeerReplyBody::Refused { status, .. } => return (*status).into(),
            PeerReplyBody::Outcome(outcome) | PeerReplyBody::Receipted(outcome, _) => {
                return outcome.status.into();
            }
            PeerReplyBody::Register(RegisterReply::Reject { .. }) => "OUTBID",
            PeerReplyBody::Register(RegisterReply::NeedRecord) => "NEEDS_RECORD",
            PeerReplyBody::Register(RegisterReply::Refused { .. }) => "KEY_IS_SERIAL",
            _ => Status::Ok.code(),
        };
        let is_failure = false;
        Self { code, is_failure }
    }
}

impl Subject {
    /// The keys of chunks and of the cluster's own records are never shown.
    pub(crate) fn new(
        kind: RequestKind,
        (keyspace, key): (KeyspaceId, Option<&Key>),
        topology: &Topology,
    ) -> Self {
        let key = key.filter(|_| !keyspace.is_chunks() && keyspace != KeyspaceId::SYSTEM);
        let key = key.map(|key| &key.as_bytes()[..key.as_bytes().len().min(KEY_BYTES)]);
        let name = topology.keyspace(keyspace).map(|it| it.name.clone());
        Self {
            kind,
            keyspace: name.unwrap_or_default(),
            key: key.map(|key| String::from_utf8_lossy(key).into_owned()),
        }
    }

    /// The name of the consistency level.
    pub fn level(&self) -> String {
        (self.kind.regional).map_or_else(|| self.kind.level.to_string(), str::to_owned)
    }
}

/// Returns what a request asks of a replica, or `None` if it is of another kind.
pub(super) fn step_of(request: &PeerRequest) -> Option<&'static str> {
    match request {
        PeerRequest::Register(call) => Some(match call.request {
            RegisterRequest::Read { .. } => "read",
            RegisterRequest::Write { .. } => "write",
            RegisterRequest::Prepare { .. } => "prepare",
            RegisterRequest::Accept { .. } | RegisterRequest::Fast { .. } => "accept",
            RegisterRequest::Commit { .. } => "commit",
            RegisterRequest::Install { .. } => "repair",
            RegisterRequest::Drop { .. } => "drop",
        }),
        PeerRequest::Scan(_) | PeerRequest::Gather(_) => Some("scan"),
        PeerRequest::Batch(call) => Some(if call.is_write() { "write" } else { "read" }),
        _ => None,
    }
}

/// Returns what a replica has done, by its reply.
pub(super) fn step_of_reply(reply: &RegisterReply) -> &'static str {
    match reply {
        RegisterReply::View(_) => "read",
        RegisterReply::Written { .. } | RegisterReply::Refused { .. } => "write",
        RegisterReply::Promise(_) => "prepare",
        RegisterReply::Accepted { .. } | RegisterReply::AcceptedFast { .. } => "accept",
        RegisterReply::Reject { .. } => "outbid",
        RegisterReply::Committed | RegisterReply::NeedRecord => "commit",
        RegisterReply::Installed | RegisterReply::Unsettled => "repair",
        RegisterReply::Dropped | RegisterReply::NotDropped => "drop",
    }
}
