//! [`Catalog`]: the runs that a store has.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dunlin_client::Client;
use dunlin_protocol::system::Backups;
use dunlin_protocol::{Epoch, Millis};
use futures_util::{Stream, StreamExt, stream};

use crate::error::{Damage, Error};
use crate::format::{Manifest, RunName, Saved};
use crate::pace::retry;
use crate::run::Run;
use crate::store::{READS, Store};

/// The names of the runs, the newest first.
#[derive(Debug)]
pub(crate) struct Catalog(pub(crate) Vec<RunName>);

/// The newest runs of a store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Listing {
    /// The runs, the oldest first.
    pub runs: Vec<Run>,
    /// The manifests among the newest that cannot be read.
    pub damaged: Vec<Damage>,
    /// The number of all runs.
    pub count: u64,
    /// When the oldest run ended.
    pub oldest: Option<Millis>,
}

/// Lists the `most` newest runs. It reads no others.
///
/// # Errors
/// Fails if the store does.
pub async fn list(store: &Store, most: usize) -> Result<Listing, Error> {
    let Catalog(mut names) = Catalog::load(store).await?;
    let mut listing = Listing {
        count: names.len() as u64,
        oldest: names.iter().map(|name| name.ended).min(),
        ..Listing::default()
    };
    names.truncate(most);
    names.reverse();
    let mut read = manifests(store, names);
    while let Some((_, manifest)) = read.next().await {
        match manifest {
            Ok(manifest) => listing.runs.extend(manifest.as_ref().map(Run::of)),
            Err(Error::Damaged(damage)) => listing.damaged.push(damage),
            Err(error) => return Err(error),
        }
    }
    Ok(listing)
}

/// Reads manifests in order, several at a time. One that has been pruned meanwhile is `None`.
pub(crate) fn manifests(
    store: &Store,
    names: Vec<RunName>,
) -> impl Stream<Item = (RunName, Result<Option<Manifest>, Error>)> + Unpin {
    let read = move |name| async move { (name, store.manifest(name).await) };
    stream::iter(names).map(read).buffered(READS)
}

/// Reads manifests like [`manifests`], the best one first. That is the newest, except that an
/// [unconfirmed](Manifest::is_unconfirmed) run comes after earlier runs of a higher epoch: a
/// failed-over region that is only cut off still serves its outdated data.
pub(crate) fn ranked(
    store: &Store,
    names: Vec<RunName>,
) -> impl Stream<Item = (RunName, Result<Option<Manifest>, Error>)> + Unpin {
    // These are read again when they are due, because a long outage leaves thousands.
    let mut waiting = Vec::new();
    let read = manifests(store, names).map(Some);
    read.chain(stream::iter([None])).flat_map(move |mut next| {
        let (mut epoch, mut due) = (Epoch(0), Vec::new());
        if let Some((name, Ok(Some(manifest)))) = &next {
            epoch = manifest.epoch;
            if manifest.is_unconfirmed() && epoch > Epoch(0) {
                waiting.push((epoch, *name));
                (epoch, next) = (Epoch(u64::MAX), None);
            }
        }
        due.extend(waiting.extract_if(.., |it| it.0 >= epoch));
        due.sort_by_key(|it| Reverse(it.0));
        let due = due.into_iter().map(|it| it.1).collect();
        manifests(store, due).chain(stream::iter(next))
    })
}

/// Returns whether the cluster was bootstrapped again since a run. It then has the same id.
pub(crate) async fn is_reset_since(run: &Manifest, client: &Client) -> Result<bool, Error> {
    let topology = client.topology();
    let Some((last, _)) = run.members.last_key_value() else {
        // A run of an older release that could read the tokens has left this record.
        let system = client.in_keyspace("system");
        return match retry(|| system.get(Backups::KEY)).await {
            Ok(record) => Ok(record.is_none() && run.tokens.is_some()),
            Err(error) if error.status() == dunlin_client::Status::Forbidden => Ok(false),
            Err(error) => Err(error.into()),
        };
    };
    let common = run.members.iter();
    let agreeing = common.filter_map(|(node, data)| Some(topology.member(*node)?.data == *data));
    Ok(agreeing
        .max()
        .map_or(*last >= topology.next_node, |any| !any))
}

impl Run {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        let weights = manifest.keyspaces.iter().map(Saved::weight);
        Self {
            id: manifest.name.id,
            cluster: manifest.cluster,
            began: manifest.began,
            ended: manifest.name.ended,
            is_full: manifest.is_full,
            is_held: manifest.is_held,
            changes: manifest.changes,
            written_bytes: manifest.written_bytes,
            total_bytes: weights.fold(0, u64::saturating_add),
            keyspaces: manifest.keyspaces.iter().map(|k| k.name.clone()).collect(),
            skipped: manifest.skipped.clone(),
        }
    }
}

impl Catalog {
    pub(crate) async fn load(store: &Store) -> Result<Self, Error> {
        store.check_key().await?;
        let listed = store.list::<RunName>().await?;
        Ok(Self(listed.iter().rev().map(|file| file.name).collect()))
    }

    /// Like [`load`](Self::load), and fails unless there are runs, all of one cluster.
    pub(crate) async fn of_one_cluster(store: &Store) -> Result<Self, Error> {
        let catalog = Self::load(store).await?;
        let clusters: BTreeSet<_> = catalog.0.iter().map(|name| name.cluster).collect();
        let patterns = clusters.iter().map(|tag| format!("runs/*-{tag:08x}-*"));
        match clusters.len() {
            0 => Err(Error::NoRun("there is no finished backup".to_owned())),
            1 => Ok(catalog),
            _ => Err(Error::OtherCluster(format!(
                "runs of several clusters are mixed here: keep only one of {}",
                patterns.collect::<Vec<_>>().join(", ")
            ))),
        }
    }

    /// Returns the newest run of each choice of keyspaces, the newest first.
    pub(crate) fn heads(&self) -> Vec<RunName> {
        let mut scopes = BTreeSet::new();
        let heads = self.0.iter().filter(|name| scopes.insert(name.scope));
        heads.copied().collect()
    }
}
