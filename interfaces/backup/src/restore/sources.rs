//! [`Sources`]: the run from which each keyspace is restored.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::{KeyspaceId, Millis, Stamp};
use futures_util::StreamExt;

use super::RestoreOptions;
use crate::catalog::{Catalog, ranked};
use crate::error::Error;
use crate::format::{Choice, Manifest, RunName, Saved};
use crate::moment::{Moment, utc};
use crate::progress::Progress;
use crate::run::Skipped;
use crate::store::Store;

/// A keyspace of the backup, with its run.
pub(super) struct Source {
    /// Its name at the moment that was asked for. Its last good run may have an earlier name.
    pub(super) name: String,
    pub(super) run: RunName,
    pub(super) began: Millis,
    pub(super) saved: Saved,
    pub(super) skipped_by: Option<Stamp>,
    pub(super) precedes_hold: bool,
    pub(super) is_unconfirmed: bool,
    pub(super) cors: Option<serde_bytes::ByteBuf>,
}

/// The keyspaces that a restore was asked for.
#[derive(Default)]
pub(super) struct Sources {
    pub(super) found: BTreeMap<String, Source>,
    /// Those that a run has skipped, and no earlier one has saved.
    pub(super) missing: Vec<Skipped>,
}

impl Source {
    pub(super) fn new(manifest: &Manifest, saved: &Saved, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            run: manifest.name,
            began: manifest.began,
            saved: saved.clone(),
            skipped_by: None,
            precedes_hold: manifest.precedes_hold,
            is_unconfirmed: manifest.is_unconfirmed(),
            cors: manifest.cors.get(&saved.id).cloned(),
        }
    }
}

impl Sources {
    pub(super) async fn find(
        store: &Store,
        catalog: &Catalog,
        options: &RestoreOptions,
        now: Millis,
        progress: &Progress,
    ) -> Result<Self, Error> {
        let (mut sources, names) = (Self::default(), &options.keyspaces);
        let mut runs = runs_at(catalog, options.at, now)?;
        let skipped = sources.add_newest(store, runs.clone(), names).await?;
        if let Some(Moment::Run(_)) = options.at {
            runs = runs_at(catalog, Some(Moment::At(runs[0].ended)), now)?;
        }
        sources
            .add_last_good(store, runs, skipped, names.is_empty(), progress)
            .await?;
        match sources.missing.first().filter(|_| !names.is_empty()) {
            Some(Skipped { name, reason, .. }) => Err(Error::NoRun(format!(
                "the backup has skipped the keyspace `{name}`, and no earlier run has it: {reason}"
            ))),
            None => Ok(sources),
        }
    }

    /// Finds each keyspace in the first run that names it. Without names, it takes all that the
    /// runs have until one of the whole cluster. Returns those that this first run has skipped.
    async fn add_newest(
        &mut self,
        store: &Store,
        mut runs: Vec<RunName>,
        names: &[String],
    ) -> Result<Vec<(Stamp, Skipped)>, Error> {
        if names.is_empty() {
            runs = Catalog(runs).heads();
        }
        let (mut seen, mut ids, mut skipped) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        let mut read = ranked(store, runs);
        while let Some((run, manifest)) = read.next().await {
            let Some(manifest) = manifest? else {
                continue;
            };
            let mut takes = |id: Option<KeyspaceId>, name: &String| {
                if names.is_empty() {
                    // It may have had another name in this older run.
                    seen.insert(name.clone()) && id.is_none_or(|id| ids.insert(id))
                } else {
                    seen.insert(name.clone()) && names.contains(name)
                }
            };
            for saved in manifest
                .keyspaces
                .iter()
                .filter(|it| takes(Some(it.id), &it.name))
            {
                self.found.insert(
                    saved.name.clone(),
                    Source::new(&manifest, saved, &saved.name),
                );
            }
            let taken = manifest
                .skipped
                .iter()
                .filter(|it| !it.is_system() && takes(it.id, &it.name));
            skipped.extend(taken.map(|it| (run.id, it.clone())));
            let has_all = if names.is_empty() {
                manifest.choice() == Choice::All
            } else {
                names.iter().all(|name| seen.contains(name))
            };
            if has_all {
                break;
            }
        }
        if seen.is_empty() {
            let message = "the runs were pruned meanwhile";
            return Err(Error::Overtaken(message.to_owned()));
        }
        match names.iter().find(|name| !seen.contains(*name)) {
            None => Ok(skipped),
            Some(name) => Err(Error::NoRun(format!(
                "the backup has no keyspace `{name}`, only `{}`",
                Vec::from_iter(seen).join("`, `")
            ))),
        }
    }

    /// Finds each skipped keyspace in the first run that has saved it.
    async fn add_last_good(
        &mut self,
        store: &Store,
        runs: Vec<RunName>,
        mut skipped: Vec<(Stamp, Skipped)>,
        is_all: bool,
        progress: &Progress,
    ) -> Result<(), Error> {
        let mut read = ranked(store, runs);
        while !skipped.is_empty()
            && let Some((run, manifest)) = read.next().await
        {
            let manifest = match manifest {
                Err(Error::Damaged(damage)) => {
                    progress.note(format!("run {} is skipped: {damage}", run.id));
                    None
                }
                read => read?,
            };
            let Some(manifest) = manifest else {
                continue;
            };
            skipped.retain(|(by, skipped)| {
                let Some(saved) = manifest
                    .keyspaces
                    .iter()
                    .find(|it| skipped.is(it.id, &it.name, it.created))
                else {
                    return true;
                };
                // An unknown name may be the former one of a keyspace that is restored anyway.
                if is_all && self.found.values().any(|it| it.saved.id == saved.id) {
                    return false;
                }
                let name = &skipped.name;
                let source = Source {
                    skipped_by: Some(*by),
                    ..Source::new(&manifest, saved, name)
                };
                self.found.insert(name.clone(), source);
                false
            });
        }
        self.missing = skipped.into_iter().map(|(_, it)| it).collect();
        Ok(())
    }
}

/// Returns the runs that may be used, the newest first.
pub(super) fn runs_at(
    catalog: &Catalog,
    at: Option<Moment>,
    now: Millis,
) -> Result<Vec<RunName>, Error> {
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
