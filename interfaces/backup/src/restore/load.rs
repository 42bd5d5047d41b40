//! [`Load`]: writes the keys of one keyspace.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::boxed;
use dunlin_client::{Batched, Client, Key, Level, Stamp, Status, Write};
use dunlin_protocol::message::Batch;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryFutureExt, stream};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Planned;
use super::journal::{self, Entry};
use crate::error::Error;
use crate::format::{Body, Chunk, Record, Value};
use crate::layer::Merged;
use crate::pace::{Throttle, joined, retry};
use crate::progress::Progress;
use crate::store::Store;

/// Maximum number of writes in flight.
const MOST_WRITES: usize = 1024;
/// Maximum length of their values in memory.
const MOST_BYTES: u64 = 32 << 20;
/// What a large value holds in memory, however long it is.
const LARGE_BYTES: u64 = 8 << 20;
/// A page of records ends at this length, and so many pages are read ahead.
const PAGE_BYTES: u64 = 256 << 10;
const PAGES: usize = 16;

/// The number of a batch's leftovers that are first written together. It grows after a fast wave.
const FIRST_WAVE: usize = 16;
const FAST_WAVE: Duration = Duration::from_secs(1);

/// A partial batch is sent once it is this old, as it gets under a low rate limit.
const LINGER: Duration = Duration::from_millis(50);

/// Writes the keys of one keyspace, partition by partition of the backup.
#[derive(Clone)]
pub(super) struct Load {
    pub(super) client: Client,
    pub(super) store: Store,
    pub(super) progress: Progress,
    pub(super) throttle: Arc<Throttle>,
    /// Whether keys that have a value stay as they are.
    pub(super) keeps_present: bool,
    /// Set if it resumes in place: keys that were deleted after this version stay deleted.
    pub(super) deleted_after: Option<Stamp>,
}

/// Values of one partition.
type Page = (u16, Vec<(Key, Value)>);

/// The writes in flight.
#[derive(Default)]
struct InFlight {
    tasks: JoinSet<Result<Slot, Error>>,
    keys: usize,
    bytes: u64,
    /// The number of tasks that begin in each partition.
    partitions: BTreeMap<u16, usize>,
}

impl Load {
    /// The steps of progress that a keyspace has.
    pub(super) const STEPS: u64 = 1 << 16;

    /// Writes all from the partition that `entry` names, and moves that on in the journal.
    pub(super) async fn run(
        self,
        planned: &Planned,
        entry: &mut Entry,
        checkpoint_period: Duration,
    ) -> Result<(), Error> {
        let (sender, mut receiver) = mpsc::channel::<Page>(PAGES);
        let reading = self.read(planned, entry.next, entry.prefix.to_vec(), sender);
        let writing = async {
            let (load, mut in_flight) = (Arc::new(self.clone()), InFlight::default());
            let (mut checkpointed, mut gathered) = (Instant::now(), None::<Gathered>);
            while let Some((partition, values)) = receiver.recv().await {
                for (key, value) in values {
                    if let Body::Whole(bytes) = &value.body {
                        let len = key.as_bytes().len() + bytes.len();
                        self.throttle.pay(len as u64).await;
                    }
                    let batch = gathered.get_or_insert_with(|| Gathered::new(partition));
                    batch.slot.keys += 1;
                    batch.slot.held += held_by(&key, &value);
                    batch.values.push((key, value));
                    if let Some(batch) = gathered.take_if(|it| it.is_due()) {
                        in_flight.start(&load, batch).await?;
                    }
                }
                let unsent = gathered.as_ref().map_or(partition, |it| it.slot.partition);
                let next = u32::from(in_flight.lowest()?.unwrap_or(unsent));
                if next > entry.next && checkpointed.elapsed() >= checkpoint_period {
                    entry.next = next;
                    journal::write(&self.client, &[(&*planned.name, &*entry)]).await?;
                    checkpointed = Instant::now();
                }
            }
            if let Some(batch) = gathered {
                in_flight.start(&load, batch).await?;
            }
            while !in_flight.tasks.is_empty() {
                in_flight.join().await?;
            }
            Ok(())
        };
        futures_util::future::try_join(reading, writing).await?;
        Ok(())
    }

