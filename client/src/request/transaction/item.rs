//! The items of a transaction, and their results.

use dunlin_protocol::transaction::{Item, ItemOptions, ItemOutcome, MAX_BYTES};
use dunlin_protocol::{
    Condition, Content, Mutation, OpId, Outcome, Stamp, Status, Version, WHOLE_LEN,
};

use crate::attempts::ttl_until;
use crate::client::Client;
use crate::error::Error;
use crate::request::{Draft, Get, Write};
use crate::value::IntoBytes;
use crate::value::found::Found;

/// A [`Get`], [`Write`] or [`Check`] in a transaction. Its own level and timeout do not count.
#[derive(Clone, Debug)]
pub struct TransactionItem {
    pub(super) draft: Draft,
    conditions: Vec<Condition>,
    mutation: Option<Mutation>,
    pub(super) reads: bool,
    pub(super) options: ItemOptions,
}

/// Conditions on a key that a transaction does not change. See [`Client::check`].
#[derive(Clone, Debug)]
#[must_use = "a check counts only in a transaction"]
pub struct Check(pub(super) TransactionItem);

/// What an item of a committed transaction has read or written.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ItemResult {
    /// The key's version after the transaction. It is zero if nothing is stored of the key.
    pub version: Stamp,
    /// The value that a get has found.
    pub found: Option<Found>,
    /// The sum after an increment, or the length after an append.
    pub number: Option<i64>,
    /// Whether an item that writes nothing has found no value.
    pub is_missing: bool,
}

/// An item that has kept its transaction from committing.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FailedItem {
    /// Its position in the transaction.
    pub index: usize,
    /// Why it has failed.
    pub error: Error,
}

/// Why a transaction has failed. Unless that is [indefinite](Error::is_indefinite), it has changed
/// nothing.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}{error}", failed.first().map(|it| format!("item {}: ", it.index)).unwrap_or_default())]
#[non_exhaustive]
pub struct TransactError {
    /// The error of the first failed item, or else of the whole request.
    pub error: Error,
    /// All items that have failed, such as those with a false condition.
    pub failed: Vec<FailedItem>,
}

impl From<Error> for TransactError {
    fn from(error: Error) -> Self {
        Self {
            error,
            failed: Vec::new(),
        }
    }
}

impl From<TransactError> for Error {
    fn from(error: TransactError) -> Self {
        error.error
    }
}

impl From<Write> for TransactionItem {
    fn from(mut write: Write) -> Self {
        if !write.op_id.is_zero() {
            write.draft.refuse(
                Status::InvalidArgument,
                "an item has no id of its own: give it to the transaction",
            );
        }
        write.mutation.drop_stale_digests();
        Self {
            draft: write.draft,
            conditions: write.conditions,
            mutation: Some(write.mutation),
            reads: false,
            options: ItemOptions::default(),
        }
    }
}

impl From<Get> for TransactionItem {
    fn from(get: Get) -> Self {
        Self {
            draft: get.draft,
            conditions: Vec::new(),
            mutation: None,
            reads: get.value,
            options: ItemOptions::default(),
        }
    }
}

impl From<Check> for TransactionItem {
    fn from(check: Check) -> Self {
        check.0
    }
}

impl TransactionItem {
    /// Keeps only the conditions of a write.
    #[doc(hidden)]
    #[must_use]
    pub fn without_change(self) -> Self {
        Self {
            mutation: None,
            ..self
        }
    }

    pub(super) fn only_reads(&self) -> bool {
        self.mutation.is_none() && self.conditions.is_empty() && self.options.are_default()
    }

    /// Whether it has a condition of its own.
    #[doc(hidden)]
    pub fn has_condition(&self) -> bool {
        !self.conditions.is_empty()
    }

