//! The expiring keys with which a completion tells other requests that it is running.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Level, Write};
use dunlin_protocol::Version;
use tokio::time::{Instant, sleep};

use super::Upload;
use super::upload::{LIFETIME, no_such_upload};
use super::writing::settle;
use crate::error::{Code, Result};

/// The names sort before the parts. A lease only saves work, and safety does not depend on it.
const LEASE: &str = "+copy";
const CLAIM: &str = "+commit";
const RENEW_EVERY: Duration = Duration::from_secs(1);
const LEASE_TTL: Duration = Duration::from_secs(6);
/// A write is sent this soon after its claim, so no replica takes it once the claim is old.
const CLAIM_USED_WITHIN: Duration = Duration::from_secs(30);
const CLAIM_IS_OLD: Duration = Duration::from_secs(180);

impl Upload {
    fn marker(&self, name: &str) -> Bytes {
        [&self.parts_prefix(), name.as_bytes()].concat().into()
    }

    fn has_markers(&self) -> bool {
        self.bucket.client.cluster_version() >= Version::FRONT_ENDS
    }

    async fn mark(&self, key: Bytes, ttl: Duration) -> Result<()> {
        let put = self.bucket.client.put(key, "").ttl(ttl);
        settle(put.consistency(self.level())).await.map(drop)
    }

    /// Waits while any node copies the parts, so that a retry does not copy them again.
    pub async fn await_copy(&self) -> Result<()> {
        let lease = || self.bucket.client.get(self.marker(LEASE)).head_only();
        while lease().consistency(Level::Quorum).await?.is_some() {
            self.bucket.check_rights()?;
            sleep(RENEW_EVERY / 2).await;
        }
        Ok(())
    }

    /// Holds the lease of a slow copy. After a crash or a failure, it expires.
    pub(super) async fn hold_lease(&self) -> Infallible {
        loop {
            sleep(RENEW_EVERY).await;
            if self.has_markers() {
                let _ = self.mark(self.marker(LEASE), LEASE_TTL).await;
            }
        }
    }

    /// Sends the visible write in a keyspace with `--serial off`, unless the upload has ended.
    ///
    /// A completion writes a claim and then reads the record. An abort writes the record and then
    /// looks for claims. All of that uses quorums, so at least one of them notices the other.
    pub(super) async fn publish_plainly(&self, write: Write) -> Result<()> {
        let (id, began) = (self.bucket.client.draw_op_id(), Instant::now());
        let claim = self
            .has_markers()
            .then(|| self.marker(&format!("{CLAIM}{id}")));
        let published = async {
            if let Some(claim) = &claim {
                self.mark(claim.clone(), LIFETIME).await?;
            }
            self.open_record().await?;
            if self.claim_ages().await?.iter().any(|it| *it > CLAIM_IS_OLD) {
                // That write may have been applied, and the object replaced or deleted since.
                let is_there = self.is_published(Level::Quorum).await?;
                return is_there.then_some(()).ok_or_else(no_such_upload);
            }
            if began.elapsed() > CLAIM_USED_WITHIN {
                return Err(Code::SlowDown.because("the completion has stalled: try again"));
            }
            settle(write).await.map(drop)
        };
        let published = published.await;
        if (published.as_ref()).is_err_and(|it| it.code != Code::InternalError) {
            let _ = self.delete_parts(claim.as_slice()).await;
        }
        published
    }

    /// Fails if a completion has not noticed the abort: see
    /// [`publish_plainly`](Self::publish_plainly).
    pub(super) async fn check_unclaimed(&self) -> Result<()> {
        let (began, mut ages) = (Instant::now(), self.claim_ages().await?);
        while ages.iter().any(|it| *it <= CLAIM_IS_OLD) {
            if began.elapsed() > 2 * RENEW_EVERY {
                return Err(Code::OperationAborted.because("a completion is running: try again"));
            }
            sleep(RENEW_EVERY / 10).await;
            ages = self.claim_ages().await?;
        }
        // A successful completion deletes its claim. Another may have reached a single replica.
        let level = if ages.is_empty() {
            Level::Quorum
        } else {
            Level::All
        };
        if self.is_published(level).await? {
            return Err(no_such_upload());
        }
        Ok(())
    }

    async fn claim_ages(&self) -> Result<Vec<Duration>> {
        let (client, mut ages) = (&self.bucket.client, Vec::new());
        let scan = client.scan().prefix(self.marker(CLAIM)).sorted();
        let mut scan = scan.keys_only().consistency(Level::Quorum);
        while let Some(claim) = scan.next().await.transpose()? {
            ages.push(
                client
                    .cluster_time()
                    .unwrap_or_default()
                    .since(claim.version.wall()),
            );
        }
        Ok(ages)
    }

    async fn is_published(&self, level: Level) -> Result<bool> {
        let object = self.bucket.read(&self.key, level.into()).await?;
        Ok(object.is_some_and(|it| self.has_created(&it)))
    }
}
