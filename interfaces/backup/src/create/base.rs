//! [`Base`]: what a run builds on.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::Client;
use dunlin_protocol::{ClusterId, KeyspaceId, Millis, Stamp};
use futures_util::StreamExt;
use object_store::path::Path;
use tokio::time::Instant;

use super::BackupOptions;
use crate::catalog::{Catalog, is_reset_since, manifests};
use crate::error::Error;
use crate::format::{Claim, LeaseName, Name, RunName, Saved};
use crate::store::{Listed, Store};

/// How often a backup that follows looks for the full runs of others.
const LOOK_PERIOD: Duration = Duration::from_secs(60);

/// What a run builds on. Any stored state of a keyspace would do, also that of an unfinished run,
/// because its cursors say what it lacks.
#[derive(Debug)]
pub(super) struct Base {
    pub(super) keyspaces: BTreeMap<KeyspaceId, Saved>,
    /// The states that a full run does not build on. Their cursors can still show a rollback.
    pub(super) replaced: BTreeMap<KeyspaceId, Saved>,
    /// The manifests and leases that protect all this from a prune.
    pub(super) sources: Vec<Path>,
    /// The unfinished runs whose chunks may be used.
    pub(super) owners: Vec<Stamp>,
    /// Whether nothing of it comes from a finished run.
    pub(super) is_full: bool,
    /// Whether it belongs to an unfinished full run of the same keyspaces.
    pub(super) resumes_full: bool,
    /// The id of the newest run, finished or not.
    pub(super) newest: Stamp,
    /// The keyspace, if no other one is needed.
    only: Option<KeyspaceId>,
    /// When the runs were last listed, also by the cluster's time.
    looked: (Instant, Millis),
}

impl Base {
    /// Finds the best stored states, of all keyspaces or of `only` one.
    pub(super) async fn find(
        store: &Store,
        client: &Client,
        options: &BackupOptions,
        only: Option<KeyspaceId>,
        now: Millis,
    ) -> Result<Self, Error> {
        let (catalog, cluster) = (Catalog::load(store).await?, client.topology().cluster);
        check_cluster(&catalog.0, cluster)?;
        let finished = catalog.0.first().map_or(Stamp::ZERO, |name| name.id);
        let mut base = Self {
            keyspaces: BTreeMap::new(),
            replaced: BTreeMap::new(),
            sources: Vec::new(),
            owners: Vec::new(),
            is_full: options.is_full || catalog.0.is_empty(),
            resumes_full: false,
            newest: finished,
            only,
            looked: (Instant::now(), now),
        };
        let (scope, mut in_scope) = (RunName::scope_of(&options.keyspaces), None);
        for name in catalog.heads() {
            let manifest = match store.manifest(name).await {
                // No later run may ever replace an older head, so its damage must not force full
                // runs.
                Err(Error::Damaged(_)) if options.is_full || name.id < finished => None,
                read => read?,
            };
            if let Some(manifest) = manifest {
                if name.id == finished && Box::pin(is_reset_since(&manifest, client)).await? {
                    return Err(Error::OtherCluster(format!(
                        "the target has a backup from before this cluster was bootstrapped ({}): `dunlin restore` brings it back. Give new backups a folder or a prefix of their own",
                        name.path()
                    )));
                }
                if name.scope == scope_in(store, scope) {
                    in_scope = Some(Vec::from_iter(manifest.keyspaces.iter().map(|it| it.id)));
                }
                base.take_higher(manifest.keyspaces, name.path());
            }
        }
        if let Some(last) = catalog.0.first().filter(|_| !options.is_full) {
            // The last run may be that of a follower that stopped before it saw a full one.
            let (from, heads) = (last.ended.minus(2 * LOOK_PERIOD), catalog.heads());
            let mut late = catalog.0.clone();
            late.retain(|it| it.ended >= from && !heads.contains(it));
            base.take_fuller(store, late).await?;
        }
        let mut claims = Vec::new();
        for Listed { name, .. } in store.list::<LeaseName>().await? {
            let claim = match store.read::<Claim>(name).await {
                Err(Error::Damaged(_)) => None,
                read => read?,
            };
            let Some(claim) = claim.filter(|claim| claim.cluster.is_some()) else {
                continue;
            };
            if claim.cluster != Some(cluster) {
                return Err(other_cluster(&name.path()));
            }
            claims.push((name, claim));
        }
        // Another job's full read of a new keyspace must not count as this job's full run.
        let is_in_scope = |it: &&Saved| in_scope.as_ref().is_none_or(|ids| ids.contains(&it.id));
        let origins = base.keyspaces.values().filter(is_in_scope);
        let last_full = origins.map(|saved| saved.origin).max();
        let is_open = |name: &LeaseName, it: &Claim| it.is_full && Some(name.0) > last_full;
        base.resumes_full = last_full.is_some()
            && claims
                .iter()
                .any(|(name, it)| is_open(name, it) && it.scope.is_none_or(|it| it == scope));
        let is_full = options.is_full || base.resumes_full;
        if is_full {
            base.replaced = std::mem::take(&mut base.keyspaces);
            base.sources.clear();
            base.is_full = true;
        }
        for (name, claim) in claims {
            if is_full && !is_open(&name, &claim) {
                continue;
            }
            let is_taken = base.take_higher(claim.reached, name.path());
            if is_taken || name.0 > finished {
                base.newest = base.newest.max(name.0);
                base.owners.push(name.0);
                base.sources.push(name.path());
            }
        }
        base.sources.dedup();
        Ok(base)
    }

