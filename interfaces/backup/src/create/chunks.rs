//! [`Chunks`]: copies the chunks of large values that the store does not have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dunlin_client::{Key, Retries, Stamp, Status, boxed};
use dunlin_protocol::{Manifest, WHOLE_LEN};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::pass::Pass;
use crate::error::Error;
use crate::format::seal::{Kind, seal};
use crate::format::{Body, Chunk, ChunkName, Extent, Layer, Name, Value, hash};
use crate::layer::{Segments, chunks_of};
use crate::pace::concurrently;
use crate::store::READS;

/// Maximum number of chunks that a lane copies at the same time.
const AHEAD: usize = 2;

/// How often the copy of a value may begin, if the value is always replaced before the end.
const COPIES: u32 = 3;

type List = Arc<[ChunkName]>;

/// The sorted chunks of each layer that was looked at, so that the next run need not read them.
#[derive(Clone, Debug, Default)]
pub(super) struct ChunkLists(Arc<Mutex<BTreeMap<Extent, List>>>);

/// The chunks that a run may name. A chunk that merely is in the store does not count, since a
/// prune may be about to remove it.
#[derive(Debug)]
pub(super) struct Chunks {
    segments: Arc<Segments>,
    cache: ChunkLists,
    /// The layers of the base that have large values.
    heads: Vec<Extent>,
    /// The unfinished runs on which this one builds.
    owners: Vec<Stamp>,
    /// Whether their chunks are read before use. No check of a layer has covered them.
    verifies: bool,
    /// The chunks of both. Only a run that meets a large value reads them.
    inherited: OnceCell<Vec<List>>,
    own: Mutex<BTreeSet<[u8; 32]>>,
}

impl Chunks {
    pub(super) fn new(
        segments: Arc<Segments>,
        cache: ChunkLists,
        layers: &[Layer],
        owners: Vec<Stamp>,
        verifies: bool,
    ) -> Self {
        let with_chunks = layers.iter().filter(|layer| layer.large_bytes > 0);
        let heads: Vec<_> = with_chunks.map(|layer| layer.head).collect();
        lock(&cache.0).retain(|head, _| heads.contains(head));
        Self {
            segments,
            cache,
            heads,
            owners,
            verifies,
            inherited: OnceCell::new(),
            own: Mutex::default(),
        }
    }

    async fn find(&self, hash: [u8; 32]) -> Result<Option<ChunkName>, Error> {
        let hash = self.segments.store.blind(hash);
        let lists = self.inherited.get_or_try_init(|| self.inherit()).await?;
        for (number, list) in lists.iter().enumerate() {
            let Ok(at) = list.binary_search_by_key(&hash, |name| name.hash) else {
                continue;
            };
            if self.verifies && number >= self.heads.len() {
                match self.segments.store.chunk(list[at]).await {
                    Err(Error::Damaged(_)) => continue,
                    read => read?,
                };
            }
            return Ok(Some(list[at]));
        }
        let owner = self.segments.owner;
        let is_own = lock(&self.own).contains(&hash);
        Ok(is_own.then_some(ChunkName { hash, owner }))
    }

    async fn list_of(&self, head: Extent) -> Result<List, Error> {
        let cached = lock(&self.cache.0).get(&head).cloned();
        let list = match cached {
            Some(list) => list,
            None => chunks_of(&self.segments.store, head)
                .await?
                .into_iter()
                .collect(),
        };
        lock(&self.cache.0).insert(head, list.clone());
        Ok(list)
    }

    async fn inherit(&self) -> Result<Vec<List>, Error> {
        let store = &self.segments.store;
        let reads = self
            .heads
            .iter()
            .map(|it| boxed(self.list_of(*it)))
            .collect();
        let mut lists = concurrently(READS, reads).await?;
        for owner in &self.owners {
            let listed = store.chunks_of(*owner).await?;
            lists.push(listed.iter().map(|file| file.name).collect());
        }
        Ok(lists)
    }

