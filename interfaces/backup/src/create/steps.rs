//! The steps of a run.

use std::sync::{Arc, PoisonError};

use dunlin_client::{Millis, Stamp};

use super::base::{Base, scope_in};
use super::chunks::Chunks;
use super::merges::Outcome;
use super::survey::Survey;
use super::{Backup, Work};
use crate::error::Error;
use crate::format::{Choice, Claim, Manifest, Name, RunName};
use crate::keys::renew_key_files;
use crate::layer::Segments;
use crate::lease::Lease;
use crate::run::{Run, Skipped};

impl Backup {
    /// Tries to make a run, which may be partial. Fails if it can save no keyspace.
    pub(super) async fn attempt(&mut self, is_last: bool) -> Result<Run, Error> {
        if self.work.is_none() {
            self.prepare_base().await?;
        }
        let mut survey = Box::pin(self.survey()).await?;
        self.retries.retain(&survey.keyspaces).await;
        if self.work.is_none() {
            Box::pin(self.check_base(&survey.keyspaces)).await?;
        }
        let id = self.generate_id();
        let work = self.work(id).await?;
        Box::pin(self.read_keyspaces(id, &work, &mut survey, is_last)).await?;
        Box::pin(self.read_cors(&survey)).await;
        let present = self.client.topology();
        if present.epoch <= survey.topology.epoch && present != survey.topology {
            // The keyspaces were chosen by a topology that a rollback has undone.
            self.kept = Default::default();
            let message = "the cluster went back to an earlier state";
            return Err(Error::Overtaken(message.to_owned()));
        }
        let manifest = self.manifest(id, &work, &survey);
        if manifest.keyspaces.is_empty() && !survey.failed.is_empty() {
            return Err(Box::pin(self.fail(&survey)).await);
        }
        self.publish(&work, &manifest).await?;
        self.defer(&survey.failed);
        self.failure = survey.failed.first().map(|it| it.error.clone());
        let run = Run::of(&manifest);
        self.progress
            .set_partial_run(self.failure.is_some().then(|| run.clone()));
        self.record(&survey, &manifest.keyspaces).await;
        Ok(run)
    }

    /// Ends an attempt that has saved nothing, and returns its error.
    async fn fail(&mut self, survey: &Survey) -> Error {
        if survey.keyspaces.len() > 1 {
            self.defer(&survey.failed);
            self.give_up().await;
        }
        if !self.lacks_system {
            self.record(survey, &[]).await;
        }
        // A permanent error would tell the caller that another run is useless.
        let transient = survey
            .failed
            .iter()
            .find(|it| it.error.status().is_transient());
        transient.unwrap_or(&survey.failed[0]).error.clone()
    }

    fn manifest(&self, id: Stamp, work: &Work, survey: &Survey) -> Manifest {
        let base = self.base.as_ref().expect("the work has one");
        let skipped = Vec::from_iter(survey.failed.iter().map(|it| Skipped {
            created: it.skipped.id.and_then(|id| self.client.created_at(id)),
            ..it.skipped.clone()
        }));
        let mut keyspaces = Vec::from_iter(base.keyspaces.values().cloned());
        keyspaces.retain(|saved| skipped.iter().all(|it| it.id != Some(saved.id)));
        let asked = RunName::scope_of(&self.options.keyspaces);
        let part_of = if self.only.is_some() || self.lacks_system && asked == RunName::ALL {
            Some(Choice::Subset)
        } else {
            (!skipped.is_empty()).then_some(Choice::of(asked))
        };
        let ids = Vec::from_iter(keyspaces.iter().map(|it| it.id));
        let epoch = survey.topology.epoch;
        let unconfirmed = self.lacks_system.then_some(epoch);
        let scope = part_of.map_or(asked, |it| RunName::scope_of_part(it, &ids, unconfirmed));
        let scope = scope_in(&self.store, scope);
        let is_held = self
            .held
            .as_ref()
            .is_some_and(|it| it.covers(&keyspaces, self.client.draw_op_id().wall()));
        let (cluster, members) = (survey.topology.cluster, &survey.topology.members);
        let members = members.iter().take(8).chain(members.last());
        let cors = |id: &_| Some((*id, self.cors.get(id)?.1.clone()?));
        Manifest {
            name: RunName {
                id,
                ended: survey.now + survey.started.elapsed(),
                cluster: RunName::tag_of(cluster),
                scope,
            },
            cluster,
            began: survey.began,
            is_full: base.is_full,
            changes: self.progress.counts().keys,
            written_bytes: work.segments.written_bytes(),
            keyspaces,
            tokens: survey.tokens.clone(),
            skipped,
            part_of,
            is_held,
            precedes_hold: self.options.holds_transactions && !is_held,
            members: members.map(|it| (it.id, it.data)).collect(),
            service: survey.service.clone(),
            cors: ids.iter().filter_map(cors).collect(),
            epoch,
            last_loss: (survey.last_loss, self.client.last_loss()),
        }
    }

