//! Bodies: [`receive`] and [`Source`] read that of a request, [`send`] makes that of a response.
//! [`Upload`] and [`Download`] look after slow clients.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, EXPECT};
use axum::http::{HeaderMap, Request, Version};
use bytes::{Buf, Bytes, BytesMut};
use dunlin_client::boxed;
use futures_core::Stream;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, timeout_at};

use crate::budget::{Budget, Reserved};
use crate::pulse::Busy;
use crate::refusal::Error;
use crate::wire::Tap;

/// A client has to send or to read this much within the stall timeout.
const PIECE: usize = 64 << 10;
/// How much of a refused body is still read, so that the client gets to read the answer.
const MAX_LEFTOVER: usize = 16 << 20;

/// Returns the length that a request announces.
pub fn announced_len(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Why the body of a request cannot be read.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BodyError {
    /// The client is too slow.
    #[error("timed out waiting for the request body")]
    Stalled,
    /// The body ended early.
    #[error("the request body was truncated")]
    Truncated,
    /// The body exceeds its limit.
    #[error("the body has {len} bytes, and may have at most {max_len}")]
    TooLarge {
        /// Its length so far.
        len: u64,
        /// The limit.
        max_len: usize,
    },
    /// There is no memory for it.
    #[error(transparent)]
    Refused(#[from] Error),
    /// The checksum in this field is malformed, or does not match the body.
    #[error("the request body does not match its {0}: correct the checksum, or send it again")]
    Checksum(&'static str),
}

impl BodyError {
    /// Returns why a frame cannot be read. A body that verifies another one gives its own reason.
    fn of(error: axum::Error) -> Self {
        let own = error.into_inner().downcast();
        own.map_or(Self::Truncated, |error| *error)
    }
}

/// Reads a short body as a whole. Returns it with its part of the budget.
///
/// If the client announces a body that is too large, this fails before the client sends any of it.
pub async fn receive(
    headers: &HeaderMap,
    mut body: Body,
    max_len: usize,
    budget: &Budget,
    stall_timeout: Duration,
) -> Result<(Bytes, Reserved), BodyError> {
    let too_large = |len| BodyError::TooLarge { len, max_len };
    let announced = announced_len(headers);
    if let Some(len) = announced.filter(|len| *len > max_len as u64) {
        return Err(too_large(len));
    }
    let expected = announced.map_or(max_len, |len| len as usize);
    // The headers stay in memory until the body is there.
    let head_len: usize = headers.iter().map(|(_, value)| value.len()).sum();
    // A long body borrows nothing, so that its request can do that later.
    let mut reserved = match expected + head_len {
        len if len > 4 * Budget::LITTLE && announced.is_some() => {
            budget.reserve_for_transfer(len).await?
        }
        len => budget.reserve(len).await?,
    };
    let mut bytes = BytesMut::with_capacity(announced.map_or(0, |_| expected));
    let (mut end, mut goal) = (Instant::now() + stall_timeout, PIECE);
    loop {
        let Ok(frame) = timeout_at(end, body.frame()).await else {
            return Err(BodyError::Stalled);
        };
        let Some(frame) = frame else {
            reserved.shrink(bytes.len() + head_len);
            return Ok((bytes.freeze(), reserved));
        };
        // Trailers have no meaning here.
        let data = frame
            .map_err(BodyError::of)?
            .into_data()
            .unwrap_or_default();
        if bytes.len() + data.len() > max_len {
            return Err(too_large((bytes.len() + data.len()) as u64));
        }
        bytes.extend_from_slice(&data);
        if bytes.len() >= goal {
            (end, goal) = (Instant::now() + stall_timeout, bytes.len() + PIECE);
        }
    }
}

/// The body of a request as the source of a large value.
pub struct Source {
    body: Body,
    /// What is left of the latest frame.
    rest: Bytes,
    stall_timeout: Duration,
    /// Since when this waits for the client. While the cluster takes its time, nobody waits.
    since: Option<Instant>,
    /// How long the client may still make this wait until it has sent `due` more bytes.
    left: Duration,
    due: usize,
    alarm: Pin<Box<Sleep>>,
    failure: Failure,
}

/// Why a [`Source`] has failed. The cluster's client only reports that it did.
#[derive(Clone, Default)]
pub struct Failure(Arc<Mutex<Option<BodyError>>>);

impl Failure {
    /// Returns the reason, or `problem` if the source has not failed.
    pub fn or<E: From<BodyError>>(&self, problem: E) -> E {
        let mut failure = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        failure.take().map_or(problem, E::from)
    }

    fn set(&self, problem: BodyError) -> io::Error {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(problem);
        io::ErrorKind::BrokenPipe.into()
    }
}

impl Source {
    /// Reads `body`, and reports to `failure`.
    pub fn new(body: Body, stall_timeout: Duration, failure: Failure) -> Self {
        Self {
            body,
            rest: Bytes::new(),
            stall_timeout,
            since: None,
            left: stall_timeout,
            due: PIECE,
            alarm: Box::pin(sleep(stall_timeout)),
            failure,
        }
    }

    /// Returns up to `most` bytes without copying them, or none at the end.
    pub fn poll_bytes(
        &mut self,
        context: &mut Context<'_>,
        most: usize,
    ) -> Poll<Result<Bytes, BodyError>> {
        while !self.rest.has_remaining() {
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
                if self.since.is_none() {
                    let now = Instant::now();
                    let end = now + self.left;
                    self.since = Some(now);
                    self.alarm.as_mut().reset(end);
                }
                ready!(self.alarm.as_mut().poll(context));
                return Poll::Ready(Err(BodyError::Stalled));
            };
            if let Some(since) = self.since.take() {
                self.left = self.left.saturating_sub(since.elapsed());
            }
            match frame {
                None => return Poll::Ready(Ok(Bytes::new())),
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
                Some(Err(error)) => return Poll::Ready(Err(BodyError::of(error))),
            }
            self.due = self.due.saturating_sub(self.rest.len());
            if self.due == 0 {
                (self.left, self.due) = (self.stall_timeout, PIECE);
            }
        }
        Poll::Ready(Ok(self.rest.split_to(self.rest.len().min(most))))
    }
}

impl AsyncRead for Source {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let bytes = ready!(self.poll_bytes(context, buffer.remaining()));
        buffer.put_slice(&bytes.map_err(|error| self.failure.set(error))?);
        Poll::Ready(Ok(()))
    }
}

/// Returns a value as the body of a response. It keeps its part of the budget until it is sent.
///
/// This waits for the first piece, so that a value that cannot be read gets the status of an error.
pub(crate) async fn send(
    mut value: dunlin_client::Download,
    reserved: Reserved,
) -> Result<Body, Error> {
    Ok(match value.next().await.transpose()? {
        Some(whole) if whole.len() as u64 == value.len => reserved.hold(whole).into(),
        first => Body::from_stream(Sent {
            first,
            value,
            _reserved: reserved,
        }),
    })
}

struct Sent {
    first: Option<Bytes>,
    value: dunlin_client::Download,
    _reserved: Reserved,
}

impl Stream for Sent {
    type Item = Result<Bytes, dunlin_client::Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(Ok(first))),
            None => Pin::new(&mut self.value).poll_next(context),
        }
    }
}

