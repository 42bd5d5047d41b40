//! `Download`: a value that is read piece by piece.

use std::collections::VecDeque;
use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dunlin_protocol::RequestOptions;
use dunlin_protocol::{
    Action, Attributes, ChunkKey, Content, Key, KeyspaceId, Level, Manifest, Millis, NodeId,
    Outcome, Stamp, Status, Topology,
};
use futures_core::Stream;
use tokio::io::{AsyncRead, ReadBuf};

use super::{MAX_WINDOW, MIN_WINDOW, operation_on, window_for};
use crate::attempts::Attempts;
use crate::core::{Core, IfUnavailable, Start};
use crate::error::Error;
use crate::task::{Task, boxed, join_all};
use crate::trace::in_trace;
use crate::value::found::Found;

/// Time between two heartbeats of a download.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// A value that is read piece by piece, as [`Client::get_stream`](crate::Client::get_stream) finds
/// it.
///
/// It is a `Stream` of `Bytes`, and an [`AsyncRead`]. Each piece is checked before it is returned.
/// At most four pieces of 1 MiB are held in memory, however slow the reader is, and up to 16 if the
/// nearest replica is far away.
///
/// After an error there is nothing more to read. The status is `REPLACED` if the value was replaced
/// or deleted so long ago that the cluster no longer has it.
pub struct Download {
    /// Length of the whole value in bytes.
    pub len: u64,
    /// BLAKE3 of the whole value.
    pub hash: [u8; 32],
    /// Attributes of the value.
    pub attributes: Attributes,
    /// Version of the key, for conditions.
    pub version: Stamp,
    /// When the value expires, by the cluster's time. [`Millis::NONE`] if it never does.
    pub expires_at: Millis,
    body: Body,
    /// The part that was not returned yet.
    rest: Range<u64>,
    /// The chunks from the beginning of `rest` on. They are fetched even while nobody reads, so a
    /// slow reader does not take up the time that a fetch has.
    ahead: VecDeque<Task<Result<Bytes, Error>>>,
    /// Maximum number of chunks in `ahead`.
    most_ahead: usize,
    /// What is left of a piece that did not fit into a reader's buffer.
    left: Bytes,
    /// Runs until the last chunk is read.
    heartbeats: Option<Task<()>>,
}

/// The key that a value comes from.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) core: Arc<Core>,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) key: Key,
    /// How long a chunk may take while no data moves.
    pub(crate) timeout: Duration,
    /// Whether the chunks are paced.
    pub(crate) is_background: bool,
    /// The trace of the read. Another task may take the chunks.
    pub(crate) trace: Option<dunlin_protocol::TraceParent>,
}

enum Body {
    Whole(Bytes),
    Chunks(Origin, Manifest),
}

impl Download {
    /// Returns the value that an outcome shows, or `None` if the key has none.
    pub(crate) fn of(origin: Origin, outcome: Outcome) -> Option<Self> {
        let (body, hash, len, attributes) = match outcome.content? {
            Content::Tombstone => return None,
            Content::Value(value, attributes) => {
                let hash = *blake3::hash(&value).as_bytes();
                let len = value.len() as u64;
                (Body::Whole(value), hash, len, attributes)
            }
            Content::Chunked(manifest, attributes) => {
                let (hash, len) = (manifest.hash(), manifest.value_len());
                (Body::Chunks(origin, manifest), hash, len, attributes)
            }
        };
        let most_ahead = match &body {
            Body::Whole(_) => MIN_WINDOW,
            Body::Chunks(origin, _) => window_for(origin.distance()),
        };
        let heartbeats = match &body {
            Body::Whole(_) => None,
            Body::Chunks(origin, it) => Some(Task::spawn(origin.clone().keep_alive(it.clone()))),
        };
        Some(Self {
            len,
            hash,
            attributes,
            version: outcome.version,
            expires_at: outcome.expires_at,
            body,
            rest: 0..len,
            ahead: VecDeque::new(),
            most_ahead,
            left: Bytes::new(),
            heartbeats,
        })
    }

