//! `Run`: carries out the items of a batch, one slice at a time, and streams their results.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{
    Batched, Client, Error, Found, OpId, Started, Status, Written, boxed, current_trace, in_trace,
};
use dunlin_front::{Deadline, Pass};
use dunlin_protocol::message::Batch;
use http_body_util::channel::{SendError, Sender};
use serde::Serialize;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{MAX_IN_FLIGHT, Terms};
use crate::line::Line;
use crate::problem::{Problem, json_line};
use crate::routes::TIMEOUT;
use crate::routes::item::{Bounds, ItemResult, Single, Task, VALUE_BYTES, refused};

/// Results are sent once they have this many bytes, and before each wait for the cluster.
const FRAME_BYTES: usize = 32 << 10;

/// The result of a single request, and whether it has failed for lack of time.
type Ended = (Line, bool);

/// The result of a write that is being retried, and whether it has failed for lack of time.
type Retry = Pin<Box<dyn Future<Output = (Result<Written, Error>, bool)> + Send>>;

/// What a slice has made of an item.
enum Slot {
    Read(Result<Option<Found>, Error>),
    Written(Result<Written, Error>),
    Resumed(Retry),
    /// The next single request supplies the result.
    Single {
        is_read: bool,
    },
}

pub(super) struct Run {
    client: Client,
    pass: Pass,
    terms: Terms,
    out: Sender<Bytes>,
    /// The JSON that is not sent yet.
    buffer: Vec<u8>,
    /// Why no values may be shown any more, as of the last wait.
    denial: Option<Problem>,
    /// Whether an item has run out of time.
    is_late: bool,
    waiting: VecDeque<(Single, Option<OpId>)>,
    in_flight: VecDeque<JoinHandle<Ended>>,
    /// The result of a key without a value, once it is needed.
    not_found: Option<Vec<u8>>,
}

impl Run {
    pub(super) fn new(client: Client, pass: Pass, terms: Terms, out: Sender<Bytes>) -> Self {
        Self {
            client,
            pass,
            terms,
            out,
            buffer: Vec::new(),
            denial: None,
            is_late: false,
            waiting: VecDeque::new(),
            in_flight: VecDeque::new(),
            not_found: None,
        }
    }

    /// Sends the whole body. Each task comes with the id that the request gives it. Fails if the
    /// client has gone.
    pub(super) async fn carry_out(
        mut self,
        tasks: Vec<(Task, Option<OpId>)>,
    ) -> Result<(), SendError> {
        let (mut tasks, mut is_first) = (tasks.into_iter(), true);
        self.buffer.reserve(FRAME_BYTES.min(256 * tasks.len()));
        self.buffer.extend(b"{\"results\":[");
        while tasks.len() > 0 {
            if !is_first {
                self.flush().await?;
            }
            for slot in self.send_slice(&mut tasks).await {
                self.write(slot, std::mem::take(&mut is_first)).await?;
            }
        }
        self.buffer.push(b']');
        if self.terms.has_session {
            let token = self.client.session_token();
            self.buffer
                .extend(format!(",\"session\":\"{token}\"").bytes());
        }
        self.buffer.extend(b"}\n");
        self.flush().await
    }