    async fn read(
        &self,
        planned: &Planned,
        first: u32,
        prefix: Vec<u8>,
        sender: mpsc::Sender<Page>,
    ) -> Result<(), Error> {
        let mut merged = Merged::open(&self.store, &planned.layers).await?;
        let (partitions, mut steps) = (merged.partitions(), 0);
        for (at, &partition) in partitions.iter().enumerate() {
            if u32::from(partition) >= first {
                merged.enter(partition).await?;
                let (mut page, mut bytes) = (Vec::new(), 0);
                while let Some(Record { key, value }) = merged.next().await? {
                    if let Some(value) = value.filter(|_| key.as_bytes().starts_with(&prefix)) {
                        bytes += held_by(&key, &value) + size_of::<Record>() as u64;
                        page.push((key, value));
                    }
                    if bytes >= PAGE_BYTES {
                        send(&sender, (partition, std::mem::take(&mut page)), bytes).await;
                        bytes = 0;
                    }
                }
                send(&sender, (partition, page), bytes).await;
            }
            let reached = Self::STEPS * at as u64 / partitions.len() as u64;
            self.progress
                .step(reached - std::mem::replace(&mut steps, reached));
        }
        self.progress.step(Self::STEPS - steps);
        Ok(())
    }

    /// Returns the client for writes. If they follow a check for present keys, only that check is
    /// paced: a pause between the two would let more concurrent writes be replaced.
    fn writer(&self) -> Client {
        if self.keeps_present {
            self.client.clone()
        } else {
            self.client.background()
        }
    }

    /// Writes the small values as a batch. The rest is checked again, and written singly.
    async fn write_all(&self, values: Vec<(Key, Value)>) -> Result<(), Error> {
        let now = self.client.cluster_time().unwrap_or_default();
        let (mut plain, mut singles) = (Vec::with_capacity(values.len()), Vec::new());
        for pair @ (_, value) in &values {
            match &value.body {
                Body::Whole(bytes) if !value.attributes.is_lock() && !value.has_expired(now) => {
                    plain.push((pair, bytes))
                }
                _ => singles.push(pair),
            }
        }
        if self.keeps_present {
            let keys = Vec::from_iter(plain.iter().map(|((key, _), _)| key.to_bytes()));
            let mut found = self
                .client
                .background()
                .read_batch(&keys, Level::Quorum.into(), None)
                .await
                .into_iter();
            plain.retain(|(pair, _)| match found.next() {
                Some(Batched::Done(Ok(Some(_)))) => false,
                // A batch does not tell the version of a tombstone.
                Some(Batched::Done(Ok(None))) if self.deleted_after.is_none() => true,
                _ => {
                    singles.push(pair);
                    false
                }
            });
        }
        let writer = self.writer();
        let writes = plain
            .iter()
            .map(|((key, value), bytes)| {
                complete(writer.put(key.to_bytes(), Bytes::clone(bytes)), value)
            })
            .collect();
        let (mut keys, mut len) = (0, 0);
        for (result, (pair, bytes)) in Client::write_batch(writes).await.into_iter().zip(plain) {
            match result {
                Batched::Done(Ok(_)) => {
                    (keys, len) = (keys + 1, len + pair.0.as_bytes().len() + bytes.len())
                }
                _ => singles.push(pair),
            }
        }
        self.progress.count(keys, len as u64);
        // The batch may have failed from overload, which sending all keys at once would prolong.
        let (mut singles, mut wave) = (singles.into_iter(), FIRST_WAVE);
        while singles.len() > 0 {
            let (began, some) = (Instant::now(), singles.by_ref().take(wave));
            let writes = Vec::from_iter(some.map(|(key, value)| {
                boxed(
                    self.write(key, value)
                        .map_err(|it| with_remedy(it, key, value)),
                )
            }));
            futures_util::future::try_join_all(writes).await?;
            let is_fast = began.elapsed() < FAST_WAVE;
            wave = if is_fast { wave * 4 } else { wave.div_ceil(2) };
        }
        Ok(())
    }