    /// Returns the item as it is sent, in the transaction `id` of this client.
    pub(super) fn encode(
        &self,
        client: &Client,
        id: OpId,
        default_ttl: u64,
    ) -> Result<Item, Error> {
        if let Some(mistake) = &self.draft.mistake {
            return Err(mistake.clone());
        }
        if self.draft.client.keyspace() != client.keyspace() {
            let why = format!(
                "all items of this transaction must be in `{}`",
                client.keyspace()
            );
            return Err(Error::refused(Status::InvalidArgument, why));
        }
        let mut mutation = self.mutation.clone();
        match (&mut mutation, self.draft.expires_at) {
            (Some(it), Some(time)) => it.expire_new(ttl_until(time, id)),
            (Some(it), None) if self.draft.has_default_ttl => {
                it.expire_by_default(default_ttl, client.cluster_version());
            }
            _ => {}
        }
        let key = dunlin_protocol::Key::new(self.draft.key.clone())?;
        let mut options = self.options;
        // Earlier versions ignore it, as their clients did.
        options.wants_current =
            self.draft.wants_current && client.cluster_version() >= Version::BOOKKEEPING;
        Ok(Item {
            options,
            key,
            conditions: self.conditions.clone(),
            mutation,
            reads: self.reads,
        })
    }
}

impl Check {
    /// Adds any condition.
    pub fn condition(mut self, condition: Condition) -> Self {
        self.0.conditions.push(condition);
        self
    }

    /// Requires a value of this version.
    pub fn if_version(self, version: Stamp) -> Self {
        self.condition(Condition::Version(version))
    }

    /// Requires that the key has no value.
    pub fn if_absent(self) -> Self {
        self.condition(Condition::Absent)
    }

    /// Requires that the key has a value.
    pub fn if_present(self) -> Self {
        self.condition(Condition::Present)
    }

    /// Requires this value.
    pub fn if_value(mut self, value: impl IntoBytes) -> Self {
        let value = self.0.draft.take(value);
        self.condition(Condition::Value(value))
    }

    /// Asks for the current value if a condition fails, as [`Write::return_current`] does. In a
    /// transaction, both need cluster version 5.
    pub fn return_current(mut self) -> Self {
        self.0.draft.wants_current = true;
        self
    }

    /// Requires a lock with this fencing token.
    pub(crate) fn if_token(mut self, token: Stamp) -> Self {
        self.0.options.lock_token = Some(token);
        self
    }
}

/// Converts the outcomes of all items.
pub(super) fn results(outcomes: Vec<ItemOutcome>) -> Result<Vec<ItemResult>, TransactError> {
    let error = |it: &ItemOutcome| match it.status {
        Status::PreconditionFailed => Error::Precondition {
            current: it.version,
            found: it.content.clone().and_then(|content| found(it, content)),
        },
        Status::ValueTooLarge => Error::refused(
            it.status,
            format!(
                "a transaction reads and changes values of up to {WHOLE_LEN} bytes, and {MAX_BYTES} in all"
            ),
        ),
        Status::InvalidArgument => Error::refused(
            it.status,
            "the value has another type than this change needs",
        ),
        status => Error::refused(status, ""),
    };
    let failed = outcomes.iter().enumerate().filter(|it| it.1.fails());
    let failed = Vec::from_iter(failed.map(|(index, it)| FailedItem {
        index,
        error: error(it),
    }));
    if let Some(first) = failed.first() {
        return Err(TransactError {
            error: first.error.clone(),
            failed,
        });
    }
    let result = |mut it: ItemOutcome| ItemResult {
        found: it.content.take().and_then(|content| found(&it, content)),
        is_missing: it.status == Status::NotFound,
        version: it.version,
        number: it.number,
    };
    Ok(outcomes.into_iter().map(result).collect())
}

fn found(outcome: &ItemOutcome, content: Content) -> Option<Found> {
    Found::of(Outcome {
        version: outcome.version,
        expires_at: outcome.expires_at,
        content: Some(content),
        ..Outcome::of(Status::Ok)
    })
}
