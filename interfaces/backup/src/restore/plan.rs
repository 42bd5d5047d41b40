//! How a restore chooses its runs, and finds out what stands in its way.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry::Vacant;

use dunlin_client::{Client, Keyspace, KeyspaceId, Level, Topology};
use dunlin_protocol::{ClusterSettings, Millis, Stamp, Tokens};
use futures_util::StreamExt;

use super::fit::fit;
use super::journal::{self, Attempt, Entry, Journal};
use super::sources::{Source, Sources, runs_at};
use super::{Planned, Restore, RestoreOptions, Start};
use crate::catalog::{Catalog, is_reset_since, manifests};
use crate::error::Error;
use crate::format::{Name, RunName, Service, Settings};
use crate::moment::{Moment, utc};
use crate::pace::retry;
use crate::progress::Progress;
use crate::store::Store;

impl Restore {
    /// Finds out what a restore would do. It needs a cluster admin's certificate.
    ///
    /// # Errors
    /// Fails with [`Error::Exists`] if the cluster has one of the keyspaces, with [`Error::NoRun`]
    /// if the backup has not, and with [`Error::Stale`] if resuming needs consent.
    pub async fn plan(
        client: &Client,
        store: &Store,
        options: RestoreOptions,
    ) -> Result<Self, Error> {
        check(&options)?;
        let catalog = Catalog::of_one_cluster(store).await?;
        let journal = journal::read(client).await?;
        let topology = retry(|| client.refresh_topology()).await?;
        let now = client.cluster_time().unwrap_or_default();
        let mut restore = Self {
            client: client.clone(),
            store: store.clone(),
            progress: Progress::default(),
            attempt: Attempt {
                id: client.draw_op_id(),
                scope: RunName::scope_of(&options.keyspaces),
                at: options.at.map(Moment::text),
                keyspaces: 0,
                missing: Vec::new(),
            },
            options,
            keyspaces: Vec::new(),
            tokens: Tokens::default(),
            service: Service::default(),
        };
        if restore.options.only_tokens {
            return Box::pin(restore.plan_only_tokens(catalog, now)).await;
        }
        let sources = match Box::pin(restore.interrupted(&journal, &topology)).await? {
            Some((attempt, sources)) => {
                restore.attempt.at.clone_from(&attempt.at);
                restore.attempt.missing.clone_from(&attempt.missing);
                sources
            }
            None => {
                let finding =
                    Sources::find(store, &catalog, &restore.options, now, &restore.progress);
                let Sources { found, missing } = Box::pin(finding).await?;
                restore.attempt.missing = missing.into_iter().map(|it| it.name).collect();
                found.into_values().collect()
            }
        };
        restore.attempt.keyspaces = sources.len();
        let mut taken = Vec::new();
        for source in sources {
            if source.precedes_hold {
                restore.progress.note(format!(
                    "run {} is not held, so it may have half of a transaction: choose a held run from `dunlin backup list` with `--at`",
                    source.run.id
                ));
            }
            if source.is_unconfirmed {
                restore.progress.note(format!(
                    "run {} was made without a majority. If its region had been failed over, it lacks all writes since: choose another run from `dunlin backup list` with `--at`",
                    source.run.id
                ));
            }
            match Box::pin(restore.plan_keyspace(source, &journal, &topology)).await? {
                Ok(planned) => restore.keyspaces.push(planned),
                Err(name) => taken.push(name),
            }
        }
        if !taken.is_empty() {
            return Err(Error::Exists(taken));
        }
        // A cluster that still runs must not get back a revoked token unasked.
        let is_foreign = catalog.0[0].cluster != RunName::tag_of(topology.cluster)
            || Box::pin(restore.follows_reset()).await?;
        let present = restore.present_tokens().await?;
        if restore.options.keyspaces.is_empty() && is_foreign {
            let newest = restore.keyspaces.iter().map(|it| it.run).max();
            Box::pin(restore.plan_tokens(catalog, newest, &present, now)).await?;
        } else if !is_foreign {
            Box::pin(restore.note_absent_tokens(&present, now)).await?;
        }
        restore.note_access(&present, now);
        let ended = restore.keyspaces.iter().map(|it| it.ended).max();
        if let Some(ended) = ended.filter(|ended| is_foreign && *ended > now) {
            restore.progress.note(format!(
                "the cluster's clock is behind the backup: until {}, versions and fencing tokens are lower than in the old cluster. Correct the clocks before anybody takes a lock",
                utc(ended)
            ));
        }
        Ok(restore)
    }

