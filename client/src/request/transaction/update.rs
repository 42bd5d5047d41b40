//! `UpdateMany`: reads several values, changes them, and stores them if nobody was faster.

use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Condition, Status};
use tokio::time::{Instant, sleep};

use super::{ItemResult, TransactionItem};
use crate::client::Client;
use crate::error::Error;
use crate::time::backoff::Backoff;
use crate::time::ticks::end_of;
use crate::value::{FromBytes, IntoBytes, ValueError};

type Apply<'a, T> = Box<dyn FnMut(&mut [Option<T>]) + Send + 'a>;

/// An update of several keys. See [`Client::update_many`].
#[must_use = "an update is made when it is awaited"]
pub struct UpdateMany<'a, T> {
    client: Client,
    keys: Result<Vec<Bytes>, ValueError>,
    apply: Apply<'a, T>,
    keeps_ttl: bool,
    timeout: Duration,
}

impl Client {
    /// Runs a function on a consistent snapshot of several values, stores its changes atomically,
    /// and returns the new values. `None` is a missing value. After a conflict, it runs again.
    ///
    /// ```no_run
    /// # async fn example(db: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
    /// db.update_many(["a", "b"], |values: &mut [Option<i64>]| values.swap(0, 1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn update_many<'a, K: IntoBytes, T>(
        &self,
        keys: impl IntoIterator<Item = K>,
        apply: impl FnMut(&mut [Option<T>]) + Send + 'a,
    ) -> UpdateMany<'a, T> {
        UpdateMany {
            client: self.pinned(),
            keys: keys.into_iter().map(K::into_bytes).collect(),
            apply: Box::new(apply),
            keeps_ttl: false,
            timeout: self.core.timeout(),
        }
    }
}

impl<T> UpdateMany<'_, T> {
    /// Keeps the expiry of existing values. Otherwise changed values get the keyspace's default.
    pub fn keep_ttl(mut self) -> Self {
        self.keeps_ttl = true;
        self
    }

    /// Sets the time limit for all attempts.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl<T> std::fmt::Debug for UpdateMany<'_, T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UpdateMany")
            .field("keys", &self.keys)
            .finish_non_exhaustive()
    }
}

impl<'a, T: FromBytes + IntoBytes + PartialEq + Send + 'a> UpdateMany<'a, T> {
    async fn run(mut self) -> Result<Vec<Option<T>>, Error> {
        let (client, keys, deadline) = (&self.client, self.keys?, end_of(self.timeout));
        let left = || deadline.saturating_duration_since(Instant::now());
        let (mut jitter, mut backoff) = (
            client.core.jitter(),
            Backoff::new(Duration::from_millis(4), Duration::from_millis(200)),
        );
        loop {
            let gets = Vec::from_iter(keys.iter().map(|key| client.get(key)));
            let read = client.transact(gets).timeout(left()).await?;
            let decode = |it: &ItemResult| {
                it.found
                    .as_ref()
                    .map(|it| T::from_bytes(&it.value))
                    .transpose()
            };
            let mut values: Vec<_> = read.iter().map(decode).collect::<Result<_, _>>()?;
            (self.apply)(&mut values);
            let (mut items, mut has_changed) = (Vec::<TransactionItem>::new(), false);
            for ((key, old), value) in keys.iter().zip(&read).zip(&mut values) {
                let condition = old
                    .found
                    .as_ref()
                    .map_or(Condition::Absent, |it| Condition::Version(it.version));
                if *value == decode(old)? {
                    items.push(client.check(key).condition(condition).into());
                    continue;
                }
                let new = value.take().map(T::into_bytes).transpose()?;
                (*value, has_changed) = (new.as_ref().map(T::from_bytes).transpose()?, true);
                let write = match (new, &old.found) {
                    (None, _) => client.delete(key),
                    (Some(new), Some(old)) if self.keeps_ttl => {
                        client.put(key, new).expires_at(old.expires_at)
                    }
                    (Some(new), _) => client.put(key, new),
                };
                let attributes = old.found.as_ref().map(|it| it.attributes.clone());
                items.push(
                    write
                        .attributes(attributes.unwrap_or_default())
                        .condition(condition)
                        .into(),
                );
            }
            if !has_changed {
                return Ok(values);
            }
            let pause = backoff.next_delay();
            match client
                .transact(items)
                .timeout(left())
                .settle()
                .await
                .map_err(Error::from)
            {
                Err(Error::Precondition { .. }) if left() <= 2 * pause => {
                    let why =
                        "every attempt lost to a concurrent write. This update changed nothing";
                    return Err(Error::refused(Status::PreconditionFailed, why));
                }
                Err(Error::Precondition { .. }) => sleep(pause.mul_f64(jitter.next())).await,
                ended => return ended.map(|_| values),
            }
        }
    }
}

impl<'a, T: FromBytes + IntoBytes + PartialEq + Send + 'a> IntoFuture for UpdateMany<'a, T> {
    type Output = Result<Vec<Option<T>>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
