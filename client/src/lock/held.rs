//! `Lock`: a lock that was taken, and the renewal of its lease.

use std::fmt;
use std::future::{Future, IntoFuture, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use dunlin_protocol::{Stamp, Status};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::claim::{Claim, Terms};
use crate::error::Error;
use crate::request::Check;
use crate::task::Task;
use crate::task::boxed;
use crate::time::ticks::end_of;

/// The holder gives up this part of each lease, because a waiter's monotonic clock may run faster
/// than its own. NTP changes the rate of a clock by at most a part in 2,000.
const DRIFT_DIVISOR: u32 = 50;

/// A lock that this application has taken. A task renews its lease until it is released or lost.
///
/// ```no_run
/// # async fn write_report(_: dunlin_client::Stamp) {}
/// # async fn example(client: dunlin_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let lock = client.lock("report").await?;
/// lock.while_held(write_report(lock.token())).await?;
/// lock.release().await?;
/// # Ok(())
/// # }
/// ```
///
/// Nobody else gets the lock before [`is_lost`](Self::is_lost) says `true`, unless somebody deletes
/// or overwrites its key. But an application can be paused right after it has asked, and a request
/// can arrive late. So what the lock protects should check the [`token`](Self::token).
///
/// Dropping the lock releases it in the background. A program that ends at once should await
/// [`release`](Self::release), or others wait for the end of the lease.
#[must_use = "a lock is released when it is dropped"]
pub struct Lock {
    shared: Arc<Shared>,
    renewal: Option<Task<()>>,
    is_released: bool,
    runtime: Handle,
}

/// Why a lock is lost.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockLost {
    /// The lease expired before it could be renewed.
    #[error("the lock is lost: its lease was not renewed in time{}", cause_text(cause.as_ref()))]
    #[non_exhaustive]
    Expired {
        /// The error of the latest renewal. `None` if none has ended, as after a long pause.
        cause: Option<Error>,
    },
    /// Somebody has deleted or overwritten the lock's key, or dropped or renamed its keyspace.
    #[error(
        "the lock is lost: somebody has deleted or overwritten its key, or its keyspace was dropped or renamed"
    )]
    Removed,
}

fn cause_text(cause: Option<&Error>) -> String {
    cause.map_or_else(String::new, |cause| format!(" ({})", cause.status()))
}

/// What a lock shares with its renewal.
struct Shared {
    terms: Arc<Terms>,
    token: Stamp,
    lease: Mutex<Lease>,
    /// Notified when the key turns out to be removed.
    removed: Notify,
}

struct Lease {
    /// The latest version of the key that is known to be this lock's.
    version: Stamp,
    /// When the latest write was sent that is known to have succeeded.
    began: Instant,
    /// The error of the latest renewal, if that has failed.
    failure: Option<Error>,
    loss: Option<LockLost>,
}

impl Lock {
    /// Returns the lock that a write has taken, which was sent at `sent`.
    pub(super) fn granted(terms: Arc<Terms>, version: Stamp, sent: Instant) -> Self {
        let shared = Arc::new(Shared {
            terms,
            token: version,
            lease: Mutex::new(Lease {
                version,
                began: sent,
                failure: None,
                loss: None,
            }),
            removed: Notify::new(),
        });
        Self {
            renewal: Some(Task::spawn(shared.clone().renew())),
            shared,
            is_released: false,
            runtime: Handle::current(),
        }
    }

    /// Whether at least half of the lease is left.
    pub(super) fn is_fresh(&self) -> bool {
        let lease = self.shared.lease();
        lease.loss.is_none() && lease.began.elapsed() <= self.ttl() / 2
    }

    /// Returns the fencing token. It is higher than that of every earlier holder, and stays the
    /// same while the lock is held. Its text sorts as the token does.
    ///
    /// Store it with the protected data, and refuse writes that carry a lower one.
    pub fn token(&self) -> Stamp {
        self.shared.token
    }

    /// Returns an item that lets a [transaction](crate::Client::transact) commit only if no
    /// successor has taken this lock. It needs cluster version 5.
    pub fn check(&self) -> Check {
        let Terms { client, key, .. } = &*self.shared.terms;
        client.check(key.clone()).if_token(self.token())
    }

    /// Returns the length of the lease.
    pub fn ttl(&self) -> Duration {
        self.shared.terms.lease
    }

    /// Returns when the lock is lost unless it is renewed. Each renewal moves this forward. Work
    /// that takes time to stop should begin to stop that much earlier.
    pub fn valid_until(&self) -> Instant {
        self.shared.end(&self.shared.lease())
    }

    /// Returns whether somebody else may hold the lock now. A lost lock stays lost. This sends no
    /// request.
    pub fn is_lost(&self) -> bool {
        self.shared.lease().loss.is_some()
    }

    /// Returns the error of the latest renewal that has ended, if that has failed.
    pub fn renewal_error(&self) -> Option<Error> {
        self.shared.lease().failure.clone()
    }

    /// Waits until the lock is lost. This is cancel-safe.
    pub async fn lost(&self) -> LockLost {
        loop {
            // It gets every notification from here on, also before it is polled.
            let removed = self.shared.removed.notified();
            if let Some(loss) = self.shared.lease().loss.clone() {
                return loss;
            }
            // Whichever comes first, the lease says what has happened.
            let _ = timeout_at(self.valid_until(), removed).await;
        }
    }

