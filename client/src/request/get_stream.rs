//! `GetStream`: a read of a value of any size.

use std::future::IntoFuture;
use std::time::Duration;

use dunlin_protocol::{Action, Level, OpId, Receipt, Status};
use dunlin_protocol::{Consistency, RegionalReceipt};

use super::receipt::Detail;
use super::{Draft, ResponseFuture};
use crate::chunks::Download;
use crate::client::Client;
use crate::error::Error;
use crate::value::IntoBytes;

/// A read of a value of any size. Await it to find the value, or `None` if the key has none. The
/// [`Download`] then brings the bytes.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// if let Some(mut film) = client.get_stream("film").await? {
///     println!("{} bytes, version {}", film.len, film.version);
///     let mut file = tokio::fs::File::create("film.mp4").await?;
///     tokio::io::copy(&mut film, &mut file).await?;
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Fails like [`Get`](crate::Get).
#[derive(Clone, Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct GetStream {
    pub(super) draft: Draft,
}

impl GetStream {
    pub(crate) fn new(client: &Client, key: impl IntoBytes) -> Self {
        Self {
            draft: Draft::new(client, key),
        }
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

    /// Sets the time limit for finding the value, and for each time in which no data arrives.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.draft.timeout = timeout;
        self
    }

    /// Sends the read, and also returns what the cluster did for it: how many replicas confirmed,
    /// and in how many round trips. There is no receipt if no node has decided the request.
    pub async fn with_regional_receipt(
        mut self,
    ) -> (Result<Option<Download>, Error>, Option<RegionalReceipt>) {
        let slot = self.draft.ask_for_receipt(Detail::Regions);
        let result = self.await;
        (result, slot.take())
    }

    /// Like [`with_regional_receipt`](Self::with_regional_receipt), without the regions.
    #[deprecated(note = "use `with_regional_receipt`")]
    pub async fn with_receipt(mut self) -> (Result<Option<Download>, Error>, Option<Receipt>) {
        let slot = self.draft.ask_for_receipt(Detail::Counts);
        let result = self.await;
        (result, slot.take().map(|it| it.receipt))
    }
}

impl IntoFuture for GetStream {
    type Output = Result<Option<Download>, Error>;
    type IntoFuture = ResponseFuture<Option<Download>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let (client, timeout) = (self.draft.client.clone(), self.draft.timeout);
            let read = Action::Read { value: true };
            let answer = self.draft.send(read, OpId::ZERO).await?;
            match answer.outcome.status {
                Status::Ok => Ok(answer.download(&client, timeout)),
                Status::NotFound => Ok(None),
                _ => Err(answer.into()),
            }
        })
    }
}
