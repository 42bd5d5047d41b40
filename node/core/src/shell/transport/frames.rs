//! Reads frames from a QUIC stream ([`FrameReader`]), and writes them from a queue ([`SendQueue`]).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dunlin_protocol::codec::DecodeError;
use dunlin_protocol::frame::{Frame, FrameError, Unknown, frame_len, read_frame_of};
use dunlin_protocol::{Backlog, Outgoing, Status, Version};
use quinn::{RecvStream, SendStream, VarInt, WriteError};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::abandoned::Abandoned;
use super::budget::{Budget, Gathered};
use super::endpoint::MAX_STREAMS;
use crate::config::ETHERNET_MTU;

/// Maximum size of one write in bytes.
const WRITE_BYTES: usize = 32 << 10;
/// Maximum number of chunks that one read takes from a stream. Each chunk is part of one packet.
const READ_AHEAD: usize = 8;
/// Memory in bytes that such reads need on all streams of a connection.
pub(super) const READ_AHEAD_BYTES: usize =
    MAX_STREAMS as usize * READ_AHEAD * ETHERNET_MTU as usize;

/// Maximum size of the first frame in bytes. A hello has about a hundred.
const MAX_HELLO_LEN: usize = 4 << 10;

/// Why no more frames can be read from a stream.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("the stream ends within a frame")]
    Truncated,
    #[error("a hello of {0} bytes")]
    LongHello(usize),
    #[error("a frame was not complete in time")]
    Late,
    #[error(transparent)]
    Lost(#[from] quinn::ReadError),
}

impl ReadError {
    /// Closes the connection with this reason, unless the stream was lost.
    pub(super) fn close(&self, connection: &quinn::Connection) {
        match self {
            Self::Lost(_) => {}
            Self::Late => close(connection, Status::Timeout, &self.to_string()),
            _ => close(connection, Status::BadFrame, &self.to_string()),
        }
    }
}

/// Closes a connection. The other side sees the status as the application error code.
pub(super) fn close(connection: &quinn::Connection, status: Status, reason: &str) {
    connection.close(
        VarInt::from_u32(u32::from(u16::from(status))),
        reason.as_bytes(),
    );
}

pub(super) struct FrameReader {
    stream: RecvStream,
    buffer: BytesMut,
    chunks: [Bytes; READ_AHEAD],
    /// Whether bytes have arrived since the last call of `take_has_read`.
    has_read: bool,
    /// How long a frame may take after its first byte.
    stall_timeout: Duration,
}

impl FrameReader {
    pub(super) fn new(stream: RecvStream, stall_timeout: Duration) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            chunks: Default::default(),
            has_read: false,
            stall_timeout,
        }
    }

    /// Waits for the header of the next frame and returns the frame's length. Reserves no memory
    /// for the frame yet. Returns `None` at the end of the stream.
    pub(super) async fn next_len(&mut self) -> Result<Option<usize>, ReadError> {
        let mut due = None;
        loop {
            if let Some(len) = frame_len(&self.buffer)? {
                return Ok(Some(len));
            }
            if !self.read_on(&mut due).await? {
                return Ok(None);
            }
        }
    }

    /// Reads the next frame of a connection of this version. Returns `None` at the end of the
    /// stream.
    pub(super) async fn next(
        &mut self,
        version: Version,
    ) -> Result<Option<Result<Frame, Unknown>>, ReadError> {
        let mut due = None;
        loop {
            if let Some(frame) = read_frame_of(version, &mut self.buffer)? {
                return Ok(Some(frame));
            }
            if !self.read_on(&mut due).await? {
                return Ok(None);
            }
        }
    }

    /// Returns whether bytes have arrived since the last call.
    pub(super) fn take_has_read(&mut self) -> bool {
        std::mem::take(&mut self.has_read)
    }

    /// Reads the first frame. Its sender is not known yet, so it gets no more memory than a hello
    /// needs.
    pub(super) async fn next_hello(&mut self) -> Result<Option<Frame>, ReadError> {
        match self.next_len().await? {
            Some(len) if len > MAX_HELLO_LEN => Err(ReadError::LongHello(len)),
            _ => {
                let frame = self.next(Version::OLDEST).await?.transpose();
                Ok(frame.map_err(|unknown| FrameError::Opcode(unknown.opcode))?)
            }
        }
    }

    /// Reads some bytes. Returns `false` at the end of the stream.
    async fn read_on(&mut self, due: &mut Option<Instant>) -> Result<bool, ReadError> {
        let reading = self.stream.read_chunks(&mut self.chunks);
        let read = if self.buffer.is_empty() {
            reading.await?
        } else {
            let due = *due.get_or_insert_with(|| Instant::now() + self.stall_timeout);
            timeout_at(due, reading)
                .await
                .map_err(|_| ReadError::Late)??
        };
        let Some(count) = read else {
            return if self.buffer.is_empty() {
                Ok(false)
            } else {
                Err(ReadError::Truncated)
            };
        };
        self.has_read = true;
        for chunk in &mut self.chunks[..count] {
            self.buffer.extend_from_slice(&std::mem::take(chunk));
        }
        Ok(true)
    }
}

