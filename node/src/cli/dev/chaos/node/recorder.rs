//! [`Recorder`]: describes the requests that a node coordinates, from all interfaces.

use std::cell::RefCell;
use std::collections::BTreeMap;

use dunlin_node::{Probe, ReplyTo, since_epoch};
use dunlin_protocol::forms::printable;
use dunlin_protocol::message::{BatchResult, ClientRequest, ReplyBody};
use dunlin_protocol::{
    Action, Consistency, Content, Edit, Key, KeyspaceId, Mutation, Operation, Outcome, Status,
};

use super::Control;
use crate::cli::dev::chaos::rules::{Ending, Request};

/// Keys and values are cut to this length.
const MAX_TEXT_BYTES: usize = 80;

pub(super) struct Recorder {
    control: Control,
    probe: Probe,
    /// The operations of each request in flight, without Dunlin's own. Each has the result that it
    /// gets if it succeeds.
    open: RefCell<BTreeMap<ReplyTo, Vec<Option<Request>>>>,
}

/// Returns bytes as a short text.
pub(super) fn text(bytes: &[u8]) -> String {
    let (shown, rest) = bytes.split_at(bytes.len().min(MAX_TEXT_BYTES));
    let chunks = shown.utf8_chunks();
    let text: String = chunks
        .map(|it| format!("{}{}", printable(it.valid()), it.invalid().escape_ascii()))
        .collect();
    match rest {
        [] => text,
        // The hash keeps long keys apart.
        _ => format!("{text}…{:.8}", blake3::hash(bytes).to_hex().as_str()),
    }
}

fn quoted(value: &[u8]) -> String {
    format!("\"{}\"", text(value))
}

impl Recorder {
    pub(super) fn new(control: Control, probe: Probe) -> Self {
        Self {
            control,
            probe,
            open: RefCell::default(),
        }
    }

    pub(super) fn begin(&self, reply_to: ReplyTo, request: &ClientRequest) {
        let operations = match request {
            ClientRequest::Operate(operation) => vec![self.describe(operation, None)],
            ClientRequest::OperateAt(operation, terms) => {
                vec![self.describe(operation, terms.consistency)]
            }
            ClientRequest::Batch(batch) => {
                let operations = (0..).map_while(|at| batch.operation(at));
                operations
                    .map(|it| self.describe(&it, batch.consistency))
                    .collect()
            }
            _ => return,
        };
        self.open.borrow_mut().insert(reply_to, operations);
    }

    fn describe(&self, operation: &Operation, consistency: Option<Consistency>) -> Option<Request> {
        let (key, id) = (operation.key.as_bytes(), operation.keyspace);
        if id == KeyspaceId::SYSTEM || id.is_chunks() || key.ends_with(Key::PROBE.as_bytes()) {
            return None;
        }
        let key = match self.probe.topology()?.keyspace(id)?.name.as_str() {
            "default" => text(key),
            keyspace => format!("{keyspace}/{}", text(key)),
        };
        let (mut asked, result) = match &operation.action {
            Action::Read { .. } => ("read".to_owned(), Ending::Read(String::new())),
            Action::Outcome => ("query an outcome".to_owned(), Ending::Done),
            Action::Write {
                conditions,
                mutation,
            } => {
                let what = match mutation {
                    Mutation::Put { value, .. } => format!("write {}", quoted(value)),
                    Mutation::PutChunked { manifest, .. } => {
                        format!("write {} bytes", manifest.value_len())
                    }
                    Mutation::Delete => "delete".to_owned(),
                    Mutation::Edit {
                        edit: Edit::Increment { by, .. },
                        ..
                    } => format!("add {by}"),
                    Mutation::Edit { .. } => "edit".to_owned(),
                };
                let how = if conditions.is_empty() {
                    ""
                } else {
                    " conditionally"
                };
                // In a batch, the id becomes the version.
                (what + how, Ending::Written(operation.op_id.to_string()))
            }
        };
        if let Some(level) = consistency.or(operation.level.map(Into::into)) {
            asked += &format!(" at level {level}");
        }
        Some(Request {
            began: since_epoch(),
            keyspace: format!("{id:?}"),
            key,
            asked,
            result,
            ..Request::default()
        })
    }

    pub(super) fn end(&self, to: ReplyTo, reply: &ReplyBody) {
        let operations = self.open.borrow_mut().remove(&to).unwrap_or_default();
        for (at, request) in operations.into_iter().enumerate() {
            let Some(mut request) = request else { continue };
            (request.answered, request.result) = match reply {
                ReplyBody::Outcome(outcome) | ReplyBody::Receipted(outcome, _) => {
                    answer(request.result, outcome)
                }
                ReplyBody::Batch(batch) => match batch.results.get(at) {
                    Some(BatchResult::Read { version, value, .. }) => {
                        let value = value
                            .as_ref()
                            .map_or("nothing".to_owned(), |it| quoted(&it.0));
                        (value, Ending::Read(version.to_string()))
                    }
                    Some(BatchResult::Written) => ("done".to_owned(), request.result),
                    Some(BatchResult::Unknown) => ("outcome unknown".to_owned(), Ending::Unknown),
                    // The client sends the others again, one by one.
                    _ => continue,
                },
                _ => continue,
            };
            request.ended = since_epoch();
            self.control.record(request);
        }
    }
}

fn answer(hoped: Ending, outcome: &Outcome) -> (String, Ending) {
    let text = match (outcome.status, &outcome.content, outcome.number) {
        (Status::NotFound, ..) => "nothing".to_owned(),
        (Status::Ok, _, Some(number)) => number.to_string(),
        (Status::Ok, Some(Content::Value(value, _)), _) => quoted(value),
        (Status::Ok, ..) => "done".to_owned(),
        (status, ..) => status.code().to_owned(),
    };
    let ending = match (hoped, outcome.status) {
        (Ending::Read(_), Status::Ok | Status::NotFound) => {
            Ending::Read(outcome.version.to_string())
        }
        (Ending::Written(_), Status::Ok) => Ending::Written(outcome.version.to_string()),
        (_, Status::Ok) => Ending::Done,
        (_, status) if status.is_indefinite() => Ending::Unknown,
        _ => Ending::Refused,
    };
    (text, ending)
}