    /// Continues from the full runs that others have made. They may replace damaged files. Returns
    /// the highest id that it has seen.
    pub(super) async fn adopt_full_runs(
        &mut self,
        store: &Store,
        cluster: ClusterId,
        now: Millis,
    ) -> Result<Stamp, Error> {
        if self.looked.0.elapsed() < LOOK_PERIOD {
            return Ok(self.newest);
        }
        let offset = RunName::before(self.looked.1.min(now).minus(LOOK_PERIOD));
        let listed = store.list_after::<RunName>(&offset).await?;
        let mut names: Vec<_> = listed.iter().rev().map(|file| file.name).collect();
        check_cluster(&names, cluster)?;
        let newest = names.iter().map(|it| it.id).fold(self.newest, Stamp::max);
        names.retain(|it| it.id.origin() != self.newest.origin());
        self.take_fuller(store, names).await?;
        self.looked = (Instant::now(), now);
        Ok(newest)
    }

    /// Takes the states of these runs that go back to a later full run than the present ones.
    async fn take_fuller(&mut self, store: &Store, names: Vec<RunName>) -> Result<(), Error> {
        let mut read = manifests(store, names);
        while let Some((name, manifest)) = read.next().await {
            let manifest = match manifest {
                Err(Error::Damaged(_)) => None,
                read => read?,
            };
            let mut found = manifest.map_or(Vec::new(), |manifest| manifest.keyspaces);
            found.retain(|saved| {
                let own = self.keyspaces.get(&saved.id);
                own.is_some_and(|own| own.origin < saved.origin)
            });
            self.take_higher(found, name.path());
        }
        Ok(())
    }

    /// Takes the states that rank above the present ones. Returns whether there were any.
    fn take_higher(&mut self, mut found: Vec<Saved>, source: Path) -> bool {
        found.retain(|saved| {
            let own = self.keyspaces.get(&saved.id);
            own.is_none_or(|own| own.rank() < saved.rank())
                && self.only.is_none_or(|only| only == saved.id)
        });
        let is_any = !found.is_empty();
        self.keyspaces
            .extend(found.into_iter().map(|saved| (saved.id, saved)));
        self.sources.extend(is_any.then_some(source));
        is_any
    }
}

/// Returns a scope as the names of runs show it in this store.
pub(super) fn scope_in(store: &Store, scope: u32) -> u32 {
    match scope {
        RunName::ALL => RunName::ALL,
        tag => u32::from_le_bytes(store.blind(tag.to_le_bytes())).max(1),
    }
}

fn check_cluster(names: &[RunName], cluster: ClusterId) -> Result<(), Error> {
    match names
        .iter()
        .find(|it| it.cluster != RunName::tag_of(cluster))
    {
        Some(other) => Err(other_cluster(&other.path())),
        None => Ok(()),
    }
}

fn other_cluster(file: &Path) -> Error {
    Error::OtherCluster(format!(
        "the target has a backup of another cluster ({file}): give each cluster a folder or a prefix of its own"
    ))
}
