//! `Backups`: incremental backups of the cluster, and restores of one keyspace from them.

mod schedule;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dunlin_backup::{
    Backup, BackupOptions, Error, Identity, Moment, Progress, Restore, RestoreOptions, Run, Store,
    encrypt,
};
use dunlin_client::{Client, Key, Level};
use dunlin_protocol::{KeyspaceId, Status, Tick, Version};
use object_store::memory::InMemory;

use super::transactions::TWINS;
use crate::checker::history::Value;
use crate::random::Random;
use crate::trial::invariant::Invariant;
use crate::trial::journal::Journal;
use crate::trial::journal::facts::{Facts, View};
use crate::trial::journal::value::verified;
use crate::trial::part::Part;
use crate::trial::plan::keys::PREFIX;

pub(in crate::trial) struct Backups {
    journal: Rc<Journal>,
    client: Client,
    store: Store,
    /// A run of this round that is restored after it, with its time.
    kept: RefCell<Option<(Run, Range<Tick>)>>,
    /// The same for the last partial run that has the first keyspace.
    partial: RefCell<Option<(Run, Range<Tick>)>>,
    restores: Cell<usize>,
    /// Whether the cluster makes and prunes the runs by a schedule.
    has_schedule: bool,
}

impl Backups {
    pub(in crate::trial) async fn connect(journal: Rc<Journal>, mut random: Random) -> Rc<Self> {
        let (client, mut store) = (
            journal.connect(1, |_| ()).await,
            Store::new(Arc::new(InMemory::new())),
        );
        let has_schedule =
            random.fork("schedule", 0).chance(0.3) && journal.plan.version >= Version::UPKEEP;
        if random.chance(0.5) && !has_schedule {
            // The system's randomness reaches only the key file. The data key determines the rest.
            let (identities, progress) = ([Identity::generate()], Progress::default());
            let encrypted = Box::pin(encrypt(&store, &identities, random.bytes(), &progress)).await;
            store = encrypted.expect("the store is empty, and in memory");
        }
        Rc::new(Self {
            journal,
            client,
            store,
            kept: RefCell::default(),
            partial: RefCell::default(),
            restores: Cell::default(),
            has_schedule,
        })
    }

    /// Makes runs during a round. Some are interrupted, and some restored at once.
    pub(in crate::trial) async fn work(self: Rc<Self>, mut random: Random) {
        if self.has_schedule {
            let nodes = [1, 2].map(|it| self.take_turns(it, random.fork("turns", it)));
            let [one, two] = nodes.map(Box::pin);
            tokio::join!(biased; one, two);
        }
        while self.journal.is_busy.get() {
            let limit = if random.chance(0.2) {
                random.millis(10, 2_000)
            } else {
                Duration::from_secs(30)
            };
            if let Ok(Some(run)) = tokio::time::timeout(limit, self.save(random.chance(0.4))).await
            {
                match random.below(8) {
                    _ if run.0.is_held => drop(self.kept.replace(Some(run))),
                    0 => self.check(run, false).await,
                    1..=3 => drop(self.kept.replace(Some(run))),
                    _ => {}
                }
            }
            self.journal.pause(random.millis(500, 3_000)).await;
        }
    }

    /// Backs up the healthy cluster, and restores that run.
    pub(in crate::trial) async fn audit(&self) {
        let last = if self.has_schedule {
            Box::pin(self.await_schedule()).await
        } else {
            self.save(false).await
        };
        if let Some(run) = last {
            self.check(run, true).await;
        }
    }

    /// Restores one of the runs that are kept from the time of the faults. Returns `false` once
    /// none is left.
    pub(in crate::trial) async fn audit_kept(&self) -> bool {
        let Some(run) = self.kept.take().or_else(|| self.partial.take()) else {
            self.clean_up().await;
            return false;
        };
        self.check(run, false).await;
        true
    }

    /// A rollback or a recovery may bring back the keyspace of a restore that had ended.
    async fn clean_up(&self) {
        if !self.journal.facts.borrow().upheavals.is_empty() {
            let topology = self.journal.topology();
            for keyspace in topology.live_keyspaces() {
                if keyspace.name.starts_with("restor") {
                    self.drop_restored(&keyspace.name).await;
                }
            }
        }
    }

    async fn drop_restored(&self, name: &str) {
        let drop = async || match self.client.drop_keyspace(name).await {
            Err(error) if error.status() == Status::UnknownKeyspace => Ok(()),
            dropped => dropped,
        };
        self.journal.insist("drop a restored keyspace", drop).await;
    }

    /// Tries until it succeeds. Faults may make it fail, but never by damage.
    async fn persist<T>(
        &self,
        what: &str,
        attempt: impl AsyncFn() -> Result<T, Error>,
    ) -> Option<T> {
        let ended = self.journal.insist(what, async || match attempt().await {
            Err(error @ (Error::Cluster(_) | Error::LargeValue { .. } | Error::Overtaken(_))) => {
                Err(error)
            }
            ended => Ok(ended),
        });
        ended
            .await
            .inspect_err(|error| self.journal.fail(format!("cannot {what}: {error}")))
            .ok()
    }

    async fn save(&self, may_hold: bool) -> Option<(Run, Range<Tick>)> {
        let save = async || {
            let mut options = BackupOptions::default();
            options.checkpoint_period = Duration::from_millis(250);
            (options.segment_bytes, options.merged_layers) = (1 << 10, 3);
            options.holds_transactions = may_hold
                && self.journal.plan.parts.has(Part::Transactions)
                && self.client.cluster_version() >= Version::TRANSACTIONS;
            let began = self.journal.now();
            let backup = Backup::new(&self.client, &self.store, options);
            let progress = backup.progress();
            let mut running = Box::pin(backup.once());
            // Most partial runs are soon followed by a complete one, so each poll looks for them.
            let run = poll_fn(|context| {
                let polled = running.as_mut().poll(context);
                if let Some(run) = progress.partial_run() {
                    self.note_partial(run, began);
                }
                polled
            })
            .await?;
            if !run.skipped.is_empty() {
                self.journal
                    .fail(format!("a partial run passes for a success: {run:?}"));
            }
            self.journal
                .remark(|| format!("a backup has ended: {run:?}"));
            Ok((run, began..self.journal.now()))
        };
        self.persist("back up", save).await
    }

