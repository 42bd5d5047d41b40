//! [`Lease`]: keeps a prune from removing what unfinished work needs.
//!
//! Stores have no locks, so the order of steps makes this safe. Work first stores its lease, and
//! then checks that the manifests and leases on which it builds are still there. A prune first
//! deletes manifests, and then reads the leases. So one of the two sees the other.

use std::time::Duration;

use dunlin_client::boxed;
use dunlin_protocol::Stamp;
use object_store::path::Path;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::error::Error;
use crate::format::{Claim, LeaseName, Name};
use crate::pace::concurrently;
use crate::store::{READS, Store};

/// How often long work shows that it is alive.
const RENEWAL: Duration = Duration::from_secs(3_600);

/// A stored [`Claim`]. If it is dropped without a release, a prune removes it after a day.
#[derive(Debug)]
pub(crate) struct Lease {
    store: Store,
    name: LeaseName,
    claim: Mutex<Claim>,
}

impl Lease {
    /// Stores a claim. `sources` are the files that have protected its content until now.
    pub(crate) async fn take(
        store: &Store,
        owner: Stamp,
        claim: Claim,
        sources: &[Path],
    ) -> Result<Self, Error> {
        let name = LeaseName(owner);
        store.write(name, &claim).await?;
        let lease = Self {
            store: store.clone(),
            name,
            claim: Mutex::new(claim),
        };
        let checks = sources.iter().map(|it| boxed(require(store, it))).collect();
        if let Err(error) = concurrently(READS, checks).await {
            lease.release().await;
            return Err(error);
        }
        Ok(lease)
    }

    pub(crate) fn owner(&self) -> Stamp {
        self.name.0
    }

    pub(crate) fn path(&self) -> Path {
        self.name.path()
    }

    /// Fails if a prune has taken the work for abandoned.
    pub(crate) async fn check(&self) -> Result<(), Error> {
        require(&self.store, &self.path()).await
    }

    /// Stores the claim again, as `change` leaves it.
    pub(crate) async fn renew(&self, change: impl FnOnce(&mut Claim)) -> Result<(), Error> {
        let mut claim = self.claim.lock().await;
        change(&mut claim);
        self.check().await?;
        self.store.write(self.name, &*claim).await
    }

    /// Renews the lease while `work` runs.
    pub(crate) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let renewing = async {
            loop {
                sleep(RENEWAL).await;
                // The next renewal may succeed, and a run checks its leases at the end.
                let _ = self.renew(|_| ()).await;
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            never = renewing => never,
        }
    }

    pub(crate) async fn release(&self) {
        // A lease that stays only delays a prune.
        let _ = self.try_release().await;
    }

    pub(crate) async fn try_release(&self) -> Result<(), Error> {
        self.store.delete(&[self.name]).await
    }
}

/// Fails if a file that protects others from a prune is gone.
pub(crate) async fn require(store: &Store, path: &Path) -> Result<(), Error> {
    if store.exists(path).await? {
        Ok(())
    } else {
        Err(Error::Overtaken(format!(
            "the backup's {path} was removed meanwhile"
        )))
    }
}
