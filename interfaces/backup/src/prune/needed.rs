//! [`Needed`]: the files that runs and leases name.

use std::collections::btree_map::Entry::Vacant;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::{KeyspaceId, Stamp};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::history::Kept;
use crate::catalog::{Catalog, manifests};
use crate::error::Error;
use crate::format::{ChunkName, Extent, Layer, Name, RunName, SegmentName};
use crate::layer::indexes;
use crate::progress::Progress;
use crate::store::{Listed, READS, Store};

/// The files that are needed.
pub(super) struct Needed<'a> {
    store: &'a Store,
    /// The runs that were looked at.
    pub(super) runs: BTreeSet<RunName>,
    layers: BTreeSet<Extent>,
    pub(super) segments: BTreeSet<SegmentName>,
    pub(super) chunks: BTreeSet<ChunkName>,
    /// The keyspaces of those runs that stay.
    pub(super) keyspaces: BTreeSet<KeyspaceId>,
    /// Those whose files are all needed.
    pub(super) owners: BTreeSet<Stamp>,
    /// The segments that were found missing. Someone may put them back.
    lost: BTreeSet<String>,
    /// Whether one of them may name chunks, which can be of any owner.
    pub(super) has_unknown_chunks: bool,
}

/// The sorted lists of the store's files.
#[derive(Clone, Copy)]
pub(super) struct Present<'a> {
    pub(super) segments: &'a [Listed<SegmentName>],
    pub(super) chunks: &'a [Listed<ChunkName>],
}

impl<'a> Needed<'a> {
    pub(super) fn new(store: &'a Store) -> Self {
        Self {
            store,
            runs: BTreeSet::new(),
            layers: BTreeSet::new(),
            segments: BTreeSet::new(),
            chunks: BTreeSet::new(),
            keyspaces: BTreeSet::new(),
            owners: BTreeSet::new(),
            lost: BTreeSet::new(),
            has_unknown_chunks: false,
        }
    }

    pub(super) async fn add_runs(
        &mut self,
        mut runs: Vec<RunName>,
        progress: &Progress,
    ) -> Result<(), Error> {
        runs.retain(|run| self.runs.insert(*run));
        let lost = self.lost.len();
        let read = self.read_runs(runs.clone(), progress).await;
        if self.lost.len() > lost || matches!(read, Err(Error::Damaged(_))) {
            check_unpruned(self.store, &runs).await?;
        }
        read
    }

    async fn read_runs(&mut self, runs: Vec<RunName>, progress: &Progress) -> Result<(), Error> {
        let (mut read, mut layers) = (manifests(self.store, runs), Vec::new());
        while let Some((name, manifest)) = read.next().await {
            // A lease that was not listed yet may have taken over its files.
            let manifest = manifest?.ok_or_else(|| overtaken(name))?;
            self.keyspaces
                .extend(manifest.keyspaces.iter().map(|it| it.id));
            let named = manifest
                .keyspaces
                .into_iter()
                .flat_map(|saved| saved.layers);
            layers.extend(named.filter(|layer| !self.layers.contains(&layer.head)));
            if layers.len() >= READS * READS {
                self.add_layers(&std::mem::take(&mut layers)).await?;
            }
            progress.step(1);
        }
        self.add_layers(&layers).await
    }

    pub(super) async fn add_layers(
        &mut self,
        layers: impl IntoIterator<Item = &Layer>,
    ) -> Result<(), Error> {
        let new = layers.into_iter().filter(|it| self.layers.insert(it.head));
        let new = Vec::from_iter(new.map(|it| (it.head, it.large_bytes > 0)));
        let store = self.store;
        let open =
            |(head, has_chunks)| async move { (head, has_chunks, indexes(store, head).await) };
        let mut layers = stream::iter(new).map(open).buffered(READS);
        while let Some((head, has_chunks, indexes)) = layers.next().await {
            let read = async {
                let mut indexes = indexes?;
                while let Some((extent, index)) = indexes.try_next().await? {
                    self.segments.insert(extent.segment);
                    self.chunks.extend(index.chunks);
                }
                Ok(())
            };
            match read.await {
                Err(Error::Damaged(it)) if !store.exists(&it.file.as_str().into()).await? => {
                    // All segments of a layer have one owner.
                    self.owners.insert(head.segment.owner);
                    self.has_unknown_chunks |= has_chunks;
                    self.lost.insert(it.file);
                }
                read => read?,
            }
        }
        Ok(())
    }

