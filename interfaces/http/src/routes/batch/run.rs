//! `Run`: carries out the items of a batch, one slice at a time, and streams their results.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Batched, Client, Error, Found, InOrder, Status, WriteId, Written, boxed};
use dunlin_front::{Boxed, Deadline, Pass};
use dunlin_protocol::message::Batch;
use http_body_util::channel::{SendError, Sender};
use serde::Serialize;
use tokio::time::Instant;

use super::{MAX_IN_FLIGHT, Terms};
use crate::id::Id;
use crate::line::Line;
use crate::problem::{Problem, json_line};
use crate::routes::TIMEOUT;
use crate::routes::item::{Bounds, ItemResult, Single, Task, VALUE_BYTES, refused};

/// Results are sent once they have this many bytes, and before each wait for the cluster.
const FRAME_BYTES: usize = 32 << 10;

/// The result of an item.
enum Ended {
    Read(Result<Option<Found>, Error>),
    Written(Result<Written, Error>),
    Singly { line: Line, is_read: bool },
}

/// The rights and the time that the items share.
struct Limits {
    pass: Pass,
    terms: Terms,
    /// Whether an item has run out of time.
    is_late: AtomicBool,
}

pub(super) struct Run {
    client: Client,
    limits: Arc<Limits>,
    out: Sender<Bytes>,
    /// The JSON that is not sent yet.
    buffer: Vec<u8>,
    /// Why no values may be shown any more, as of the last wait.
    denial: Option<Problem>,
    /// The result of a key without a value, once it is needed.
    not_found: Option<Vec<u8>>,
}

impl Run {
    pub(super) fn new(client: Client, pass: Pass, terms: Terms, out: Sender<Bytes>) -> Self {
        let is_late = AtomicBool::new(false);
        Self {
            client,
            limits: Arc::new(Limits {
                pass,
                terms,
                is_late,
            }),
            out,
            buffer: Vec::new(),
            denial: None,
            not_found: None,
        }
    }

    /// Sends the whole body. Each task comes with the id that the request gives it. Fails if the
    /// client has gone.
    pub(super) async fn carry_out(
        mut self,
        tasks: Vec<(Task, Option<Id>)>,
    ) -> Result<(), SendError> {
        let (mut tasks, mut is_first) = (tasks.into_iter(), true);
        self.buffer.reserve(FRAME_BYTES.min(256 * tasks.len()));
        self.buffer.extend(b"{\"results\":[");
        while tasks.len() > 0 {
            if !is_first {
                self.flush().await?;
            }
            let mut results = self.send_slice(&mut tasks).await;
            while let Some(ended) = self.next(&mut results, is_first).await? {
                self.write(ended, std::mem::take(&mut is_first)).await?;
            }
        }
        self.buffer.push(b']');
        if self.limits.terms.has_session {
            let token = self.client.session_token();
            self.buffer
                .extend(format!(",\"session\":\"{token}\"").bytes());
        }
        let clock = WriteId::floor(&self.client);
        self.buffer
            .extend(format!(",\"clock\":{clock}}}\n").bytes());
        self.flush().await
    }

    /// Sends the next tasks as batches.
    async fn send_slice(
        &mut self,
        tasks: &mut std::vec::IntoIter<(Task, Option<Id>)>,
    ) -> InOrder<Ended> {
        let (limits, mut results) = (&self.limits, InOrder::new(MAX_IN_FLIGHT));
        let (level, timeout) = (limits.terms.level, limits.timeout());
        if timeout.is_zero() || limits.pass.check().is_err() {
            // Each single request says why it does not begin.
            for (task, id) in tasks {
                let single = Batched::Single(Box::new(task.into_single(&self.client)));
                results.push(single, Ended::Written, |it| limits.single(*it, id));
            }
            return results;
        }
        let count = tasks.len().min(Batch::MAX_KEYS);
        let (mut keys, mut writes, mut order) = (Vec::new(), Vec::new(), Vec::with_capacity(count));
        for (task, id) in tasks.take(count) {
            order.push((matches!(task, Task::Get(_)), id));
            match task {
                Task::Get(key) => keys.push(key),
                Task::Write(write) => {
                    writes.reserve(count - writes.len());
                    writes.push(write.consistency(level).timeout(timeout));
                }
            }
        }
        let began = Instant::now();
        let reading = self.client.read_batch(&keys, level, Some(timeout));
        let (written, read) = tokio::join!(biased; Client::start_batch(writes), reading);
        self.denial = limits.pass.check().err().map(Problem::from);
        let (mut written, mut read) = (written.into_iter(), read.into_iter());
        for (is_read, id) in order {
            if is_read {
                results.push(
                    read.next().expect("each key has a result"),
                    |found| Ended::Read(limits.check_time(found, began, timeout)),
                    |get| limits.single(Single::Get(get), id),
                );
            } else {
                let own = limits.clone();
                results.push_started(
                    written.next().expect("each write has a result"),
                    move |written| Ended::Written(own.check_time(written, began, timeout)),
                    |write| limits.single(Single::Write(write), id),
                );
            }
        }
        results
    }