    async fn plan_only_tokens(mut self, catalog: Catalog, now: Millis) -> Result<Self, Error> {
        let run = runs_at(&catalog, self.options.at, now)?[0].id;
        let present = self.present_tokens().await?;
        self.plan_tokens(catalog, Some(run), &present, now).await?;
        self.progress.note(if self.tokens.0.is_empty() {
            format!("run {run} has no token that the cluster lacks: choose a run from before the loss with `--at`")
        } else {
            format!("the tokens are from run {run}: revoke again any that were revoked since")
        });
        Ok(self)
    }

    /// Names the tokens that the newest restored run has, and the cluster lacks.
    async fn note_absent_tokens(&self, present: &Tokens, now: Millis) -> Result<(), Error> {
        let Some(run) = self.keyspaces.iter().map(|it| it.run_name).max() else {
            return Ok(());
        };
        let record = self.store.manifest(run).await?.and_then(|it| it.tokens);
        let saved = record.and_then(|it| Tokens::from_bytes(&it).ok());
        let mut absent = saved.unwrap_or_default().0;
        absent.retain(|name, it| !it.has_ended(now) && !present.0.contains_key(name));
        if !absent.is_empty() {
            self.progress.note(format!(
                "tokens that the cluster lacks are not restored, because they may have been revoked: {}. If they were lost, run `dunlin restore TARGET --only-tokens --at {}`",
                dunlin_protocol::abridge(absent.keys().map(|it| format!("`{it}`"))),
                run.id
            ));
        }
        Ok(())
    }

    /// Returns whether the cluster was bootstrapped again since the newest run that is restored.
    async fn follows_reset(&self) -> Result<bool, Error> {
        let Some(newest) = self.keyspaces.iter().max_by_key(|it| it.run) else {
            return Ok(false);
        };
        match self.store.manifest(newest.run_name).await? {
            Some(manifest) => is_reset_since(&manifest, &self.client).await,
            None => Ok(false),
        }
    }

