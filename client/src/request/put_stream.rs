//! `PutStream`: a put of a value of any size.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Condition, Level, OpId, Receipt, Stamp, UploadId};
use dunlin_protocol::{Consistency, RegionalReceipt};
use tokio::io::AsyncRead;

use super::receipt::Detail;
use super::{Refusal, Settled, Write, WriteId, Written};
use crate::chunks::{Length, Source};
use crate::client::Client;
use crate::error::Error;
use crate::value::IntoBytes;

/// A put of a value of any size, which is read from a source piece by piece. Await it to store the
/// value, or [`settle`](Self::settle) it.
///
/// The value appears at once when all of it is stored, or not at all. The client holds at most four
/// pieces of 1 MiB in memory, however large the value is, and up to 16 if they have far to go.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let file = tokio::fs::File::open("film.mp4").await?;
/// let film = client.put_stream("film", file).attribute("content-type", "video/mp4").await?;
/// println!("{} bytes, version {}", film.len, film.written.version);
/// # Ok(())
/// # }
/// ```
///
/// The source is any [`AsyncRead`]. A `Stream` of `Bytes`, such as the body of an HTTP request,
/// becomes one with `tokio_util::io::StreamReader`.
///
/// # Errors
/// Fails like a [`Write`], and if the source fails. Nothing is changed then. The [`UploadError`]
/// has the id with which the upload can be [resumed](Self::resume).
#[must_use = "a request is sent when it is awaited"]
pub struct PutStream<'a> {
    write: Write,
    source: Source<'a>,
    len: Length,
    upload: UploadId,
    is_resumed: bool,
}

/// A value that was stored from a source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Uploaded {
    /// The write that made the value visible.
    pub written: Written,
    /// Length of the value in bytes.
    pub len: u64,
    /// BLAKE3 of the value.
    pub hash: [u8; 32],
}

/// Why a value was not stored from a source.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct UploadError {
    /// The reason.
    pub reason: Error,
    /// Id of the upload, for [`PutStream::resume`]. The cluster keeps what has arrived for an hour.
    pub upload: UploadId,
}

impl From<UploadError> for Error {
    fn from(error: UploadError) -> Self {
        error.reason
    }
}

impl<'a> PutStream<'a> {
    pub(crate) fn new(
        client: &Client,
        key: impl IntoBytes,
        source: impl AsyncRead + Send + 'a,
    ) -> Self {
        Self {
            write: Write::put(client, key, Bytes::new()),
            source: Source::reader(source),
            len: Length::default(),
            upload: client.core.new_upload_id(),
            is_resumed: false,
        }
    }

    /// Says how many bytes the source has. If it has more or fewer, the put fails.
    pub fn len(mut self, len: u64) -> Self {
        self.len = Length::exactly(len);
        self
    }

    /// Says how many bytes the source probably has, such as a file that may still grow. If that is
    /// too much for a limit or a quota, the put fails before anything is sent.
    pub fn expected_len(mut self, len: u64) -> Self {
        self.len.expected = Some(len);
        self
    }

    /// Resumes an interrupted upload of the same value to the same key. What has arrived is not
    /// sent again.
    pub fn resume(mut self, upload: UploadId) -> Self {
        self.upload = upload;
        self.is_resumed = true;
        self
    }

    /// Returns the id with which the upload can be [resumed](Self::resume).
    pub fn upload_id(&self) -> UploadId {
        self.upload
    }

    /// Sets the consistency, as [`Write::consistency`] does.
    pub fn consistency(mut self, consistency: impl Into<Option<Consistency>>) -> Self {
        self.write = self.write.consistency(consistency);
        self
    }

    /// Like [`consistency`](Self::consistency), without the region-aware levels.
    #[deprecated(note = "use `consistency`")]
    pub fn level(self, level: impl Into<Option<Level>>) -> Self {
        self.consistency(level.into().map(Consistency::from))
    }

