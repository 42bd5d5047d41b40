//! [`verify`]: reads all that runs name, and checks it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use dunlin_protocol::Stamp;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::{StreamExt, stream};

use crate::catalog::{Catalog, manifests};
use crate::error::{Damage, Error};
use crate::format::{Block, ChunkName, Extent, Index, Layer, Name, Records, SegmentName};
use crate::keys::recipients;
use crate::progress::Progress;
use crate::store::{READS, Store};

/// Maximum number of layers that are checked concurrently.
const LAYERS: usize = 8;

/// What [`verify`] has found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Verified {
    /// The number of runs that were checked.
    pub runs: u64,
    /// The length of the segments and chunks that were read.
    pub bytes: u64,
    /// The files that are damaged or missing.
    pub damaged: Vec<Damage>,
    /// The runs that need such a file, the newest first.
    pub broken_runs: Vec<Stamp>,
    /// The newest run that needs none.
    pub newest_sound_run: Option<Stamp>,
}

/// What is known of the files that were read. Each is read once, however many runs name it.
struct Checker<'a> {
    store: &'a Store,
    progress: &'a Progress,
    /// The damage in each layer, by its head.
    layers: BTreeMap<Extent, Vec<Damage>>,
    chunks: BTreeMap<ChunkName, Option<Box<Damage>>>,
    unchanged: Unchanged,
}

/// The files that need not be read, because they were intact and nobody has written them since.
#[derive(Default)]
pub(crate) struct Unchanged {
    /// Each with its length.
    segments: BTreeMap<SegmentName, u64>,
    chunks: BTreeSet<ChunkName>,
}

impl Unchanged {
    /// Lists the files that were last written before a time of the store's clock.
    pub(crate) async fn since(store: &Store, time: SystemTime) -> Result<Self, Error> {
        let segments = store.list::<SegmentName>().await?.into_iter();
        let chunks = store.list::<ChunkName>().await?.into_iter();
        Ok(Self {
            segments: segments
                .filter(|it| it.written < time)
                .map(|it| (it.name, it.len))
                .collect(),
            chunks: chunks
                .filter(|it| it.written < time)
                .map(|it| it.name)
                .collect(),
        })
    }

    fn has(&self, extent: &Extent) -> bool {
        self.segments.get(&extent.segment) == Some(&extent.range().end)
    }
}

/// Reads and decodes every byte that the `most` newest runs need, and all key files.
///
/// # Errors
/// Fails if the store does, or has no run. Damage is no error.
pub async fn verify(store: &Store, most: usize, progress: &Progress) -> Result<Verified, Error> {
    let Catalog(mut names) = Catalog::of_one_cluster(store).await?;
    names.truncate(most);
    progress.begin(names.len() as u64);
    let mut checker = Checker::new(store, progress);
    let (mut verified, mut damaged) = (Verified::default(), BTreeSet::new());
    let mut read = manifests(store, names);
    while let Some((name, manifest)) = read.next().await {
        progress.step(1);
        let mut found = Vec::new();
        match sort_out(manifest)? {
            Ok(None) => continue,
            Ok(Some(manifest)) => {
                for skipped in manifest.skipped.iter().filter(|_| verified.runs == 0) {
                    progress.note(format!(
                        "the newest run has skipped `{}`, so a restore also needs an earlier run, which `--last` may leave unchecked",
                        skipped.name
                    ));
                }
                let layers = manifest.keyspaces.iter().flat_map(|saved| &saved.layers);
                let layers = Vec::from_iter(layers.cloned());
                checker.check(layers.clone()).await?;
                found.extend(
                    layers
                        .iter()
                        .flat_map(|it| checker.layers[&it.head].clone()),
                );
            }
            Err(damage) => found.push(damage),
        }
        if found.is_empty() {
            verified.newest_sound_run.get_or_insert(name.id);
        } else if store.exists(&name.path()).await? {
            verified.broken_runs.push(name.id);
            damaged.extend(found);
        } else {
            // A prune has removed the run meanwhile, with its files.
            continue;
        }
        verified.runs += 1;
    }
    if store.is_encrypted() {
        damaged.extend(recipients(store).await?.damaged);
    }
    verified.damaged = damaged.into_iter().collect();
    verified.bytes = progress.counts().bytes;
    Ok(verified)
}

