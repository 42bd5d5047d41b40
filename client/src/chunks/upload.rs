//! `Upload`: sends the chunks of a large value.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::Consistency;
use dunlin_protocol::{
    Action, ChunkKey, KeyspaceId, Level, Manifest, Outcome, PartitionId, Status, UploadId,
    WHOLE_LEN,
};
use tokio::time::Instant;

use super::{Length, MIN_WINDOW, Source, operation_on, put_of, window_for};
use crate::core::{Core, IfUnavailable};
use crate::error::Error;

/// After this many bytes, an upload yields even to the small requests of its own keyspace.
const LONG_UPLOAD_BYTES: u64 = 8 << 20;

/// Sends the chunks of one value, a few at the same time.
#[derive(Clone)]
pub(crate) struct Upload {
    pub(crate) core: Arc<Core>,
    /// The keyspace and the partition of the value's key.
    pub(crate) keyspace: KeyspaceId,
    pub(crate) partition: PartitionId,
    pub(crate) id: UploadId,
    /// Whether some chunks may be there already.
    pub(crate) is_resumed: bool,
    /// Whether the chunks are only hashed, because an earlier upload has stored them.
    pub(crate) is_dry: bool,
    /// Whether the chunks are paced.
    pub(crate) is_background: bool,
    /// Maximum length of the value.
    pub(crate) max_len: u64,
    /// Consistency of the chunks: a quorum or above.
    pub(crate) consistency: Consistency,
    /// The lower level that suffices for the put, and whether a quorum was found to be down.
    pub(crate) weak: Option<(Consistency, Arc<AtomicBool>)>,
    /// How long a chunk may take while no data moves.
    pub(crate) timeout: Duration,
}

/// What became of a value.
pub(crate) enum Payload {
    /// The value is so small that its record carries it.
    Whole(Bytes),
    /// All chunks are stored.
    Chunks(Manifest),
}

/// What has been read of a value. An upload that was refused can continue from here.
#[derive(Default)]
pub(crate) struct Cut {
    hashes: Vec<[u8; 32]>,
    total: u64,
    whole: blake3::Hasher,
}

/// Stores a chunk, and returns how long that took.
type Storing = Pin<Box<dyn Future<Output = Result<Duration, Error>> + Send>>;

/// The chunks in flight.
struct Window {
    chunks: Vec<Storing>,
    /// Grows while chunks are stored within `target_latency`, and shrinks otherwise. So the window
    /// adapts to the link's bandwidth-delay product.
    size: usize,
    max_size: usize,
    target_latency: Duration,
}

impl Window {
    fn new(upload: &Upload) -> Self {
        Self {
            chunks: Vec::new(),
            size: MIN_WINDOW,
            max_size: window_for(upload.core.chunk_distance()),
            target_latency: upload.core.chunk_timeouts(upload.timeout).0 / 3,
        }
    }

    /// Polls all chunks, and returns how many are still in flight.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<usize, Error> {
        let mut at = 0;
        while let Some(stored) = self.chunks.get_mut(at) {
            match stored.as_mut().poll(context) {
                Poll::Ready(took) => {
                    self.size = if took? < self.target_latency {
                        self.max_size.min(self.size + 1)
                    } else {
                        MIN_WINDOW.max(self.size - 1)
                    };
                    drop(self.chunks.swap_remove(at));
                }
                Poll::Pending => at += 1,
            }
        }
        Ok(self.chunks.len())
    }
}

impl Upload {
    /// Returns whether a value is sent whole. If it comes from a reader, it has less than one
    /// chunk, so its end is known.
    pub(crate) fn is_whole(len: usize, chunk_len: u32) -> bool {
        len < chunk_len as usize && len <= WHOLE_LEN
    }

