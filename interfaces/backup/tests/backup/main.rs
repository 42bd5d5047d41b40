//! Backups and restores of simulated clusters, with their files in memory.

mod damage;
mod distance;
mod encryption;
mod fixture;
mod following;
mod full_disks;
mod holds;
mod interruptions;
mod keys;
mod losses;
mod partial;
mod promise;
mod pruning;
mod restoring;
mod restraint;
mod retention;
mod rollbacks;
mod service;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_backup::{Backup, BackupOptions, Counts, Error, Restore, RestoreOptions, Run, Store};
use dunlin_backup::{Identity, Moment, Progress, Verified};
use dunlin_client::{Client, Level};
use dunlin_protocol::SplitMix;
use dunlin_sim::{Cluster, Net, Result};
use futures_util::TryStreamExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{ObjectStore, ObjectStoreExt};

const SECOND: Duration = Duration::from_secs(1);

/// The keys of a keyspace with their values.
type Contents = BTreeMap<Bytes, Bytes>;

/// A store in memory, whose requests can take simulated time.
#[derive(Clone)]
struct Shelf {
    objects: Arc<ThrottledStore<InMemory>>,
    store: Store,
}

impl Shelf {
    fn new() -> Self {
        let objects = ThrottledStore::new(InMemory::new(), ThrottleConfig::default());
        let objects = Arc::new(objects);
        let store = Store::new(objects.clone());
        Self { objects, store }
    }

    /// Returns the same files with a data key. That of an empty shelf is made of `secret`.
    async fn encrypted(&self, identity: &Identity, secret: u8) -> Result<Self, Error> {
        let (identities, progress) = ([identity.clone()], Progress::default());
        let store = dunlin_backup::encrypt(&self.store, &identities, [secret; 32], &progress);
        let (objects, store) = (self.objects.clone(), Box::pin(store).await?);
        Ok(Self { objects, store })
    }

    async fn snapshot(&self) -> Result<BTreeMap<Path, Vec<u8>>> {
        let mut all = BTreeMap::new();
        for file in self.files("").await? {
            all.insert(file.clone(), self.read(&file).await?);
        }
        Ok(all)
    }

    /// Returns the paths of the files in a folder, or of all with `""`.
    async fn files(&self, folder: &str) -> Result<Vec<Path>> {
        let listed = self.objects.list(Some(&folder.into()));
        Ok(listed.map_ok(|it| it.location).try_collect().await?)
    }

    async fn read(&self, path: &Path) -> Result<Vec<u8>> {
        Ok(self.objects.get(path).await?.bytes().await?.to_vec())
    }

    async fn write(&self, path: &Path, bytes: &[u8]) -> Result {
        self.objects.put(path, bytes.to_vec().into()).await?;
        Ok(())
    }

    fn backup(&self, client: &Client, change: impl FnOnce(&mut BackupOptions)) -> Backup {
        let mut options = BackupOptions::default();
        change(&mut options);
        Backup::new(client, &self.store, options)
    }

    async fn save(&self, client: &Client) -> Result<Run, Error> {
        self.backup(client, |_| ()).once().await
    }

    async fn plan(
        &self,
        client: &Client,
        change: impl FnOnce(&mut RestoreOptions),
    ) -> Result<Restore, Error> {
        let mut options = RestoreOptions::default();
        change(&mut options);
        Box::pin(Restore::plan(client, &self.store, options)).await
    }

    /// Restores `default` of a run under another name.
    async fn restore_as(&self, client: &Client, run: &Run, name: &str) -> Result<Counts, Error> {
        let plan = self.plan(client, |it| {
            default_as(it, name);
            it.at = Some(Moment::Run(run.id));
        });
        plan.await?.run().await
    }

    /// Returns what a run has of `default`.
    async fn contents(&self, client: &Client, run: &Run) -> Result<Contents> {
        let name = run.id.to_string();
        self.restore_as(client, run, &name).await?;
        contents(client, &name).await
    }

    async fn verify(&self) -> Result<Verified, Error> {
        dunlin_backup::verify(&self.store, usize::MAX, &Progress::default()).await
    }
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>, said: &str) {
    match result.err() {
        Some(Error::Key(message)) if message.contains(said) => {}
        other => panic!("expected `{said}`, got {other:?}"),
    }
}

fn default_as(options: &mut RestoreOptions, name: &str) {
    (options.keyspaces, options.new_name) = (vec!["default".to_owned()], Some(name.to_owned()));
}

/// Returns a cluster without faults, for one seed.
fn cluster(nodes: usize) -> Cluster {
    Cluster::new(nodes).seeds(0..1)
}

/// Connects a client for which values from 1 KiB on are large.
async fn connect(net: &Net) -> Result<Client> {
    Ok(net.client_with(|it| it.chunk_len = 1 << 10).await?)
}

async fn contents(client: &Client, keyspace: &str) -> Result<Contents> {
    let (client, mut all) = (client.in_keyspace(keyspace), Contents::new());
    let mut scan = client.scan().consistency(Level::Quorum);
    while let Some(entry) = scan.next().await.transpose()? {
        let key = entry.key.to_bytes();
        let value = if entry.has_value() {
            entry.value
        } else {
            client.get(key.clone()).await?.ok_or("it is gone")?.value
        };
        all.insert(key, value);
    }
    Ok(all)
}

/// Stores the keys `k0`, `k1` and so on.
async fn fill(client: &Client, keys: std::ops::Range<u64>, value: &str) -> Result {
    let puts = keys.map(|key| client.put(format!("k{key}"), format!("{value} {key}")));
    for written in client.write_many(puts).await {
        written?;
    }
    Ok(())
}

/// Returns bytes that do not compress, the same for each seed.
fn noise(len: usize, seed: u64) -> Bytes {
    let mut random = SplitMix::new(seed);
    (0..len).map(|_| random.draw() as u8).collect()
}
