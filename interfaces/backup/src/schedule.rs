//! [`Scheduler`]: one node's share of the scheduled backups.

use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Client, KeyspaceId, Level, Millis, NodeId, Stamp};
use dunlin_protocol::system::{Attempt, Schedule, Schedules};
use tokio::time::{Instant, sleep, timeout};

use crate::format::{Name, RunName, ScheduleName};
use crate::{Backup, BackupOptions, Error, Identity, Progress, Retention, Store};

/// How long a target may be silent before a node leaves it to the others.
const HANG_TIMEOUT: Duration = Duration::from_secs(40);

/// Makes the checks and runs that are due for a node.
pub struct Scheduler<'a> {
    /// A cluster admin.
    pub client: &'a Client,
    /// The node.
    pub node: NodeId,
    /// Opens the target with this name.
    pub open: &'a (dyn Fn(&str, &Schedule) -> Result<Store, Error> + Sync),
    /// The data key, should a target need one. See [`encrypt`](crate::encrypt).
    pub secret: [u8; 32],
    /// Takes lines for the node's log.
    pub log: &'a (dyn Fn(String) + Sync),
}

/// Reads the schedules.
///
/// # Errors
/// Fails if the cluster does.
pub async fn schedules(client: &Client, level: Level) -> Result<Schedules, Error> {
    let found = client
        .in_keyspace("system")
        .get(Schedules::KEY)
        .consistency(level)
        .await?;
    Ok(found.map_or_else(Schedules::default, |it| Schedules::from_bytes(&it.value)))
}

/// Changes the schedules. `edit` runs again if somebody else changes them meanwhile.
///
/// # Errors
/// Fails if the cluster does. The change may then have been made.
pub async fn edit_schedules<T: Send>(
    client: &Client,
    mut edit: impl FnMut(&mut Schedules) -> T + Send,
) -> Result<T, Error> {
    let mut result = None;
    let system = client.in_keyspace("system");
    let change = |record: Option<Bytes>| {
        let mut all = Schedules::from_bytes(&record.unwrap_or_default());
        all.changed = None;
        result = Some(edit(&mut all));
        (all != Schedules::default()).then(|| Bytes::from(all.to_bytes()))
    };
    system.update(Schedules::KEY, change).await?;
    Ok(result.expect("an update calls its function"))
}

/// Marks a target as that of a schedule, so that no node takes an empty mount point for it.
///
/// # Errors
/// Fails if the store does, or if the schedule's identity does not fit it.
pub async fn mark_target(store: &Store, schedule: &Schedule) -> Result<(), Error> {
    match &schedule.identity {
        None => store.check_key().await?,
        Some(text) => match crate::unlock(store, &Identity::parse_all(text)?).await {
            Ok(_) | Err(Error::NoRun(_)) => {}
            Err(error) => return Err(error),
        },
    }
    store.put(ScheduleName(schedule.id), Vec::new()).await
}

/// Returns whether a target is that of a schedule, whatever its name.
///
/// # Errors
/// Fails if the store does.
pub async fn is_target_of(store: &Store, schedule: &Schedule) -> Result<bool, Error> {
    store.exists(&ScheduleName(schedule.id).path()).await
}