    /// Returns the next result. Sends the earlier ones if it has to wait.
    async fn next(
        &mut self,
        results: &mut InOrder<Ended>,
        is_first: bool,
    ) -> Result<Option<Ended>, SendError> {
        let is_ready = results.is_ready();
        let ended = match poll_fn(|cx| Poll::Ready(results.poll_next(cx))).await {
            Poll::Ready(ended) => ended,
            Poll::Pending => {
                if !is_first {
                    self.flush().await?;
                }
                results.next().await
            }
        };
        if !is_ready {
            self.denial = self.limits.pass.check().err().map(Problem::from);
        }
        Ok(ended)
    }

    /// Appends the result of the next item.
    async fn write(&mut self, ended: Ended, is_first: bool) -> Result<(), SendError> {
        let buffer = &mut self.buffer;
        if !is_first {
            buffer.push(b',');
        }
        match (ended, &self.denial) {
            // A write that was sent has to report its outcome.
            (Ended::Read(_) | Ended::Singly { is_read: true, .. }, Some(denial)) => {
                append(buffer, denial)
            }
            (Ended::Singly { line, .. }, _) => {
                for piece in line {
                    if self.buffer.len() >= FRAME_BYTES {
                        self.flush().await?;
                    }
                    self.buffer.extend_from_slice(&piece);
                }
            }
            (Ended::Read(Ok(Some(it))), _) => append(
                buffer,
                &ItemResult::of_read(&it.value, &it.attributes, it.version, it.expires_at),
            ),
            (Ended::Read(Ok(None)), _) => {
                let line = || json_line(&Problem::from(refused(Status::NotFound, String::new())));
                buffer.extend_from_slice(self.not_found.get_or_insert_with(line));
            }
            (Ended::Written(Ok(written)), _) => append(buffer, &ItemResult::of_write(written)),
            (Ended::Read(Err(error)) | Ended::Written(Err(error)), _) => {
                append(buffer, &Problem::from(error))
            }
        }
        if self.buffer.len() >= FRAME_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), SendError> {
        if !self.buffer.is_empty() {
            self.out
                .send_data(std::mem::take(&mut self.buffer).into())
                .await?;
            self.denial = self.limits.pass.check().err().map(Problem::from);
        }
        Ok(())
    }
}

/// Appends a result as a line of JSON.
fn append(buffer: &mut Vec<u8>, result: &impl Serialize) {
    serde_json::to_writer(&mut *buffer, result).expect("a result has only keys that are text");
    buffer.push(b'\n');
}

impl Limits {
    /// The time that an item has if it begins now.
    fn timeout(&self) -> Duration {
        if self.is_late.load(Ordering::Relaxed) {
            Duration::ZERO
        } else {
            self.terms.deadline.map_or(TIMEOUT, Deadline::left)
        }
    }

    fn check_time<T>(
        &self,
        ended: Result<T, Error>,
        began: Instant,
        timeout: Duration,
    ) -> Result<T, Error> {
        ended.inspect_err(|error| self.note_end(error.status(), began, timeout))
    }

    /// The last refusal is the error, whatever its status, and comes a little before the end.
    fn note_end(&self, status: Status, began: Instant, timeout: Duration) {
        if status.http() >= 500 && began.elapsed() >= timeout * 9 / 10 {
            self.is_late.store(true, Ordering::Relaxed);
        }
    }

    fn single(self: &Arc<Self>, single: Single, id: Option<Id>) -> Boxed<'static, Ended> {
        let (limits, is_read) = (self.clone(), matches!(single, Single::Get(_)));
        boxed(async move {
            let line = boxed(limits.send(single, id)).await;
            Ended::Singly { line, is_read }
        })
    }

    /// Sends a single request, unless the caller has lost access or the batch has timed out.
    async fn send(&self, single: Single, id: Option<Id>) -> Line {
        if let Err(problem) = self.pass.check().map_err(Problem::from) {
            return json_line(&problem).into();
        }
        let (began, timeout) = (Instant::now(), self.timeout());
        if timeout.is_zero() {
            let message = "the batch timed out before this item began";
            return json_line(&Problem::not_sent(Status::ReadTimeout, id, message)).into();
        }
        let bounds = Bounds {
            level: self.terms.level,
            timeout: Some(timeout),
            max_len: VALUE_BYTES,
            id,
        };
        let (status, line) = single.carry_out(bounds).await;
        self.note_end(status, began, timeout);
        line
    }
}