    /// Reads only these bytes of the value, from now on. What lies beyond its end is left out.
    ///
    /// ```no_run
    /// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
    /// if let Some(film) = client.get_stream("film").await? {
    ///     let end = film.len.saturating_sub(1_000);
    ///     let last = film.range(end..).into_bytes().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn range(mut self, range: impl RangeBounds<u64>) -> Self {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => self.len,
        };
        self.rest = start..end.min(self.len);
        self.ahead.clear();
        self.left.clear();
        self
    }

    /// Fetches at most this many pieces at the same time, from 1 to 16. Fewer take less memory, and
    /// more time on a WAN link. The default is 4, and grows with the distance.
    #[must_use]
    pub fn read_ahead(mut self, pieces: usize) -> Self {
        self.most_ahead = pieces.clamp(1, MAX_WINDOW);
        self
    }

    /// Returns the next piece, or `None` at the end.
    ///
    /// # Errors
    /// Fails if no replica sends the piece in time. The time in which data arrives does not count.
    pub async fn next(&mut self) -> Option<Result<Bytes, Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns everything that was not read yet, in one piece.
    ///
    /// # Errors
    /// Fails like [`next`](Self::next).
    pub async fn into_bytes(mut self) -> Result<Bytes, Error> {
        let Some(first) = self.next().await.transpose()? else {
            return Ok(Bytes::new());
        };
        let more = self.rest.end.saturating_sub(self.rest.start);
        if more == 0 {
            return Ok(first);
        }
        let mut all = BytesMut::with_capacity(first.len() + usize::try_from(more).unwrap_or(0));
        all.extend_from_slice(&first);
        drop(first);
        while let Some(piece) = self.next().await.transpose()? {
            all.extend_from_slice(&piece);
        }
        Ok(all.freeze())
    }

    /// Puts the value together, unless it is too large for that.
    pub(crate) async fn into_found(mut self) -> Result<Found, Error> {
        if let Body::Chunks(origin, _) = &self.body {
            let most = origin.core.options().max_get_len;
            if self.len > most {
                let message = format!(
                    "the value has {} bytes, and `get` returns at most {most}: read it with \
                     `get_stream`, or raise `max_get_len`",
                    self.len
                );
                return Err(Error::refused(Status::InvalidArgument, message));
            }
        }
        let attributes = std::mem::take(&mut self.attributes);
        let (version, expires_at) = (self.version, self.expires_at);
        Ok(Found {
            value: self.into_bytes().await?,
            attributes,
            version,
            expires_at,
        })
    }

    /// Returns the next piece of a value in chunks. Fetches the ones after it meanwhile.
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, Error>> {
        let Body::Chunks(origin, manifest) = &self.body else {
            unreachable!("only a value in chunks has them");
        };
        let chunk_len = u64::from(manifest.chunk_len());
        let first = self.rest.start / chunk_len;
        let end = self.rest.end.div_ceil(chunk_len);
        while self.ahead.len() < self.most_ahead && first + (self.ahead.len() as u64) < end {
            let index = (first + self.ahead.len() as u64) as u32;
            let (origin, manifest, version) = (origin.clone(), manifest.clone(), self.version);
            let trace = origin.trace;
            let fetching = async move { origin.fetch(&manifest, index, version).await };
            self.ahead.push_back(Task::spawn(in_trace(trace, fetching)));
        }
        let next = self.ahead.front_mut().expect("there is more to read");
        let fetched = ready!(Pin::new(next).poll(context));
        self.ahead.pop_front();
        let at = first * chunk_len;
        let part = |chunk: Bytes| {
            let end = (self.rest.end - at).min(chunk.len() as u64) as usize;
            chunk.slice((self.rest.start - at) as usize..end)
        };
        Poll::Ready(fetched.map(part))
    }
}

impl Stream for Download {
    type Item = Result<Bytes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if !this.left.is_empty() {
            return Poll::Ready(Some(Ok(std::mem::take(&mut this.left))));
        }
        if this.rest.is_empty() {
            return Poll::Ready(None);
        }
        let piece = match &this.body {
            Body::Whole(value) => Ok(value.slice(this.rest.start as usize..this.rest.end as usize)),
            Body::Chunks(..) => ready!(this.poll_chunk(context)),
        };
        match &piece {
            Ok(piece) => this.rest.start += piece.len() as u64,
            Err(_) => {
                this.rest.start = this.rest.end;
                this.ahead.clear();
            }
        }
        this.heartbeats.take_if(|_| this.rest.is_empty());
        Poll::Ready(Some(piece))
    }
}

impl AsyncRead for Download {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(piece) = ready!(self.as_mut().poll_next(context)) {
            let mut piece = piece.map_err(io::Error::other)?;
            buffer.put_slice(&piece.split_to(piece.len().min(buffer.remaining())));
            self.left = piece;
        }
        Poll::Ready(Ok(()))
    }
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Download")
            .field("len", &self.len)
            .field("version", &self.version)
            .field("rest", &self.rest)
            .finish_non_exhaustive()
    }
}