    /// Finds what the run builds on, with the merges that have ended.
    async fn prepare_base(&mut self) -> Result<(), Error> {
        let cluster = self.client.topology().cluster;
        let now = self.client.cluster_time().unwrap_or_default();
        let newest = match &mut self.base {
            Some(base) => base.adopt_full_runs(&self.store, cluster, now).await?,
            None => {
                let base =
                    Base::find(&self.store, &self.client, &self.options, self.only, now).await?;
                if base.resumes_full && !std::mem::replace(&mut self.options.is_full, true) {
                    self.progress
                        .note("this run resumes an unfinished full backup".to_owned());
                }
                self.base.insert(base).newest
            }
        };
        self.raise_last_id(|last| last.max(newest));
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

    /// Generates an id that no other client does, and that is higher than all known ones even if
    /// the cluster's time has stepped back.
    fn generate_id(&mut self) -> Stamp {
        let fresh = self.client.draw_op_id();
        self.raise_last_id(|last| {
            let wall = fresh.wall().max(Millis(last.wall().0 + 1));
            Stamp::new(wall, fresh.counter(), fresh.origin())
        })
    }

    fn raise_last_id(&self, raise: impl FnOnce(Stamp) -> Stamp) -> Stamp {
        let mut last = self.last_id.lock().unwrap_or_else(PoisonError::into_inner);
        *last = raise(*last);
        *last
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
            scope: Some(RunName::scope_of(&self.options.keyspaces)),
            layers: layers.clone(),
            owners: base.owners.clone(),
            ..Claim::default()
        };
        let lease = Lease::take(&self.store, id, claim, &base.sources).await?;
        // After the lease, so that a first plain run and a concurrent `encrypt` cannot both miss
        // the other. A follower also notices here that nobody could decrypt its runs.
        if (base.is_full || self.store.is_encrypted())
            && let Err(error) = self.store.verify_key().await
        {
            lease.release().await;
            return Err(error);
        }
        if self.options.is_full
            && self.only.is_none()
            && let Err(error) = Box::pin(renew_key_files(&self.store)).await
        {
            self.progress.note(format!(
                "the Object Lock of the key files, if they have one, was not renewed: {error}"
            ));
        }
        let segments = Segments::new(&self.store, id, self.options.segment_bytes);
        let (lists, owners) = (self.chunk_lists.clone(), base.owners.clone());
        let work = Arc::new(Work {
            lease,
            chunks: Chunks::new(
                segments.clone(),
                lists,
                &layers,
                owners,
                self.options.verifies,
            ),
            segments,
        });
        self.work = Some(work.clone());
        Ok(work)
    }

    /// Makes the run exist.
    async fn publish(&mut self, work: &Work, manifest: &Manifest) -> Result<(), Error> {
        work.lease.check().await?;
        self.store.write(manifest.name, manifest).await?;
        // Only a lease that outlasts the write proves that no prune has missed both.
        if let Err(error @ Error::Overtaken(_)) = work.lease.check().await {
            self.store.delete(&[manifest.name]).await?;
            return Err(error);
        }
        let base = self.base.as_mut().expect("the work has one");
        (base.sources, base.owners) = (vec![manifest.name.path()], Vec::new());
        (base.is_full, base.newest) = (false, manifest.name.id);
        base.replaced.clear();
        self.work = None;
        // The manifest does not protect the layers of skipped keyspaces, so the base forgets them.
        // If this work has checkpointed any, its lease stays, and the retry resumes from there.
        let mut has_checkpoint = false;
        for skipped in &manifest.skipped {
            let saved = skipped.id.and_then(|id| base.keyspaces.remove(&id));
            let last = saved.and_then(|mut it| it.layers.pop());
            has_checkpoint |= last.is_some_and(|it| it.head.segment.owner == work.lease.owner());
        }
        if !has_checkpoint && let Err(error) = work.lease.try_release().await {
            self.progress.note(format!(
                "the run is stored, but its lease stays until a prune removes it, a day from now or later: {error}"
            ));
        }
        // Not before now: a list of a folder may miss both a lease that goes and one that comes.
        self.merges.release_adopted().await;
        Ok(())
    }

    /// Starts the merges that are due.
    pub(super) async fn start_merges(&mut self) -> Result<(), Error> {
        while let Some(base) = &self.base
            && let Some(job) = self.merges.due(&base.keyspaces, self.options.merged_layers)
        {
            let (sources, owner) = (base.sources.clone(), self.generate_id());
            let segments = Segments::new(&self.store, owner, self.options.segment_bytes);
            // A merge drops expired values for good, so without a confirmed time it drops none.
            let now = self.client.confirm_time().await.unwrap_or_default();
            self.merges.start(job, segments, &sources, now).await?;
        }
        Ok(())
    }

    /// Puts the result of a merge in the place of its layers.
    pub(super) async fn adopt(&mut self, merged: Outcome) -> Result<(), Error> {
        self.merges.adopt(merged, self.base.as_mut()).await
    }
}
