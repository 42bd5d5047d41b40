//! `LockRequest`: which lock to take, and how long to wait for it.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::Stamp;
use dunlin_protocol::{Consistency, Level, Status, Times};

use super::acquiring::Acquisition;
use super::claim::{PREFIX, Terms, key_of};
use super::held::Lock;
use crate::client::Client;
use crate::error::Error;
use crate::request::Check;
use crate::request::ResponseFuture;
use crate::time::ticks::end_of;
use crate::value::IntoBytes;

const DEFAULT_LEASE: Duration = Duration::from_secs(15);
const SHORTEST_LEASE: Duration = Duration::from_millis(100);
const LONGEST_LEASE: Duration = Duration::from_secs(24 * 3_600);
/// Every renewal writes the value again.
const MAX_VALUE_LEN: usize = 64 << 10;

impl Client {
    /// Takes the lock of this name. Await the returned [`LockRequest`] to wait for it.
    ///
    /// The lock is the key `lock:NAME` in the client's keyspace, which must allow serial
    /// operations.
    pub fn lock(&self, name: impl IntoBytes) -> LockRequest {
        LockRequest::new(self, key_named(name))
    }

    /// Creates an item of a [transaction](Self::transact) that fails unless the lock of this name
    /// is still held under this [fencing token](Lock::token). It needs cluster version 5.
    pub fn check_lock(&self, name: impl IntoBytes, token: Stamp) -> Check {
        match name.into_bytes() {
            Ok(name) => self.check(key_of(&name)).if_token(token),
            // The empty key is refused.
            Err(_) => self.check(""),
        }
    }

    /// Returns whether a key holds a lock. Keys that cannot be one cost no request.
    ///
    /// Without a quorum it reads at `level`, that of the intended write. Such a write cannot
    /// replace a lock then, and an application's own key must stay writable.
    #[doc(hidden)]
    pub async fn is_lock(&self, key: &[u8], level: Option<Consistency>) -> Result<bool, Error> {
        if !Self::may_be_lock(key) {
            return Ok(false);
        }
        let topology = self.topology();
        let keyspace = topology.keyspace_named(self.keyspace());
        if keyspace.is_some_and(|it| topology.is_serial_off(it.id)) {
            return Ok(false);
        }
        let level = level.or(keyspace.map(|it| self.default_levels(it.id).write_in(it)));
        let error = match self
            .get_stream(key.to_vec())
            .consistency(Level::Quorum)
            .await
        {
            Err(error) if error.status() == Status::Unavailable => error,
            found => return Ok(found?.is_some_and(|it| it.attributes.is_lock())),
        };
        match self.get_stream(key.to_vec()).consistency(level).await {
            Ok(found) => Ok(found.is_some_and(|it| it.attributes.is_lock())),
            Err(_) => Err(error),
        }
    }

    /// Whether [`is_lock`](Self::is_lock) has to read this key.
    #[doc(hidden)]
    pub fn may_be_lock(key: &[u8]) -> bool {
        key.starts_with(PREFIX)
    }
}

/// Returns the key of a lock, or the mistake in its name.
pub(super) fn key_named(name: impl IntoBytes) -> Result<Bytes, Error> {
    match name.into_bytes()? {
        name if name.is_empty() => Err(invalid("the name of a lock is empty")),
        name => Ok(key_of(&name)),
    }
}

fn invalid(message: &str) -> Error {
    Error::refused(Status::InvalidArgument, message)
}

/// A request for a lock. Await it to wait for as long as it takes, also while the cluster is down.
///
/// ```no_run
/// # use std::time::Duration;
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// let lock = client.lock("report").ttl(Duration::from_secs(30)).await?;
/// lock.release().await?;
///
/// match client.lock("report").within(Duration::from_secs(5)).await? {
///     Some(lock) => println!("it is mine, with the token {}", lock.token()),
///     None => println!("somebody else has it"),
/// }
/// # Ok(())
/// # }
/// ```
///
/// Waiters have no order. Each tries when the lock is released, or when it has seen no renewal for
/// a whole lease. The future may be dropped at any time: a lock that it took meanwhile is released.
///
/// # Errors
/// Fails if the keyspace is unknown, full or without serial operations, or if the right to write
/// it is missing. Fails if the keyspace is renamed meanwhile. After any error the caller does not
/// hold the lock.
#[derive(Clone, Debug)]
#[must_use = "a lock is taken when its request is awaited"]
pub struct LockRequest {
    client: Client,
    key: Result<Bytes, Error>,
    value: Result<Bytes, Error>,
    lease: Duration,
    margin: Duration,
}

impl LockRequest {
    pub(super) fn new(client: &Client, key: Result<Bytes, Error>) -> Self {
        Self {
            client: client.clone(),
            key,
            value: Ok(Bytes::new()),
            lease: DEFAULT_LEASE,
            // Two confirmed clocks differ by one skew at most. Expiry goes by operation ids, which
            // stay within another one of their node's clock (docs/protocol.md 2.1, 2.3 and 2.7).
            margin: 2 * Times::default().max_clock_skew,
        }
    }

    /// Sets the length of the lease, from 100 ms to a day. The default is 15 s.
    ///
    /// The lease is renewed after a third of it. Waiters get the lock this long after its holder
    /// has crashed, and the holder loses it if no renewal succeeds for this long.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.lease = ttl;
        self
    }

    /// Sets the value of the lock's key, of at most 64 KiB. It tells others who holds the lock.
    pub fn value(mut self, value: impl IntoBytes) -> Self {
        self.value = value.into_bytes().map_err(Error::from);
        self
    }

    /// Sets how long after the lease the lock's key expires. The default of 20 s covers the worst
    /// clocks that a cluster accepts.
    ///
    /// If the holder crashes, a client that does not wait for a whole lease finds the lock taken
    /// for this much longer. If the nodes' clocks differ by more, two may hold the lock at once.
    pub fn clock_margin(mut self, margin: Duration) -> Self {
        self.margin = margin.min(LONGEST_LEASE);
        self
    }

    /// Takes the lock if it is free. Returns `None` if somebody else holds it.
    ///
    /// # Errors
    /// Fails like [`within`](Self::within).
    pub async fn try_acquire(self) -> Result<Option<Lock>, Error> {
        self.within(Duration::ZERO).await
    }

    /// Waits for the lock for at most this long. Returns `None` if somebody else still holds it. A
    /// request that is in flight at that time gets its usual time limit.
    ///
    /// # Errors
    /// Fails as described [above](Self), and with the error of the last attempt if the cluster
    /// could not decide that one.
    pub async fn within(self, limit: Duration) -> Result<Option<Lock>, Error> {
        Acquisition::new(self.terms()?).run(end_of(limit)).await
    }

    pub(super) fn terms(self) -> Result<Terms, Error> {
        let (key, value) = (self.key?, self.value?);
        if !(SHORTEST_LEASE..=LONGEST_LEASE).contains(&self.lease) {
            return Err(invalid("the lease of a lock lasts from 100 ms to a day"));
        }
        if value.len() > MAX_VALUE_LEN {
            return Err(invalid("the value of a lock has at most 64 KiB"));
        }
        Ok(Terms {
            holder: self.client.core.new_upload_id().to_string(),
            client: self.client.pinned(),
            key,
            value,
            lease: self.lease,
            margin: self.margin,
        })
    }
}

impl IntoFuture for LockRequest {
    type Output = Result<Lock, Error>;
    type IntoFuture = ResponseFuture<Lock>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            loop {
                if let Some(lock) = self.clone().within(Duration::MAX).await? {
                    return Ok(lock);
                }
            }
        })
    }
}