    async fn write(&self, key: &Key, value: &Value) -> Result<(), Error> {
        // Its holder has released it since, or holds it in another keyspace.
        if value.attributes.is_lock() {
            self.progress
                .note("locks in the backup are left out".to_owned());
            return Ok(());
        }
        let (client, key) = (&self.writer(), key.to_bytes());
        // A conditional write would leave no gap, but would make every key serial.
        let is_kept = || async {
            if !self.keeps_present {
                return Ok(false);
            }
            let look = client.get(key.clone()).head_only();
            let (found, receipt) = look
                .consistency(Level::Quorum)
                .with_regional_receipt()
                .await;
            let versions = self.deleted_after.zip(receipt.map(|it| it.receipt.version));
            let is_deleted = versions.is_some_and(|(began, version)| began < version);
            Ok::<_, dunlin_client::Error>(found?.is_some() || is_deleted)
        };
        let is_large = matches!(value.body, Body::Chunks(_));
        if value.has_expired(client.cluster_time().unwrap_or_default())
            && value.has_expired(retry(|| client.confirm_time()).await?)
            || is_large && retry(is_kept).await?
        {
            return Ok(());
        }
        let write = match &value.body {
            Body::Whole(bytes) => client.put(key.clone(), bytes.clone()),
            Body::Chunks(chunks) => Box::pin(self.upload(&key, chunks, value.len())).await?,
        };
        let write = complete(write, value);
        let attempt = || async {
            if is_kept().await? {
                Ok(None)
            } else {
                write.clone().await.map(Some)
            }
        };
        if retry(attempt).await?.is_none() {
            return Ok(());
        }
        let whole = if let Body::Whole(bytes) = &value.body {
            bytes.len()
        } else {
            0
        };
        self.progress.count(1, (key.len() + whole) as u64);
        Ok(())
    }

    /// Uploads the chunks of a large value, and returns the write that makes it visible.
    async fn upload(&self, key: &Bytes, chunks: &[Chunk], len: u64) -> Result<Write, Error> {
        let failure = Arc::new(OnceLock::new());
        let mut earlier = None;
        let attempt = || {
            let source = self.source(chunks.to_vec(), failure.clone());
            let mut put = self.client.put_stream(key.clone(), source);
            match earlier {
                Some(upload) => put = put.resume(upload),
                None => earlier = Some(put.upload_id()),
            }
            async move { Ok(put.len(len).consistency(Level::Quorum).upload().await?) }
        };
        let uploaded = retry(attempt).await;
        match Arc::into_inner(failure).and_then(OnceLock::into_inner) {
            Some(failure) => Err(failure),
            None => Ok(uploaded?),
        }
    }

    /// Returns a reader of a large value. It leaves its error in `failure`.
    fn source(&self, chunks: Vec<Chunk>, failure: Arc<OnceLock<Error>>) -> Source {
        let load = self.clone();
        let fetch = move |chunk: Chunk| {
            let load = load.clone();
            async move {
                load.throttle.pay(chunk.len.into()).await;
                let bytes = load.store.chunk(chunk.name).await?;
                load.progress.count(0, bytes.len() as u64);
                Ok(bytes)
            }
        };
        Source {
            chunks: stream::iter(chunks).map(fetch).buffered(2).fuse().boxed(),
            left: Bytes::new(),
            failure,
        }
    }
}

/// Says how to restore a value that the cluster refuses as too large.
fn with_remedy(error: Error, key: &Key, value: &Value) -> Error {
    let (status, len) = (error.status(), value.len());
    if status != Status::ValueTooLarge {
        return error;
    }
    let key = String::from_utf8_lossy(key.as_bytes());
    Error::Cluster(dunlin_client::Error::Refused {
        status,
        message: format!(
            "the value of {key:?} has {len} bytes: allow at least that with `dunlin cluster set values.max_bytes {len}`, and repeat the command. You can lower the limit afterwards"
        ),
        counts: Default::default(),
    })
}

/// Adds the level, the attributes and the expiry to the write of a value.
fn complete(mut write: Write, value: &Value) -> Write {
    for (name, text) in &value.attributes.0 {
        write = write.attribute(name, text);
    }
    write
        .consistency(Level::Quorum)
        .expires_at(value.expires_at)
}

