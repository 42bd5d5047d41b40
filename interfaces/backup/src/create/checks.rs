//! [`Checks`]: find corruption in the layers on which a run would build.
//!
//! A single run waits for its check. A follower checks in the background, which delays no run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::{Keyspace, KeyspaceId, boxed};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Backup;
use crate::error::{Damage, Error};
use crate::format::{Extent, Saved};
use crate::lease::require;
use crate::pace::joined;
use crate::progress::Progress;
use crate::verify::damaged_layers;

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
    /// The keyspaces that a single run has checked.
    done: BTreeSet<KeyspaceId>,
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
        ids.retain(|it| !checks.done.contains(it));
        let heads = |all: &BTreeMap<_, Saved>| {
            let layers = ids.iter().filter_map(|it| all.get(it));
            Vec::from_iter(layers.flat_map(|it| &it.layers).map(|it| it.head))
        };
        if !self.follows {
            let found = damaged_layers(&self.store, heads(&base.keyspaces), &self.progress).await?;
            // Without a lease, a prune may have removed the files together with their manifest.
            for source in base.sources.iter().filter(|_| !found.is_empty()) {
                require(&self.store, source).await?;
            }
            checks.damaged.extend(found);
            checks.done.extend(&ids);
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
            let (store, heads) = (self.store.clone(), heads(&base.keyspaces));
            checks.task.spawn(boxed(async move {
                damaged_layers(&store, heads, &Progress::default()).await
            }));
        }
        Ok(())
    }
}
