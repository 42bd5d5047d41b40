//! The expiring keys with which a completion tells other requests that it is running.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Level, OpId, Refusal, Write};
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
    ///
    /// The write has the id of the oldest claim, so a retry cannot replace a later object.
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
            let claims = self.claims().await?;
            if claims.iter().any(|it| it.1 > CLAIM_IS_OLD) {
                // That write may have been applied, and the object replaced or deleted since.
                let is_there = self.is_published(Level::Quorum).await?;
                return is_there.then_some(()).ok_or_else(no_such_upload);
            }
            if began.elapsed() > CLAIM_USED_WITHIN {
                return Err(Code::SlowDown.because("the completion has stalled: try again"));
            }
            let first = claims.iter().filter_map(|it| it.0).fold(id, OpId::min);
            if first != id && self.is_published(Level::Quorum).await? {
                return Ok(());
            }
            let refusal = Refusal::default();
            match (
                write.op_id(first).report_refusal(&refusal).await,
                refusal.error(),
            ) {
                (Ok(_), _) => Ok(()),
                // The object was replaced or deleted after the first attempt had begun.
                (Err(error), _) if error.is_superseded() && first != id => Ok(()),
                (Err(error), refusal) => Err(refusal.unwrap_or(error).into()),
            }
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
        let (began, mut claims) = (Instant::now(), self.claims().await?);
        while claims.iter().any(|it| it.1 <= CLAIM_IS_OLD) {
            if began.elapsed() > 2 * RENEW_EVERY {
                return Err(Code::OperationAborted.because("a completion is running: try again"));
            }
            sleep(RENEW_EVERY / 10).await;
            claims = self.claims().await?;
        }
        // A successful completion deletes its claim. Another may have reached a single replica.
        let level = if claims.is_empty() {
            Level::Quorum
        } else {
            Level::All
        };
        if self.is_published(level).await? {
            return Err(no_such_upload());
        }
        Ok(())
    }

    /// Returns the id and the age of each claim.
    async fn claims(&self) -> Result<Vec<(Option<OpId>, Duration)>> {
        let (client, prefix, mut claims) = (&self.bucket.client, self.marker(CLAIM), Vec::new());
        let scan = client.scan().prefix(prefix.clone()).sorted();
        let mut scan = scan.keys_only().consistency(Level::Quorum);
        while let Some(claim) = scan.next().await.transpose()? {
            let id = claim.key.as_bytes().strip_prefix(&*prefix);
            let id = id.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
            let now = client.cluster_time().unwrap_or_default();
            claims.push((id, now.since(claim.version.wall())));
        }
        Ok(claims)
    }

    async fn is_published(&self, level: Level) -> Result<bool> {
        let object = self.bucket.read(&self.key, level.into()).await?;
        Ok(object.is_some_and(|it| self.has_created(&it)))
    }
}