    /// Runs `work` for as long as the lock is held. It is never polled after the lock is lost.
    ///
    /// # Errors
    /// Fails if the lock is lost before `work` ends, which is dropped then.
    pub async fn while_held<T>(&self, work: impl IntoFuture<Output = T>) -> Result<T, LockLost> {
        let (mut lost, mut work) = (pin!(self.lost()), pin!(work.into_future()));
        poll_fn(|context| {
            // After a pause of the process, `work` may be woken before the timer has fired.
            if let Some(loss) = self.shared.lease().loss.clone() {
                return Poll::Ready(Err(loss));
            }
            match lost.as_mut().poll(context) {
                Poll::Ready(loss) => Poll::Ready(Err(loss)),
                Poll::Pending => work.as_mut().poll(context).map(Ok),
            }
        })
        .await
    }

    /// Gives the lock up. It is no error if the lock is lost, and the lock of a later holder is
    /// never touched.
    ///
    /// # Errors
    /// Fails if the cluster does not confirm it within the client's time limit. The lock is no
    /// longer renewed, so others get it at the end of the lease.
    pub async fn release(mut self) -> Result<(), Error> {
        self.renewal = None;
        let released = self.shared.release().await;
        self.is_released = true;
        released
    }

    /// Gives up the lead in an [`Election`](crate::Election). The same as
    /// [`release`](Self::release).
    ///
    /// # Errors
    /// Fails likewise.
    pub async fn resign(self) -> Result<(), Error> {
        self.release().await
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if self.is_released {
            return;
        }
        self.renewal = None;
        let shared = self.shared.clone();
        self.runtime.spawn(boxed(async move {
            if let Err(error) = shared.release().await {
                tracing::debug!(%error, "cannot release a lock that was dropped");
            }
        }));
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("key", &self.shared.terms.key)
            .field("token", &self.token())
            .field("is_lost", &self.is_lost())
            .finish_non_exhaustive()
    }
}

impl Shared {
    /// Returns the lease. Whoever looks first after its end notes the loss, so that no renewal
    /// revives it.
    fn lease(&self) -> MutexGuard<'_, Lease> {
        let mut lease = self.lease.lock().unwrap_or_else(PoisonError::into_inner);
        if lease.loss.is_none() && Instant::now() >= self.end(&lease) {
            let cause = lease.failure.clone();
            lease.loss = Some(LockLost::Expired { cause });
        }
        lease
    }

    fn end(&self, lease: &Lease) -> Instant {
        lease.began + self.terms.lease - self.terms.lease / DRIFT_DIVISOR
    }

    /// Whether a claim is this lock's. The holder's id does not tell: an earlier attempt of the
    /// same acquisition may be applied late, after other holders.
    fn is_own(&self, claim: &Claim) -> bool {
        claim.token == self.token
    }

    /// Renews the lease until the lock is lost.
    async fn renew(self: Arc<Self>) {
        let mut backoff = self.terms.client.core.backoff();
        let mut due = self.lease().began + self.terms.lease / 3;
        loop {
            sleep_until(due).await;
            let (version, end) = match &*self.lease() {
                lease if lease.loss.is_some() => return,
                lease => (lease.version, self.end(lease)),
            };
            let sent = Instant::now();
            let timeout = end.saturating_duration_since(sent);
            let write = self.terms.renew(version, self.token);
            let renewed = write.timeout(timeout.min(self.terms.client.core.timeout()));
            let renewed = renewed.await;
            let mut lease = self.lease();
            match renewed {
                Ok(written) => {
                    lease.version = written.version;
                    if lease.loss.is_none() {
                        (lease.began, lease.failure) = (sent, None);
                    }
                    backoff.reset();
                    due = sent + self.terms.lease / 3;
                }
                Err(Error::Precondition { current, found }) => {
                    match Claim::met(current, found.as_ref()).filter(|it| self.is_own(it)) {
                        // A renewal in doubt was applied. The next one follows at once.
                        Some(claim) => lease.version = claim.version,
                        None => return self.note_removal(&mut lease),
                    }
                }
                Err(error) if error.status() == Status::UnknownKeyspace => {
                    return self.note_removal(&mut lease);
                }
                Err(error) => {
                    lease.failure = Some(error);
                    due = Instant::now() + backoff.next_delay().min(self.terms.lease / 20);
                }
            }
        }
    }

    fn note_removal(&self, lease: &mut Lease) {
        lease.loss.get_or_insert(LockLost::Removed);
        self.removed.notify_waiters();
    }

    /// Deletes the key if it is still this lock's. That may be repeated without harm.
    async fn release(&self) -> Result<(), Error> {
        let client = &self.terms.client;
        let (end, mut backoff) = (end_of(client.core.timeout()), client.core.backoff());
        loop {
            let version = self.lease().version;
            let error = match self.terms.remove(version, |it| self.is_own(it)).await {
                Err(error) if error.status() != Status::UnknownKeyspace => error,
                _ => return Ok(()),
            };
            let pause = backoff.next_delay();
            if error.status().is_permanent() || Instant::now() + pause >= end {
                return Err(error);
            }
            sleep(pause).await;
        }
    }
}
