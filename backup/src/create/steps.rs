//! The steps of a run.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_client::{Keyspace, KeyspaceId, Millis, Stamp, Status, Topology};
use dunlin_protocol::system::{Backups, LastBackup};
use dunlin_protocol::{Member, Tokens};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_bytes::ByteBuf;
use tokio::time::Instant;

use super::base::Base;
use super::chunks::Chunks;
use super::merges::Outcome;
use super::pass::Pass;
use super::{Backup, Work};
use crate::catalog::Run;
use crate::error::Error;
use crate::format::seal::Sealed;
use crate::format::{Claim, Manifest, Name, RunName, Saved, Settings};
use crate::layer::Segments;
use crate::lease::Lease;
use crate::pace::patiently;
use crate::restore::is_temporary;

/// The number of passes that share the partitions of a keyspace, and run at the same time.
const LANES: usize = 8;

impl Backup {
    pub(super) async fn attempt(&mut self, follows: bool) -> Result<Run, Error> {
        if self.work.is_none() {
            self.prepare_base().await?;
        }
        let started = Instant::now();
        // The read also brings a time that a majority confirms.
        let tokens = self.tokens().await?;
        let now = self.client.cluster_time().unwrap_or_default();
        let began = now.minus(started.elapsed());
        let mut topology = patiently(|| self.newest_topology()).await?;
        // A rollback may have brought a keyspace back, and without a pass nothing would show that.
        let has_keyspaces = self.chosen(&topology).is_ok_and(|it| !it.is_empty());
        if !has_keyspaces && self.client.reload_topology().await.is_ok() {
            self.kept = Default::default();
            topology = self.client.topology();
        }
        if self.kept.0 != topology.epoch {
            self.kept = patiently(|| self.client.kept()).await?;
        }
        let keyspaces = self.chosen(&topology)?;
        let id = self.draw_id();
        let work = self.work(id).await?;
        let partitions = topology.partitioning.count();
        let steps = u64::from(partitions) * keyspaces.len() as u64;
        self.progress.begin(steps);
        let base = self.base.as_mut().expect("the work has one");
        base.keyspaces
            .retain(|id, _| keyspaces.iter().any(|it| it.id == *id));
        let mut checkpointed = started;
        let (mut due, mut is_repeated) = (VecDeque::from(keyspaces.clone()), false);
        while let Some(keyspace) = due.pop_front() {
            let before = base.keyspaces.get(&keyspace.id);
            let kept = self.kept.1.get(&keyspace.id).copied().unwrap_or(0);
            let saved = Saved {
                id: keyspace.id,
                name: keyspace.name.clone(),
                settings: Settings::of(&topology, keyspace, kept),
                origin: before.filter(|_| !base.is_full).map_or(id, |it| it.origin),
                run: id,
                is_whole: false,
                cursors: before.map_or(vec![None; LANES], |it| it.cursors.clone()),
                layers: before.map_or(Vec::new(), |it| it.layers.clone()),
            };
            let pass = Pass {
                client: self
                    .client
                    .in_keyspace(&keyspace.name)
                    .pinned_to(keyspace.id),
                keyspace: keyspace.id,
                work: work.clone(),
                throttle: self.throttle.clone(),
                progress: self.progress.clone(),
                started,
                checkpoint_period: self.options.checkpoint_period,
            };
            let passing = pass.run(saved, &mut base.keyspaces, &mut checkpointed);
            let has_found_loss = work.lease.during(Box::pin(passing)).await?;
            if has_found_loss && !is_repeated {
                // Finished partitions may hold lost writes, and only another pass resets them. One
                // repetition is the limit, so that a series of losses cannot prevent a backup.
                due.extend(keyspaces.iter().copied());
                self.progress.add_steps(steps);
                is_repeated = true;
            }
        }
        let present = self.client.topology();
        if present.epoch <= topology.epoch && present != topology {
            // The keyspaces were chosen by a topology that a rollback has undone.
            self.kept = Default::default();
            let message = "the cluster went back to an earlier state";
            return Err(Error::Overtaken(message.to_owned()));
        }
        let manifest = Manifest {
            name: RunName {
                id,
                ended: now + started.elapsed(),
                cluster: RunName::tag_of(topology.cluster),
                scope: RunName::scope_of(&self.options.keyspaces),
            },
            cluster: topology.cluster,
            began,
            is_full: base.is_full,
            changes: self.progress.counts().keys,
            written_bytes: work.segments.written_bytes(),
            keyspaces: base.keyspaces.values().cloned().collect(),
            tokens,
        };
        self.publish(&work, &manifest).await?;
        self.record(&manifest, follows).await;
        Ok(Run::of(&manifest))
    }

