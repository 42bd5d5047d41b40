//! Requests on one key. Configure them with methods, and await them to send them.

mod call;
mod chunk;
mod get;
mod get_stream;
mod many;
mod outcome;
mod put_stream;
mod receipt;
mod refusal;
mod resending;
mod session;
mod settled;
mod storing;
mod succession;
mod transaction;
mod update;
mod write;
mod write_id;

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Action, Content, Key, KeyspaceId, OpId, Outcome, Stamp, Status};
use dunlin_protocol::{Consistency, Millis, RequestOptions};
use tokio::time::Instant;

use crate::chunks::{Download, Origin};
use crate::client::Client;
use crate::core::{Ended, FirstAttempt};
use crate::error::{Error, InDoubt};
use crate::time::ticks::end_of;
use crate::value::IntoBytes;
use crate::value::found::Found;

use self::call::Call;
use self::receipt::{Detail, Slot};

pub(crate) use succession::{HOLDER, TOKEN};

pub use get::Get;
pub use get_stream::GetStream;
pub use many::{Batched, GetMany, InOrder, Started, WriteMany};
pub use outcome::OutcomeQuery;
pub use put_stream::{PutStream, UploadError, Uploaded};
pub use refusal::Refusal;
pub use settled::Settled;
pub use transaction::{
    Check, FailedItem, ItemResult, Transact, TransactError, TransactionItem, UpdateMany,
};
pub use update::{Update, Updated};
pub use write::{Write, Written};
pub use write_id::WriteId;

const RESEND_REVIVES: &str = "In a merging keyspace, resending can undo a later delete, unless you \
                              chose the first attempt's id and reuse it";

/// The future of a request.
pub type ResponseFuture<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

/// What all requests on a key have in common.
#[derive(Clone, Debug)]
struct Draft {
    client: Client,
    key: Bytes,
    /// `None` for the keyspace's default.
    consistency: Option<Consistency>,
    /// Whether what the request stores expires as its keyspace says.
    has_default_ttl: bool,
    /// When it expires, if the request names that instead of a time to live.
    expires_at: Option<Millis>,
    timeout: Duration,
    /// The first mistake in how the request was made. It is reported when the request is awaited.
    mistake: Option<Error>,
    /// Where the receipt goes, if somebody wants one.
    receipt: Option<Slot>,
    refusal: Option<Refusal>,
    write_id: Option<Box<WriteId>>,
    /// Whether the write id has become the stamp of a plain write.
    is_plain: bool,
    /// The highest version that a delete removes.
    seen_version: Option<Stamp>,
    /// Whether a failed condition returns the current value.
    wants_current: bool,
    /// Whether the request may join an automatic batch. It may not if a batch has left it out.
    may_batch: bool,
    /// What a batch has done for the request. Only one clone continues that.
    first: Option<Arc<Mutex<Option<Box<FirstAttempt>>>>>,
    /// Whether `first` also gets an attempt that has timed out.
    is_resumable: bool,
}

/// How an operation ended, and all that an error has to say about it.
struct Answer {
    outcome: Outcome,
    op_id: OpId,
    keyspace: KeyspaceId,
    key: Key,
}

impl Draft {
    fn new(client: &Client, key: impl IntoBytes) -> Self {
        let mut draft = Self {
            client: client.clone(),
            key: Bytes::new(),
            consistency: None,
            has_default_ttl: false,
            expires_at: None,
            timeout: client.core.timeout(),
            mistake: None,
            receipt: None,
            refusal: None,
            write_id: None,
            is_plain: false,
            seen_version: None,
            wants_current: false,
            first: None,
            is_resumable: false,
            may_batch: true,
        };
        draft.key = draft.take(key);
        draft
    }

    /// Returns the bytes of a key or value.
    fn take(&mut self, from: impl IntoBytes) -> Bytes {
        from.into_bytes().unwrap_or_else(|error| {
            self.mistake.get_or_insert(error.into());
            Bytes::new()
        })
    }

    fn set_key(&mut self, key: Result<Bytes, Error>) {
        match key {
            Ok(key) => self.key = key,
            Err(error) => self.mistake = Some(error),
        }
    }

    /// Lets the request ask for a receipt. Returns the place where it will be.
    fn ask_for_receipt(&mut self, detail: Detail) -> Slot {
        self.receipt.insert(Slot::new(detail)).clone()
    }

