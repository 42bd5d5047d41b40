//! `Acquisition`: the attempts to take a lock, and the waiting between them.

use std::sync::Arc;

use dunlin_protocol::{Condition, Level, Status};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

use super::claim::{Claim, Terms};
use super::follower::Follower;
use super::held::Lock;
use crate::error::{Error, InDoubt};
use crate::task::boxed;

/// An acquisition fails after this many grants in a row that came too late to be used.
const MAX_LATE_GRANTS: u32 = 5;

/// Takes a lock.
pub(super) struct Acquisition {
    terms: Arc<Terms>,
    follower: Follower,
    /// The latest claim that was seen, and when it was first seen.
    sighted: Option<(Claim, Instant)>,
    /// The latest attempt whose outcome is unknown.
    doubt: Option<InDoubt>,
    runtime: Handle,
}

impl Acquisition {
    pub(super) fn new(terms: Terms) -> Self {
        Self {
            follower: Follower::new(&terms.client, terms.key.clone()),
            terms: Arc::new(terms),
            sighted: None,
            doubt: None,
            runtime: Handle::current(),
        }
    }

    /// Returns the lock, or `None` if somebody else holds it at `end`.
    pub(super) async fn run(mut self, end: Instant) -> Result<Option<Lock>, Error> {
        let (mut backoff, mut late_grants) = (self.terms.client.core.backoff(), 0);
        loop {
            let error = match self.attempt().await {
                Ok(lock) if lock.is_fresh() => {
                    self.doubt = None;
                    return Ok(Some(lock));
                }
                Ok(late) => {
                    // Its lease may expire before the first renewal. The next attempt finds the key
                    // free, or replaces this claim.
                    drop(late);
                    late_grants += 1;
                    let message = "taking the lock took more than half of its lease, and it is \
                                   released again: choose a longer lease";
                    let error = Error::refused(Status::ReadTimeout, message);
                    if late_grants == MAX_LATE_GRANTS {
                        return Err(error);
                    }
                    error
                }
                Err(Error::Precondition { current, found }) => {
                    backoff.reset();
                    self.see(Claim::met(current, found.as_ref()));
                    if self.is_free() {
                        continue;
                    }
                    if Instant::now() >= end {
                        return Ok(None);
                    }
                    late_grants = 0;
                    self.wait(end).await;
                    continue;
                }
                Err(error) if error.status().is_permanent() => return Err(error),
                Err(error) => error,
            };
            if let Error::Indefinite(doubt) = &error {
                self.doubt = Some(doubt.clone());
            }
            if Instant::now() >= end {
                return Err(error);
            }
            sleep_until(end.min(Instant::now() + backoff.next_delay())).await;
        }
    }

    /// Sends one write. It runs as a task, so that a lock which nobody awaits any more is dropped,
    /// and with that released.
    async fn attempt(&mut self) -> Result<Lock, Error> {
        let (condition, terms) = (self.condition(), self.terms.clone());
        let taking = self.runtime.spawn(boxed(async move {
            let sent = Instant::now();
            let written = terms.take(condition).await?;
            Ok(Lock::granted(terms, written.version, sent))
        }));
        taking
            .await
            .unwrap_or_else(|ended| match ended.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => Err(Error::refused(Status::Local, "the runtime has shut down")),
            })
    }

    /// Returns the condition under which the lock may be taken now.
    pub(super) fn condition(&self) -> Condition {
        match &self.sighted {
            Some((claim, _)) if self.is_free() => Condition::Version(claim.version),
            _ => Condition::Absent,
        }
    }

    /// Notes what the key holds. A lease counts from the first sight of its version.
    pub(super) fn see(&mut self, claim: Option<Claim>) {
        let known = self.sighted.as_ref().map(|(claim, _)| claim.version);
        if claim.as_ref().map(|claim| claim.version) != known {
            self.sighted = claim.map(|claim| (claim, Instant::now()));
        }
    }

    pub(super) fn sighted(&self) -> Option<&Claim> {
        self.sighted.as_ref().map(|it| &it.0)
    }

    /// Returns from when on the sighted claim may be replaced. `None` means never.
    fn free_at(&self) -> Option<Instant> {
        match &self.sighted {
            None => Some(Instant::now()),
            // An attempt of this acquisition made it, and nobody relies on that one.
            Some((claim, since)) if self.terms.has_made(claim) => Some(*since),
            Some((claim, since)) => Some(*since + claim.lease?),
        }
    }

    pub(super) fn is_free(&self) -> bool {
        self.free_at().is_some_and(|at| at <= Instant::now())
    }

    /// Waits until the lock may be free, or until `end`. Renewals prolong the wait, and cost no
    /// request.
    pub(super) async fn wait(&mut self, end: Instant) {
        while let Some((claim, _)) = &self.sighted {
            let expiry = self.follower.instant_of(claim.expires_at);
            let until = self.free_at().unwrap_or(end).min(expiry).min(end);
            match self.follower.next(claim.version, until).await {
                Some(later) => self.see(Some(later)),
                None => return,
            }
        }
    }
}

/// Removes the claim that an attempt in doubt may have left. Otherwise it lasts for its lease.
impl Drop for Acquisition {
    fn drop(&mut self) {
        let Some(doubt) = self.doubt.take() else {
            return;
        };
        let terms = self.terms.clone();
        self.runtime.spawn(boxed(async move {
            // After this, the attempt cannot be applied any more.
            let _ = terms.client.settle(doubt).await;
            if let Err(error) = withdraw(&terms).await {
                tracing::debug!(%error, "cannot withdraw an attempt to take a lock");
            }
        }));
    }
}

async fn withdraw(terms: &Terms) -> Result<(), Error> {
    let read = terms
        .client
        .get(terms.key.clone())
        .consistency(Level::Serial);
    let is_own = |claim: &Claim| terms.has_made(claim);
    match read.await?.as_ref().map(Claim::from).filter(is_own) {
        Some(claim) => terms.remove(claim.version, is_own).await,
        None => Ok(()),
    }
}
