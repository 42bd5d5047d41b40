//! `Update`: reads a value, changes it, and stores it if nobody was faster.

use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Level, Status};
use tokio::time::{Instant, sleep};

use super::{Settled, Write, Written};
use crate::client::Client;
use crate::error::Error;
use crate::time::backoff::Backoff;
use crate::time::ticks::end_of;
use crate::value::found::Found;
use crate::value::{FromBytes, IntoBytes, ValueError};

/// Backoff after a conflict that returned no value. Rivals spread out with full jitter.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// Computes a new value from the present one. Await it to make the change.
///
/// The client reads the key, calls the function with the value, and stores what it returns, but
/// only if the key has not changed meanwhile. Otherwise it begins again with the new value. The
/// function may thus run several times. Its last result takes effect exactly once.
///
/// The function gets and returns `None` for a key without a value. If it returns an equal value,
/// nothing is written.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// // Sell a pen, if there is one.
/// let pens = client.update("pens", |pens: Option<i64>| match pens {
///     Some(pens) if pens > 0 => Some(pens - 1),
///     none_left => none_left,
/// }).await?;
/// println!("{}", if pens.written.is_some() { "sold" } else { "sold out" });
/// # Ok(())
/// # }
/// ```
///
/// Attributes stay. The new value expires like any other of its keyspace, unless
/// [`ttl`](Self::ttl) or [`keep_ttl`](Self::keep_ttl) says something else.
///
/// # Errors
/// [`Error::Value`] if the value is not a `T`, [`Error::Indefinite`] if nobody can tell whether the
/// change was made, and otherwise as [`Get`](crate::Get) and [`Write`](crate::Write). If other
/// clients were faster each time until the time limit, the status is `PRECONDITION_FAILED`.
#[must_use = "an update is made when it is awaited"]
pub struct Update<'a, T> {
    client: Client,
    key: Result<Bytes, ValueError>,
    apply: Box<dyn FnMut(Option<T>) -> Option<T> + Send + 'a>,
    ttl: Option<Duration>,
    keeps_ttl: bool,
    timeout: Duration,
}

/// The result of an [`Update`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Updated<T> {
    /// The value that the key has now. `None` if it has none.
    pub value: Option<T>,
    /// The write that made the change. `None` if the function left the value as it was.
    pub written: Option<Written>,
}

impl<'a, T> Update<'a, T> {
    pub(crate) fn new(
        client: &Client,
        key: impl IntoBytes,
        apply: impl FnMut(Option<T>) -> Option<T> + Send + 'a,
    ) -> Self {
        Self {
            client: client.clone(),
            key: key.into_bytes(),
            apply: Box::new(apply),
            ttl: None,
            keeps_ttl: false,
            timeout: client.core.timeout(),
        }
    }

    /// Lets the new value expire after this time. Zero means never.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Keeps the expiry time of an existing value, or its lack of one. [`ttl`](Self::ttl) then
    /// applies only if the update creates the value.
    pub fn keep_ttl(mut self) -> Self {
        self.keeps_ttl = true;
        self
    }

    /// Sets the time limit of all attempts together. If the answer to a write is missing at that
    /// time, the update takes up to [`Options::settle_timeout`](crate::Options::settle_timeout)
    /// longer.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl<'a, T: FromBytes + IntoBytes + PartialEq + Send + 'a> Update<'a, T> {
    async fn run(mut self) -> Result<Updated<T>, Error> {
        let deadline = end_of(self.timeout);
        let left = || deadline.saturating_duration_since(Instant::now());
        let key = self.key?;
        let read = || {
            self.client
                .get(&key)
                .consistency(Level::Serial)
                .timeout(left())
        };
        let mut jitter = self.client.core.jitter();
        let mut backoff = BACKOFF;
        let mut found = read().await?;
        loop {
            let old = || {
                let old = found.as_ref().map(|found| T::from_bytes(&found.value));
                old.transpose()
            };
            let new = (self.apply)(old()?);
            // The bytes may differ though the values are equal, such as the JSON of two hash maps.
            if new == old()? {
                return Ok(Updated {
                    value: new,
                    written: None,
                });
            }
            let new = new.map(T::into_bytes).transpose()?;
            let value = new.as_ref().map(T::from_bytes).transpose()?;
            let write = match new {
                Some(new) => {
                    let put = self.client.put(&key, new);
                    match found.as_ref().filter(|_| self.keeps_ttl) {
                        Some(found) => put.expires_at(found.expires_at),
                        None => self.ttl.into_iter().fold(put, Write::ttl),
                    }
                }
                None => self.client.delete(&key),
            };
            let write = match found {
                Some(Found {
                    version,
                    attributes,
                    ..
                }) => write.attributes(attributes).if_version(version),
                None => write.if_absent(),
            };
            let pause = backoff.next_delay();
            let mut has_turn = false;
            found = match write.return_current().timeout(left()).settle().await {
                Settled::Applied(written) => {
                    return Ok(Updated {
                        value,
                        written: Some(written),
                    });
                }
                Settled::Unknowable(doubt) => return Err(doubt.into()),
                Settled::NotApplied(reason) if left() <= pause => {
                    return Err(match reason {
                        Error::Precondition { .. } => Error::refused(
                            Status::PreconditionFailed,
                            "every attempt lost to a concurrent write. This update changed nothing",
                        ),
                        reason => reason,
                    });
                }
                // The error could not bring a large value. Reading it may say why.
                Settled::NotApplied(Error::Precondition {
                    current,
                    found: None,
                }) if !current.is_zero() => read().await?,
                Settled::NotApplied(Error::Precondition { found, .. }) => {
                    has_turn = found.is_some() && self.client.core.has_turns();
                    found
                }
                Settled::NotApplied(reason) if reason.status() == Status::NotApplied => {
                    read().await?
                }
                Settled::NotApplied(reason) => return Err(reason),
            };
            // The cluster paces rivals by when it answers them (docs/protocol.md 1.12). A client
            // that paused would miss its turn.
            if !has_turn {
                sleep(pause.mul_f64(jitter.next())).await;
            }
        }
    }
}

impl<'a, T: FromBytes + IntoBytes + PartialEq + Send + 'a> IntoFuture for Update<'a, T> {
    type Output = Result<Updated<T>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