    /// Reads the source to its end, and stores the value's chunks.
    pub(crate) async fn send(
        &self,
        source: &mut Source<'_>,
        len: Length,
        Cut {
            hashes,
            total,
            whole,
        }: &mut Cut,
    ) -> Result<Payload, Error> {
        let chunk_len = self.core.options().chunk_len;
        if !(Manifest::MIN_CHUNK_LEN..=Manifest::MAX_CHUNK_LEN).contains(&chunk_len) {
            let message = format!("a chunk has 1 KiB to 1 MiB, not {chunk_len} bytes");
            return Err(Error::refused(Status::InvalidArgument, message));
        }
        if len.expected > Some(self.core.max_value_len())
            && self.core.names().version() >= dunlin_protocol::Version::SETTINGS
        {
            // The cluster may have raised its limit. Without an answer, the known one applies.
            let epoch = self.core.topology().epoch;
            let _ = self.core.refresh(epoch, self.core.timeout()).await;
        }
        let most = u64::from(chunk_len) * u64::from(Manifest::MAX_CHUNKS);
        let most = most.min(self.core.max_value_len()).min(self.max_len);
        let check = |so_far: u64, is_end: bool| match len.exact {
            _ if so_far.max(len.expected.unwrap_or(0)) > most => {
                let message = format!("a value has at most {most} bytes");
                Err(Error::refused(Status::ValueTooLarge, message))
            }
            Some(len) if so_far > len || is_end && so_far < len => {
                let found = if so_far > len { "more" } else { "fewer" };
                let message = format!("the source has {found} than {len} bytes");
                Err(Error::refused(Status::InvalidArgument, message))
            }
            _ => Ok(()),
        };
        check(0, false)?;
        let mut window = Window::new(self);
        loop {
            let piece = poll_fn(|context| {
                // A failure ends the upload even while the source has nothing.
                let count = window.poll(context)?;
                // What all uploads hold beyond the usual is bounded together.
                let has_capacity = count < MIN_WINDOW
                    || count < window.size && self.core.has_spare_chunk_capacity(self.keyspace);
                if !has_capacity {
                    return Poll::Pending;
                }
                let piece = ready!(source.poll_piece(context, chunk_len as usize));
                Poll::Ready(piece.map_err(|error| unreadable(&error)))
            })
            .await?;
            let is_end = piece.len() < chunk_len as usize;
            *total += piece.len() as u64;
            let checked = check(*total, is_end);
            if checked.is_ok()
                && hashes.is_empty()
                && is_end
                && Self::is_whole(piece.len(), chunk_len)
            {
                return Ok(Payload::Whole(piece));
            }
            let (index, hash) = (hashes.len(), *blake3::hash(&piece).as_bytes());
            whole.update(&piece);
            hashes.extend((!piece.is_empty()).then_some(hash));
            checked?;
            if !piece.is_empty() && !self.is_dry {
                let chunk = ChunkKey {
                    partition: self.partition,
                    upload: self.id,
                    index: index as u32,
                    hash,
                };
                // Too few live replicas end an upload only at its beginning.
                let if_unavailable = if index > MIN_WINDOW {
                    IfUnavailable::Wait
                } else {
                    IfUnavailable::Fail
                };
                let upload = self.clone();
                window.chunks.push(Box::pin(async move {
                    if upload.is_background {
                        upload.core.pace(1, piece.len()).await;
                    }
                    let began = Instant::now();
                    upload.store(chunk, piece, if_unavailable).await?;
                    Ok(began.elapsed())
                }));
            }
            if is_end {
                break;
            }
        }
        poll_fn(|context| match window.poll(context)? {
            0 => Poll::Ready(Ok::<_, Error>(())),
            _ => Poll::Pending,
        })
        .await?;
        let hash = *whole.finalize().as_bytes();
        Manifest::new(self.id, chunk_len, *total, hash, hashes)
            .map(Payload::Chunks)
            .map_err(|error| Error::refused(Status::ValueTooLarge, error.to_string()))
    }

    async fn store(
        &self,
        chunk: ChunkKey,
        bytes: Bytes,
        if_unavailable: IfUnavailable,
    ) -> Result<(), Error> {
        let is_long = u64::from(chunk.index) * bytes.len() as u64 >= LONG_UPLOAD_BYTES;
        let yields = !self.is_background && (is_long || self.core.has_neighbors(self.keyspace));
        let _permit = self
            .core
            .reserve_chunk(self.keyspace, bytes.len(), yields)
            .await;
        if self.is_resumed && self.has(chunk, if_unavailable).await? {
            return Ok(());
        }
        let mut operation = operation_on(self.keyspace, chunk, put_of(bytes));
        let mut consistency = self.consistency;
        if let Some((weak, is_quorum_down)) = &self.weak {
            let attempt = self.core.chunk_timeouts(self.timeout).0;
            let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
            if !is_quorum_down.load(Ordering::Relaxed) {
                // Without this backpressure, the fastest replica would outrun the others, and be
                // the only one that can store the value.
                operation.timeout_millis = millis(attempt / 2);
                let (first, any) = (operation.clone(), |_, outcome| Ok(outcome));
                let asking =
                    self.core
                        .request_chunk(first, consistency, self.timeout, if_unavailable, any);
                let outcome = Box::pin(asking).await?;
                // The manifest enforces the level: replicas fetch the chunks that they lack.
                if outcome.status == Status::Ok || outcome.counts.got > 0 {
                    return Ok(());
                }
                is_quorum_down.fetch_or(outcome.status == Status::Unavailable, Ordering::Relaxed);
            }
            (operation.timeout_millis, consistency) = (millis(attempt), *weak);
        }
        let judge = |_, outcome: Outcome| match outcome.status {
            Status::Ok => Ok(Ok(())),
            // Every other node would send the chunk to the same disks.
            Status::DiskFull => Ok(Err(Error::of(outcome))),
            // The write of a chunk may be in doubt, but the value certainly does not appear.
            Status::Timeout => Err(Outcome {
                status: Status::ReadTimeout,
                ..outcome
            }),
            _ => Err(outcome),
        };
        self.core
            .request_chunk(operation, consistency, self.timeout, if_unavailable, judge)
            .await?
    }

    /// Asks the nearest replica whether it has a chunk. The replicas fetch what they lack from each
    /// other when the manifest comes.
    async fn has(&self, chunk: ChunkKey, if_unavailable: IfUnavailable) -> Result<bool, Error> {
        let read = Action::Read { value: false };
        let operation = operation_on(self.keyspace, chunk, read);
        let judge = |_, outcome: Outcome| match outcome.status {
            Status::Ok => Ok(true),
            Status::NotFound => Ok(false),
            _ => Err(outcome),
        };
        self.core
            .request_chunk(
                operation,
                Level::One.into(),
                self.timeout,
                if_unavailable,
                judge,
            )
            .await
    }
}

fn unreadable(error: &io::Error) -> Error {
    Error::refused(Status::Local, format!("cannot read the value: {error}"))
}