    async fn put(&self, hash: [u8; 32], bytes: &[u8]) -> Result<ChunkName, Error> {
        let store = &self.segments.store;
        let (hash, owner) = (store.blind(hash), self.segments.owner);
        let name = ChunkName { hash, owner };
        let sealed = seal(&store.cipher(&name.path()), Kind::Chunk, bytes);
        self.segments.put(name, sealed).await?;
        lock(&self.own).insert(hash);
        Ok(name)
    }
}

impl Pass {
    /// Copies the chunks of a listed value. Fails with `REPLACED` if the cluster has removed them.
    pub(super) async fn copy_chunks(
        &self,
        key: &Key,
        version: Stamp,
        manifest: &Manifest,
    ) -> Result<Vec<Chunk>, Error> {
        let copy = |index| async move {
            let (hash, len) = manifest.chunk(index).expect("the value has this chunk");
            if let Some(name) = self.work.chunks.find(hash).await? {
                return Ok(Chunk { name, len });
            }
            let (client, keyspace, asked) =
                (&self.client, self.keyspace, self.client.next_step_at());
            let bytes = Retries::within(self.timeout)
                .run(|| client.chunk(keyspace, key, version, manifest, index))
                .await?;
            self.trickle.count(asked)?;
            let name = self.work.chunks.put(hash, &bytes).await?;
            self.count(&bytes).await;
            Ok(Chunk { name, len })
        };
        let copies = stream::iter(0..manifest.chunk_count()).map(copy);
        copies.buffered(AHEAD).try_collect().await
    }

    /// Copies what a key has now, instead of a value whose chunks are gone. A quorum read has all
    /// that the list had to have.
    pub(super) async fn copy_present(&self, key: &Key) -> Result<Option<Value>, Error> {
        let (began, mut copies) = (Instant::now(), 1);
        loop {
            match self.copy_once(key).await {
                Err(Error::Cluster(error))
                    if error.status() == Status::Replaced && copies < COPIES =>
                {
                    copies += 1;
                }
                Err(Error::Cluster(error))
                    if error.status().is_transient() && began.elapsed() < self.timeout => {}
                copied => return copied,
            }
        }
    }

    /// Adds the key and the keyspace to an error of the cluster.
    pub(super) fn name_in(&self, error: Error, key: &Key) -> Error {
        match error {
            Error::Cluster(reason) => Error::LargeValue {
                keyspace: self.client.keyspace().to_owned(),
                key: String::from_utf8_lossy(key.as_bytes()).into_owned(),
                reason: Box::new(reason),
            },
            other => other,
        }
    }

    async fn copy_once(&self, key: &Key) -> Result<Option<Value>, Error> {
        let read = || {
            self.client
                .get_stream(key.to_bytes())
                .consistency(self.quorum())
        };
        let Some(download) = Retries::within(self.timeout).run(read).await? else {
            return Ok(None);
        };
        let mut download = download.read_ahead(AHEAD);
        let attributes = std::mem::take(&mut download.attributes);
        let expires_at = download.expires_at;
        let body = if download.len <= WHOLE_LEN as u64 {
            Body::Whole(download.into_bytes().await?)
        } else {
            let mut chunks = Vec::new();
            while let Some(piece) = download.next().await.transpose()? {
                for part in piece.chunks(Chunk::MAX_LEN) {
                    let (hash, len) = (hash(part), part.len() as u32);
                    let name = match self.work.chunks.find(hash).await? {
                        Some(name) => name,
                        None => self.work.chunks.put(hash, part).await?,
                    };
                    chunks.push(Chunk { name, len });
                }
                self.count(&piece).await;
            }
            Body::Chunks(chunks)
        };
        Ok(Some(Value {
            expires_at,
            attributes,
            body,
        }))
    }

    async fn count(&self, read: &Bytes) {
        self.progress.count(0, read.len() as u64);
        self.throttle.pay(read.len() as u64).await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