impl Origin {
    /// Returns the round trip to the nearest replica, or zero if that is near.
    fn distance(&self) -> Duration {
        let topology = self.core.topology();
        let partition = topology.partition_of(self.keyspace, self.key.as_bytes());
        let replicas = topology.holders(self.keyspace, partition);
        self.core
            .distance_to(replicas.into_iter().flatten().map(|member| member.id))
    }

    /// Keeps telling all replicas that the value is being read. If it is replaced, they then keep
    /// it for the full grace period, even if they lack space (docs/protocol.md 2.9).
    async fn keep_alive(self, manifest: Manifest) {
        while let Some((hash, _)) = manifest.chunk(0) {
            tokio::time::sleep(HEARTBEAT).await;
            let topology = self.core.topology();
            let partition = topology.partition_of(self.keyspace, self.key.as_bytes());
            let chunk = ChunkKey {
                partition,
                upload: manifest.upload(),
                index: 0,
                hash,
            };
            let read = operation_on(self.keyspace, chunk, Action::Read { value: false });
            let mut probes = Vec::new();
            for member in topology
                .holders(self.keyspace, partition)
                .into_iter()
                .flatten()
            {
                probes.push(boxed(self.core.probe_chunk(
                    member.id,
                    read.clone(),
                    HEARTBEAT,
                )));
            }
            join_all(probes).await;
        }
    }

    /// Reads a chunk, or finds out why no replica has it.
    pub(crate) async fn fetch(
        &self,
        manifest: &Manifest,
        index: u32,
        version: Stamp,
    ) -> Result<Bytes, Error> {
        if let Some((_, len)) = manifest.chunk(index).filter(|_| self.is_background) {
            self.core.pace(1, len as usize).await;
        }
        loop {
            let topology = self.core.topology();
            if let Some(bytes) = self.ask_replicas(&topology, manifest, index).await? {
                return Ok(bytes);
            }
            let loss = self.explain_loss(index, version).await;
            if loss.status() != Status::Corruption {
                return Err(loss);
            }
            // The partition may have moved to nodes that were not asked.
            let newest = self.core.refresh(topology.epoch, self.timeout).await?;
            if newest.epoch == topology.epoch {
                return Err(loss);
            }
        }
    }

    /// Reads a chunk from the nearest replica that has it undamaged. Returns `None` if none has.
    async fn ask_replicas(
        &self,
        topology: &Topology,
        manifest: &Manifest,
        index: u32,
    ) -> Result<Option<Bytes>, Error> {
        let (hash, len) = manifest.chunk(index).expect("the value has this chunk");
        let partition = topology.partition_of(self.keyspace, self.key.as_bytes());
        let chunk = ChunkKey {
            partition,
            upload: manifest.upload(),
            index,
            hash,
        };
        let replicas = topology.holders(self.keyspace, partition);
        let mut unasked: Vec<NodeId> = replicas.into_iter().flatten().map(|m| m.id).collect();
        let judge = |node, outcome: Outcome| match (outcome.status, &outcome.content) {
            (Status::Ok, Some(Content::Value(bytes, _)))
                if bytes.len() == len as usize && *blake3::hash(bytes).as_bytes() == hash =>
            {
                Ok(Some(bytes.clone()))
            }
            (Status::Ok | Status::NotFound | Status::Corruption, _) => {
                unasked.retain(|replica| *replica != node);
                let message = "the replicas that answered do not have a part of the value";
                if unasked.is_empty() {
                    Ok(None)
                } else {
                    Err(Outcome::because(Status::ReadTimeout, message))
                }
            }
            _ => Err(outcome),
        };
        let read = Action::Read { value: true };
        let operation = operation_on(self.keyspace, chunk, read);
        self.core
            .request_chunk(
                operation,
                Level::One.into(),
                self.timeout,
                IfUnavailable::Wait,
                judge,
            )
            .await
    }

    /// Finds out why no replica has a chunk.
    async fn explain_loss(&self, index: u32, version: Stamp) -> Error {
        let read = Action::Read { value: false };
        let operation = Attempts::operation_on(self.keyspace, self.key.clone(), read);
        let options = RequestOptions::at(Level::Quorum);
        let outcome = self
            .core
            .operate(operation, options, self.timeout, None, Start::Singly)
            .await
            .outcome;
        match outcome.status {
            Status::Ok if outcome.version == version => {
                let message = format!("no replica has chunk {index} of the value");
                Error::refused(Status::Corruption, message)
            }
            Status::Ok | Status::NotFound => Error::refused(Status::Replaced, ""),
            _ => Error::of(outcome),
        }
    }
}
