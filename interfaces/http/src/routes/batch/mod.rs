//! `POST /v1/kv/{keyspace}:batch`: many reads and writes with one request.

mod run;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dunlin_client::boxed;
use dunlin_client::{Client, Consistency, OpId, Status};
use dunlin_front::{Deadline, Pass, Reserved};
use http_body_util::channel::Channel;
use serde::de::{Error as _, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use utoipa::ToSchema;

use self::run::Run;
use super::item::{Bounds, Item, ItemResult, Op, Task, VALUE_BYTES};
use super::session::TokenInBody;
use crate::id::Id;
use crate::problem::Problem;
use crate::request::operation_id;

/// Maximum number of items.
const MAX_ITEMS: usize = 1_000;
/// Number of single requests in flight. Their values are in memory until they are sent.
const MAX_IN_FLIGHT: usize = 16;
/// Maximum size of a value that a [`BatchItem`] reads.
const OWN_VALUE_BYTES: usize = 16 << 20;
/// Distance between the ids of two writes of one key in a batch. It is far from the steps in which
/// applications count their ids, and small enough to leave the time of an id as it is.
const ID_STEP: u128 = 0x9e37_79b9_7f4b;

/// Reads and writes that run concurrently. Each succeeds or fails independently.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Batch {
    /// At most 1,000 items.
    #[schema(max_items = 1000)]
    #[serde(deserialize_with = "read_items")]
    pub(super) items: Vec<Item>,
}

fn read_items<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Item>, D::Error> {
    read_at_most(from, "batch", MAX_ITEMS)
}

/// Reads no more items than `what` may have. An item takes a hundred times the memory of `{}`.
pub(super) fn read_at_most<'de, D: Deserializer<'de>>(
    from: D,
    what: &'static str,
    max: usize,
) -> Result<Vec<Item>, D::Error> {
    struct Items(&'static str, usize);
    impl<'de> Visitor<'de> for Items {
        type Value = Vec<Item>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut all: A) -> Result<Vec<Item>, A::Error> {
            let Self(what, max) = self;
            let items = std::iter::from_fn(|| all.next_element().transpose()).take(max);
            let items = items.collect::<Result<Vec<_>, _>>()?;
            let mut count = items.len();
            while count >= max && all.next_element::<IgnoredAny>()?.is_some() {
                count += 1;
            }
            if count > max {
                let message = format!("a {what} has at most {max} items, not {count}");
                return Err(A::Error::custom(message));
            }
            Ok(items)
        }
    }
    from.deserialize_seq(Items(what, max))
}

impl Batch {
    pub(super) fn has_writes(&self) -> bool {
        self.items.iter().any(|item| item.op != Some(Op::Get))
    }

    pub(super) fn has_write_ids(&self) -> bool {
        self.items.iter().any(|item| item.write_id.is_some())
    }

    /// Returns how much memory the requests take that are in flight at the same time.
    pub(super) fn memory(&self) -> usize {
        let all: usize = self.items.iter().map(Item::memory).sum();
        all.min(MAX_IN_FLIGHT * VALUE_BYTES)
    }
}

/// What the request says about all items.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) level: Option<Consistency>,
    /// The id of the first write of each key.
    pub(super) op_id: Option<OpId>,
    /// The age of the items' write ids.
    pub(super) elapsed: Duration,
    /// Whether the answer ends with the token of the session.
    pub(super) has_session: bool,
    /// The end of the whole batch, if the request names a time limit.
    pub(super) deadline: Option<Deadline>,
}

/// The results, in the order of the items.
#[derive(ToSchema)]
#[expect(dead_code, reason = "the results are written one by one")]
pub(super) struct Results {
    results: Vec<ItemResult<'static>>,
    /// The token for `X-Dunlin-Session`, if the request has a session. It is in the body because
    /// the headers are sent before the items complete.
    session: Option<String>,
    /// Like the header `Dunlin-Clock`, after the last item.
    clock: u64,
}

/// A read or a write, as JSON describes it for a batch. `dunlin batch` carries out any number of
/// them.
pub struct BatchItem(Task);

impl BatchItem {
    /// Reads an item from JSON.
    ///
    /// # Errors
    /// Says what is wrong with it.
    pub fn parse(client: &Client, json: &[u8]) -> Result<Self, String> {
        let item: Item = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        let task = item.check(client);
        task.map(Self)
            .map_err(|problem| problem.detail().to_owned())
    }

    /// Carries it out. Returns its status, and its result as a line of JSON.
    pub async fn carry_out(self, client: &Client) -> (Status, Vec<u8>) {
        self.carry_out_at(client, None).await
    }

    /// Like [`carry_out`](Self::carry_out), at a level. `None` stands for that of the keyspace.
    pub async fn carry_out_at(
        self,
        client: &Client,
        level: Option<Consistency>,
    ) -> (Status, Vec<u8>) {
        let bounds = Bounds {
            level,
            timeout: None,
            max_len: OWN_VALUE_BYTES,
            id: None,
        };
        let (status, line) = self.0.into_single(client).carry_out(bounds).await;
        (status, Vec::from_iter(line).concat())
    }
}

impl std::fmt::Debug for BatchItem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BatchItem").finish_non_exhaustive()
    }
}

/// Carries out all items, and sends each result once those before it are sent.
pub(super) fn answer(
    client: Client,
    batch: Batch,
    terms: Terms,
    pass: Pass,
    reserved: [Reserved; 2],
) -> Result<Response, Problem> {
    // A mistake in one item is no reason to carry out the others.
    let mut next_ids = BTreeMap::new();
    let tasks = batch.items.into_iter().enumerate().map(|(at, item)| {
        let task = check(item, &client, terms, &mut next_ids);
        task.map_err(|problem| problem.at(&format!("items[{at}]")))
    });
    let mut checked = Vec::with_capacity(tasks.len());
    for task in tasks {
        checked.push(task?);
    }
    let (out, body) = Channel::<Bytes, Infallible>::new(1);
    let run = Run::new(client, pass, terms, out);
    let running = async move {
        let _reserved = reserved;
        // If the client has gone, requests in flight continue, and the others do not begin.
        let _ = run.carry_out(checked).await;
    };
    tokio::spawn(boxed(dunlin_client::in_trace(
        dunlin_client::current_trace(),
        running,
    )));
    let kind = HeaderValue::from_static("application/json");
    Ok((
        [(CONTENT_TYPE, kind)],
        Extension(TokenInBody),
        Body::new(body),
    )
        .into_response())
}

/// Checks an item. If the batch has an id, a write gets one by its place among the writes of its
/// key. `next_ids` has the next one for each key.
fn check(
    mut item: Item,
    client: &Client,
    terms: Terms,
    next_ids: &mut BTreeMap<Bytes, OpId>,
) -> Result<(Task, Option<Id>), Problem> {
    let is_write = item.op != Some(Op::Get);
    let write_id = item.write_id.take_if(|_| is_write);
    let mut id = operation_id::either(terms.op_id, write_id.as_deref(), terms.elapsed)?;
    if let Some(Id::Key(op_id)) = id.as_mut().filter(|_| is_write) {
        let next = next_ids.entry(item.key()?).or_insert(*op_id);
        *op_id = *next;
        *next = OpId::from_bits(op_id.to_bits().wrapping_add(ID_STEP));
    }
    match (item.check(client)?, id) {
        (Task::Write(write), Some(id)) => Ok((Task::Write(id.attach(write)), Some(id))),

        (task, _) => Ok((task, None)),
    }
}
