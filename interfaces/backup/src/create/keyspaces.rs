//! [`Reading`]: takes a run through its keyspaces.
//!
//! Most keyspaces have few changes, and their passes mostly wait for round trips. So many **short
//! passes** run concurrently, with small pages. One that finds too much gives up, and its keyspace
//! gets a full pass, of which one runs at a time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Keyspace, KeyspaceId, Stamp, Status, Topology, boxed};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::pass::{Checkpoints, Pass, Passed};
use super::retries::{Failed, STALL};
use super::survey::Survey;
use super::trickle::Trickle;
use super::{Backup, Work};
use crate::error::Error;
use crate::format::{Saved, Settings};
use crate::pace::{RETRY_TIMEOUT, joined};
use crate::progress::Progress;
use crate::run::is_reused;

/// The number of lanes that share the partitions of a keyspace, and run at the same time.
const LANES: usize = 8;
/// Maximum number of short passes in flight, and of the bytes that each reads.
const SHORT_PASSES: usize = 32;
const SHORT_BYTES: u64 = 512 << 10;
/// No further short pass begins while this many full ones wait, or pacing is this far behind.
const MAX_GIVEN_UP: usize = 8;
const PACED_BACKLOG: Duration = Duration::from_millis(250);
/// Each stall halves [`STALL`] for the later passes of the run, down to this minimum.
const MIN_STALL: Duration = Duration::from_secs(1);

/// The passes of one attempt at a run.
struct Reading<'a> {
    backup: &'a mut Backup,
    id: Stamp,
    work: &'a Arc<Work>,
    topology: &'a Topology,
    started: Instant,
    /// Whether no further attempt follows.
    is_last: bool,
    failed: &'a mut Vec<Failed>,
    stall: Option<Duration>,
    checkpointed: Instant,
    has_found_loss: bool,
}

impl Backup {
    /// Brings the base up to date, and adds the keyspaces that fail to the survey.
    pub(super) async fn read_keyspaces(
        &mut self,
        id: Stamp,
        work: &Arc<Work>,
        survey: &mut Survey,
        is_last: bool,
    ) -> Result<(), Error> {
        let keyspaces = &survey.keyspaces;
        let steps = u64::from(survey.topology.partitioning.count()) * keyspaces.len() as u64;
        self.progress.begin(steps);
        self.saved()
            .retain(|id, _| keyspaces.iter().any(|it| it.id == *id));
        let earlier = survey.failed.len();
        let mut reading = Reading {
            stall: (self.defers && keyspaces.len() > 1).then_some(STALL),
            backup: self,
            id,
            work,
            topology: &survey.topology,
            started: survey.started,
            is_last,
            failed: &mut survey.failed,
            checkpointed: survey.started,
            has_found_loss: false,
        };
        work.lease.during(Box::pin(reading.read(keyspaces))).await?;
        if reading.has_found_loss {
            // Finished partitions may hold lost writes, and only another pass resets them. One
            // repetition is the limit, so that a series of losses cannot prevent a backup.
            reading.backup.progress.add_steps(steps);
            work.lease.during(Box::pin(reading.read(keyspaces))).await?;
        }
        survey.failed[earlier..].sort_by_key(|it| it.skipped.id);
        Ok(())
    }

    fn saved(&mut self) -> &mut BTreeMap<KeyspaceId, Saved> {
        &mut self.base.as_mut().expect("the work has one").keyspaces
    }
}

