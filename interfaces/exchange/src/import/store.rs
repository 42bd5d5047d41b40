//! [`Store`]: sends rows to the cluster.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Client, Consistency, Error, Level, Retries, Write, Written};
use dunlin_protocol::message::Batch;
use dunlin_protocol::{Condition, KeyspaceId, Status, WHOLE_LEN};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::mpsc;

use super::ImportOptions;
use crate::row::{Expiry, Row};

#[derive(Clone)]
pub(super) struct Store {
    client: Client,
    level: Option<Consistency>,
    pub(super) keeps_present: bool,
    /// Number of writes that have succeeded.
    successes: Arc<AtomicU64>,
}

/// A write of a batch, with its error.
pub(super) type Failed = (Write, Error);

pub(super) enum Stored {
    Yes,
    Expired,
    /// The row is a lock, or would replace one.
    Lock,
    /// The key has a value, which is kept.
    Present,
}

/// A value whose parts arrive one by one.
struct Parts {
    present: Bytes,
    later: mpsc::Receiver<Bytes>,
}

impl Store {
    pub(super) fn new(client: &Client, options: &ImportOptions) -> Self {
        Self {
            client: client.pinned(),
            level: options.level,
            keeps_present: options.keeps_present,
            successes: Arc::default(),
        }
    }

    /// Returns the client for a row. No pause may lie between a check of its key and the write.
    fn writer(&self, row: &Row) -> Client {
        if self.keeps_present || Client::may_be_lock(row.key.as_bytes()) {
            self.client.clone()
        } else {
            self.client.background()
        }
    }

    /// Whether a row can be part of a batch.
    pub(super) fn is_plain(&self, row: &Row) -> bool {
        row.value.len() <= Batch::MAX_ITEM_BYTES
            && !self.keeps_present
            && row.conditions.is_empty()
            && !Client::may_be_lock(row.key.as_bytes())
    }

    /// Sends plain rows in batches. A row that fails needs [`resume`](Self::resume), which retries
    /// and explains.
    pub(super) async fn batch(&self, rows: Vec<&Row>) -> Vec<Option<Box<Failed>>> {
        let put = |row: &Row| {
            let put = self.writer(row).put(row.key.to_bytes(), row.value.clone());
            self.complete(put, row).resumable()
        };
        let writes = Vec::from_iter(rows.into_iter().map(put));
        let results = self.client.write_many(writes.clone()).await;
        let count = results.iter().flatten().count();
        self.successes.fetch_add(count as u64, Ordering::Relaxed);
        let failed = |(write, result): (_, Result<_, _>)| Some(Box::new((write, result.err()?)));
        writes.into_iter().zip(results).map(failed).collect()
    }

    /// Stores a row that has failed in its batch.
    pub(super) async fn resume(&self, row: &Row, failed: Box<Failed>) -> Result<Stored, Error> {
        let (write, error) = *failed;
        match Retries::resolve(&write, Err(error)).await {
            Err(error) if !error.is_indefinite() => self.whole(row).await,
            ended => ended.map(|_| Stored::Yes),
        }
    }

    /// Stores a row that has all of its value.
    pub(super) async fn whole(&self, row: &Row) -> Result<Stored, Error> {
        if self.is_upload_needless(row).await {
            return Ok(Stored::Present);
        }
        let put = || async {
            if row.value.len() <= WHOLE_LEN {
                Ok(self.writer(row).put(row.key.to_bytes(), row.value.clone()))
            } else {
                Box::pin(self.upload(row, &row.value[..])).await
            }
        };
        self.retry(row, put).await
    }

    /// Stores a row, the rest of whose value comes from `later`.
    pub(super) async fn streamed(
        &self,
        row: &Row,
        later: mpsc::Receiver<Bytes>,
    ) -> Result<Stored, Error> {
        if let Some(reason) = self.leaves_out(row) {
            return Ok(reason);
        }
        if self.is_upload_needless(row).await {
            return Ok(Stored::Present);
        }
        let present = row.value.clone();
        let write = self.upload(row, Parts { present, later }).await?;
        self.retry(row, || async { Ok(write.clone()) }).await
    }

    /// Stores the chunks of a value, and returns the write that makes it visible.
    async fn upload(&self, row: &Row, source: impl AsyncRead + Send) -> Result<Write, Error> {
        let put = self.writer(row).put_stream(row.key.to_bytes(), source);
        Ok(put
            .len(row.value_len)
            .consistency(self.level)
            .upload()
            .await?)
    }

    /// Returns why a row is not stored, as far as the row itself tells.
    pub(super) fn leaves_out(&self, row: &Row) -> Option<Stored> {
        if row.attributes.is_lock() {
            Some(Stored::Lock)
        } else {
            self.has_expired(row).then_some(Stored::Expired)
        }
    }