    /// Returns the path of a needed file that is missing.
    fn missing(&self, present: Present<'_>) -> Option<String> {
        let lost = self.lost.first().cloned();
        lost.or_else(|| absent(&self.segments, present.segments))
            .or_else(|| absent(&self.chunks, present.chunks))
    }

    /// Where a run that stays lacks a file of a keyspace, also keeps the last earlier run that has
    /// all files of that keyspace. `runs` has the newest first.
    pub(super) async fn keep_substitutes(
        &mut self,
        runs: &[RunName],
        kept: &mut Kept,
        present: Present<'_>,
        progress: &Progress,
    ) -> Result<(), Error> {
        let Some(file) = self.missing(present) else {
            return Ok(());
        };
        check_unpruned(self.store, &Vec::from_iter(kept.keys().copied())).await?;
        progress.note(format!(
            "the backup's {file} is missing, so some runs cannot be restored. `dunlin backup verify` names them"
        ));
        if self.has_unknown_chunks {
            progress.note("keeps all chunks: a missing segment may name any".to_owned());
        }
        let (mut is_whole, mut wanted) = (BTreeMap::new(), BTreeSet::new());
        let mut read = manifests(self.store, runs.to_vec());
        while let Some((run, manifest)) = read.next().await {
            let manifest = match manifest {
                Err(Error::Damaged(_)) => None,
                manifest => manifest?,
            };
            let is_kept = kept.contains_key(&run);
            for saved in manifest.into_iter().flat_map(|it| it.keyspaces) {
                if !is_kept && !wanted.contains(&saved.id) {
                    continue;
                }
                for layer in &saved.layers {
                    if let Vacant(entry) = is_whole.entry(layer.head) {
                        entry.insert(has_all_files(self.store, layer, present).await?);
                    }
                }
                if !saved.layers.iter().all(|it| is_whole[&it.head]) {
                    wanted.insert(saved.id);
                } else if wanted.remove(&saved.id) {
                    let reason = format!("a later run lacks a file of `{}`", saved.name);
                    kept.entry(run).or_insert(reason);
                }
            }
        }
        self.add_runs(kept.keys().copied().collect(), &Progress::default())
            .await
    }
}

async fn has_all_files(store: &Store, layer: &Layer, present: Present<'_>) -> Result<bool, Error> {
    let mut own = Needed::new(store);
    match own.add_layers([layer]).await {
        Err(Error::Damaged(_)) => Ok(false),
        added => added.map(|()| own.missing(present).is_none()),
    }
}

fn absent<N: Name>(needed: &BTreeSet<N>, listed: &[Listed<N>]) -> Option<String> {
    let is_missing = |name: &&N| listed.binary_search_by_key(*name, |it| it.name).is_err();
    Some(needed.iter().find(is_missing)?.path().to_string())
}

/// Tells damage of these runs from what another prune has done to them.
async fn check_unpruned(store: &Store, runs: &[RunName]) -> Result<(), Error> {
    let left = BTreeSet::from_iter(Catalog::load(store).await?.0);
    let gone = runs.iter().find(|run| !left.contains(run));
    gone.map_or(Ok(()), |run| Err(overtaken(*run)))
}

fn overtaken(run: RunName) -> Error {
    Error::Overtaken(format!(
        "another prune has removed run {} meanwhile",
        run.id
    ))
}
