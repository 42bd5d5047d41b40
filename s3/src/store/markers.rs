//! The expiring keys with which a completion tells other requests that it is running.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Level, Write};
use dunlin_protocol::Version;
use tokio::time::{Instant, sleep};

use super::Upload;
use super::upload::no_such_upload;
use super::writing::settle;
use crate::error::{Code, Result};

/// The names sort before the parts. A lease only saves work, and safety does not depend on it.
const LEASE: &str = "+copy";
const CLAIM: &str = "+commit";
const RENEW_EVERY: Duration = Duration::from_secs(1);
const LEASE_TTL: Duration = Duration::from_secs(6);
/// A write is sent this soon after its claim, and its operation id expires before the claim does.
const CLAIM_USED_WITHIN: Duration = Duration::from_secs(30);
const CLAIM_TTL: Duration = Duration::from_secs(180);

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
                self.mark(claim.clone(), CLAIM_TTL).await?;
            }
            self.open_record().await?;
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
        let scan = self.bucket.client.scan().prefix(self.marker(CLAIM));
        let mut scan = scan.sorted().keys_only().consistency(Level::Quorum);
        if scan.next().await.transpose()?.is_some() {
            return Err(Code::OperationAborted.because("a completion is running: try again"));
        }
        // A completion deletes its claim after it has created the object.
        match self.bucket.read(&self.key, Level::Quorum.into()).await? {
            Some(object) if self.has_created(&object) => Err(no_such_upload()),
            _ => Ok(()),
        }
    }
}
