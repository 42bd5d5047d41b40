//! Retries of the writes of bulk work, which are applied at most once.
//!
//! Under a new id, a write in doubt could overwrite what another client has written in between.
//! Resending with an application-chosen id would make the key serial. So it is continued like a
//! write whose batch has left it in doubt.

use std::sync::{Arc, PoisonError};

use dunlin_protocol::{KeyspaceId, Status, Topology};

use super::{Draft, Write, Written};
use crate::attempts::retries::Retries;
use crate::core::{Ended, FirstAttempt};
use crate::error::Error;

impl Write {
    /// Lets a clone continue the write after it has timed out. Send one clone at a time.
    #[doc(hidden)]
    pub fn resumable(mut self) -> Self {
        (self.draft.first, self.draft.is_resumable) = (Some(Arc::default()), true);
        self
    }

    /// Whether another clone applies the write at most once, although it is in doubt.
    fn can_resume(&self) -> bool {
        let first = self.draft.first.as_ref();
        self.draft.seen_version.is_some()
            || first.is_some_and(|it| it.lock().unwrap_or_else(PoisonError::into_inner).is_some())
    }
}

impl Draft {
    /// Leaves an attempt for the next clone to continue.
    pub(super) fn put_first(&mut self, first: Option<Box<FirstAttempt>>) {
        if let Some(first) = first {
            let shared = self.first.get_or_insert_default();
            *shared.lock().unwrap_or_else(PoisonError::into_inner) = Some(first);
        }
    }

    /// Notes how a resumable write has ended in this keyspace.
    pub(super) fn note_end(&self, keyspace: KeyspaceId, topology: &Arc<Topology>, ended: &Ended) {
        let is_open = ended.outcome.status == Status::Timeout && !ended.op_id.is_zero();
        if let Some(shared) = self.first.as_ref().filter(|_| self.is_resumable) {
            let first = (is_open && self.seen_version.is_none()).then(|| FirstAttempt {
                keyspace,
                topology: topology.clone(),
                tried: Some(ended.op_id),
                timed_out: None,
                observed: None,
            });
            *shared.lock().unwrap_or_else(PoisonError::into_inner) = first.map(Box::new);
        }
    }
}

impl Retries {
    /// Sends a write until it succeeds, and applies it at most once.
    #[doc(hidden)]
    pub async fn write(mut self, write: Write) -> Result<Written, Error> {
        let write = write.resumable();
        loop {
            match write.clone().await {
                Err(error) if !error.is_indefinite() || write.can_resume() => {
                    self.wait(error).await?;
                }
                ended => return ended,
            }
        }
    }

    /// Continues a [resumable](Write::resumable) write for as long as it is in doubt. `ended` is
    /// the result of a clone. Only a definite error allows another write in its place.
    #[doc(hidden)]
    pub async fn resolve(
        write: &Write,
        mut ended: Result<Written, Error>,
    ) -> Result<Written, Error> {
        let mut retries = Self::default();
        let is_in_doubt = ended.as_ref().is_err_and(Error::is_indefinite);
        loop {
            match ended {
                Err(error) if is_in_doubt && write.can_resume() => retries.wait(error).await?,
                ended => return ended,
            }
            ended = write.clone().await;
        }
    }
}