/// The body of a request. If it is dropped before its end, a task reads the rest.
///
/// Otherwise the connection would be reset while the client still sends, and the client might never
/// read the answer.
pub(crate) struct Upload {
    /// `None` once the body has ended.
    body: Option<Incoming>,
    /// Whether a client may be sending that has not been asked to.
    is_pushed: bool,
    busy: Arc<Busy>,
}

impl Upload {
    pub(crate) fn of(request: Request<Incoming>, busy: Arc<Busy>) -> Request<Body> {
        // With HTTP/2 the answer has a stream of its own. A client that sends `Expect` waits.
        let is_pushed =
            request.version() < Version::HTTP_2 && !request.headers().contains_key(EXPECT);
        request.map(|body| {
            Body::new(Self {
                body: (!body.is_end_stream()).then_some(body),
                is_pushed,
                busy,
            })
        })
    }
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(body).poll_frame(context));
        self.busy.moved();
        if !matches!(frame, Some(Ok(_))) {
            self.body = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let ended = SizeHint::with_exact(0);
        self.body.as_ref().map_or(ended, HttpBody::size_hint)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let body = self.body.take();
        if let Some(mut body) = body.filter(|body| self.is_pushed && !body.is_end_stream()) {
            // The connection ends this task if the client stalls.
            tokio::spawn(boxed(async move {
                let mut left = MAX_LEFTOVER;
                while let Some(Ok(frame)) = body.frame().await {
                    let len = frame.data_ref().map_or(0, Bytes::len);
                    match left.checked_sub(len) {
                        Some(less) => left = less,
                        None => break,
                    }
                }
            }));
        }
    }
}

/// The body of a response, in pieces. The connection is busy until the client has read the last
/// one, and learns about each.
pub(crate) struct Download {
    body: Body,
    /// What is left of the latest frame.
    rest: Bytes,
    busy: Arc<Busy>,
    framing: Framing,
    /// The error of the body, and the number of flushes before it.
    failure: Option<(axum::Error, u64)>,
}

/// How a client knows where a response ends.
pub(crate) enum Framing {
    /// By the frames of HTTP/2.
    Stream,
    /// By its length, or by the last chunk.
    Marked(Tap),
    /// By the end of the connection. That is so with HTTP/1.0, if the length is not known.
    Closing(Tap),
}

struct Piece {
    bytes: Bytes,
    busy: Arc<Busy>,
}

impl Download {
    pub(crate) fn new(body: Body, busy: Arc<Busy>, framing: Framing) -> Self {
        if let Framing::Closing(tap) = &framing {
            tap.reset_unless_finished();
        }
        Self {
            body,
            rest: Bytes::new(),
            busy,
            framing,
            failure: None,
        }
    }

    /// Ends a body that has failed, after all that it sent before. The server discards what it has
    /// buffered when it gets an error.
    fn poll_failure(&mut self, context: &Context<'_>) -> Poll<Option<axum::Error>> {
        if let (Framing::Marked(tap), Some((_, flushes))) = (&self.framing, &self.failure) {
            ready!(tap.poll_flushed(*flushes, context));
        }
        Poll::Ready(self.failure.take().map(|(error, _)| error))
    }
}

impl HttpBody for Download {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        while !self.rest.has_remaining() {
            if self.failure.is_some() {
                return self.poll_failure(context).map(|error| error.map(Err));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Some(Err(error)) => match &self.framing {
                    Framing::Stream => return Poll::Ready(Some(Err(error))),
                    Framing::Marked(tap) => self.failure = Some((error, tap.flushes())),
                    // A reset could overtake the last line, which says what has failed.
                    Framing::Closing(_) => return Poll::Ready(None),
                },
                None => return Poll::Ready(None),
            }
        }
        let len = self.rest.len().min(PIECE);
        let piece = Piece {
            bytes: self.rest.split_to(len),
            busy: self.busy.clone(),
        };
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.failure.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (mut hint, rest) = (self.body.size_hint(), self.rest.len() as u64);
        if let Some(upper) = hint.upper() {
            hint.set_upper(upper + rest);
        }
        hint.set_lower(hint.lower() + rest);
        hint
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.busy.moved();
    }
}