    /// Finds an interrupted restore that was asked for the same and has left something. Returns all
    /// its keyspaces with their runs, also those that it had not begun, so that runs never mix.
    async fn interrupted<'a>(
        &self,
        journal: &'a Journal,
        topology: &Topology,
    ) -> Result<Option<(&'a Attempt, Vec<Source>)>, Error> {
        let options = &self.options;
        for (name, entry) in journal {
            let attempt = &entry.attempt;
            let is_same = attempt.scope == self.attempt.scope
                && entry.prefix[..] == options.prefix[..]
                && name == options.new_name.as_ref().unwrap_or(&entry.source)
                && (options.at.is_none() || attempt.at == self.attempt.at || self.names(entry));
            if !is_same || !has_left(entry, name, self.is_free(name, topology).await?, topology) {
                continue;
            }
            let (mut sources, mut read) = (Vec::new(), BTreeMap::new());
            for (name, entry) in journal.iter().filter(|(_, it)| it.attempt.id == attempt.id) {
                if let Vacant(place) = read.entry(entry.run) {
                    place.insert(self.store.manifest(entry.run).await?);
                }
                sources.extend(read[&entry.run].as_ref().and_then(|manifest| {
                    let saved = manifest
                        .keyspaces
                        .iter()
                        .find(|it| it.name == entry.source)?;
                    Some(Source {
                        skipped_by: entry.skipped_by,
                        ..Source::new(manifest, saved, name)
                    })
                }));
            }
            if sources.len() == attempt.keyspaces {
                return Ok(Some((attempt, sources)));
            }
        }
        Ok(None)
    }

    /// Whether the run of this entry is asked for by its id.
    fn names(&self, entry: &Entry) -> bool {
        self.options.at == Some(Moment::Run(entry.run.id))
    }

    /// Returns the plan of a keyspace, or its name if that is taken.
    async fn plan_keyspace(
        &self,
        source: Source,
        journal: &Journal,
        topology: &Topology,
    ) -> Result<Result<Planned, String>, Error> {
        let name = self.options.new_name.as_ref().unwrap_or(&source.name);
        let (name, existing) = (name.clone(), topology.keyspace_named(name).map(|it| it.id));
        let is_in_place = existing == Some(KeyspaceId::DEFAULT);
        let is_free = self.is_free(&name, topology).await?;
        let earlier = journal.get(&name);
        let left = earlier.and_then(|entry| topology.keyspace_named(&entry.temporary(&name)));
        let usable = earlier.filter(|entry| {
            (entry.run, &entry.source) == (source.run, &source.saved.name)
                && entry.prefix[..] == self.options.prefix[..]
                && has_left(entry, &name, is_free, topology)
        });
        let now = self.client.cluster_time().unwrap_or_default();
        let is_stale = |entry: &Entry| now.since(entry.written) >= self.options.stale_after;
        let start = match usable {
            None if !is_free => return Ok(Err(name)),
            None => Start::Anew,
            Some(entry) if entry.is_partial && !is_free && !is_in_place => return Ok(Err(name)),
            Some(entry) if entry.is_done || !is_free && !is_in_place => Start::Done,
            // The tombstones of the keys that applications have deleted may be collected soon.
            Some(entry) if is_in_place && is_stale(entry) && !self.names(entry) => {
                let (run, stopped) = (entry.run.id, entry.written);
                return Err(Error::Stale { run, stopped });
            }
            Some(_) => Start::Resumed,
        };
        let entry = Entry {
            attempt: self.attempt.clone(),
            written: now,
            run: source.run,
            source: source.saved.name.clone(),
            prefix: self.options.prefix.to_vec().into(),
            keyspace: usable.and_then(|it| it.keyspace),
            next: usable.map_or(0, |it| it.next),
            last_loss: usable.map(|it| it.last_loss).unwrap_or_default(),
            began: usable.map(|it| it.began.unwrap_or(it.attempt.id)),
            skipped_by: source.skipped_by,
            is_done: start == Start::Done,
            is_partial: start != Start::Done,
        };
        if is_in_place && !is_free && start == Start::Resumed {
            self.progress.note(format!(
                "keys of `{name}` that were deleted since this restore began stay deleted. To restore them too, empty `{name}` first"
            ));
        }
        if let Some(later) = source.skipped_by {
            self.progress.note(format!(
                "`{name}` comes from its last good run {}, because run {later} has skipped it. It may lack all writes since {}",
                source.run.id,
                utc(source.began)
            ));
        }
        let mut leftover = None;
        if let Some((left, earlier)) = left.zip(earlier)
            && left.name != entry.temporary(&name)
            && self.is_own(left, earlier).await?
        {
            leftover = Some(left.clone());
        }
        if let Some(holder) = topology.keyspace_named(&entry.temporary(&name))
            && !self.is_own(holder, earlier.unwrap_or(&entry)).await?
        {
            return Ok(Err(holder.name.clone()));
        }
        if let Some(Keyspace { name: leftover, .. }) = &leftover {
            self.progress.note(format!(
                "`{leftover}` will be dropped: it is left over from an unfinished restore of `{name}`"
            ));
        }
        if source.saved.settings.is_merging
            && (is_in_place || self.client.cluster_version() < dunlin_protocol::Version::MERGING)
        {
            return Err(Error::Invalid(format!(
                "`{}` is a merging keyspace: restore it under another name than `default`, in a cluster that has finished its upgrade",
                source.saved.name
            )));
        }
        let mut nodes = BTreeMap::new();
        let regions = std::collections::BTreeSet::from_iter(topology.active().map(|it| &it.region));
        let uses_witness = source.saved.settings.survives_region && regions.len() > 2;
        for member in topology.active().filter(|it| it.weight > 0 || uses_witness) {
            *nodes.entry(member.region.as_str()).or_default() += 1;
        }
        let (fitted, changed_settings) = fit(
            &source.saved.settings,
            &nodes,
            self.client.cluster_version(),
            is_in_place,
        );
        let mut present = None;
        if let Some(keyspace) = topology.keyspace_named(&name).filter(|_| is_in_place) {
            let (_, kept) = retry(|| self.client.kept()).await?;
            let kept = kept.get(&keyspace.id).copied().unwrap_or(0);
            present = Some(Settings::of(topology, keyspace, &self.client, kept));
        }
        Ok(Ok(Planned {
            name,
            run: source.run.id,
            began: source.began,
            ended: source.run.ended,
            bytes: source.saved.weight(),
            is_in_place,
            start,
            changed_settings,
            settings: fitted.describe(present.as_ref()),
            skipped_by: source.skipped_by,
            run_name: source.run,
            source: source.saved.name,
            layers: source.saved.layers,
            fitted,
            cors: source.cors,
            entry,
            earlier: earlier.map(|it| it.attempt.id),
            leftover,
        }))
    }

    /// Whether the keyspace with the temporary name of an entry was created for it.
    pub(super) async fn is_own(&self, holder: &Keyspace, entry: &Entry) -> Result<bool, Error> {
        match entry.keyspace {
            Some(id) => Ok(id == holder.id),
            // No key is written before the journal has the id.
            None => self.is_empty(&holder.name).await,
        }
    }

    /// Whether a restore may give a keyspace this name.
    async fn is_free(&self, name: &str, topology: &Topology) -> Result<bool, Error> {
        match topology.keyspace_named(name) {
            Some(keyspace) if keyspace.id == KeyspaceId::DEFAULT => self.is_empty(name).await,
            existing => Ok(existing.is_none()),
        }
    }

    pub(super) async fn is_empty(&self, keyspace: &str) -> Result<bool, Error> {
        let client = &self.client.in_keyspace(keyspace);
        let first = || async move {
            let mut scan = client
                .scan()
                .consistency(Level::Quorum)
                .before_writes()
                .keys_only()
                .limit(1);
            scan.next().await.transpose()
        };
        Ok(retry(first).await?.is_none())
    }

    /// Returns the tokens of the newest run that has them, up to the run `newest`.
    async fn saved_tokens(
        &self,
        Catalog(mut runs): Catalog,
        newest: Option<Stamp>,
    ) -> Result<(Tokens, Option<Service>), Error> {
        runs.retain(|run| Some(run.id) <= newest);
        let mut read = manifests(&self.store, runs);
        while let Some((run, manifest)) = read.next().await {
            let record = match manifest {
                Err(Error::Damaged(_)) => None,
                manifest => manifest?.and_then(|it| Some((it.tokens?, it.service))),
            };
            let Some((record, service)) = record else {
                continue;
            };
            if Some(run.id) != newest {
                self.progress.note(format!(
                    "the tokens are from {}, because later runs could not read them: revoke again any that were revoked since",
                    utc(run.ended)
                ));
            }
            return Tokens::from_bytes(&record)
                .map(|tokens| (tokens, service))
                .map_err(|_| Error::damaged(run.path(), "has tokens that cannot be read"));
        }
        self.progress
            .note("no token is restored, because no run has any. Saving them needs a cluster admin's certificate".to_owned());
        Ok(Default::default())
    }

    async fn present_tokens(&self) -> Result<Tokens, Error> {
        let system = self.client.in_keyspace("system");
        let present = retry(|| system.get(Tokens::KEY)).await?;
        let present = present.and_then(|found| Tokens::from_bytes(&found.value).ok());
        Ok(present.unwrap_or_default())
    }

    /// Names the tokens that get access to restored keys, because rights go by name.
    fn note_access(&self, present: &Tokens, now: Millis) {
        for (name, token) in present.0.iter().filter(|(_, it)| !it.has_ended(now)) {
            for (keyspace, right) in token.rights.iter() {
                if self.keyspaces.iter().any(|it| it.name == keyspace) {
                    self.progress.note(format!(
                        "the token `{name}` has the right `{right}` for the restored `{keyspace}`"
                    ));
                }
            }
        }
    }

    async fn plan_tokens(
        &mut self,
        catalog: Catalog,
        newest: Option<Stamp>,
        present: &Tokens,
        now: Millis,
    ) -> Result<(), Error> {
        let (saved, mut service) = self.saved_tokens(catalog, newest).await?;
        if let Some(service) = service.as_mut().filter(|_| self.options.only_tokens) {
            service.settings = ClusterSettings::default();
        }
        self.plan_service(service).await?;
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

/// Whether the keyspace that got the keys of an entry is still there. `is_free` tells of its name.
fn has_left(entry: &Entry, name: &str, is_free: bool, topology: &Topology) -> bool {
    let holder = if is_free {
        topology.keyspace_named(&entry.temporary(name))
    } else {
        topology.keyspace_named(name)
    };
    holder.is_some_and(|it| entry.keyspace == Some(it.id))
}

fn check(options: &RestoreOptions) -> Result<(), Error> {
    if options.only_tokens && !options.keyspaces.is_empty() {
        let message = "--only-tokens restores no keyspace: leave out --keyspace";
        return Err(Error::Invalid(message.to_owned()));
    }
    let Some(name) = &options.new_name else {
        return Ok(());
    };
    if options.keyspaces.len() != 1 {
        let message = "--as renames one keyspace: name it with --keyspace";
        return Err(Error::Invalid(message.to_owned()));
    }
    Keyspace::check_name(name).map_err(|error| Error::Invalid(format!("--as: {error}")))
}
