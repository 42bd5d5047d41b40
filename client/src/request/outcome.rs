//! `OutcomeQuery`: asks whether a write was applied.

use std::future::IntoFuture;
use std::time::Duration;

use dunlin_protocol::{Action, KeyspaceId, OpId, Outcome, Stamp, Status, Version};

use super::succession::MISPLACED;
use super::{Answer, Call, Draft, ResponseFuture, Written};
use crate::client::Client;
use crate::error::Error;
use crate::time::ticks::end_of;
use crate::value::IntoBytes;

const OF_TRANSACTION: &str = "this id belongs to a transaction, which has committed: for its results, use `dunlin outcome --transaction`, `GET /v1/transactions/KEYSPACE` or `transaction_outcome`";

/// Asks whether a write was applied. Await it to get the version that the write made, or `None` if
/// the write was not applied and never will be.
///
/// [`Client::settle`] is simpler. This query is for applications that have only the id of the
/// write, for example after a restart.
///
/// # Errors
/// [`Error::TimedOut`] if there is no answer in time, and [`Error::Indefinite`] with
/// [`Status::OutcomeUnknown`] if the cluster cannot tell any more. The id of a committed
/// transaction gets [`Status::InvalidArgument`].
#[derive(Clone, Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct OutcomeQuery {
    draft: Draft,
    op_id: OpId,
}

impl OutcomeQuery {
    pub(crate) fn new(client: &Client, key: impl IntoBytes, op_id: OpId) -> Self {
        let mut draft = Draft::new(client, key);
        if op_id.is_zero() {
            draft.refuse(
                Status::InvalidArgument,
                "the operation id is zero, which names no operation",
            );
        }
        Self { draft, op_id }
    }

    /// Asks the keyspace to which the write was sent, whatever name that has now.
    pub(super) async fn in_keyspace(
        mut self,
        keyspace: KeyspaceId,
    ) -> Result<Option<Written>, Error> {
        let (key, op_id) = (self.draft.check().await?, self.op_id);
        let call = Call {
            draft: &self.draft,
            key: &key,
            action: &Action::Outcome,
            op_id,
            wants_current: false,
            deadline: end_of(self.draft.timeout),
        };
        let mut outcome = call.send_by_id(keyspace).await.outcome;
        let (names, name) = (self.draft.client.core.names(), self.draft.client.keyspace());
        let former = names.former(name, keyspace);
        let is_shared = (former.is_some() || names.holder(name) == Some(keyspace))
            && names
                .former_holders(name)
                .any(|it| it.may_cover(op_id.wall()));
        match outcome.status {
            Status::Ok if former.is_some_and(|it| op_id.wall() > it.until) => {
                outcome = Outcome::because(Status::OutcomeUnknown, MISPLACED);
            }
            // An id of the application may also have been sent to another keyspace of this name.
            Status::NotApplied if is_shared => {
                self.draft.client.pin = None;
                return match self.send().await {
                    Err(error) if error.status() == Status::UnknownKeyspace => Ok(None),
                    found => found,
                };
            }
            _ => {}
        }
        written_in(Answer {
            outcome,
            op_id,
            keyspace,
            key,
        })
    }

    async fn send(self) -> Result<Option<Written>, Error> {
        written_in(self.draft.send(Action::Outcome, self.op_id).await?)
    }

    /// Sets the time limit of the query.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.draft.timeout = timeout;
        self
    }
}

impl IntoFuture for OutcomeQuery {
    type Output = Result<Option<Stamp>, Error>;
    type IntoFuture = ResponseFuture<Option<Stamp>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let (client, op_id) = (self.draft.client.clone(), self.op_id);
            let deadline = end_of(self.draft.timeout);
            let written = self.send().await?;
            // A key does not remember the transactions that have changed it.
            let may_transact = client.cluster_version() >= Version::TRANSACTIONS
                && client.keyspace_id() != Some(KeyspaceId::SYSTEM)
                && !op_id.is_successor();
            let left = deadline.saturating_duration_since(tokio::time::Instant::now());
            if written.is_none()
                && may_transact
                && Box::pin(client.query_transaction(op_id, Some(left)))
                    .await?
                    .is_some()
            {
                return Err(Error::refused(Status::InvalidArgument, OF_TRANSACTION));
            }
            Ok(written.map(|it| it.version))
        })
    }
}

fn written_in(answer: Answer) -> Result<Option<Written>, Error> {
    match answer.outcome.status {
        Status::Ok => Ok(Some(answer.written())),
        Status::NotApplied => Ok(None),
        _ => Err(answer.into()),
    }
}
