//! Retries of the writes of bulk work, which are applied at most once.

use dunlin_protocol::Status;

use super::{Write, Written};
use crate::attempts::retries::Retries;
use crate::error::Error;

impl Retries {
    /// Sends a write until it succeeds, and applies it at most once.
    #[doc(hidden)]
    pub async fn write(mut self, write: Write) -> Result<Written, Error> {
        loop {
            match Self::resolve(&write, write.clone().await).await {
                Err(error) if !error.is_indefinite() => self.wait(error).await?,
                ended => return ended,
            }
        }
    }

    /// Repeats a write under its id if it has ended in doubt. Under a new id, it could overwrite
    /// what another client has written in between. So only a definite error allows a new attempt.
    #[doc(hidden)]
    pub async fn resolve(write: &Write, ended: Result<Written, Error>) -> Result<Written, Error> {
        let id = match &ended {
            Err(Error::Indefinite(doubt)) if !doubt.op_id.is_zero() => doubt.op_id,
            _ => return ended,
        };
        let (mut retries, mut last) = (Self::default(), ended);
        loop {
            match last {
                Err(error) if error.is_transient() && !is_final(&error) => {
                    retries.spend(error).await?;
                }
                Err(error) if !is_final(&error) => return Err(retries.conclude(error)),
                ended => return ended,
            }
            last = write.clone().op_id(id).await;
        }
    }
}

/// Whether an error is the last word on a write's id.
fn is_final(error: &Error) -> bool {
    matches!(
        error.status(),
        Status::NotApplied | Status::PreconditionFailed | Status::OutcomeUnknown
    )
}
