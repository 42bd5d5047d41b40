//! `Lane`: one QUIC stream of a connection.
//!
//! QUIC delivers whatever it was given, however late. So the requests that a slow link cannot take
//! yet wait here, and are dropped if nobody waits for their replies any more.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use dunlin_protocol::frame::{Frame, FrameError, read_frame};
use dunlin_protocol::message::ClientReply;
use dunlin_protocol::{Backlog, Outgoing, Status};
use quinn::{RecvStream, SendStream, VarInt};
use tokio::sync::{Notify, oneshot};

use super::connection::{Closed, PendingReply, Source};
use crate::task::boxed;

/// Maximum size of one write to a stream.
const WRITE_BYTES: usize = 32 << 10;

/// One stream, with the bytes to send and the requests that wait for a reply.
#[derive(Debug)]
pub(super) struct Lane {
    state: Mutex<LaneState>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct LaneState {
    out: Outgoing,
    /// The position of `out` among all bytes that were ever queued.
    position: u64,
    pending: BTreeMap<u64, Pending>,
    /// The start and the end of each request in `out` that was given up.
    abandoned: BTreeMap<u64, u64>,
    ended: bool,
}

#[derive(Debug)]
struct Pending {
    asker: oneshot::Sender<ClientReply>,
    positions: Range<u64>,
}

impl LaneState {
    fn end_position(&self) -> u64 {
        self.position + self.out.len() as u64
    }

    fn take_until(&mut self, end: u64) -> Bytes {
        let most = usize::try_from(end - self.position).unwrap_or(usize::MAX);
        let chunk = self.out.take_first(most);
        self.position += chunk.len() as u64;
        chunk
    }

    /// Takes up to `most` bytes to send. Returns none only if none are left.
    fn take(&mut self, most: usize) -> Bytes {
        while let Some(end) = self.abandoned.remove(&self.position) {
            while self.position < end && !self.take_until(end).is_empty() {}
        }
        let gap = self.abandoned.keys().next().copied().unwrap_or(u64::MAX);
        self.take_until(gap.min(self.position + most as u64))
    }
}

impl Lane {
    pub(super) fn start(
        quic: quinn::Connection,
        send: SendStream,
        reader: FrameReader,
    ) -> Arc<Self> {
        let lane = Arc::new(Self {
            state: Mutex::default(),
            changed: Notify::new(),
        });
        let (writing, reading, link) = (lane.clone(), lane.clone(), quic.clone());
        tokio::spawn(boxed(async move { writing.write(&link, send).await }));
        tokio::spawn(boxed(async move {
            let reason = reading.read(reader).await;
            if let Some(reason) = reason {
                tracing::debug!(remote = %quic.remote_address(), reason, "a connection ends");
                quic.close(
                    VarInt::from_u32(u32::from(u16::from(Status::BadFrame))),
                    reason.as_bytes(),
                );
            } else {
                quic.close(VarInt::from_u32(0), b"");
            }
            reading.end();
        }));
        lane
    }

    fn state(&self) -> MutexGuard<'_, LaneState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn queue(
        self: &Arc<Self>,
        id: u64,
        capacity: usize,
        write: impl FnOnce(&mut Outgoing) -> Result<(), FrameError>,
    ) -> Result<PendingReply, Closed> {
        let (asker, receiver) = oneshot::channel();
        let mut state = self.state();
        // The bytes of a request that was given up stay until it is their turn. If the node hangs,
        // they would pile up.
        if state.ended || state.out.len() >= capacity.max(1) {
            return Err(Closed);
        }
        let start = state.end_position();
        // Callers check that a request fits into a frame, so this is a bug of ours. Nothing was
        // sent.
        write(&mut state.out).map_err(|_| Closed)?;
        let positions = start..state.end_position();
        state.pending.insert(id, Pending { asker, positions });
        drop(state);
        self.changed.notify_one();
        Ok(PendingReply::new(id, Source::Quic(self.clone()), receiver))
    }

    /// Returns whether QUIC has got no byte of a request.
    pub(super) fn is_unsent(&self, id: u64) -> bool {
        let state = self.state();
        (state.pending.get(&id)).is_some_and(|it| it.positions.start >= state.position)
    }

    /// Notes that nobody waits for a reply any more. Returns whether the request is dropped
    /// unsent.
    pub(super) fn abandon(&self, id: u64) -> bool {
        let mut state = self.state();
        if let Some(Pending { positions, .. }) = state.pending.remove(&id)
            && positions.start >= state.position
        {
            state.abandoned.insert(positions.start, positions.end);
            return true;
        }
        false
    }

    /// Fails all requests that still wait for a reply.
    fn end(&self) {
        let pending = {
            let mut state = self.state();
            state.ended = true;
            state.out = Outgoing::default();
            std::mem::take(&mut state.pending)
        };
        drop(pending);
        self.changed.notify_one();
    }

