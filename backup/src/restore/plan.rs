//! How a restore chooses its runs, and finds out what stands in its way.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_client::{Client, Keyspace, KeyspaceId, Level, Topology};
use dunlin_protocol::{Millis, Tokens};
use futures_util::StreamExt;

use super::fit::fit;
use super::journal::{self, Entry, Journal};
use super::{Planned, Restore, RestoreOptions, Start};
use crate::catalog::{Catalog, manifests};
use crate::error::Error;
use crate::format::{Manifest, Name, RunName, Saved};
use crate::moment::{Moment, utc};
use crate::pace::patiently;
use crate::progress::Progress;
use crate::store::Store;

/// A keyspace of the backup, with its run.
struct Source {
    run: RunName,
    began: Millis,
    saved: Saved,
}

impl Restore {
    /// Finds out what a restore would do. It needs a certificate that may do everything.
    ///
    /// # Errors
    /// Fails with [`Error::Exists`] if the cluster has one of the keyspaces, and with
    /// [`Error::NoRun`] if the backup has not.
    pub async fn plan(
        client: &Client,
        store: &Store,
        options: RestoreOptions,
    ) -> Result<Self, Error> {
        check(&options)?;
        let catalog = Catalog::of_one_cluster(store).await?;
        let journal = journal::read(client).await?;
        let topology = patiently(|| client.refresh_topology()).await?;
        let now = client.cluster_time().unwrap_or_default();
        let runs = runs_at(&catalog, options.at, now)?;
        let (sources, newest) = sources(store, runs, &options.keyspaces).await?;
        let mut restore = Self {
            client: client.clone(),
            store: store.clone(),
            options,
            progress: Progress::default(),
            keyspaces: Vec::new(),
            tokens: Tokens::default(),
        };
        let mut taken = Vec::new();
        for source in sources {
            match Box::pin(restore.plan_keyspace(source, &journal, &topology)).await? {
                Ok(planned) => restore.keyspaces.push(planned),
                Err(name) => taken.push(name),
            }
        }
        if !taken.is_empty() {
            return Err(Error::Exists(taken));
        }
        // A cluster that still runs has lost no token, and must not get back a revoked one.
        if restore.options.keyspaces.is_empty() && newest.cluster != topology.cluster {
            restore.plan_tokens(&newest, now).await?;
        }
        Ok(restore)
    }

    /// Returns the plan of a keyspace, or its name if that is taken.
    async fn plan_keyspace(
        &self,
        mut source: Source,
        journal: &Journal,
        topology: &Topology,
    ) -> Result<Result<Planned, String>, Error> {
        let name = self.options.new_name.as_ref().unwrap_or(&source.saved.name);
        let (name, existing) = (name.clone(), topology.keyspace_named(name).map(|it| it.id));
        let is_in_place = existing == Some(KeyspaceId::DEFAULT);
        let is_free = match is_in_place {
            true => self.is_empty(&name).await?,
            false => existing.is_none(),
        };
        let earlier = journal.get(&name);
        let left = earlier.and_then(|entry| topology.keyspace_named(&entry.temporary(&name)));
        let mut usable = earlier.filter(|entry| {
            let holder = if is_free {
                left.map(|it| it.id)
            } else {
                existing
            };
            (&entry.source, &entry.prefix[..]) == (&source.saved.name, &self.options.prefix[..])
                && holder.is_some()
                && entry.keyspace == holder
        });
        if let Some(entry) = usable.filter(|entry| entry.run != source.run) {
            // Newer runs do not make an interrupted restore begin anew, unless one is asked for.
            let manifest = match self.options.at {
                Some(_) => None,
                None => self.store.manifest(entry.run).await?,
            };
            match manifest.and_then(|it| source_in(&it, &entry.source)) {
                Some(older) => source = older,
                None => usable = None,
            }
        }
        let start = match usable {
            None if !is_free => return Ok(Err(name)),
            None => Start::Anew,
            Some(entry) if entry.is_done || !is_free && !is_in_place => Start::Done,
            Some(_) => Start::Resumed,
        };
        let entry = usable.cloned().unwrap_or_else(|| Entry {
            run: source.run,
            source: source.saved.name.clone(),
            prefix: self.options.prefix.to_vec().into(),
            keyspace: None,
            next: 0,
            is_done: false,
        });
        let leftover = left.map(|it| it.name.clone());
        let leftover = leftover.filter(|it| *it != entry.temporary(&name));
        if let Some(leftover) = &leftover {
            self.progress.note(format!(
                "`{leftover}` will be dropped, which another restore of `{name}` has left unfinished"
            ));
        }
        let mut nodes = BTreeMap::new();
        for member in topology.staying().filter(|member| member.weight > 0) {
            *nodes.entry(member.region.as_str()).or_default() += 1;
        }
        let (fitted, changed_settings) = fit(&source.saved.settings, &nodes, is_in_place);
        Ok(Ok(Planned {
            name,
            run: source.run.id,
            began: source.began,
            ended: source.run.ended,
            bytes: source.saved.weight(),
            is_in_place,
            start,
            changed_settings,
            run_name: source.run,
            source: source.saved.name,
            layers: source.saved.layers,
            fitted,
            entry,
            leftover,
        }))
    }