/// Why a stream cannot be written to any more.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    Lost(#[from] WriteError),
    #[error("the other side does not read")]
    Stalled,
}

/// The frames that wait to be written to one stream.
///
/// Pushing never waits, and there is no limit. The caller has to check [`len`](Self::len) before.
#[derive(Default)]
pub(super) struct SendQueue {
    waiting: RefCell<Outgoing>,
    abandoned: RefCell<Abandoned>,
    /// Their share of a client's budget.
    gathered: Gathered,
    /// Notified when there is something to write, or the stream is to end.
    changed: Notify,
    /// Notified after each write.
    drained: Notify,
    finishing: Cell<bool>,
}

impl SendQueue {
    /// Creates a queue whose bytes count towards a budget.
    pub(super) fn within(budget: &Rc<Budget>) -> Self {
        Self {
            gathered: Gathered::of(budget),
            ..Self::default()
        }
    }

    /// Sets the version that both sides have agreed on.
    pub(super) fn set_version(&self, version: Version) {
        self.waiting.borrow_mut().set_version(version);
    }

    /// Number of bytes that wait.
    pub(super) fn len(&self) -> usize {
        self.waiting.borrow().len()
    }

    /// Appends what `write` writes, and returns its size.
    pub(super) fn push(
        &self,
        write: impl FnOnce(&mut Outgoing) -> Result<(), FrameError>,
    ) -> Result<usize, FrameError> {
        let mut waiting = self.waiting.borrow_mut();
        let before = waiting.len();
        write(&mut waiting)?;
        self.gathered.set(waiting.len());
        // The writer waits only once the queue is empty.
        if before == 0 {
            self.changed.notify_one();
        }
        Ok(waiting.len() - before)
    }

    /// Whether requests may wait for long. A short queue is sent soon anyway.
    pub(super) fn is_long(&self) -> bool {
        self.len() > WRITE_BYTES
    }

    /// Notes that the last `len` bytes are a request, which may be [abandoned](Self::abandon).
    pub(super) fn note_request(&self, id: u64, len: usize) {
        if self.is_long() {
            self.abandoned.borrow_mut().note(id, self.len() - len, len);
        }
    }

    /// Drops a request if the stream has got none of it.
    pub(super) fn abandon(&self, id: u64) {
        self.abandoned.borrow_mut().add(id);
    }

    /// Takes back the last `len` bytes, which were pushed just now.
    pub(super) fn split_last(&self, len: usize) -> Outgoing {
        let mut waiting = self.waiting.borrow_mut();
        let last = waiting.split_last(len);
        self.gathered.set(waiting.len());
        last
    }

    /// Appends whole frames.
    pub(super) fn append(&self, frames: Outgoing) {
        let mut waiting = self.waiting.borrow_mut();
        waiting.append(frames);
        self.gathered.set(waiting.len());
        self.changed.notify_one();
    }

    /// Ends the stream once everything is written.
    pub(super) fn finish(&self) {
        self.finishing.set(true);
        self.changed.notify_one();
    }

    /// Waits until at most `len` bytes wait.
    pub(super) async fn below(&self, len: usize) {
        while self.len() > len {
            self.drained.notified().await;
        }
    }

    /// Writes everything that is pushed to the stream.
    ///
    /// Returns after [`finish`](Self::finish), once the other side has acknowledged everything.
    /// Fails if the stream is lost, or if the other side reads nothing for as long as
    /// `stall_timeout`. What a `paced` connection cannot send soon waits here, where it can still
    /// be abandoned.
    pub(super) async fn write_to(
        self: Rc<Self>,
        mut stream: SendStream,
        stall_timeout: Duration,
        paced: Option<quinn::Connection>,
    ) -> Result<(), SendError> {
        let mut backlog = Backlog::default();
        loop {
            let paced = paced.as_ref().filter(|_| !self.finishing.get());
            let most = paced.map_or(WRITE_BYTES, |connection| {
                backlog.capacity(|| {
                    let quinn::ConnectionStats { udp_tx, path, .. } = connection.stats();
                    (udp_tx.bytes, path.cwnd, path.rtt)
                })
            });
            if most == 0 {
                sleep(Backlog::CHECK_EVERY).await;
                continue;
            }
            let chunk = (self.abandoned.borrow_mut())
                .take(&mut self.waiting.borrow_mut(), most.min(WRITE_BYTES));
            backlog.add(chunk.len());
            if !chunk.is_empty() {
                tokio::select! {
                    biased;
                    written = stream.write_chunk(chunk) => written?,
                    // The timer is created only if the write has to wait.
                    () = async { sleep(stall_timeout).await } => return Err(SendError::Stalled),
                }
                self.gathered.set(self.len());
                self.drained.notify_one();
            } else if self.finishing.get() {
                if stream.finish().is_ok() {
                    // An error means a lost connection. Either way the stream is done.
                    let _ = stream.stopped().await;
                }
                return Ok(());
            } else {
                self.changed.notified().await;
            }
        }
    }
}
