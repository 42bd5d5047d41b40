//! `GetMany` and `WriteMany`: many requests at once, with their results in order.

mod batch;
mod in_order;
mod window;

pub use batch::{Batched, Started};
pub use in_order::InOrder;

use std::future::{Future, IntoFuture, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::Consistency;
use dunlin_protocol::Level;
use dunlin_protocol::message::Batch;
use futures_core::Stream;

use self::window::{Ended, SINGLE_WEIGHT, Window};
use super::{GetStream, ResponseFuture, Write, Written};
use crate::client::Client;
use crate::core::AutoBatching;
use crate::error::Error;
use crate::task::boxed;
use crate::value::found::Found;
use crate::value::{IntoBytes, ValueError};

impl Client {
    /// Sends single gets, plain puts and deletes in batches if they begin at the same moment, like
    /// automatic pipelining in Redis clients. This holds for all clones of the client. By default,
    /// only gets are batched, and only while 32 or more are in flight and no other keyspace is
    /// in use.
    ///
    /// With that many in flight, a batch waits to collect a quarter of them, for 2 to 10 ms
    /// depending on latency. Each request keeps its guarantees and its own result.
    /// But it waits for the slowest key of its batch, so batching pauses for a second after a batch
    /// has taken 50 ms, or has needed second attempts for over a quarter of its keys.
    ///
    /// Requests go singly if they cross regions, or have a receipt, a trace, or a timeout below a
    /// second.
    pub fn enable_auto_batching(&self) {
        self.core.set_auto_batching(AutoBatching::All);
    }

    /// Turns [automatic batching](Self::enable_auto_batching) off for all clones, even for gets.
    pub fn disable_auto_batching(&self) {
        self.core.set_auto_batching(AutoBatching::None);
    }
}

/// Reads many keys. Await it to get all values, or take them one by one.
///
/// The values come in the order of the keys, `None` for a key without a value. The keys travel in
/// batches, up to 512 at a time. They are taken from the iterator as they are needed, so
/// [`next`](Self::next) can read any number of keys in little memory. A value above 256 KiB is
/// fetched when its turn comes.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// let users = client.get_many(["user:1", "user:2"]).await?;
/// println!("{} of 2 exist", users.iter().flatten().count());
///
/// let mut numbers = client.get_many((0..1_000_000).map(|i| format!("n:{i}")));
/// while let Some(found) = numbers.next().await {
///     if let Some(found) = found? {
///         println!("{}", found.number()?);
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Each read fails as a [`Get`](crate::Get) does. Awaiting all of them fails with the first error.
#[must_use = "requests are sent when they are awaited"]
pub struct GetMany<'a> {
    client: Client,
    keys: Box<dyn Iterator<Item = Result<Bytes, ValueError>> + Send + 'a>,
    window: Window<Option<Found>, GetStream>,
    /// The next value, which is being put together.
    next: Option<ResponseFuture<Option<Found>>>,
    level: Option<Consistency>,
    timeout: Duration,
}

/// Makes many writes. Await it to get all results, or take them one by one.
///
/// The results come in the order of the writes. **Each write succeeds or fails independently**:
/// this is no transaction. Plain puts and deletes travel in batches, up to 512 at a time, and other
/// writes singly, up to 64 at a time. If a batch is lost, all its writes are retried at once. So
/// writes of the same key may take effect in any order.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// let results = client.write_many([
///     client.put("user:1", "ada"),
///     client.put("name:ada", 1).if_absent(),
///     client.increment("users", 1),
/// ]).await;
/// for result in results {
///     println!("version {}", result?.version);
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "requests are sent when they are awaited"]
pub struct WriteMany<'a> {
    writes: Box<dyn Iterator<Item = Write> + Send + 'a>,
    window: Window<Written, Write>,
}

impl<'a> GetMany<'a> {
    pub(crate) fn new<K: IntoBytes>(
        client: &Client,
        keys: impl IntoIterator<Item = K, IntoIter: Send + 'a>,
    ) -> Self {
        let (timeout, client) = (client.core.timeout(), client.clone());
        let keys = keys.into_iter().map(|key| key.into_bytes());
        Self {
            client,
            keys: Box::new(keys.fuse()),
            window: Window::new(),
            next: None,
            level: None,
            timeout,
        }
    }

    /// Sets the consistency. The keyspace provides the default.
    pub fn consistency(mut self, consistency: impl Into<Option<Consistency>>) -> Self {
        self.level = consistency.into();
        self
    }

    /// Like [`consistency`](Self::consistency), without the region-aware levels.
    #[deprecated(note = "use `consistency`")]
    pub fn level(self, level: impl Into<Option<Level>>) -> Self {
        self.consistency(level.into().map(Consistency::from))
    }

