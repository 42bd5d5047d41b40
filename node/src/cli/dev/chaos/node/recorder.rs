//! [`Recorder`]: describes the requests that a node coordinates, from all interfaces.

use std::cell::RefCell;
use std::collections::BTreeMap;

use dunlin_node::{Probe, ReplyTo, since_epoch};
use dunlin_protocol::forms::printable;
use dunlin_protocol::message::{BatchResult, ClientRequest, ReplyBody};
use dunlin_protocol::transaction::{self, Item, ItemOutcome};
use dunlin_protocol::{
    Action, Consistency, Content, Edit, Key, KeyspaceId, Mutation, Operation, Outcome, Status,
};
use dunlin_protocol::{OpId, Task};

use super::{Control, failures};
use crate::cli::dev::chaos::rules::{Ending, Request};

/// Keys and values are cut to this length.
const MAX_TEXT_BYTES: usize = 80;
const QUERY: &str = "query an outcome";

pub(super) struct Recorder {
    control: Control,
    probe: Probe,
    open: RefCell<BTreeMap<ReplyTo, Open>>,
}

/// A request in flight.
#[derive(Default)]
struct Open {
    /// Its operations, without Dunlin's own. Each has the result that it gets if it succeeds.
    operations: Vec<Option<Request>>,
    /// Whether it sends a transaction, or asks for the outcome of one.
    is_transaction: bool,
    /// The id of a single operation.
    id: OpId,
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
        let (mut is_transaction, mut id) = (false, OpId::default());
        let mut expand = |operation: &Operation, consistency| {
            let task = Task::of(&operation.key, &operation.action);
            (is_transaction, id) = (task.transaction().is_some(), operation.op_id);
            let Task::Transact(id, request) = task else {
                return vec![self.describe(operation, consistency)];
            };
            let items = transaction::items_in(&request).into_iter().flatten();
            items
                .map(|it| self.describe_item(operation, id, it))
                .collect()
        };
        let operations = match request {
            ClientRequest::Operate(operation) => expand(operation, None),
            ClientRequest::OperateAt(operation, terms) => expand(operation, terms.consistency),
            ClientRequest::Batch(batch) => {
                let operations = (0..).map_while(|at| batch.operation(at));
                operations
                    .map(|it| self.describe(&it, batch.consistency))
                    .collect()
            }
            _ => return,
        };
        self.open.borrow_mut().insert(
            reply_to,
            Open {
                operations,
                is_transaction,
                id,
            },
        );
    }

    fn describe_item(&self, whole: &Operation, id: OpId, item: Item) -> Option<Request> {
        let Item {
            key,
            conditions,
            mutation,
            reads,
            ..
        } = item;
        let action = mutation.map_or(Action::Read { value: reads }, |mutation| Action::Write {
            conditions,
            mutation,
        });
        let operation = Operation {
            key,
            action,
            level: None,
            ..whole.clone()
        };
        let mut request = self.describe(&operation, None)?;
        if matches!(request.result, Ending::Read(_)) {
            // A retry returns the first attempt's results, which must not count as stale.
            request.result = Ending::Done;
            request.asked = if reads { "read" } else { "check" }.to_owned();
        }
        request.asked += &format!(" in transaction {id}");
        Some(request)
    }

    fn describe(&self, operation: &Operation, consistency: Option<Consistency>) -> Option<Request> {
        let (key, id) = (operation.key.as_bytes(), operation.keyspace);
        if id == KeyspaceId::SYSTEM || id.is_chunks() || key.ends_with(Key::PROBE.as_bytes()) {
            return None;
        }
        let key = Task::of(&operation.key, &operation.action)
            .transaction()
            .map_or_else(|| text(key), |it| format!("transaction {it}"));
        let key = match self.probe.topology()?.keyspace(id)?.name.as_str() {
            "default" => key,
            keyspace => format!("{keyspace}/{key}"),
        };
        let (mut asked, result) = match &operation.action {
            Action::Read { .. } => ("read".to_owned(), Ending::Read(String::new())),
            Action::Outcome => (QUERY.to_owned(), Ending::Done),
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
        let open = self.open.borrow_mut().remove(&to).unwrap_or_default();
        let items: Vec<ItemOutcome> = match reply {
            ReplyBody::Outcome(it) | ReplyBody::Receipted(it, _) if open.is_transaction => {
                transaction::decode(it.content.as_ref()).unwrap_or_default()
            }
            _ => Vec::new(),
        };
        for (at, request) in open.operations.into_iter().enumerate() {
            let Some(mut request) = request else { continue };
            (request.answered, request.result) = match reply {
                _ if !items.is_empty() && request.asked.starts_with(QUERY) => {
                    let has_failed = items.iter().any(ItemOutcome::fails);
                    (
                        if has_failed {
                            "an item has failed"
                        } else {
                            "committed"
                        }
                        .to_owned(),
                        Ending::Done,
                    )
                }
                _ if at < items.len() => item_answer(request.result, &items, at),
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
            if matches!(reply, ReplyBody::Outcome(it) if it.message == failures::MESSAGE) {
                request.failed_id = Some(open.id.to_string());
            }
            request.ended = since_epoch();
            self.control.record(request);
        }
    }
}

fn item_answer(hoped: Ending, items: &[ItemOutcome], at: usize) -> (String, Ending) {
    let item = &items[at];
    if !item.fails() && items.iter().any(ItemOutcome::fails) {
        return ("another item has failed".to_owned(), Ending::Refused);
    }
    if item.status == Status::NotFound {
        return ("nothing".to_owned(), Ending::Done);
    }
    let outcome = Outcome {
        version: item.version,
        content: item.content.clone(),
        number: item.number,
        ..Outcome::of(item.status)
    };
    answer(hoped, &outcome)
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