    /// Finds what the run builds on, with the merges that have ended.
    async fn prepare_base(&mut self) -> Result<(), Error> {
        let cluster = self.client.topology().cluster;
        let now = self.client.cluster_time().unwrap_or_default();
        let newest = match &mut self.base {
            Some(base) => base.adopt_full_runs(&self.store, cluster, now).await?,
            None => {
                let base = Base::find(&self.store, cluster, &self.options, now).await?;
                self.base.insert(base).newest
            }
        };
        self.last_id = self.last_id.max(newest);
        while let Some(merged) = self.merges.try_join() {
            match self.adopt(merged).await {
                Err(error @ Error::Damaged(_)) => return Err(error),
                Err(error) => self
                    .progress
                    .note(format!("layers were not merged: {error}")),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Returns the newest topology that a majority of the members shows. A single one may be cut
    /// off, and lack a new keyspace.
    async fn newest_topology(&self) -> Result<Arc<Topology>, dunlin_client::Error> {
        let client = &self.client;
        loop {
            let asked = client.topology();
            let ask = |member: &Member| client.refresh_topology_from(member.id);
            let mut answers: FuturesUnordered<_> = asked.members.iter().map(ask).collect();
            let (mut missing, mut failure) = (asked.members.len() / 2 + 1, None);
            while missing > 0
                && let Some(answer) = answers.next().await
            {
                match answer {
                    Ok(()) => missing -= 1,
                    Err(error) => failure = Some(error),
                }
            }
            if missing > 0 {
                // This also finds members that have moved.
                client.refresh_topology().await?;
            }
            let newest = client.topology();
            if newest.members == asked.members {
                return failure.filter(|_| missing > 0).map_or(Ok(newest), Err);
            }
        }
    }

    async fn tokens(&self) -> Result<Option<ByteBuf>, Error> {
        let system = self.client.in_keyspace("system");
        match patiently(|| system.get(Tokens::KEY)).await {
            Ok(Some(found)) => Ok(Some(found.value.to_vec().into())),
            // Without a record, a restore would look for the tokens of an older run.
            Ok(None) => Ok(Tokens::default().to_bytes().ok().map(ByteBuf::from)),
            Err(error) if error.status() == Status::Forbidden => {
                self.progress.note(
                    "the backup has no tokens, and its age shows in no metric: both need a certificate that may do everything".to_owned(),
                );
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn chosen<'a>(&self, topology: &'a Topology) -> Result<Vec<&'a Keyspace>, Error> {
        let names = &self.options.keyspaces;
        for name in names {
            let message = match topology.keyspace_named(name) {
                Some(keyspace) if keyspace.id != KeyspaceId::SYSTEM => continue,
                Some(_) => "`system` is the cluster's own: every backup has its tokens".to_owned(),
                None => {
                    return Err(Error::Cluster(dunlin_client::Error::Refused {
                        status: Status::UnknownKeyspace,
                        message: format!("no keyspace is named `{name}`"),
                        counts: Default::default(),
                    }));
                }
            };
            return Err(Error::Invalid(message));
        }
        let is_chosen = |keyspace: &&Keyspace| match names.is_empty() {
            true => keyspace.id != KeyspaceId::SYSTEM && !is_temporary(&keyspace.name),
            false => names.contains(&keyspace.name),
        };
        Ok(topology.live_keyspaces().filter(is_chosen).collect())
    }

    /// Draws an id that no other client does, and that is higher than all known ones even if the
    /// cluster's time has stepped back.
    fn draw_id(&mut self) -> Stamp {
        let drawn = self.client.draw_op_id();
        let next = Millis(self.last_id.wall().0 + 1);
        self.last_id = Stamp::new(drawn.wall().max(next), drawn.counter(), drawn.origin());
        self.last_id
    }

    /// Returns the work of an attempt that has failed, or begins new work under this id.
    async fn work(&mut self, id: Stamp) -> Result<Arc<Work>, Error> {
        if let Some(work) = &self.work {
            return Ok(work.clone());
        }
        let base = self.base.as_ref().expect("it was prepared");
        let layers = base.keyspaces.values().flat_map(|saved| &saved.layers);
        let layers: Vec<_> = layers.cloned().collect();
        let claim = Claim {
            cluster: Some(self.client.topology().cluster),
            is_full: base.is_full,
            layers: layers.clone(),
            owners: base.owners.clone(),
            ..Claim::default()
        };
        let lease = Lease::take(&self.store, id, claim, &base.sources).await?;
        let segments = Segments::new(&self.store, id, self.options.segment_bytes);
        let (lists, owners) = (self.chunk_lists.clone(), base.owners.clone());
        let work = Arc::new(Work {
            lease,
            chunks: Chunks::new(segments.clone(), lists, &layers, owners),
            segments,
        });
        self.work = Some(work.clone());
        Ok(work)
    }

    /// Makes the run exist.
    async fn publish(&mut self, work: &Work, manifest: &Manifest) -> Result<(), Error> {
        work.lease.check().await?;
        self.store.put(manifest.name, manifest.encode()).await?;
        // Only a lease that outlasts the write proves that no prune has missed both.
        if let Err(error @ Error::Overtaken(_)) = work.lease.check().await {
            self.store.delete(&[manifest.name]).await?;
            return Err(error);
        }
        let base = self.base.as_mut().expect("the work has one");
        (base.sources, base.owners) = (vec![manifest.name.path()], Vec::new());
        (base.is_full, base.newest) = (false, manifest.name.id);
        (self.work, self.options.is_full) = (None, false);
        work.lease.release().await;
        // Not before now: a list of a folder may miss both a lease that goes and one that comes.
        self.merges.release_adopted().await;
        Ok(())
    }

    /// Tells the cluster of the run, for `dunlin status` and the metrics.
    async fn record(&self, manifest: &Manifest, follows: bool) {
        let (topology, began) = (self.client.topology(), manifest.began);
        let change = |record: Option<Bytes>| {
            let mut backups = Backups::from_bytes(&record.unwrap_or_default());
            for saved in &manifest.keyspaces {
                let last = backups.0.entry(saved.id).or_default();
                if last.began < began || last.began > manifest.name.ended + self.options.period {
                    *last = LastBackup { began, follows };
                }
            }
            backups
                .0
                .retain(|id, _| topology.keyspace(*id).is_some() || topology.may_get(*id));
            Some(Bytes::from(backups.to_bytes()))
        };
        let system = self.client.in_keyspace("system");
        match system.update(Backups::KEY, change).await {
            Err(error) if error.status() != Status::Forbidden => self.progress.note(format!(
                "the run is stored, but `dunlin status` and the metrics may not show it: {error}"
            )),
            _ => {}
        }
    }

    /// Starts the merges that are due.
    pub(super) async fn start_merges(&mut self) -> Result<(), Error> {
        while let Some(base) = &self.base
            && let Some(job) = self.merges.due(&base.keyspaces, self.options.merged_layers)
        {
            let (sources, owner) = (base.sources.clone(), self.draw_id());
            let segments = Segments::new(&self.store, owner, self.options.segment_bytes);
            // An id may be ahead of the cluster's time, and would let values expire early.
            let now = self.client.cluster_time().unwrap_or_default();
            self.merges.start(job, segments, &sources, now).await?;
        }
        Ok(())
    }

    /// Puts the result of a merge in the place of its layers.
    pub(super) async fn adopt(&mut self, merged: Outcome) -> Result<(), Error> {
        self.merges.adopt(merged, self.base.as_mut()).await
    }
}
