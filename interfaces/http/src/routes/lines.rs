//! A list of keys as a stream, with one object a line.
//!
//! The status is sent after the first page. If a later one fails, the last line is the error, and
//! the response breaks off where the protocol can say so.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dunlin_client::boxed;
use dunlin_client::{Pages, Status};
use dunlin_front::{Budget, Pass};
use futures_core::Stream;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::scan::{Entry, cursor_of};
use crate::line::Line;
use crate::problem::{Problem, json_line};

/// The type of a stream.
pub(super) const LINES: &str = "application/x-ndjson";
/// Memory for a stream, which has one page and one line of JSON at a time.
const STREAM_BYTES: usize = 2 << 20;

/// The source of a stream.
pub(super) struct Lines {
    pub(super) pages: Pages,
    pub(super) keys_only: bool,
    /// Whether a last line says that the stream is complete.
    pub(super) has_summary: bool,
    pub(super) pass: Pass,
    /// The stream fails if a page without keys ends this long after the last key.
    pub(super) idle_timeout: Duration,
}

/// The last line of a stream that has all keys that were asked for.
#[derive(Serialize)]
struct Summary {
    complete: bool,
    count: u64,
    /// Where the list continues, if `limit` has ended it.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

/// The lines that wait, and the rest of the one that is being sent.
struct Queue(mpsc::Receiver<io::Result<Line>>, Line);

/// Returns the body that has these lines.
pub(super) fn body_of(queue: mpsc::Receiver<io::Result<Line>>) -> Body {
    Body::from_stream(Queue(queue, Line::default()))
}

/// The line of an error. Its sender learns when the server has taken all of it.
struct LastLine {
    bytes: Vec<u8>,
    _taken: oneshot::Sender<()>,
}

/// Reads the first page, and answers with the stream if there is one.
pub(super) async fn answer(mut lines: Lines, budget: &Budget) -> Result<Response, Problem> {
    let mut reserved = budget.reserve(STREAM_BYTES).await?;
    let began = Instant::now();
    let first = lines.advance(began).await?;
    let len = |entry: &dunlin_client::Entry| {
        entry.key.as_bytes().len() + entry.value.len() + entry.attributes.byte_len()
    };
    let len: usize = first.iter().flatten().map(len).sum();
    // Only a long list has to compete with large values.
    if !lines.pages.is_over() || len > Budget::LITTLE {
        reserved.shrink(len);
        reserved = budget.reserve_for_transfer(STREAM_BYTES).await?;
    } else {
        reserved.shrink(2 * len);
    }
    let (out, queue) = mpsc::channel(1);
    let trace = dunlin_client::current_trace();
    tokio::spawn(boxed(async move {
        let _reserved = reserved;
        tokio::select! {
            biased;
            () = out.closed() => {}
            _ = dunlin_client::in_trace(trace, lines.send(first, began, &out)) => {}
        }
    }));
    let kind = HeaderValue::from_static(LINES);
    Ok(([(CONTENT_TYPE, kind)], body_of(queue)).into_response())
}

impl Lines {
    /// Returns the next page, which may be empty. The wait for a key has begun at `since`.
    async fn advance(
        &mut self,
        since: Instant,
    ) -> Result<Option<Vec<dunlin_client::Entry>>, Problem> {
        let page = self.pages.advance().await;
        self.pass.check()?;
        let problem = match page {
            Ok(Some(entries)) if entries.is_empty() && since.elapsed() >= self.idle_timeout => {
                let message = "the scan has found only deleted and expired keys so far: resume \
                               from `cursor`";
                Problem::of(Status::ReadTimeout, message)
            }
            Ok(page) => return Ok(page),
            Err(error) => error.into(),
        };
        Err(problem.with_cursor(cursor_of(&self.pages)))
    }

    /// Sends all lines, beginning with those of `page`. Returns `None` if the client has gone.
    async fn send(
        mut self,
        mut page: Option<Vec<dunlin_client::Entry>>,
        mut since: Instant,
        out: &mpsc::Sender<io::Result<Line>>,
    ) -> Option<()> {
        let mut count = 0;
        while let Some(entries) = page {
            for entry in entries {
                let encode = |it: &[u8]| json_line(&Entry::of(&entry, it, self.keys_only));
                let line = Line::with_value(&entry.value, encode);
                let permit = out.reserve().await.ok()?;
                if let Err(problem) = self.pass.check() {
                    drop(permit);
                    return fail(&problem.into(), out).await;
                }
                permit.send(Ok(line));
                (count, since) = (count + 1, Instant::now());
            }
            page = match self.advance(since).await {
                Ok(page) => page,
                Err(problem) => return fail(&problem, out).await,
            };
        }
        if self.has_summary {
            let summary = Summary {
                complete: true,
                count,
                cursor: cursor_of(&self.pages),
            };
            out.send(Ok(json_line(&summary).into())).await.ok()?;
        }
        Some(())
    }
}

/// Sends the line of an error, and then breaks the response off.
async fn fail(problem: &Problem, out: &mpsc::Sender<io::Result<Line>>) -> Option<()> {
    let (taken, is_taken) = oneshot::channel();
    let line = LastLine {
        bytes: json_line(problem),
        _taken: taken,
    };
    out.send(Ok(Bytes::from_owner(line).into())).await.ok()?;
    // With HTTP/2, the reset of a stream discards what waits for the client's window.
    let _ = is_taken.await;
    let failure = io::Error::other(problem.detail().to_owned());
    out.send(Err(failure)).await.ok()
}

impl Stream for Queue {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(piece) = self.1.next() {
                return Poll::Ready(Some(Ok(piece)));
            }
            match ready!(self.0.poll_recv(context)) {
                Some(Ok(line)) => self.1 = line,
                end => return Poll::Ready(end.and_then(Result::err).map(Err)),
            }
        }
    }
}

impl AsRef<[u8]> for LastLine {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