    /// Sets the time limit for each time in which no data gets through, and for the write that
    /// makes the value visible. The time in which the source has nothing does not count. If
    /// replicas lack chunks or answer too late, that write gets 1 s more per MiB, up to a minute.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.write = self.write.timeout(timeout);
        self
    }

    /// Lets the value expire, as [`Write::ttl`] does. The time begins when the value appears.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.write = self.write.ttl(ttl);
        self
    }

    /// Lets the value expire at this time, as [`Write::expires_at`] does.
    pub fn expires_at(mut self, time: dunlin_protocol::Millis) -> Self {
        self.write = self.write.expires_at(time);
        self
    }

    /// Adds an attribute to the value.
    pub fn attribute(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.write = self.write.attribute(name, value);
        self
    }

    /// Sets the id of the write, as [`Write::op_id`] does. It expires two minutes after it was
    /// generated, so the upload must be over by then. Unless the upload is resumed, this also sets
    /// [its id](Self::upload_id).
    pub fn op_id(mut self, op_id: OpId) -> Self {
        self.write = self.write.op_id(op_id);
        if !self.is_resumed {
            self.upload = self.write.upload_id();
        }
        self
    }

    /// Like [`op_id`](Self::op_id), with the id of a remote client.
    #[doc(hidden)]
    pub fn write_id(mut self, id: WriteId) -> Self {
        self.write = id.attach(self.write);
        self.op_id(id.op_id())
    }

    /// Tells `refusal` if this call is refused, as [`Write::report_refusal`] does.
    pub fn report_refusal(mut self, refusal: &Refusal) -> Self {
        self.write = self.write.report_refusal(refusal);
        self
    }

    /// Makes the value visible only if this condition, too, holds before the upload and after it.
    pub fn condition(mut self, condition: Condition) -> Self {
        self.write = self.write.condition(condition);
        self
    }

    /// Makes the value visible only if the key has this version.
    pub fn if_version(self, version: Stamp) -> Self {
        self.condition(Condition::Version(version))
    }

    /// Makes the value visible only if the key has no value.
    pub fn if_absent(self) -> Self {
        self.condition(Condition::Absent)
    }

    /// Makes the value visible only if the key has a value.
    pub fn if_present(self) -> Self {
        self.condition(Condition::Present)
    }

    /// Asks for the current value if the condition fails, as [`Write::return_current`] does.
    pub fn return_current(mut self) -> Self {
        self.write = self.write.return_current();
        self
    }

    /// Stores the value, and also returns what the cluster did to make it visible, as
    /// [`Write::with_regional_receipt`] does.
    pub async fn with_regional_receipt(
        mut self,
    ) -> (Result<Uploaded, UploadError>, Option<RegionalReceipt>) {
        let slot = self.write.draft.ask_for_receipt(Detail::Regions);
        let result = self.await;
        (result, slot.take())
    }

    /// Like [`with_regional_receipt`](Self::with_regional_receipt), without the regions.
    #[deprecated(note = "use `with_regional_receipt`")]
    pub async fn with_receipt(mut self) -> (Result<Uploaded, UploadError>, Option<Receipt>) {
        let slot = self.write.draft.ask_for_receipt(Detail::Counts);
        let result = self.await;
        (result, slot.take().map(|it| it.receipt))
    }

    /// Uploads the value, and returns the write that makes it visible. The write can be cloned, and
    /// tried under one condition after the other, without another upload.
    ///
    /// # Errors
    /// Fails like the put. Nothing is changed then.
    pub async fn upload(mut self) -> Result<Write, UploadError> {
        let upload = self.upload;
        match self.take().await {
            Ok(_) => Ok(self.write),
            Err(reason) => Err(UploadError { reason, upload }),
        }
    }

    /// Stores the value, and finds out what became of it, as [`Write::settle`] does.
    pub async fn settle(self) -> Settled {
        let (client, level) = (self.write.client().clone(), self.write.named_level());
        match self.await {
            Ok(uploaded) => Settled::Applied(uploaded.written),
            Err(error) => client.settle_error(error.reason, level).await,
        }
    }

    /// Uploads the value, and returns its length and its BLAKE3.
    async fn take(&mut self) -> Result<(u64, [u8; 32]), Error> {
        let taken = self
            .write
            .take_from(&mut self.source, self.len, self.upload, self.is_resumed);
        taken.await
    }

    async fn run(mut self) -> Result<Uploaded, Error> {
        let (len, hash) = self.take().await?;
        let written = self.write.send().await?;
        Ok(Uploaded { written, len, hash })
    }
}

impl<'a> IntoFuture for PutStream<'a> {
    type Output = Result<Uploaded, UploadError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        let upload = self.upload;
        Box::pin(async move {
            let uploaded = self.run().await;
            uploaded.map_err(|reason| UploadError { reason, upload })
        })
    }
}