/// Reads the other files of these layers. Returns the first damage of each layer that has any.
pub(crate) fn damaged_layers<'a>(
    store: &'a Store,
    layers: Vec<Layer>,
    unchanged: Unchanged,
    progress: &'a Progress,
) -> BoxFuture<'a, Result<BTreeMap<Extent, Damage>, Error>> {
    Box::pin(async move {
        let mut checker = Checker::new(store, progress);
        checker.unchanged = unchanged;
        checker.check(layers).await?;
        let first = |(head, found): (_, Vec<_>)| Some((head, found.into_iter().next()?));
        Ok(checker.layers.into_iter().filter_map(first).collect())
    })
}

/// Tells damage from the errors that end the check.
fn sort_out<T>(result: Result<T, Error>) -> Result<Result<T, Damage>, Error> {
    match result {
        Err(Error::Damaged(damage)) => Ok(Err(damage)),
        other => other.map(Ok),
    }
}

impl<'a> Checker<'a> {
    fn new(store: &'a Store, progress: &'a Progress) -> Self {
        Self {
            store,
            progress,
            layers: BTreeMap::new(),
            chunks: BTreeMap::new(),
            unchanged: Unchanged::default(),
        }
    }

    /// Checks the layers that are not known yet.
    async fn check(&mut self, mut layers: Vec<Layer>) -> Result<(), Error> {
        layers.retain(|it| !self.layers.contains_key(&it.head));
        for layers in layers.chunks(LAYERS) {
            let reads = Vec::from_iter(layers.iter().map(|it| self.layer(it)));
            let read = try_join_all(reads).await?;
            for (layer, (mut found, chunks)) in layers.iter().zip(read) {
                let chunks = Vec::from_iter(&chunks - &self.unchanged.chunks);
                self.chunks(&chunks, &mut found).await?;
                self.layers.insert(layer.head, found);
            }
        }
        Ok(())
    }

    /// Returns the damage in a layer's segments, and the chunks that they name.
    async fn layer(&self, layer: &Layer) -> Result<(Vec<Damage>, BTreeSet<ChunkName>), Error> {
        let head = layer.head;
        let (mut found, mut chunks, mut extents) = (Vec::new(), BTreeSet::new(), vec![head]);
        while let Some(extent) = extents.pop() {
            let is_unchanged = self.unchanged.has(&extent);
            if is_unchanged && extent != head && layer.large_bytes == 0 {
                continue;
            }
            match sort_out(self.store.index(extent).await)? {
                Ok(index) => {
                    extents.extend(index.earlier.iter().filter(|_| extent == head));
                    if !is_unchanged {
                        found.extend(sort_out(self.segment(extent, &index).await)?.err());
                    }
                    chunks.extend(index.chunks);
                }
                Err(damage) => found.push(damage),
            }
        }
        Ok((found, chunks))
    }

    async fn segment(&self, extent: Extent, index: &Index) -> Result<(), Error> {
        let (store, path) = (self.store, &extent.segment.path());
        if store.len(path).await? > Some(extent.range().end) {
            return Err(Error::damaged(path, "has trailing bytes"));
        }
        let read = |(range, block): (_, &Block)| {
            let hash = block.hash;
            async move { store.block(path, range, &hash).await }
        };
        let mut blocks = stream::iter(index.places()).map(read).buffered(READS / 2);
        let mut last = None;
        for block in &index.blocks {
            let mut records: Records = blocks.next().await.expect("each block is read")?;
            while let Some(partition) = records.partition().map_err(|it| it.of(path))? {
                let record = records.take().map_err(|it| it.of(path))?;
                let is_named = |chunk| index.chunks.binary_search(chunk).is_ok();
                let is_indexed = block.partitions.binary_search(&partition).is_ok()
                    && record.chunks().iter().all(|chunk| is_named(&chunk.name));
                let place = Some((partition, record.key.clone()));
                if !is_indexed || place <= last {
                    return Err(Error::damaged(path, "contradicts itself"));
                }
                last = place;
            }
        }
        self.progress.count(0, extent.range().end);
        Ok(())
    }

    async fn chunks(&mut self, names: &[ChunkName], found: &mut Vec<Damage>) -> Result<(), Error> {
        let store = self.store;
        let new = names.iter().filter(|name| !self.chunks.contains_key(name));
        let read = |name| async move { (name, store.chunk(name).await.map(|it| it.len())) };
        let mut read = stream::iter(Vec::from_iter(new.copied()))
            .map(read)
            .buffered(READS / 2);
        while let Some((name, len)) = read.next().await {
            let len = sort_out(len)?;
            self.progress.count(0, *len.as_ref().unwrap_or(&0) as u64);
            self.chunks.insert(name, len.err().map(Box::new));
        }
        found.extend(
            names
                .iter()
                .filter_map(|it| self.chunks[it].as_deref().cloned()),
        );
        Ok(())
    }
}
