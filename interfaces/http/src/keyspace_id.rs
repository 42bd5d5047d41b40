//! The header `Dunlin-Keyspace-Id`: which keyspace a name has meant, or has to mean.
//!
//! The state is task-local, like the trace, so that no handler can get a client without the check.

use std::cell::RefCell;

use axum::http::{HeaderMap, HeaderName};
use axum::response::Response;
use dunlin_client::{Client, KeyspaceId, WriteId};
use dunlin_protocol::forms::unquote;

use crate::problem::Problem;

const HEADER: HeaderName = HeaderName::from_static("dunlin-keyspace-id");
const CLOCK: HeaderName = HeaderName::from_static("dunlin-clock");
const WRITE_LEVEL: HeaderName = HeaderName::from_static("dunlin-write-level");

tokio::task_local! {
    static REQUEST: Naming;
}

/// The keyspace that a request demands, and the one that it gets.
pub(crate) struct Naming {
    wanted: Option<KeyspaceId>,
    has_idempotency_key: bool,
    client: RefCell<Option<Client>>,
}

impl Naming {
    /// Reads the header of a request.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        let mut values = headers.get_all(HEADER).iter();
        let first = values.next();
        if values.any(|value| Some(value) != first) {
            return Err(Problem::invalid(format!(
                "the header {HEADER} appears twice"
            )));
        }
        let wanted = first.map(|value| {
            let id = unquote(value.to_str().unwrap_or_default()).parse();
            let why = "Dunlin-Keyspace-Id is not from a response: pass it on unchanged";
            id.map(KeyspaceId).map_err(|_| Problem::invalid(why))
        });
        Ok(Self {
            wanted: wanted.transpose()?,
            has_idempotency_key: headers.contains_key("idempotency-key"),
            client: RefCell::default(),
        })
    }

    /// Adds what clients need to know of the keyspace for their next writes.
    fn describe(&self, headers: &mut HeaderMap) {
        let Some(client) = self.client.take() else {
            return;
        };
        let recalled = client.recalled_keyspace().filter(|_| self.wanted.is_none());
        if let Some(id) = recalled.or_else(|| client.keyspace_id()) {
            headers.insert(HEADER, id.0.into());
        }
        headers.insert(CLOCK, WriteId::floor(&client).into());
        if self.has_idempotency_key
            && let Some(Ok(level)) = client
                .weak_write_level()
                .map(|it| it.to_string().try_into())
        {
            headers.insert(WRITE_LEVEL, level);
        }
    }

    /// Runs a handler, and names the keyspace of its client in the response.
    pub(crate) async fn around(self, handler: impl Future<Output = Response>) -> Response {
        let handled = async {
            let mut response = handler.await;
            REQUEST.with(|it| it.describe(response.headers_mut()));
            response
        };
        REQUEST.scope(self, handled).await
    }
}

/// Returns the keyspace that the present request demands.
pub(crate) fn wanted() -> Option<KeyspaceId> {
    REQUEST.try_with(|it| it.wanted).ok().flatten()
}

/// Pins a client for the present request.
pub(crate) fn pin(client: &Client) -> Client {
    let client = match wanted() {
        Some(keyspace) => client.pinned_to(keyspace),
        None => client.pinned(),
    };
    // A stream has no headers left to send.
    let _ = REQUEST.try_with(|it| it.client.replace(Some(client.clone())));
    client
}