    /// A partial run makes the whole promise for each keyspace that it has not skipped.
    fn note_partial(&self, run: Run, began: Tick) {
        let mut partial = self.partial.borrow_mut();
        let is_new = partial.as_ref().is_none_or(|(last, _)| last.id != run.id);
        if is_new
            && !run
                .skipped
                .iter()
                .any(|it| it.name.starts_with(self.first()))
        {
            self.journal
                .remark(|| format!("a backup is partial: {run:?}"));
            *partial = Some((run, began..self.journal.now()));
        }
    }

    /// Returns how the name of the first keyspace begins.
    fn first(&self) -> &'static str {
        if self.journal.plan.uses_default {
            "default"
        } else {
            "space-0"
        }
    }

    /// Restores the first keyspace of a run under a new name, notes what it has, and drops it.
    async fn check(&self, (run, time): (Run, Range<Tick>), is_final: bool) {
        let journal = &self.journal;
        let first = self.first();
        let Some(saved) = run.keyspaces.iter().find(|it| it.starts_with(first)) else {
            return journal.fail(format!("a backup lacks the keyspace {first}: {run:?}"));
        };
        let name = format!(
            "restored-{}",
            self.restores.replace(self.restores.get() + 1)
        );
        let restore = async || {
            let mut options = RestoreOptions::default();
            (options.keyspaces, options.new_name) = (vec![saved.clone()], Some(name.clone()));
            options.at = Some(Moment::Run(run.id));
            match Box::pin(Restore::plan(&self.client, &self.store, options)).await {
                // The answer of an earlier attempt was lost.
                Err(Error::Exists(names)) if names.contains(&name) => {}
                // The record of the earlier attempt was given up, so its keyspace is in the way.
                Err(Error::Exists(names)) if !journal.facts.borrow().upheavals.is_empty() => {
                    self.client.drop_keyspace(&names[0]).await?
                }
                planned => drop(Box::pin(planned?.run()).await?),
            }
            Ok(Box::pin(self.read(&name)).await?)
        };
        let began = journal.now();
        let Some(values) = self.persist("restore", restore).await else {
            return;
        };
        let twins = TWINS.map(|it| values.get(&Key::new(it).expect("a short name")));
        let has_loss =
            |it: &Facts| !it.upheavals.is_empty() || it.is_unsynced(&(began..journal.now()));
        if run.is_held && twins[0] != twins[1] && !has_loss(&journal.facts.borrow()) {
            journal.fail(
                Invariant::ReadersFollow
                    .broken(format!("half a transaction, {twins:?}, is in {run:?}")),
            );
        }
        for key in journal.keys_in(0, PREFIX.as_bytes()) {
            let (value, restored) = (
                values.get(&journal.plan.keys[key].name).copied(),
                Some(began..journal.now()),
            );
            journal.key(key).views.push(View {
                vouched: time.start,
                at: time.end,
                restored,
                version: None,
                value,
                is_final,
            });
        }
        journal.act(Part::Backups);
        self.drop_restored(&name).await;
    }

    /// Whether a value is lost, and each replica has found a chunk of that keyspace corrupt. A
    /// chunk that is only missing is the fault of the restore.
    fn has_rotted(&self, id: KeyspaceId, key: &Key) -> bool {
        let world = self.journal.net.world();
        let is_rotten = |node: usize| {
            let probe = world.machine(node).probe()?;
            let mut damaged = probe.engine()?.damaged_chunks().into_iter();
            Some(damaged.any(|it| probe.stored(id.chunks(), it.0) == Some(it.1)))
        };
        let mut holders = world.members();
        holders.retain(|it| {
            world
                .machine(*it)
                .chunks_of(id, key)
                .is_some_and(|it| !it.is_empty())
        });
        world.is_value_lost(id, key) && holders.into_iter().all(|it| is_rotten(it) == Some(true))
    }

    async fn read(&self, keyspace: &str) -> Result<BTreeMap<Key, Value>, dunlin_client::Error> {
        let (client, mut values) = (self.client.in_keyspace(keyspace), BTreeMap::new());
        let mut scan = client.scan().consistency(Level::Quorum);
        while let Some(entry) = scan.next().await.transpose()? {
            if entry.key.as_bytes().starts_with(b"lock:") {
                self.journal.fail("a restore brings a lock back".to_owned());
                continue;
            }
            // These values are not from the plan.
            if ["redis-", "bank-"]
                .iter()
                .any(|it| entry.key.as_bytes().starts_with(it.as_bytes()))
                && !TWINS.map(str::as_bytes).contains(&entry.key.as_bytes())
            {
                continue;
            }
            let value = if entry.has_value() {
                Some(entry.value)
            } else {
                let read = client
                    .get(entry.key.to_bytes())
                    .consistency(Level::Quorum)
                    .await;
                // If all its replicas have rotted, the next attempt restores anew.
                let id = client.topology().keyspace_named(keyspace).map(|it| it.id);
                if read.is_err() && id.is_some_and(|id| self.has_rotted(id, &entry.key)) {
                    self.client.drop_keyspace(keyspace).await?;
                }
                read?.map(|it| it.value)
            };
            values.extend(value.map(|it| (entry.key, verified(&it))));
        }
        Ok(values)
    }
}