    /// Sends the next tasks as batches, and queues the single requests that are left.
    async fn send_slice(
        &mut self,
        tasks: &mut std::vec::IntoIter<(Task, Option<OpId>)>,
    ) -> Vec<Slot> {
        let (level, timeout, count) = (
            self.terms.level,
            self.timeout(),
            tasks.len().min(Batch::MAX_KEYS),
        );
        if timeout.is_zero() || self.pass.check().is_err() {
            // Each single request says why it does not begin.
            return tasks
                .map(|(task, op_id)| self.queue(task.into_single(&self.client), op_id))
                .collect();
        }
        let (mut keys, mut writes, mut order) = (Vec::new(), Vec::new(), Vec::with_capacity(count));
        for (task, op_id) in tasks.take(count) {
            order.push((matches!(task, Task::Get(_)), op_id));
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
        let elapsed = began.elapsed();
        self.denial = self.pass.check().err().map(Problem::from);
        let (mut written, mut read) = (written.into_iter(), read.into_iter());
        let slot = |(is_read, op_id)| {
            let slot = if is_read {
                match read.next().expect("each key has a result") {
                    Batched::Done(found) => Slot::Read(found),
                    Batched::Single(get) => self.queue(Single::Get(get), op_id),
                }
            } else {
                match written.next().expect("each write has a result") {
                    Started::Settled(Batched::Done(written)) => Slot::Written(written),
                    Started::Resumed(retry) => Slot::Resumed(boxed(async move {
                        let written = retry.await;
                        let is_late =
                            |it: &Error| has_timed_out(it.status(), began.elapsed(), timeout);
                        let is_late = written.as_ref().is_err_and(is_late);
                        (written, is_late)
                    })),
                    Started::Settled(Batched::Single(write)) => {
                        self.queue(Single::Write(write), op_id)
                    }
                }
            };
            if let Slot::Read(Err(error)) | Slot::Written(Err(error)) = &slot {
                self.is_late |= has_timed_out(error.status(), elapsed, timeout);
            }
            slot
        };
        order.into_iter().map(slot).collect()
    }

    fn queue(&mut self, single: Single, op_id: Option<OpId>) -> Slot {
        let is_read = matches!(single, Single::Get(_));
        self.waiting.push_back((single, op_id));
        Slot::Single { is_read }
    }

    /// The time that an item has if it begins now.
    fn timeout(&self) -> Duration {
        if self.is_late {
            Duration::ZERO
        } else {
            self.terms.deadline.map_or(TIMEOUT, Deadline::left)
        }
    }

    /// Appends the result of the next item.
    async fn write(&mut self, mut slot: Slot, is_first: bool) -> Result<(), SendError> {
        if let Slot::Resumed(retry) = slot {
            self.start_singles();
            if !is_first {
                self.flush().await?;
            }
            let (written, is_late) = retry.await;
            self.is_late |= is_late;
            self.denial = self.pass.check().err().map(Problem::from);
            slot = Slot::Written(written);
        }
        let line = match slot {
            Slot::Single { .. } => self.next_single(is_first).await?,
            _ => Line::default(),
        };
        let buffer = &mut self.buffer;
        if !is_first {
            buffer.push(b',');
        }
        match (slot, &self.denial) {
            // A write that was sent has to report its outcome.
            (Slot::Read(_) | Slot::Single { is_read: true }, Some(denial)) => {
                append(buffer, denial)
            }
            (Slot::Resumed(_), _) => unreachable!("it was awaited"),
            (Slot::Single { .. }, _) => {
                for piece in line {
                    if self.buffer.len() >= FRAME_BYTES {
                        self.flush().await?;
                    }
                    self.buffer.extend_from_slice(&piece);
                }
            }
            (Slot::Read(Ok(Some(it))), _) => append(
                buffer,
                &ItemResult::of_read(&it.value, &it.attributes, it.version, it.expires_at),
            ),
            (Slot::Read(Ok(None)), _) => {
                let line = || json_line(&Problem::from(refused(Status::NotFound, String::new())));
                buffer.extend_from_slice(self.not_found.get_or_insert_with(line));
            }
            (Slot::Written(Ok(written)), _) => append(buffer, &ItemResult::of_write(written)),
            (Slot::Read(Err(error)) | Slot::Written(Err(error)), _) => {
                append(buffer, &Problem::from(error))
            }
        }
        if self.buffer.len() >= FRAME_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Fills the window of single requests.
    fn start_singles(&mut self) {
        while self.in_flight.len() < MAX_IN_FLIGHT
            && let Some((single, op_id)) = self.waiting.pop_front()
        {
            let sending = send(single, op_id, self.pass.clone(), self.terms, self.timeout());
            self.in_flight
                .push_back(tokio::spawn(boxed(in_trace(current_trace(), sending))));
        }
    }

    /// Waits for the oldest single request.
    async fn next_single(&mut self, is_first: bool) -> Result<Line, SendError> {
        self.start_singles();
        let oldest = self.in_flight.pop_front().expect("the item was queued");
        if !is_first && !oldest.is_finished() {
            self.flush().await?;
        }
        let (line, has_timed_out) = oldest
            .await
            .unwrap_or_else(|join| std::panic::resume_unwind(join.into_panic()));
        self.is_late |= has_timed_out;
        self.denial = self.pass.check().err().map(Problem::from);
        Ok(line)
    }

    async fn flush(&mut self) -> Result<(), SendError> {
        if !self.buffer.is_empty() {
            self.out
                .send_data(std::mem::take(&mut self.buffer).into())
                .await?;
            self.denial = self.pass.check().err().map(Problem::from);
        }
        Ok(())
    }
}

/// Appends a result as a line of JSON.
fn append(buffer: &mut Vec<u8>, result: &impl Serialize) {
    serde_json::to_writer(&mut *buffer, result).expect("a result has only keys that are text");
    buffer.push(b'\n');
}

/// Sends a single request, unless its right or its time is over.
async fn send(
    single: Single,
    op_id: Option<OpId>,
    pass: Pass,
    terms: Terms,
    timeout: Duration,
) -> Ended {
    if let Err(problem) = pass.check().map_err(Problem::from) {
        return (json_line(&problem).into(), false);
    }
    if timeout.is_zero() {
        let message = "the batch timed out before this item began";
        let problem = Problem::not_sent(Status::ReadTimeout, op_id, message);
        return (json_line(&problem).into(), true);
    }
    let bounds = Bounds {
        level: terms.level,
        timeout: Some(timeout),
        max_len: VALUE_BYTES,
    };
    let began = Instant::now();
    let (status, result) = single.carry_out(bounds).await;
    (result, has_timed_out(status, began.elapsed(), timeout))
}

/// The last refusal is the error, whatever its status, and comes a little before the end.
fn has_timed_out(status: Status, elapsed: Duration, timeout: Duration) -> bool {
    status.http() >= 500 && elapsed >= timeout * 9 / 10
}