impl Reading<'_> {
    async fn read(&mut self, keyspaces: &[Keyspace]) -> Result<(), Error> {
        // A tenant that uses up its quota must not shorten the timeout of keyspaces without one.
        for has_quota in [false, true] {
            let mut due = Vec::from_iter(keyspaces);
            due.retain(|it| (it.max_requests > 0) == has_quota && !self.skips(it));
            let mut waiting = 0..due.len();
            while !waiting.is_empty() {
                let large = match due.len() {
                    1 => waiting.by_ref().map(|at| due[at]).collect(),
                    _ => self.read_short(&due, &mut waiting).await?,
                };
                for keyspace in large {
                    let (pass, saved) = self.prepare(keyspace);
                    let passed = Box::pin(pass.run(saved, Some(self.checkpoints()))).await;
                    self.finish(keyspace, self.stall, passed)?;
                }
            }
        }
        Ok(())
    }

    /// Makes short passes over waiting keyspaces, and returns those that need a full one.
    async fn read_short<'k>(
        &mut self,
        due: &[&'k Keyspace],
        waiting: &mut Range<usize>,
    ) -> Result<Vec<&'k Keyspace>, Error> {
        let options = &self.backup.options;
        let period = options.checkpoint_period;
        // An interruption loses all that the passes in flight have read.
        let limit_bytes = match options.bytes_per_second {
            0 => SHORT_BYTES,
            rate => {
                SHORT_BYTES.min((rate as f64 * period.as_secs_f64()) as u64 / SHORT_PASSES as u64)
            }
        };
        let (mut passes, mut large) = (JoinSet::new(), Vec::new());
        loop {
            // Passes that give up save nothing, and more lanes would only exceed a granted rate.
            let window = if large.len() >= MAX_GIVEN_UP {
                0
            } else if self.backup.client.next_step_at() > Instant::now() + PACED_BACKLOG {
                1
            } else {
                SHORT_PASSES
            };
            for at in waiting.by_ref().take(window.saturating_sub(passes.len())) {
                let (mut pass, saved) = self.prepare(due[at]);
                let (progress, stall) = (Progress::default(), self.stall);
                (pass.progress, pass.limit_bytes) = (progress.clone(), Some(limit_bytes));
                passes.spawn(boxed(async move {
                    (at, stall, progress, pass.run(saved, None).await)
                }));
            }
            let Some((at, stall, progress, passed)) = passes.join_next().await.map(joined) else {
                return Ok(large);
            };
            if matches!(passed.result, Ok(None)) {
                large.push(due[at]);
            } else {
                self.backup.progress.add(&progress);
            }
            self.finish(due[at], stall, passed)?;
            if self.checkpointed.elapsed() >= period && !passes.is_empty() {
                let work = self.work;
                self.checkpoints().store(&work.lease).await?;
            }
        }
    }

    fn checkpoints(&mut self) -> Checkpoints<'_> {
        Checkpoints {
            keyspaces: self.backup.saved(),
            stored_at: &mut self.checkpointed,
        }
    }

    /// Returns whether a keyspace has failed in this run, or is left to a retry.
    fn skips(&mut self, keyspace: &Keyspace) -> bool {
        if self
            .failed
            .iter()
            .any(|it| it.skipped.id == Some(keyspace.id))
        {
            return true;
        }
        let Some(error) = self.backup.retries.error_of(keyspace.id) else {
            return false;
        };
        self.fail(keyspace, error);
        true
    }

    fn fail(&mut self, keyspace: &Keyspace, error: Error) {
        self.failed
            .push(Failed::new(Some(keyspace.id), &keyspace.name, error));
    }

    /// Returns a full pass over a keyspace, and the state that it builds on.
    fn prepare(&self, keyspace: &Keyspace) -> (Pass, Saved) {
        let backup = &*self.backup;
        let client = &backup.client;
        let base = backup.base.as_ref().expect("the work has one");
        let created = client.created_at(keyspace.id);
        let before = base.keyspaces.get(&keyspace.id);
        let before = before.filter(|it| !is_reused(it.created, created));
        let replaced = base.replaced.get(&keyspace.id);
        let kept = backup.kept.1.get(&keyspace.id).copied().unwrap_or(0);
        let saved = Saved {
            id: keyspace.id,
            name: keyspace.name.clone(),
            settings: Settings::of(self.topology, keyspace, client, kept),
            origin: before
                .filter(|_| !base.is_full)
                .map_or(self.id, |it| it.origin),
            run: self.id,
            is_whole: before.is_some_and(|it| it.is_whole),
            cursors: before.map_or(vec![None; LANES], |it| it.cursors.clone()),
            layers: before.map_or(Vec::new(), |it| it.layers.clone()),
            check: backup.check_of(before, self.id),
            loss: before.and_then(|it| it.loss),
            created,
        };
        let pass = Pass {
            client: client.in_keyspace(&keyspace.name).pinned_to(keyspace.id),
            keyspace: keyspace.id,
            work: self.work.clone(),
            throttle: backup.throttle.clone(),
            progress: backup.progress.clone(),
            started: self.started,
            checkpoint_period: backup.options.checkpoint_period,
            trickle: Arc::new(Trickle::new(
                self.stall.filter(|_| keyspace.max_requests > 0),
            )),
            timeout: self
                .stall
                .map_or(RETRY_TIMEOUT, |it| it + 4 * client.distance()),
            limit_bytes: None,
            is_held: backup.held.is_some(),
            has_layers: !saved.layers.is_empty(),
            replaced: replaced.map_or(Vec::new(), |it| it.cursors.clone()),
        };
        (pass, saved)
    }

    /// Takes the outcome of a pass that was allowed this stall.
    fn finish(
        &mut self,
        keyspace: &Keyspace,
        stall: Option<Duration>,
        passed: Passed,
    ) -> Result<(), Error> {
        self.has_found_loss |= passed.has_found_loss;
        let backup = &mut *self.backup;
        match passed.result {
            Ok(saved) => backup.saved().extend(saved.map(|it| (it.id, it))),
            // A tenant that drops or renames keyspaces all the time must not prevent a run.
            Err(error @ Error::Overtaken(_)) if self.is_last => {
                let is_dropped = backup.client.topology().keyspace(keyspace.id).is_none();
                if is_dropped && backup.options.keyspaces.is_empty() {
                    backup.saved().remove(&keyspace.id);
                } else {
                    self.fail(keyspace, error);
                }
            }
            Err(error @ (Error::Cluster(_) | Error::LargeValue { .. })) => {
                // The survey has reached the cluster, so the addresses are not at fault.
                let error = match error.status() {
                    Status::Connect if !backup.lacks_system => no_replica(),
                    _ => error,
                };
                if error.status().is_transient() {
                    self.stall = self.stall.min(stall.map(|it| MIN_STALL.max(it / 2)));
                }
                self.fail(keyspace, error);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

fn no_replica() -> Error {
    Error::Cluster(dunlin_client::Error::Refused {
        status: Status::Unavailable,
        message: "replicas of the keyspace cannot be reached: `dunlin status` names the nodes"
            .to_owned(),
        counts: Default::default(),
    })
}