    fn take_first(&self) -> Option<Box<FirstAttempt>> {
        self.first
            .as_ref()?
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
    }

    /// Notes a mistake, unless there was one before.
    fn refuse(&mut self, status: Status, message: &str) {
        self.mistake
            .get_or_insert_with(|| Error::refused(status, message));
    }

    /// Returns the key, unless the request has a mistake.
    async fn check(&mut self) -> Result<Key, Error> {
        if let Some(mistake) = self.mistake.take() {
            return Err(mistake);
        }
        let key = Key::new(self.key.clone())?;
        let core = &self.client.core;
        if let Some(consistency) = self.consistency
            && core.check_region(consistency).is_err()
        {
            let began = Instant::now();
            Box::pin(core.require_region(consistency, self.timeout)).await?;
            self.timeout = self.timeout.saturating_sub(began.elapsed());
        }
        Ok(key)
    }

    fn options(&self, keyspace: KeyspaceId, key: &Key, action: &Action) -> RequestOptions {
        let mut options = self
            .client
            .request_options(self.consistency, keyspace, action);
        if options.consistency == Consistency::Session {
            self.client
                .history()
                .complete((keyspace, key), &mut options);
        }
        options.names_regions = self.receipt.as_ref().is_some_and(Slot::has_regions);
        options
    }

    async fn send(mut self, action: Action, op_id: OpId) -> Result<Answer, Error> {
        let key = self.check().await?;
        let call = Call {
            draft: &self,
            key: &key,
            action: &action,
            op_id,
            wants_current: self.wants_current,
            deadline: end_of(self.timeout),
        };
        let (keyspace, mut ended) = call.run().await?;
        if op_id.is_zero()
            && ended.outcome.status == Status::Timeout
            && self.client.is_merging(keyspace)
        {
            // A resend with this id as `op_id` gets another stamp.
            let message = &mut ended.outcome.message;
            message.push_str(if message.is_empty() { "" } else { ". " });
            message.push_str(RESEND_REVIVES);
        }
        let Ended {
            outcome,
            op_id,
            receipt,
            refused_with,
            ..
        } = ended;
        if let Some(refusal) = &self.refusal {
            refusal.set(refused_with.map(|it| Error::of(*it)));
        }
        if let Some(slot) = &self.receipt {
            slot.set(receipt.map(|it| *it).or(outcome.receipt.map(Into::into)));
        }
        self.remember((keyspace, &key), &action, &outcome);
        // A replica that has missed the rename must not answer this session from the keyspace that
        // had the name before.
        for former in self
            .client
            .core
            .names()
            .former_holders(self.client.keyspace())
        {
            self.remember((former.keyspace, &key), &action, &outcome);
        }
        Ok(Answer {
            outcome,
            op_id,
            keyspace,
            key,
        })
    }
}

impl Answer {
    /// Returns the result of a write that has succeeded.
    fn written(&self) -> Written {
        Written {
            version: self.outcome.version,
            op_id: self.op_id,
            number: self.outcome.number,
            is_superseded: self.outcome.is_superseded(),
        }
    }

    /// Returns the value that was found, which may be read piece by piece.
    fn download(self, client: &Client, timeout: Duration) -> Option<Download> {
        let origin = Origin {
            core: client.core.clone(),
            keyspace: self.keyspace,
            key: self.key,
            timeout,
            is_background: client.is_background,
            trace: crate::trace::current_trace(),
        };
        Download::of(origin, self.outcome)
    }

    /// Returns the value that was found. Puts it together if it is stored in chunks.
    async fn found(self, client: &Client, timeout: Duration) -> Result<Option<Found>, Error> {
        if !matches!(self.outcome.content, Some(Content::Chunked(..))) {
            return Ok(Found::of(self.outcome));
        }
        match self.download(client, timeout) {
            Some(download) => Box::pin(download.into_found()).await.map(Some),
            None => Ok(None),
        }
    }
}

impl From<Answer> for Error {
    fn from(answer: Answer) -> Self {
        let Answer {
            outcome,
            op_id,
            keyspace,
            key,
        } = answer;
        if !outcome.status.is_indefinite() {
            return Self::of(outcome);
        }
        Self::Indefinite(InDoubt {
            status: outcome.status,
            message: outcome.message,
            counts: outcome.counts,
            keyspace,
            key,
            op_id,
        })
    }
}