    pub(super) fn has_expired(&self, row: &Row) -> bool {
        let Expiry::At(time) = row.expiry else {
            return false;
        };
        self.client.confirmed_time().is_some_and(|now| time <= now)
    }

    /// Confirms the cluster's time if a row seems expired, so that `has_expired` can tell.
    pub(super) async fn confirm_time(&self, row: &Row) -> Result<(), Error> {
        if matches!(row.expiry, Expiry::At(time) if self.client.cluster_time() >= Some(time)) {
            Box::pin(Retries::default().run(|| self.client.confirm_time())).await?;
        }
        Ok(())
    }

    /// Sends the writes of `put` until one succeeds, or stays in doubt.
    async fn retry<F: Future<Output = Result<Write, Error>>>(
        &self,
        row: &Row,
        put: impl Fn() -> F,
    ) -> Result<Stored, Error> {
        let mut retries = Retries::default();
        let mut successes = self.successes.load(Ordering::Relaxed);
        loop {
            self.confirm_time(row).await?;
            if self.has_expired(row) {
                return Ok(Stored::Expired);
            }
            let attempt = async {
                let write = self.complete(put().await?, row);
                // A condition would leave no gap, but would make an application's key serial.
                if self.client.is_lock(row.key.as_bytes(), self.level).await? {
                    Ok(Stored::Lock)
                } else if self.keeps_present {
                    Box::pin(self.write_if_absent(row, write)).await
                } else {
                    send(write).await.map(|_| Stored::Yes)
                }
            };
            let error = match attempt.await {
                Ok(stored) => {
                    self.successes.fetch_add(1, Ordering::Relaxed);
                    return Ok(stored);
                }
                Err(error) => error,
            };
            if error.is_indefinite() || !error.is_transient() {
                return Err(error);
            }
            // Under a quota, a row waits for its turn as long as other rows get theirs.
            let before = std::mem::replace(&mut successes, self.successes.load(Ordering::Relaxed));
            if successes > before && error.status() == Status::TooManyRequests {
                retries = Retries::default();
            }
            retries.wait(error).await?;
        }
    }

    /// Returns whether the key of a row has a value that is kept. A condition alone would make all
    /// such keys serial.
    async fn is_kept(&self, row: &Row) -> Result<bool, Error> {
        if !self.keeps_present {
            return Ok(false);
        }
        let id = self.keyspace().await?;
        let level = if self.client.topology().is_serial_off(id) {
            Consistency::EachQuorum
        } else {
            Level::Quorum.into()
        };
        let look = self.client.background().get(row.key.to_bytes());
        Ok(look.head_only().consistency(level).await?.is_some())
    }

    /// Saves the upload of a large value. After an error, the check before the write decides.
    async fn is_upload_needless(&self, row: &Row) -> bool {
        row.value_len > WHOLE_LEN as u64 && matches!(Box::pin(self.is_kept(row)).await, Ok(true))
    }

    async fn keyspace(&self) -> Result<KeyspaceId, Error> {
        match self.client.keyspace_id() {
            Some(id) => Ok(id),
            None => self.client.resolve_keyspace().await,
        }
    }

    async fn write_if_absent(&self, row: &Row, mut write: Write) -> Result<Stored, Error> {
        if self.is_kept(row).await? {
            return Ok(Stored::Present);
        }
        let id = self.keyspace().await?;
        let takes_conditions =
            !self.client.topology().is_serial_off(id) && !self.client.is_merging(id);
        if takes_conditions {
            write = write.consistency(Level::Serial);
            if !row.conditions.contains(&Condition::Absent) {
                write = write.condition(Condition::Absent);
            }
        }
        match send(write).await {
            Err(it) if it.status() == Status::PreconditionFailed && row.conditions.is_empty() => {
                Ok(Stored::Present)
            }
            written => written.map(|_| Stored::Yes),
        }
    }

    /// Adds the conditions, the attributes and the expiry of a row to its write.
    fn complete(&self, write: Write, row: &Row) -> Write {
        let mut write = write.consistency(self.level);
        for condition in &row.conditions {
            write = write.condition(condition.clone());
        }
        for (name, value) in &row.attributes.0 {
            write = write.attribute(name, value);
        }
        match row.expiry {
            Expiry::Unnamed => write,
            Expiry::Never => write.ttl(Duration::ZERO),
            Expiry::After(ttl) => write.ttl(ttl),
            Expiry::At(time) => write.expires_at(time),
        }
    }
}

async fn send(write: Write) -> Result<Written, Error> {
    let write = write.resumable();
    Box::pin(Retries::resolve(&write, write.clone().await)).await
}

impl AsyncRead for Parts {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.present.is_empty() {
            match ready!(self.later.poll_recv(context)) {
                Some(part) => self.present = part,
                None => return Poll::Ready(Ok(())),
            }
        }
        let len = self.present.len().min(buffer.remaining());
        buffer.put_slice(&self.present.split_to(len));
        Poll::Ready(Ok(()))
    }
}
