//! Puts and deletes of objects.

use bytes::Bytes;
use dunlin_client::{Attributes, Condition, Level, Settled, Write, Written, boxed};
use dunlin_front::Boxed;
use dunlin_protocol::WHOLE_LEN;

use super::conditions::{conflict, failed};
use super::{Bucket, Conditions, Content, Digests};
use crate::error::{Code, Result};

/// How often a compare-and-set is tried while others change its key.
pub(super) const MAX_ATTEMPTS: usize = 16;

impl Bucket {
    /// Stores an object. It appears whole and verified, or not at all.
    pub fn put<'a>(
        &'a self,
        key: &'a str,
        content: Content,
        metadata: Attributes,
        conditions: &'a Conditions,
    ) -> Boxed<'a, Result<Digests>> {
        boxed(async move {
            self.admit(conditions).await?;
            if content.len.is_none_or(|len| len > WHOLE_LEN as u64) {
                // This saves a futile upload.
                self.evaluate(key, conditions).await?;
            }
            let level = if conditions.is_empty() {
                self.levels.write(&self.client)
            } else {
                Level::Serial.into()
            };
            let (write, digests) = content
                .stage(self, Bytes::from(key.to_owned()), level)
                .await?;
            self.write(key, digests.attach(write, metadata, None), conditions)
                .await?;
            Ok(digests)
        })
    }

    /// Deletes an object, which need not exist unless a condition says so.
    pub fn delete<'a>(&'a self, key: &'a str, conditions: &'a Conditions) -> Boxed<'a, Result<()>> {
        boxed(async move {
            self.admit(conditions).await?;
            let write = self
                .client
                .delete(key)
                .consistency(self.levels.write(&self.client));
            self.write(key, write, conditions).await
        })
    }

    async fn write(&self, key: &str, write: Write, conditions: &Conditions) -> Result<()> {
        self.check_rights()?;
        if conditions.is_empty() {
            return settle(write).await.map(drop);
        }
        if conditions.only_create() {
            let written = try_write(guarded(write, Some(Condition::Absent))).await?;
            return written.map(drop).ok_or_else(failed);
        }
        // Another version may have the same ETag.
        for _ in 0..MAX_ATTEMPTS {
            let condition = self.evaluate(key, conditions).await?;
            self.check_rights()?;
            if try_write(guarded(write.clone(), condition))
                .await?
                .is_some()
            {
                return Ok(());
            }
        }
        Err(conflict())
    }
}

/// Makes a write serial, with a condition if there is one.
pub(super) fn guarded(write: Write, condition: Option<Condition>) -> Write {
    condition
        .into_iter()
        .fold(write.consistency(Level::Serial), Write::condition)
}

/// Sends a write, and resolves any doubt if possible.
pub(super) async fn settle(write: Write) -> Result<Written> {
    match boxed(write.settle()).await {
        Settled::Applied(written) => Ok(written),
        Settled::NotApplied(error) => Err(error.into()),
        Settled::Unknowable(doubt) => Err(dunlin_client::Error::from(doubt).into()),
    }
}

/// Like [`settle`], but returns `None` if the write's condition fails.
pub(super) async fn try_write(write: Write) -> Result<Option<Written>> {
    match settle(write).await {
        Err(error) if error.code == Code::PreconditionFailed => Ok(None),
        written => written.map(Some),
    }
}
