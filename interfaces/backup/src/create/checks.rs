//! [`Checks`]: find corruption in the layers on which a run would build.
//!
//! A single run waits for its check. Most read only the files that the store lists as rewritten,
//! and so miss silent corruption until the next full check. A follower reads all files in the
//! background, which delays no run.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::{Keyspace, KeyspaceId, Stamp, boxed};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Backup;
use crate::error::{Damage, Error};
use crate::format::{Check, Extent, Layer, RunName, Saved};
use crate::lease::require;
use crate::pace::joined;
use crate::progress::Progress;
use crate::verify::{Unchanged, damaged_layers};

/// How often a follower checks its layers.
const PERIOD: Duration = Duration::from_secs(86_400);
/// How long it waits after a check that could not read the target.
const AFTER_FAILURE: Duration = Duration::from_secs(600);

type Damaged = BTreeMap<Extent, Damage>;

/// What the checks of a backup have found.
#[derive(Debug, Default)]
pub(super) struct Checks {
    task: JoinSet<Result<Damaged, Error>>,
    /// When a follower's next check is due. `None` means now.
    due: Option<Instant>,
    /// The keyspaces that a single run has checked, and whether it has read all their files.
    done: BTreeMap<KeyspaceId, bool>,
    /// The corrupt layers, by their heads.
    damaged: Damaged,
}

impl Backup {
    /// Removes the keyspaces with corrupt layers from the base, so that they are read in full.
    pub(super) async fn check_base(&mut self, keyspaces: &[Keyspace]) -> Result<(), Error> {
        if !self.options.verifies {
            return Ok(());
        }
        let (base, checks) = (
            self.base.as_mut().expect("it was prepared"),
            &mut self.checks,
        );
        let mut ids = Vec::from_iter(keyspaces.iter().map(|it| it.id));
        // The run would reuse the chunks of other keyspaces, which nobody checks.
        base.keyspaces.retain(|id, _| ids.contains(id));
        ids.retain(|it| !checks.done.contains_key(it) && base.keyspaces.contains_key(it));
        if !self.follows && !ids.is_empty() {
            let (store, runs) = (&self.store, self.store.list::<RunName>().await?);
            let now = self.client.cluster_time().unwrap_or_default();
            let checked_at = |id: &KeyspaceId| {
                let check = base.keyspaces[id].check?;
                let is_recent =
                    now.0.abs_diff(check.read.0) < self.options.verify_period.as_millis() as u64;
                let run = runs
                    .iter()
                    .find(|it| it.name.id == check.run && is_recent)?;
                Some(run.written)
            };
            let (recent, due): (Vec<_>, Vec<_>) =
                ids.iter().partition(|it| checked_at(it).is_some());
            let mut found = Damaged::new();
            if let Some(since) = recent.iter().filter_map(checked_at).min() {
                let (unchanged, layers) = (
                    Unchanged::since(store, since).await?,
                    layers(&base.keyspaces, &recent),
                );
                found = damaged_layers(store, layers, unchanged, &self.progress).await?;
            }
            let (none, layers) = (Unchanged::default(), layers(&base.keyspaces, &due));
            found.extend(damaged_layers(store, layers, none, &self.progress).await?);
            // Without a lease, a prune may have removed the files together with their manifest.
            for source in base.sources.iter().filter(|_| !found.is_empty()) {
                require(&self.store, source).await?;
            }
            checks.damaged.extend(found);
            checks
                .done
                .extend(ids.iter().map(|it| (*it, due.contains(it))));
        }
        for keyspace in keyspaces.iter().filter(|_| !self.follows) {
            // This backup writes all files of the others itself.
            checks.done.entry(keyspace.id).or_insert(true);
        }
        match checks.task.try_join_next().map(joined) {
            Some(Ok(found)) => {
                // A merge may have passed a corrupt chunk on to another layer meanwhile.
                checks.due.take_if(|_| !found.is_empty());
                checks.damaged = found;
            }
            Some(Err(error)) => {
                checks.due = Some(Instant::now() + AFTER_FAILURE);
                self.progress
                    .note(format!("earlier runs were not verified: {error}"));
            }
            None => {}
        }
        base.keyspaces.retain(|_, saved| {
            let mut layers = saved.layers.iter();
            let Some(damage) = layers.find_map(|it| checks.damaged.get(&it.head)) else {
                return true;
            };
            let name = &saved.name;
            self.progress
                .note(format!("{damage}. All keys of `{name}` are read again"));
            false
        });
        // A retry leaves the check to the follower that takes its keyspace back.
        let is_due = checks.due.is_none_or(|it| it <= Instant::now()) && self.only.is_none();
        if self.follows && is_due && checks.task.is_empty() {
            checks.due = Some(Instant::now() + PERIOD);
            let (store, layers) = (self.store.clone(), layers(&base.keyspaces, &ids));
            checks.task.spawn(boxed(async move {
                damaged_layers(&store, layers, Unchanged::default(), &Progress::default()).await
            }));
        }
        Ok(())
    }

    /// Returns the last check of a keyspace, once a run has built on its state `before`.
    pub(super) fn check_of(&self, before: Option<&Saved>, run: Stamp) -> Option<Check> {
        let Some(before) = before else {
            return Some(Check {
                run,
                read: run.wall(),
            });
        };
        match self.checks.done.get(&before.id) {
            Some(true) => Some(Check {
                run,
                read: run.wall(),
            }),
            Some(false) => before.check.map(|it| Check { run, ..it }),
            None => before.check,
        }
    }
}

fn layers(all: &BTreeMap<KeyspaceId, Saved>, ids: &[KeyspaceId]) -> Vec<Layer> {
    let saved = ids.iter().filter_map(|it| all.get(it));
    saved.flat_map(|it| it.layers.clone()).collect()
}