/// Sends a page of so many bytes. One that is too long waits for the space of several.
async fn send(sender: &mpsc::Sender<Page>, page: Page, bytes: u64) {
    let slots = (bytes / PAGE_BYTES).clamp(1, PAGES as u64);
    // The receiver lives as long as the sender.
    let permits = sender.reserve_many(slots as usize).await;
    if let Some(permit) = permits.ok().and_then(|mut it| it.next()) {
        permit.send(page);
    }
}

/// Returns how many bytes the write of a value holds in memory.
fn held_by(key: &Key, value: &Value) -> u64 {
    let attributes = size_of_val(&value.attributes.0[..]) + value.attributes.byte_len();
    let body = match &value.body {
        Body::Whole(bytes) => bytes.len() as u64,
        Body::Chunks(chunks) => size_of_val(&chunks[..]) as u64 + value.len().min(LARGE_BYTES),
    };
    (key.as_bytes().len() + attributes) as u64 + body
}

/// The values of the next batch.
struct Gathered {
    values: Vec<(Key, Value)>,
    slot: Slot,
    since: Instant,
}

impl Gathered {
    fn new(partition: u16) -> Self {
        Self {
            values: Vec::with_capacity(Batch::MAX_KEYS),
            slot: Slot {
                partition,
                keys: 0,
                held: 0,
            },
            since: Instant::now(),
        }
    }

    fn is_due(&self) -> bool {
        self.slot.keys == Batch::MAX_KEYS
            || self.slot.held >= PAGE_BYTES
            || self.since.elapsed() >= LINGER
    }
}

/// What a batch occupies while it is in flight.
struct Slot {
    /// The lowest partition of its keys.
    partition: u16,
    keys: usize,
    /// Bytes in memory.
    held: u64,
}

impl InFlight {
    /// Starts a batch as soon as there is capacity.
    async fn start(&mut self, load: &Arc<Load>, batch: Gathered) -> Result<(), Error> {
        let Gathered { values, slot, .. } = batch;
        while self.keys + slot.keys > MOST_WRITES
            || self.bytes + slot.held > MOST_BYTES && self.bytes > 0
        {
            self.join().await?;
        }
        self.keys += slot.keys;
        self.bytes += slot.held;
        *self.partitions.entry(slot.partition).or_default() += 1;
        let load = load.clone();
        self.tasks.spawn(boxed(
            async move { load.write_all(values).await.map(|()| slot) },
        ));
        Ok(())
    }

    /// Waits for one batch.
    async fn join(&mut self) -> Result<(), Error> {
        let task = self.tasks.join_next().await;
        task.map_or(Ok(()), |task| joined(task).map(|it| self.end(it)))
    }

    /// Returns the lowest partition with a write that has not ended.
    fn lowest(&mut self) -> Result<Option<u16>, Error> {
        while let Some(task) = self.tasks.try_join_next() {
            self.end(joined(task)?);
        }
        Ok(self.partitions.keys().next().copied())
    }

    fn end(
        &mut self,
        Slot {
            partition,
            keys,
            held,
        }: Slot,
    ) {
        self.keys -= keys;
        self.bytes -= held;
        match self.partitions.get_mut(&partition) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.partitions.remove(&partition)),
        }
    }
}

/// The bytes of a large value.
struct Source {
    chunks: BoxStream<'static, Result<Bytes, Error>>,
    left: Bytes,
    failure: Arc<OnceLock<Error>>,
}

impl AsyncRead for Source {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.left.is_empty() {
            match ready!(self.chunks.poll_next_unpin(context)) {
                Some(Ok(chunk)) => self.left = chunk,
                Some(Err(error)) => {
                    let error = self.failure.get_or_init(|| error);
                    return Poll::Ready(Err(io::Error::other(error.to_string())));
                }
                None => {}
            }
        }
        let len = self.left.len().min(buffer.remaining());
        buffer.put_slice(&self.left.split_to(len));
        Poll::Ready(Ok(()))
    }
}