    /// Sets the time limit of each read.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Returns the next value. Returns `None` after the last key.
    pub async fn next(&mut self) -> Option<Result<Option<Found>, Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl<'a> WriteMany<'a> {
    pub(crate) fn new(writes: impl IntoIterator<Item = Write, IntoIter: Send + 'a>) -> Self {
        // The writes under one name share a pin.
        let mut pinned: Vec<Client> = Vec::new();
        let writes = writes.into_iter().map(move |mut write| {
            let client = &mut write.draft.client;
            if client.pin.is_none() {
                let is_alike = |it: &&Client| {
                    Arc::ptr_eq(&it.core, &client.core) && it.keyspace() == client.keyspace()
                };
                match pinned.iter().find(is_alike) {
                    Some(alike) => client.pin = alike.pin.clone(),
                    None => {
                        *client = client.pinned();
                        pinned.push(client.clone());
                    }
                }
            }
            write
        });
        Self {
            writes: Box::new(writes.fuse()),
            window: Window::new(),
        }
    }

    /// Returns the next result. Returns `None` after the last write.
    pub async fn next(&mut self) -> Option<Result<Written, Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for GetMany<'_> {
    type Item = Result<Option<Found>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let (level, timeout) = (self.level, self.timeout);
        loop {
            if let Some(next) = &mut self.next {
                let found = ready!(next.as_mut().poll(context));
                self.next = None;
                return Poll::Ready(Some(found));
            }
            let Self {
                client,
                keys,
                window,
                ..
            } = &mut *self;
            let next_slice = &mut || {
                let weight = if client.has_batches() {
                    1
                } else {
                    SINGLE_WEIGHT
                };
                let keys = Vec::from_iter(keys.take(Batch::MAX_KEYS / weight));
                (
                    vec![weight; keys.len()],
                    boxed(read_slice(client.clone(), keys, level, timeout)),
                )
            };
            match ready!(window.poll_next(context, next_slice)) {
                Some(Ended::Singly(Ok(Some(download)))) => {
                    let found = async { download.into_found().await.map(Some) };
                    self.next = Some(Box::pin(found));
                }
                Some(Ended::Singly(ended)) => return Poll::Ready(Some(ended.map(|_| None))),
                Some(Ended::InBatch(found)) => return Poll::Ready(Some(found)),
                None => return Poll::Ready(None),
            }
        }
    }
}

impl Stream for WriteMany<'_> {
    type Item = Result<Written, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { writes, window } = &mut *self;
        let next_slice = &mut || {
            let mut slice = Vec::with_capacity(writes.size_hint().0.min(Batch::MAX_KEYS));
            let (mut weights, mut sum) = (Vec::with_capacity(slice.capacity()), 0);
            let mut has_batches = None;
            while sum < Batch::MAX_KEYS
                && let Some(write) = writes.next()
            {
                let has_batches = *has_batches.get_or_insert_with(|| write.client().has_batches());
                let weight = if has_batches && write.is_plain() {
                    1
                } else {
                    SINGLE_WEIGHT
                };
                sum += weight;
                weights.push(weight);
                slice.push(write);
            }
            (weights, boxed(Client::write_batch(slice)))
        };
        let ended = ready!(window.poll_next(context, next_slice));
        Poll::Ready(ended.map(|(Ended::InBatch(it) | Ended::Singly(it))| it))
    }
}

impl<'a> IntoFuture for GetMany<'a> {
    type Output = Result<Vec<Option<Found>>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut all = Vec::new();
            while let Some(found) = self.next().await {
                all.push(found?);
            }
            Ok(all)
        })
    }
}

impl<'a> IntoFuture for WriteMany<'a> {
    type Output = Vec<Result<Written, Error>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut all = Vec::new();
            while let Some(written) = self.next().await {
                all.push(written);
            }
            all
        })
    }
}

/// Reads keys of which some could not be converted to bytes.
async fn read_slice(
    client: Client,
    keys: Vec<Result<Bytes, ValueError>>,
    level: Option<Consistency>,
    timeout: Duration,
) -> Vec<Batched<Option<Found>, GetStream>> {
    let mut errors = Vec::new();
    // An empty key is never sent.
    let or_empty = |(at, key): (usize, Result<Bytes, _>)| {
        key.map_err(|error| errors.push((at, error)))
            .unwrap_or_default()
    };
    let keys = Vec::from_iter(keys.into_iter().enumerate().map(or_empty));
    let mut results = client.read_batch(&keys, level, Some(timeout)).await;
    for (at, error) in errors {
        results[at] = Batched::Done(Err(Error::from(error)));
    }
    results
}