    async fn is_empty(&self, keyspace: &str) -> Result<bool, Error> {
        let client = &self.client.in_keyspace(keyspace);
        let first = || async move {
            let mut scan = client.scan().level(Level::Quorum).keys_only().limit(1);
            scan.next().await.transpose()
        };
        Ok(patiently(first).await?.is_none())
    }

    async fn plan_tokens(&mut self, manifest: &Manifest, now: Millis) -> Result<(), Error> {
        let Some(record) = &manifest.tokens else {
            return Ok(());
        };
        let saved = Tokens::from_bytes(record)
            .map_err(|_| Error::damaged(manifest.name.path(), "has tokens that cannot be read"))?;
        let system = self.client.in_keyspace("system");
        let present = patiently(|| system.get(Tokens::KEY)).await?;
        let present = present.and_then(|found| Tokens::from_bytes(&found.value).ok());
        let present = present.unwrap_or_default();
        for (name, token) in saved.0.into_iter().filter(|(_, it)| !it.has_ended(now)) {
            match present.0.get(&name) {
                None => drop(self.tokens.0.insert(name, token)),
                Some(same) if *same == token => {}
                Some(_) => self.progress.note(format!(
                    "the token `{name}` is left out, because the cluster has another one of this name"
                )),
            }
        }
        Ok(())
    }
}

fn check(options: &RestoreOptions) -> Result<(), Error> {
    let Some(name) = &options.new_name else {
        return Ok(());
    };
    if options.keyspaces.len() != 1 {
        let message = "--as renames one keyspace: name it with --keyspace";
        return Err(Error::Invalid(message.to_owned()));
    }
    Keyspace::check_name(name).map_err(|error| Error::Invalid(format!("--as: {error}")))
}

/// Returns the runs that may be used, the best one first.
fn runs_at(catalog: &Catalog, at: Option<Moment>, now: Millis) -> Result<Vec<RunName>, Error> {
    let all = catalog.0.iter().copied();
    let until = match at {
        None => Millis(u64::MAX),
        Some(Moment::At(time)) => time,
        Some(Moment::Ago(age)) if age.is_zero() => Millis(u64::MAX),
        Some(Moment::Ago(age)) => now.minus(age),
        Some(Moment::Run(id)) => {
            let found = all.into_iter().find(|name| name.id == id);
            let missing = || Error::NoRun(format!("there is no run {id}"));
            return found.map(|name| vec![name]).ok_or_else(missing);
        }
    };
    let runs: Vec<_> = all.clone().filter(|name| name.ended <= until).collect();
    match all.map(|name| name.ended).min().filter(|_| runs.is_empty()) {
        None => Ok(runs),
        Some(oldest) => Err(Error::NoRun(format!(
            "no run had ended by {}: the oldest one ended at {}",
            utc(until),
            utc(oldest)
        ))),
    }
}

/// Finds each keyspace in the first run that has it, and also returns the first manifest. Without
/// names, it takes all that the runs have until one of the whole cluster.
async fn sources(
    store: &Store,
    mut runs: Vec<RunName>,
    names: &[String],
) -> Result<(Vec<Source>, Manifest), Error> {
    if names.is_empty() {
        runs = Catalog(runs).heads();
    }
    let (mut found, mut seen) = (BTreeMap::<String, Source>::new(), BTreeSet::new());
    let (mut read, mut newest) = (manifests(store, runs), None);
    while let Some((run, manifest)) = read.next().await {
        let Some(manifest) = manifest? else {
            continue;
        };
        for saved in &manifest.keyspaces {
            let is_new = seen.insert(saved.name.clone());
            let is_wanted = match names.is_empty() {
                // It may have had another name in this older run.
                true => found.values().all(|it| it.saved.id != saved.id),
                false => names.contains(&saved.name),
            };
            if is_new && is_wanted {
                found.extend(source_in(&manifest, &saved.name).map(|it| (saved.name.clone(), it)));
            }
        }
        newest.get_or_insert(manifest);
        let has_all = match names.is_empty() {
            true => run.scope == RunName::ALL,
            false => names.iter().all(|name| found.contains_key(name)),
        };
        if has_all {
            break;
        }
    }
    let gone = || Error::Overtaken("the runs were pruned meanwhile".to_owned());
    let newest = newest.ok_or_else(gone)?;
    match names.iter().find(|name| !found.contains_key(*name)) {
        None => Ok((found.into_values().collect(), newest)),
        Some(name) => Err(Error::NoRun(format!(
            "the backup has no keyspace `{name}`, only `{}`",
            Vec::from_iter(seen).join("`, `")
        ))),
    }
}

fn source_in(manifest: &Manifest, name: &str) -> Option<Source> {
    let saved = manifest.keyspaces.iter().find(|saved| saved.name == name)?;
    Some(Source {
        run: manifest.name,
        began: manifest.began,
        saved: saved.clone(),
    })
}