    /// Writes queued bytes until the stream ends. Requests that were queued meanwhile go out in one
    /// write.
    async fn write(&self, quic: &quinn::Connection, mut send: SendStream) {
        let mut backlog = Backlog::default();
        loop {
            let most = backlog.capacity(|| {
                let quinn::ConnectionStats { udp_tx, path, .. } = quic.stats();
                (udp_tx.bytes, path.cwnd, path.rtt)
            });
            let chunk = {
                let mut state = self.state();
                if state.ended {
                    return;
                }
                (most > 0).then(|| state.take(most.min(WRITE_BYTES)))
            };
            let Some(chunk) = chunk else {
                tokio::time::sleep(Backlog::CHECK_EVERY).await;
                continue;
            };
            backlog.add(chunk.len());
            if chunk.is_empty() {
                self.changed.notified().await;
            } else if send.write_chunk(chunk).await.is_err() {
                // The reading task notices the loss too, and ends the lane.
                return;
            }
        }
    }

    /// Hands each reply to its request. Returns `None` when the stream ends, or the reason if the
    /// node sends something invalid.
    async fn read(&self, mut reader: FrameReader) -> Option<String> {
        loop {
            let frame = match reader.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) | Err(ReadError::Lost) => return None,
                Err(ReadError::Frame(error)) => return Some(error.to_string()),
            };
            let reply = match ClientReply::read(&frame) {
                Ok(reply) => reply,
                Err(error) => return Some(error.to_string()),
            };
            let pending = self.state().pending.remove(&frame.request_id);
            if let Some(Pending { asker, .. }) = pending {
                // The request may have been given up.
                let _ = asker.send(reply);
            }
        }
    }
}

pub(super) enum ReadError {
    Lost,
    Frame(FrameError),
}

pub(super) struct FrameReader {
    stream: RecvStream,
    buffer: BytesMut,
    chunks: [Bytes; 16],
}

impl FrameReader {
    pub(super) fn new(stream: RecvStream) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            chunks: Default::default(),
        }
    }

    /// Returns the next frame, or `None` if the stream has ended.
    pub(super) async fn next(&mut self) -> Result<Option<Frame>, ReadError> {
        loop {
            if let Some(frame) = read_frame(&mut self.buffer).map_err(ReadError::Frame)? {
                return Ok(Some(frame));
            }
            let Some(count) = self
                .stream
                .read_chunks(&mut self.chunks)
                .await
                .map_err(|_| ReadError::Lost)?
            else {
                return Ok(None);
            };
            for chunk in &mut self.chunks[..count] {
                self.buffer.extend_from_slice(&std::mem::take(chunk));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lane() -> Arc<Lane> {
        Arc::new(Lane {
            state: Mutex::default(),
            changed: Notify::new(),
        })
    }

    fn queue(lane: &Arc<Lane>, id: u64, bytes: &[u8]) -> Result<PendingReply, Closed> {
        lane.queue(id, 100, |out| {
            out.put(bytes);
            Ok(())
        })
    }

    #[test]
    fn requests_that_were_given_up_do_not_pile_up() {
        let lane = lane();
        // Nothing is sent, because the node hangs.
        for id in 0..10 {
            assert_eq!(queue(&lane, id, &[0; 60]).is_ok(), id < 2);
        }
        assert_eq!(lane.state().out.len(), 120);
    }

    #[test]
    fn only_requests_that_were_given_up_before_their_first_byte_are_dropped() {
        let requests = [&b"aaa"[..], b"b", b"ccccc", b"dd"];
        for given_up in 0..1 << requests.len() {
            for begun in 0..11 {
                let (lane, mut sent, mut expected) = (lane(), Vec::new(), Vec::new());
                let queued = (0..).zip(requests).map(|(id, it)| queue(&lane, id, it));
                let queued = Vec::from_iter(queued.flatten());
                (0..begun).for_each(|_| sent.extend(lane.state().take(1)));
                let (mut start, mut kept) = (0, Vec::new());
                for (at, (reply, request)) in queued.into_iter().zip(requests).enumerate() {
                    assert_eq!(reply.is_unsent(), start >= begun);
                    kept.push((given_up >> at & 1 == 0).then_some(reply));
                    if kept[at].is_some() || start < begun {
                        expected.extend_from_slice(request);
                    }
                    start += request.len();
                }
                let rest = std::iter::repeat_with(|| lane.state().take(2));
                sent.extend(rest.take_while(|it| !it.is_empty()).flatten());
                assert_eq!(sent, expected);
                assert!(lane.state().out.is_empty() && lane.state().abandoned.is_empty());
            }
        }
    }
}
