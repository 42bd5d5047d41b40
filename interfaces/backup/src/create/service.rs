//! Reads what a service needs beside its keys and tokens.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::{KeyspaceId, Level, Retries};
use dunlin_protocol::system::{CORS, S3_SEED};
use futures_util::{StreamExt, stream};
use serde_bytes::ByteBuf;
use tokio::time::Instant;

use super::Backup;
use super::retries::STALL;
use super::survey::Survey;
use crate::error::Error;
use crate::format::Service;

/// How often a follower reads a keyspace's CORS rules.
const CORS_PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of keyspaces whose rules are read concurrently.
const CORS_READS: usize = 128;

/// The CORS rules of each keyspace, and when they were read.
pub(super) type Cors = BTreeMap<KeyspaceId, (Instant, Option<ByteBuf>)>;

impl Backup {
    /// Reads the seed of the S3 keys, which needs a cluster admin.
    pub(super) async fn read_seed(&self, timeout: Duration) -> Result<Service, Error> {
        let system = self.client.in_keyspace("system");
        let seed = Retries::within(timeout).run(|| system.get(S3_SEED)).await?;
        Ok(Service {
            has_s3_keys: seed.is_some(),
            s3_seed: (seed.filter(|_| self.store.is_encrypted()))
                .map(|it| it.value.to_vec().into()),
            ..Service::default()
        })
    }

    /// Reads the CORS rules that are due. The change feed leaves them out.
    pub(super) async fn read_cors(&mut self, survey: &Survey) {
        let mut due = survey.keyspaces.clone();
        self.cors.retain(|id, _| due.iter().any(|it| it.id == *id));
        due.retain(|it| !self.client.is_merging(it.id));
        due.retain(|it| {
            let is_recent = self
                .cors
                .get(&it.id)
                .is_some_and(|it| it.0.elapsed() < CORS_PERIOD);
            !is_recent
                && survey
                    .failed
                    .iter()
                    .all(|failed| failed.skipped.id != Some(it.id))
        });
        let client = self.client.clone();
        let read = |keyspace: dunlin_client::Keyspace| {
            let client = client.in_keyspace(&keyspace.name).pinned_to(keyspace.id);
            dunlin_client::boxed(async move {
                let get = || client.get(CORS).consistency(Level::Quorum);
                (keyspace, Retries::within(STALL).run(get).await)
            })
        };
        let mut reads = stream::iter(due).map(read).buffer_unordered(CORS_READS);
        while let Some((keyspace, found)) = reads.next().await {
            match found {
                Ok(found) => {
                    let rules = found.map(|it| it.value.to_vec().into());
                    self.cors.insert(keyspace.id, (Instant::now(), rules));
                }
                Err(error) => self.progress.note(format!(
                    "the run may lack the CORS rules of `{}`: {error}",
                    keyspace.name
                )),
            }
        }
    }
}