impl Scheduler<'_> {
    /// Makes all checks that are due, and at most one run.
    ///
    /// # Errors
    /// Fails if the cluster does. The record of the schedules gets all other errors.
    pub async fn work(&self) -> Result<(), Error> {
        let all = match retry_briefly(|| schedules(self.client, Level::Quorum)).await {
            Err(error) if error.status().is_transient() => {
                Box::pin(self.run_without_quorum()).await?;
                return Err(error);
            }
            read => read?,
        };
        for (target, schedule) in &all.by_target {
            if schedule.needs_check(self.node, self.now()) {
                let checked = timeout(HANG_TIMEOUT, Box::pin(self.check(target, schedule))).await;
                let checked = checked.unwrap_or_else(|_| Err(hangs()));
                let check = Attempt::new(self.now(), checked.err());
                let topology = self.client.topology();
                let replicas = topology.partition_of(KeyspaceId::SYSTEM, Schedules::KEY);
                let replicas = topology.replicas(KeyspaceId::SYSTEM, replicas);
                let note = |it: &mut Schedule| {
                    it.checks.retain(|node, _| {
                        replicas.is_some_and(|it| it.nodes().any(|it| it == *node))
                    });
                    it.checks.insert(self.node, check.clone());
                };
                self.edit(target, schedule.id, note).await?;
            }
        }
        // A schedule whose runs take longer than its period must not starve the others.
        let mut all = Vec::from_iter(&all.by_target);
        all.sort_by_key(|(_, it)| it.last.as_ref().map(|(_, last)| last.at));
        for (target, schedule) in all {
            let began = self.now();
            let claim = |it: &mut Schedule| {
                let is_due = it.is_due(self.node, began);
                if is_due {
                    it.claim = Some((self.node, began));
                }
                is_due
            };
            if self.edit(target, schedule.id, claim).await? != Some(true) {
                continue;
            }
            let ended = tokio::select! {
                biased;
                ended = Box::pin(self.run(target, schedule, true)) => ended,
                lost = Box::pin(self.keep_claim(target, schedule)) => match lost {
                    Some(error) => Err(error),
                    None => return Ok(()),
                },
            };
            let run = Attempt::new(if ended.is_ok() { began } else { self.now() }, ended.err());
            if let Some(error) = &run.error {
                (self.log)(format!("the backup to {target} failed: {error}"));
            }
            let end = || self.edit(target, schedule.id, |it| it.end(self.node, run.clone()));
            return retry_briefly(end).await.map(drop);
        }
        Ok(())
    }

    fn now(&self) -> Millis {
        self.client.cluster_time().unwrap_or_default()
    }

    /// Changes a schedule. Returns `None` if it was removed or replaced.
    async fn edit<T: Send>(
        &self,
        target: &str,
        id: Stamp,
        edit: impl Fn(&mut Schedule) -> T + Send + Sync,
    ) -> Result<Option<T>, Error> {
        let edit = |all: &mut Schedules| {
            all.by_target
                .get_mut(target)
                .filter(|it| it.id == id)
                .map(&edit)
        };
        Box::pin(edit_schedules(self.client, edit)).await
    }

    /// Renews the claim. Returns whether the schedule still exists, and the node has it.
    async fn renew(&self, target: &str, id: Stamp) -> Result<bool, Error> {
        let renew = |it: &mut Schedule| {
            let own = it.claim.as_mut().filter(|(node, _)| *node == self.node);
            own.map(|(_, at)| *at = self.now())
        };
        Ok(self.edit(target, id, renew).await?.flatten().is_some())
    }

    /// Keeps renewing the claim until it is lost, or until the target hangs, which is an error.
    async fn keep_claim(&self, target: &str, schedule: &Schedule) -> Option<Error> {
        let store = match (self.open)(target, schedule) {
            Ok(store) => store,
            Err(error) => return Some(error),
        };
        let mut answered = Instant::now();
        loop {
            sleep(Schedule::CLAIM_TTL / 4).await;
            // The run may succeed although `system` has lost its quorum.
            if let Ok(false) = self.renew(target, schedule.id).await {
                return None;
            }
            let probe = is_target_of(&store, schedule);
            if timeout(Schedule::CLAIM_TTL / 4, Box::pin(probe))
                .await
                .is_ok()
            {
                answered = Instant::now();
            } else if answered.elapsed() > HANG_TIMEOUT {
                return Some(hangs());
            }
        }
    }

    /// Opens a target, and makes sure that it is the scheduled one and can be written.
    async fn check(&self, target: &str, schedule: &Schedule) -> Result<Store, Error> {
        let (store, mark) = (
            (self.open)(target, schedule)?,
            ScheduleName(schedule.id).path(),
        );
        if !store.exists(&mark).await? {
            return Err(Error::NoRun(format!(
                "it lacks the file {mark}. Mount the same folder on every host. If the target was emptied, run `dunlin backup schedule` again"
            )));
        }
        mark_target(&store, schedule).await?;
        Ok(store)
    }

    /// Saves the keyspaces that have a quorum, although `system` has none. The schedule may be
    /// outdated, so nothing is pruned.
    async fn run_without_quorum(&self) -> Result<(), Error> {
        for (target, schedule) in &schedules(self.client, Level::One).await?.by_target {
            let run = async {
                let runs = self
                    .check(target, schedule)
                    .await?
                    .list::<RunName>()
                    .await?;
                if runs
                    .last()
                    .is_none_or(|it| self.now().since(it.name.id.wall()) >= schedule.period)
                {
                    self.run(target, schedule, false).await?;
                }
                Ok::<_, Error>(())
            };
            if let Err(error) = run.await {
                (self.log)(format!("the backup to {target} is incomplete: {error}"));
            }
        }
        Ok(())
    }

    async fn run(&self, target: &str, schedule: &Schedule, prunes: bool) -> Result<(), Error> {
        let mut store = self.check(target, schedule).await?;
        if let Some(text) = &schedule.identity {
            let (identities, progress) = (Identity::parse_all(text)?, Progress::default());
            store = Box::pin(crate::encrypt(&store, &identities, self.secret, &progress)).await?;
        }
        let defaults = BackupOptions::default();
        let options = BackupOptions {
            keyspaces: schedule.keyspaces.clone(),
            holds_transactions: schedule.holds_transactions && prunes,
            bytes_per_second: schedule.rate.unwrap_or(defaults.bytes_per_second),
            ..defaults
        };
        let backup = Backup::new(self.client, &store, options);
        let progress = backup.progress();
        let ended = Box::pin(backup.once()).await;
        Box::pin(progress.end_hold(self.client)).await;
        progress.take_notes().into_iter().for_each(self.log);
        // The operator may just have changed the schedule, in order to keep some run.
        let prunes = prunes
            && retry_briefly(|| self.renew(target, schedule.id))
                .await
                .unwrap_or(false);
        // Without a new run, the target may belong to another cluster.
        if let Some(run) = ended
            .as_ref()
            .ok()
            .cloned()
            .or(progress.partial_run())
            .filter(|_| prunes)
        {
            let (last, hourly, daily) = schedule.keep_counts;
            let retention = Retention {
                within: schedule.keep,
                now: Some(self.now()),
                last,
                hourly,
                daily,
                ..Retention::default()
            };
            let pruned = Box::pin(crate::prune(&store, &retention, &Progress::default())).await;
            let pruned = pruned.map_err(|it| {
                Error::Invalid(format!("its run is stored, but the prune failed: {it}"))
            })?;
            (self.log)(format!(
                "{target} has the run {}, with {} changes. Pruned runs: {}",
                run.id, run.changes, pruned.runs
            ));
        }
        ended.map(drop)
    }
}

fn hangs() -> Error {
    Error::Store {
        action: "use the target".to_owned(),
        reason: format!("it has not answered for {HANG_TIMEOUT:?}"),
    }
}

/// Retries for as long as a claim lasts.
async fn retry_briefly<T, F>(attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let until = Instant::now() + Schedule::CLAIM_TTL;
    loop {
        match attempt().await {
            Err(error) if error.status().is_transient() && Instant::now() < until => {
                sleep(Duration::from_secs(1)).await;
            }
            ended => return ended,
        }
    }
}
