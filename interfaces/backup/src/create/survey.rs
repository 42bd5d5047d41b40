//! [`Survey`]: what a run asks the cluster before it reads any keyspace.

use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Keyspace, KeyspaceId, Millis, Retries, Status, Topology};
use dunlin_protocol::{Epoch, Member, Tokens};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_bytes::ByteBuf;
use tokio::time::Instant;

use super::Backup;
use super::retries::{Failed, STALL};
use crate::error::Error;
use crate::format::Service;
use crate::pace::RETRY_TIMEOUT;
use crate::restore::is_temporary;

/// What a run has to save.
pub(super) struct Survey {
    pub(super) started: Instant,
    /// The cluster's time at `started` was not before `began`, and not after `now`.
    pub(super) began: Millis,
    pub(super) now: Millis,
    pub(super) tokens: Option<ByteBuf>,
    pub(super) service: Option<Service>,
    pub(super) topology: Arc<Topology>,
    pub(super) last_loss: Epoch,
    pub(super) keyspaces: Vec<Keyspace>,
    /// What the run skips. Its passes add to this.
    pub(super) failed: Vec<Failed>,
}

impl Backup {
    pub(super) async fn survey(&mut self) -> Result<Survey, Error> {
        let started = Instant::now();
        let timeout = match (self.defers, self.lacks_system) {
            (false, _) => RETRY_TIMEOUT,
            (true, false) => STALL,
            // Only the first run of an outage waits for its end.
            (true, true) => Duration::ZERO,
        };
        let left = |timeout: Duration| timeout.saturating_sub(started.elapsed());
        let tokens = match self.tokens(timeout).await {
            Err(error)
                if !error.status().is_transient() || self.client.cluster_time().is_none() =>
            {
                return Err(error);
            }
            read => read,
        };
        let now = self.client.confirm_time().await.ok();
        let now = now.or(self.client.cluster_time()).unwrap_or_default();
        let began = now.minus(started.elapsed());
        let confirmed = match Retries::within(left(timeout))
            .run(|| self.newest_topology())
            .await
        {
            Err(error) if !error.status().is_transient() => return Err(error.into()),
            read => read.map_err(Error::from),
        };
        // A keyspace in one region may have its quorums while the cluster has no majority.
        let outage = tokens.as_ref().err().or(confirmed.as_ref().err()).cloned();
        let mut topology = confirmed.unwrap_or_else(|_| self.client.topology());
        // A rollback may have brought a keyspace back, and without a pass nothing would show that.
        let is_lacking = self.chosen(&topology).is_empty() || !self.unknown(&topology)?.is_empty();
        if is_lacking && self.client.reload_topology().await.is_ok() {
            self.kept = Default::default();
            topology = self.client.topology();
        }
        if self.kept.0 != topology.epoch {
            self.kept = Retries::within(left(RETRY_TIMEOUT))
                .run(|| self.client.kept())
                .await?;
        }
        if let Some(error) = outage.as_ref().filter(|_| !self.lacks_system) {
            self.progress.note(format!(
                "`system` or a majority of the nodes does not answer, so the run can only be partial: {error}"
            ));
        }
        self.lacks_system = outage.is_some();
        let system = outage.map(|error| Failed::new(Some(KeyspaceId::SYSTEM), "system", error));
        let mut failed = Vec::from_iter(system);
        failed.extend(self.unknown(&topology)?);
        let keyspaces = self.chosen(&topology);
        if keyspaces.is_empty() && !self.options.keyspaces.is_empty() {
            let dropped = || unknown(&self.options.keyspaces[0]);
            return Err(failed.into_iter().next().unwrap_or_else(dropped).error);
        }
        let (tokens, mut service) = tokens.unwrap_or_default().unzip();
        if let Some(service) = &mut service {
            service.settings = self.client.cluster_settings();
        }
        Ok(Survey {
            started,
            began,
            now,
            tokens,
            service,
            topology,
            last_loss: self.client.last_loss(),
            keyspaces,
            failed,
        })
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

    async fn tokens(&self, timeout: Duration) -> Result<Option<(ByteBuf, Service)>, Error> {
        let system = self.client.in_keyspace("system");
        match Retries::within(timeout)
            .run(|| system.get(Tokens::KEY))
            .await
        {
            Ok(Some(found)) => {
                let service = self.read_seed(timeout).await?;
                Ok(Some((found.value.to_vec().into(), service)))
            }
            // Without a record, a restore would look for the tokens of an older run.
            Ok(None) => Ok(Tokens::default()
                .to_bytes()
                .ok()
                .map(|it| (it.into(), Service::default()))),
            Err(error) if error.status() == Status::Forbidden => {
                self.progress.note(
                    "the backup has no tokens, and its age shows in no metric: both need a cluster admin's certificate".to_owned(),
                );
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn chosen(&self, topology: &Topology) -> Vec<Keyspace> {
        let names = &self.options.keyspaces;
        let is_chosen = |it: &&Keyspace| match self.only {
            Some(only) => it.id == only,
            None if names.is_empty() => it.id != KeyspaceId::SYSTEM && !is_temporary(&it.name),
            None => names.contains(&it.name),
        };
        topology
            .live_keyspaces()
            .filter(is_chosen)
            .cloned()
            .collect()
    }

    /// Returns the names that were asked for, and that no keyspace has.
    fn unknown(&self, topology: &Topology) -> Result<Vec<Failed>, Error> {
        let mut failed = Vec::<Failed>::new();
        for name in self
            .options
            .keyspaces
            .iter()
            .filter(|_| self.only.is_none())
        {
            match topology.keyspace_named(name) {
                Some(keyspace) if keyspace.id == KeyspaceId::SYSTEM => {
                    let message = "`system` is internal: every backup includes its tokens";
                    return Err(Error::Invalid(message.to_owned()));
                }
                None if failed.iter().all(|it| it.skipped.name != *name) => {
                    failed.push(unknown(name))
                }
                _ => {}
            }
        }
        Ok(failed)
    }
}

fn unknown(name: &str) -> Failed {
    let error = dunlin_client::Error::Refused {
        status: Status::UnknownKeyspace,
        message: format!("no keyspace is named `{name}`"),
        counts: Default::default(),
    };
    Failed::new(None, name, error.into())
}
