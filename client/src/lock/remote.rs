//! [`RemoteLock`]: a lock for a holder that keeps its own timer, such as an HTTP client.
//!
//! Each step is stateless, and may be repeated at any node and at any later time. So no step
//! releases a lock unasked, or changes the token of a claim: its holder may be relying on it.

use std::pin::pin;
use std::time::Duration;

use dunlin_protocol::{Level, Stamp, Status};
use tokio::time::Instant;

use super::acquiring::Acquisition;
use super::claim::{Claim, Terms};
use super::request::LockRequest;
use crate::error::Error;
use crate::time::ticks::end_of;

/// The steps of a lock, each as one call.
#[derive(Clone, Debug)]
pub struct RemoteLock {
    terms: Terms,
    /// The timeout of a step, without its wait for another holder.
    timeout: Duration,
}

impl RemoteLock {
    /// Checks the request. Only [`acquire`](Self::acquire) uses its lease and value.
    ///
    /// # Errors
    /// Fails if the name, lease or value is invalid.
    pub fn new(request: LockRequest, timeout: Duration) -> Result<Self, Error> {
        Ok(Self {
            terms: request.terms()?,
            timeout,
        })
    }

    /// Takes or renews the lock for `holder`, which is unique to one acquisition. Returns the
    /// token, or `None` if somebody else still holds the lock after `wait`.
    ///
    /// # Errors
    /// Fails with the error of an attempt, or with `interrupted`, which only ever ends a wait.
    pub async fn acquire(
        &self,
        holder: &str,
        wait: Duration,
        interrupted: impl Future<Output = Error>,
    ) -> Result<Option<Stamp>, Error> {
        let terms = Terms {
            holder: holder.to_owned(),
            ..self.terms.clone()
        };
        let (end, deadline) = (end_of(wait), end_of(wait.saturating_add(self.timeout)));
        let (mut waiter, mut interrupted) = (Acquisition::new(terms.clone()), pin!(interrupted));
        let (mut own, mut unrenewable) = (None::<Claim>, None);
        loop {
            let write = match &own {
                Some(claim) => {
                    // An earlier request may have been granted a longer lease.
                    let lease = terms.lease.max(claim.lease.unwrap_or_default());
                    Terms {
                        lease,
                        ..terms.clone()
                    }
                    .renew(claim.version, claim.token)
                }
                None => terms.take(waiter.condition()),
            };
            let mut claim = match write.timeout(left(deadline)?.min(self.timeout)).await {
                Ok(written) => return Ok(Some(own.map_or(written.version, |it| it.token))),
                Err(Error::Precondition { current, found }) => Claim::met(current, found.as_ref()),
                Err(error) => return Err(error),
            };
            // A claim that outlives a failed renewal is in the keyspace that had this name before.
            // Its holder may be using it, so wait until its lease expires.
            unrenewable = own.map(|it| it.version).or(unrenewable);
            if let Some(claim) = claim.as_mut().filter(|it| Some(it.version) == unrenewable) {
                claim.holder = None;
            }
            own = claim.clone().filter(|it| terms.has_made(it));
            waiter.see(claim);
            if waiter.is_free() {
                continue;
            }
            if Instant::now() >= end {
                return Ok(None);
            }
            tokio::select! {
                biased;
                error = &mut interrupted => return Err(error),
                () = waiter.wait(end) => {}
            }
            // The waiter would replace a claim that a duplicate of this call has just made.
            own = waiter.sighted().filter(|it| terms.has_made(it)).cloned();
        }
    }

    /// Renews the lease of the claim with this token. Returns `false` if the lock is lost.
    ///
    /// # Errors
    /// Fails if the cluster does not decide in time.
    pub async fn renew(&self, token: Stamp) -> Result<bool, Error> {
        self.change(&|it| it.token == token, true).await
    }

    /// Deletes the claim with this token, if there is one.
    ///
    /// # Errors
    /// Fails if the cluster does not decide in time.
    pub async fn release(&self, token: Stamp) -> Result<(), Error> {
        self.change(&|it| it.token == token, false).await.map(drop)
    }

    /// Deletes the claim of a holder that has given up without learning its token.
    ///
    /// # Errors
    /// Fails if the cluster does not decide in time.
    pub async fn withdraw(&self, holder: &str) -> Result<(), Error> {
        self.change(&|it| it.holder.as_deref() == Some(holder), false)
            .await
            .map(drop)
    }

    /// Renews or deletes the claim. Returns `false` if it is not the caller's.
    async fn change(
        &self,
        is_own: &(dyn Fn(&Claim) -> bool + Sync),
        renews: bool,
    ) -> Result<bool, Error> {
        let (Terms { client, key, .. }, deadline) = (&self.terms, end_of(self.timeout));
        let read = client
            .get(key.clone())
            .consistency(Level::Serial)
            .timeout(self.timeout);
        let mut current = read.await?;
        while let Some(found) = current
            && let claim = Claim::from(&found)
            && is_own(&claim)
            && let (Some(lease), Some(holder)) = (claim.lease, claim.holder)
        {
            let write = if renews {
                Terms {
                    value: found.value,
                    lease,
                    holder,
                    ..self.terms.clone()
                }
                .renew(claim.version, claim.token)
            } else {
                client
                    .delete(key.clone())
                    .if_version(claim.version)
                    .return_current()
            };
            match write.timeout(left(deadline)?).await {
                Err(Error::Precondition { found, .. }) => current = found,
                written => return written.map(|_| true),
            }
        }
        Ok(false)
    }
}

fn left(deadline: Instant) -> Result<Duration, Error> {
    let left = deadline
        .checked_duration_since(Instant::now())
        .filter(|it| !it.is_zero());
    left.ok_or_else(|| Error::refused(Status::ReadTimeout, "the lock was not changed in time"))
}
