//! [`Retries`]: keep a failing keyspace from delaying the backup of the others.
//!
//! A run skips a keyspace that fails or stalls, and hands it to a [`Backup`] of its own. That has
//! the full timeout, which a failover may need, and stores runs of this one keyspace. Later runs
//! skip the keyspace without waiting, until its retry has succeeded.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::{Keyspace, KeyspaceId, boxed};
use tokio::task::JoinSet;

use super::Backup;
use crate::error::Error;
use crate::pace::joined;
use crate::run::{Run, Skipped};

/// How long a keyspace may stall before a run skips it, beside four round trips.
pub(super) const STALL: Duration = Duration::from_secs(10);
/// Maximum number of retries in flight. Each holds the pages and the segment of a pass.
const MOST_RETRIES: usize = 16;

/// A keyspace that a run skips, with the error.
pub(super) struct Failed {
    pub(super) skipped: Skipped,
    pub(super) error: Error,
}

/// The keyspaces that runs skip.
#[derive(Debug, Default)]
pub(super) struct Retries {
    keyspaces: BTreeMap<KeyspaceId, Retry>,
    tasks: JoinSet<Outcome>,
    /// The runs that [`Backup::retry_each`] has stored.
    pub(super) runs: Vec<Run>,
}

#[derive(Debug)]
pub(super) struct Retry {
    error: Error,
    attempts: u64,
    /// `None` while it is in flight.
    backup: Option<Box<Backup>>,
}

/// The result of one retry.
#[derive(Debug)]
struct Outcome {
    id: KeyspaceId,
    backup: Box<Backup>,
    ended: Result<Run, Error>,
}

impl Failed {
    pub(super) fn new(id: Option<KeyspaceId>, name: &str, error: Error) -> Self {
        let skipped = Skipped {
            id,
            name: name.to_owned(),
            code: error.status().code().to_owned(),
            reason: error.to_string(),
            created: None,
        };
        Self { skipped, error }
    }
}

impl Retries {
    /// Returns the latest error of a keyspace that is being retried.
    pub(super) fn error_of(&self, keyspace: KeyspaceId) -> Option<Error> {
        Some(self.keyspaces.get(&keyspace)?.error.clone())
    }

    /// Starts the retries that are due, those with the fewest attempts first.
    pub(super) fn start(&mut self, is_due: fn(&Retry) -> bool) {
        let mut due = Vec::from_iter(self.keyspaces.iter_mut().filter(|(_, it)| is_due(it)));
        due.sort_by_key(|(_, it)| it.attempts);
        for (&id, retry) in due {
            if let Some(mut backup) = retry.backup.take_if(|_| self.tasks.len() < MOST_RETRIES) {
                retry.attempts += 1;
                self.tasks.spawn(boxed(async move {
                    let ended = Box::pin(backup.run_and_merge()).await;
                    Outcome { id, backup, ended }
                }));
            }
        }
    }

    /// Ends the retries of all keyspaces but these, except for those in flight.
    pub(super) async fn retain(&mut self, keyspaces: &[Keyspace]) {
        let is_over = |id: &KeyspaceId, retry: &mut Retry| {
            retry.backup.is_some() && keyspaces.iter().all(|it| it.id != *id)
        };
        let over = self.keyspaces.extract_if(.., is_over);
        let over: Vec<_> = over.filter_map(|(_, it)| it.backup).collect();
        for mut backup in over {
            backup.give_up().await;
        }
    }

    pub(super) async fn give_up(&mut self) {
        self.retain(&[]).await;
    }
}

impl Backup {
    /// Leaves these keyspaces to retries, which inherit a pending `--full`.
    pub(super) fn defer(&mut self, failed: &[Failed]) {
        for Failed { skipped, error } in failed {
            let is_new = |id: &_| !skipped.is_system() && !self.retries.keyspaces.contains_key(id);
            let Some(id) = skipped.id.filter(is_new) else {
                continue;
            };
            let mut backup = Self::new(&self.client, &self.store, self.options.clone());
            (backup.only, backup.options.keyspaces) = (Some(id), vec![skipped.name.clone()]);
            (backup.throttle, backup.last_id) = (self.throttle.clone(), self.last_id.clone());
            (backup.follows, backup.lacks_system) = (self.follows, self.lacks_system);
            let retry = Retry {
                error: error.clone(),
                attempts: 0,
                backup: Some(Box::new(backup)),
            };
            if retry.is_worth_waiting() {
                self.progress
                    .note(format!("`{}` is retried separately: {error}", skipped.name));
            }
            self.retries.keyspaces.insert(id, retry);
        }
        self.options.is_full = false;
    }

    /// Retries each keyspace with a transient error once. Returns whether any was saved.
    pub(super) async fn retry_each(&mut self) -> bool {
        loop {
            self.retries.start(Retry::is_worth_waiting);
            let Some(outcome) = self.retries.tasks.join_next().await else {
                return !self.retries.runs.is_empty();
            };
            let run = self.end_retry(joined(outcome)).await;
            self.retries.runs.extend(run);
        }
    }

    /// Takes back the keyspaces whose retries have succeeded.
    pub(super) async fn collect_retries(&mut self) {
        while let Some(outcome) = self.retries.tasks.try_join_next() {
            if self.end_retry(joined(outcome)).await.is_some() {
                // The outage may be over, so those in the queue need not wait for their turns.
                self.retries.keyspaces.retain(|_, it| {
                    it.backup.as_ref().is_none_or(|it| it.options.is_full)
                        || !it.error.status().is_transient()
                });
            }
        }
    }

    async fn end_retry(&mut self, Outcome { id, backup, ended }: Outcome) -> Option<Run> {
        let notes = backup.progress.take_notes();
        match ended {
            Ok(run) => {
                notes.into_iter().for_each(|it| self.progress.note(it));
                self.progress.note(format!(
                    "run {} has saved `{}`",
                    run.id,
                    run.keyspaces.concat()
                ));
                self.retries.keyspaces.remove(&id);
                // The next run finds the keyspace in the store.
                self.give_up().await;
                Some(run)
            }
            Err(error) => {
                let retry = self
                    .retries
                    .keyspaces
                    .get_mut(&id)
                    .expect("it was in flight");
                (retry.error, retry.backup) = (error, Some(backup));
                None
            }
        }
    }
}

impl Retry {
    fn is_worth_waiting(&self) -> bool {
        self.attempts == 0 && self.error.status().is_transient()
    }
}
