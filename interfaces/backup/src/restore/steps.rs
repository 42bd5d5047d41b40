//! The steps of a restore that change the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_client::{Stamp, Status};
use dunlin_protocol::{ClusterSetting, Tokens, abridge};

use super::load::Load;
use super::wave::waves;
use super::{Restore, Start, journal};
use crate::error::Error;
use crate::format::{Claim, Name};
use crate::lease::Lease;
use crate::pace::{Throttle, retry};
use crate::progress::Counts;

impl Restore {
    /// Does what was planned, and returns how much it has written. The future can be dropped at any
    /// time, and a new plan then resumes from there.
    ///
    /// # Errors
    /// Fails if the backup is damaged, or if the cluster cannot take a write for a minute. A
    /// keyspace that is not whole keeps its temporary name. Fails with `REPLACED` after all steps
    /// if finished keyspaces may have lost keys meanwhile.
    pub async fn run(self) -> Result<Counts, Error> {
        if self.options.only_tokens {
            Box::pin(self.restore_service()).await?;
            return self.restore_tokens().await.map(|()| Counts::default());
        }
        let runs: BTreeSet<_> = self.keyspaces.iter().map(|it| it.run_name).collect();
        let sources: Vec<_> = runs.iter().map(Name::path).collect();
        let layers = self.keyspaces.iter().flat_map(|it| it.layers.clone());
        let claim = Claim {
            layers: layers.collect(),
            runs: runs.into_iter().collect(),
            ..Claim::default()
        };
        let work = Box::pin(self.restore_all());
        match Lease::take(&self.store, self.owner(), claim, &sources).await {
            Ok(lease) => {
                let restored = lease.during(work).await;
                // After other failures it stays, and keeps the run for the next attempt.
                if matches!(restored, Ok(_) | Err(Error::Damaged(_))) {
                    lease.release().await;
                }
                restored
            }
            Err(error @ Error::Store { .. }) => {
                self.progress.note(format!(
                    "do not prune this backup now, because the restore could not mark its run as in use: {error}"
                ));
                work.await
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the owner of the lease. A restore that resumes takes over the one that it has left.
    fn owner(&self) -> Stamp {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.client.topology().cluster.0.to_le_bytes());
        for planned in &self.keyspaces {
            hasher.update(planned.entry.temporary(&planned.name).as_bytes());
        }
        let mut bits = [0; 16];
        hasher.finalize_xof().fill(&mut bits);
        Stamp::from_bits(u128::from_le_bytes(self.store.blind(bits)))
    }

    async fn restore_all(&self) -> Result<Counts, Error> {
        let client = &self.client;
        // These go first, because only the entries that the claim replaces know of them.
        for leftover in self.keyspaces.iter().flat_map(|it| &it.leftover) {
            let client = client.in_keyspace(&leftover.name).pinned_to(leftover.id);
            match retry(|| client.drop_keyspace(&leftover.name)).await {
                Err(error) if error.status() == Status::UnknownKeyspace => {}
                dropped => dropped?,
            }
        }
        // The journal names each keyspace before it exists, so that no crash leaves it unnoticed.
        journal::claim(client, &self.keyspaces).await?;
        // Stored values may exceed the limit, so a lower one is set only after them.
        if self.service.settings.max_value_bytes() > Some(client.max_value_len()) {
            Box::pin(self.restore_setting(ClusterSetting::MaxValueBytes)).await?;
        }
        let open = Vec::from_iter(self.keyspaces.iter().filter(|it| it.start != Start::Done));
        self.progress.begin(open.len() as u64 * Load::STEPS);
        let throttle = Arc::new(Throttle::new(self.options.bytes_per_second));
        let done = self.keyspaces.iter().filter(|it| it.start == Start::Done);
        let mut done = Vec::from_iter(done.map(|it| (it, it.entry.last_loss)));
        for wave in waves(&open) {
            done.extend(Box::pin(self.restore_wave(wave, &throttle)).await?);
        }
        Box::pin(self.restore_service()).await?;
        self.restore_tokens().await?;
        retry(|| client.refresh_topology()).await?;
        journal::remove(client, self.attempt.id).await?;
        // Applications may use these by now, so they are not loaded again.
        let last_loss = journal::last_loss(client);
        done.retain(|(_, known)| *known != last_loss);
        if !done.is_empty() {
            let names = abridge(done.iter().map(|(it, _)| format!("`{}`", it.name)));
            return Err(Error::Cluster(dunlin_client::Error::Refused {
                status: Status::Replaced,
                message: format!(
                    "the restore has ended, but a replica was lost meanwhile, so keys may be missing from {names}: restore each again with --as, and copy its keys with `dunlin export` and `dunlin import --if-absent`"
                ),
                counts: Default::default(),
            }));
        }
        Ok(self.progress.counts())
    }

    async fn restore_tokens(&self) -> Result<(), Error> {
        if self.tokens.0.is_empty() {
            return Ok(());
        }
        let add = |record: Option<Bytes>| {
            let present = record.as_deref().map(Tokens::from_bytes).transpose();
            let added = present.and_then(|present| {
                let mut tokens = self.tokens.clone();
                tokens.0.extend(present.unwrap_or_default().0);
                tokens.to_bytes()
            });
            let refused = |error| {
                self.progress
                    .note(format!("no token was restored: {error}"))
            };
            added.map_err(refused).ok().map(Bytes::from).or(record)
        };
        let system = self.client.in_keyspace("system");
        retry(|| system.update(Tokens::KEY, add)).await?;
        Ok(())
    }
}
