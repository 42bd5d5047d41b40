//! `Settled`: what became of a write.

use dunlin_protocol::{Consistency, Status};
use tokio::time::{Instant, sleep};

use super::Written;
use crate::client::Client;
use crate::error::{Error, InDoubt};
use crate::time::backoff::Backoff;
use crate::time::ticks::end_of;

/// What became of a write, as [`Write::settle`](crate::Write::settle) finds out.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use = "the write may not have been applied"]
pub enum Settled {
    /// The write was applied, once.
    Applied(Written),
    /// The write was not applied, for this reason, and never will be. It is safe to send it again.
    NotApplied(Error),
    /// Nobody can tell. Read the key to see what it holds. Send the write again only if it does no
    /// harm when it is applied twice.
    ///
    /// The status is `OUTCOME_UNKNOWN` if the cluster has forgotten the write. It is `TIMEOUT` if
    /// the cluster could not be asked in time. Then a later [`Client::settle`] may find out, until
    /// two minutes after the write was sent.
    Unknowable(InDoubt),
}

impl Client {
    /// Finds out what became of a write at this level that ended with this error.
    pub(super) async fn settle_error(&self, error: Error, level: Option<Consistency>) -> Settled {
        match error {
            Error::Indefinite(doubt) => self.settle_at(doubt, level).await,
            reason => Settled::NotApplied(reason),
        }
    }

    /// Like [`settle`](Self::settle), for a write at this level or else at the default one. An
    /// outcome query asks only a quorum, so a write that needs more stays in doubt.
    #[doc(hidden)]
    pub async fn settle_at(&self, doubt: InDoubt, level: Option<Consistency>) -> Settled {
        let needs_more = self.exceeds_quorum(doubt.keyspace, level);
        match self.settle(doubt.clone()).await {
            Settled::Applied(_) if needs_more => Settled::Unknowable(InDoubt {
                status: Status::OutcomeUnknown,
                message: "a quorum has the write, but its level needs more replicas".to_owned(),
                ..doubt
            }),
            settled => settled,
        }
    }

    /// Finds out what became of a write that ended with [`Error::Indefinite`].
    ///
    /// This takes at most [`Options::settle_timeout`](crate::Options::settle_timeout). An applied
    /// write is on a quorum, even if its level asked for more.
    ///
    /// ```no_run
    /// # use dunlin_client::{Client, Error, Settled};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let added = client.increment("visits", 1).await;
    /// if let Err(Error::Indefinite(doubt)) = added
    ///     && let Settled::NotApplied(_) = client.settle(doubt).await
    /// {
    ///     client.increment("visits", 1).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn settle(&self, doubt: InDoubt) -> Settled {
        if doubt.status == Status::OutcomeUnknown {
            return Settled::Unknowable(doubt);
        }
        let unknown = |status, message: String| {
            Settled::Unknowable(InDoubt {
                status,
                message,
                ..doubt.clone()
            })
        };
        if doubt.op_id.is_zero() {
            let message =
                "a node generated the id of the write, and its answer was lost".to_owned();
            return unknown(Status::OutcomeUnknown, message);
        }
        let deadline = end_of(self.core.options().settle_timeout);
        let mut backoff = Backoff::default();
        loop {
            let pause = backoff.next_delay();
            let query = self
                .outcome(&doubt.key, doubt.op_id)
                .timeout(deadline.saturating_duration_since(Instant::now()));
            let error = match Box::pin(query.in_keyspace(doubt.keyspace)).await {
                Ok(Some(written)) => return Settled::Applied(written),
                Ok(None) => {
                    // The message of the doubt says that the write may have been applied.
                    return Settled::NotApplied(Error::refused(Status::NotApplied, ""));
                }
                Err(error) => error,
            };
            match error.status() {
                Status::OutcomeUnknown => return unknown(Status::OutcomeUnknown, String::new()),
                Status::OpExpired => {
                    let message = "the write was sent too long ago to ask about it".to_owned();
                    return unknown(Status::OutcomeUnknown, message);
                }
                Status::InvalidLevel => {
                    let message =
                        "a keyspace with `--serial off` cannot report the outcome of a write"
                            .to_owned();
                    return unknown(Status::OutcomeUnknown, message);
                }
                Status::UnknownKeyspace => {
                    let message = "the keyspace was dropped after the write was sent".to_owned();
                    return unknown(Status::OutcomeUnknown, message);
                }
                _ if Instant::now() + pause >= deadline => {
                    // The sentences of most errors say that nothing was changed. That is true only
                    // of the query.
                    let message = format!("the query of its outcome ended with {}", error.status());
                    return unknown(Status::Timeout, message);
                }
                _ => {}
            }
            sleep(pause).await;
        }
    }
}
