//! `Get`: a read.

use std::future::IntoFuture;
use std::time::Duration;

use dunlin_protocol::{Action, Level, OpId, Receipt, Status};
use dunlin_protocol::{Consistency, RegionalReceipt};

use super::receipt::Detail;
use super::{Draft, ResponseFuture};
use crate::client::Client;
use crate::error::Error;
use crate::value::IntoBytes;
use crate::value::found::Found;

/// How often a read begins again because a large value was replaced meanwhile.
const MAX_RESTARTS: u32 = 3;

/// A read. Await it to get the value, or `None` if the key has none.
///
/// [`text`](Self::text), [`number`](Self::number) and [`json`](Self::json) send it, too, and return
/// the value in that type.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// let name: Option<String> = client.get("name").text().await?;
/// let visits: i64 = client.get("visits").number().await?.unwrap_or(0);
/// if let Some(found) = client.get("picture").await? {
///     println!("{} bytes, version {}", found.value.len(), found.version);
/// }
/// # Ok(())
/// # }
/// ```
///
/// A value above [`Options::max_get_len`](crate::Options::max_get_len) is refused. Read it with
/// [`Client::get_stream`].
///
/// # Errors
/// [`Error::TimedOut`] if too few replicas answer in time, [`Error::Refused`] if the cluster cannot
/// serve the request or the value is too large, and [`Error::Value`] if the value has another type.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct Get {
    pub(super) draft: Draft,
    pub(super) value: bool,
}

impl Get {
    pub(crate) fn new(client: &Client, key: impl IntoBytes) -> Self {
        Self {
            draft: Draft::new(client, key),
            value: true,
        }
    }

    pub(crate) fn with_key(mut self, key: Result<bytes::Bytes, Error>) -> Self {
        self.draft.set_key(key);
        self
    }

    /// Sets the consistency. The keyspace provides the default.
    pub fn consistency(mut self, consistency: impl Into<Option<Consistency>>) -> Self {
        self.draft.consistency = consistency.into();
        self
    }

    /// Like [`consistency`](Self::consistency), without the region-aware levels.
    #[deprecated(note = "use `consistency`")]
    pub fn level(self, level: impl Into<Option<Level>>) -> Self {
        self.consistency(level.into().map(Consistency::from))
    }

    /// Sets the time limit, including all attempts. For a value above 256 KiB, the time in which
    /// data arrives does not count.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.draft.timeout = timeout;
        self
    }

    /// Reads only the version and the expiry, without the value and its attributes.
    pub fn head_only(mut self) -> Self {
        self.value = false;
        self
    }

    /// Asks for the value after all: without it, every value would look like an empty text.
    fn with_value(mut self) -> Self {
        self.value = true;
        self
    }

    /// Sends the read, and also returns what the cluster did for it: how many replicas confirmed,
    /// and in how many round trips. There is no receipt if no node has decided the request.
    pub async fn with_regional_receipt(
        mut self,
    ) -> (Result<Option<Found>, Error>, Option<RegionalReceipt>) {
        let slot = self.draft.ask_for_receipt(Detail::Regions);
        let result = self.await;
        (result, slot.take())
    }

    /// Like [`with_regional_receipt`](Self::with_regional_receipt), without the regions.
    #[deprecated(note = "use `with_regional_receipt`")]
    pub async fn with_receipt(mut self) -> (Result<Option<Found>, Error>, Option<Receipt>) {
        let slot = self.draft.ask_for_receipt(Detail::Counts);
        let result = self.await;
        (result, slot.take().map(|it| it.receipt))
    }

    /// Sends the read, and returns the value as text.
    ///
    /// # Errors
    /// Fails as the read does, and if the value is not UTF-8.
    pub async fn text(self) -> Result<Option<String>, Error> {
        let found = self.with_value().await?;
        Ok(found
            .map(|found| found.text().map(str::to_owned))
            .transpose()?)
    }

    /// Sends the read, and returns the value as a number.
    ///
    /// # Errors
    /// Fails as the read does, and if the value is not the decimal text of a 64-bit number.
    pub async fn number(self) -> Result<Option<i64>, Error> {
        let found = self.with_value().await?;
        Ok(found.map(|found| found.number()).transpose()?)
    }

    /// Sends the read, and reads the value as JSON.
    ///
    /// # Errors
    /// Fails as the read does, and if the value is not the JSON of a `T`.
    #[cfg(feature = "json")]
    pub async fn json<T: serde::de::DeserializeOwned>(self) -> Result<Option<T>, Error> {
        let found = self.with_value().await?;
        Ok(found.map(|found| found.json()).transpose()?)
    }

    /// Returns the key's version, also if it is deleted, and whether it has a value.
    #[doc(hidden)]
    pub async fn version(self) -> Result<(dunlin_protocol::Stamp, bool), Error> {
        let answer = self
            .draft
            .send(Action::Read { value: false }, OpId::ZERO)
            .await?;
        match answer.outcome.status {
            status @ (Status::Ok | Status::NotFound) => {
                Ok((answer.outcome.version, status == Status::Ok))
            }
            _ => Err(answer.into()),
        }
    }
}

impl IntoFuture for Get {
    type Output = Result<Option<Found>, Error>;
    type IntoFuture = ResponseFuture<Option<Found>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut restarts = MAX_RESTARTS;
            loop {
                let action = Action::Read { value: self.value };
                let draft = self.draft.clone();
                let answer = draft.send(action, OpId::ZERO).await?;
                match answer.outcome.status {
                    Status::Ok => {}
                    Status::NotFound => return Ok(None),
                    _ => return Err(answer.into()),
                }
                match answer.found(&self.draft.client, self.draft.timeout).await {
                    Err(error) if error.status() == Status::Replaced && restarts > 0 => {
                        restarts -= 1;
                    }
                    found => return found,
                }
            }
        })
    }
}
