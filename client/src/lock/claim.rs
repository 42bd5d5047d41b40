//! `Claim`: what the key of a lock holds, and how it is written.

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Attributes, Condition, Millis, Stamp};

use crate::client::Client;
use crate::error::Error;
use crate::request::{HOLDER, TOKEN, Write};
use crate::value::found::{Entry, Found};

/// What stands before the name of a lock in its key.
pub(super) const PREFIX: &[u8] = dunlin_protocol::Key::LOCK;
/// Attribute with the length of the lease.
const LEASE: &str = "lock-lease-millis";

/// Returns the key of a lock.
pub(super) fn key_of(name: &[u8]) -> Bytes {
    [PREFIX, name].concat().into()
}

/// What one acquisition writes, first to take the lock and then to renew it.
#[derive(Clone, Debug)]
pub(super) struct Terms {
    pub(super) client: Client,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) lease: Duration,
    /// How much longer than the lease the key lives.
    pub(super) margin: Duration,
    /// Tells the writes of this acquisition from all others.
    pub(super) holder: String,
}

/// One version of a lock's key.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) version: Stamp,
    pub(super) token: Stamp,
    /// `None` if something else than a lock has written the key. It is never taken over then.
    pub(super) lease: Option<Duration>,
    pub(super) expires_at: Millis,
    pub(super) holder: Option<String>,
}

impl Terms {
    /// Returns the write that takes the lock if `condition` holds.
    pub(super) fn take(&self, condition: Condition) -> Write {
        let put = self.client.put(self.key.clone(), self.value.clone());
        put.attribute(HOLDER, self.holder.clone())
            .attribute(LEASE, self.lease.as_millis().to_string())
            .ttl(self.lease + self.margin)
            .condition(condition)
            .return_current()
    }

    /// Returns the write that renews the lease of `version`.
    pub(super) fn renew(&self, version: Stamp, token: Stamp) -> Write {
        let put = self.take(Condition::Version(version));
        put.attribute(TOKEN, token.to_string())
    }

    /// Deletes the key if it has `version`, or a later one that `is_own` accepts. A write whose
    /// answer was lost may have made that one.
    pub(super) async fn remove(
        &self,
        mut version: Stamp,
        is_own: impl Fn(&Claim) -> bool,
    ) -> Result<(), Error> {
        loop {
            let delete = self.client.delete(self.key.clone()).if_version(version);
            match delete.return_current().await {
                Ok(_) => return Ok(()),
                Err(Error::Precondition { current, found }) => {
                    match Claim::met(current, found.as_ref()).filter(&is_own) {
                        Some(claim) => version = claim.version,
                        None => return Ok(()),
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether this acquisition has written a claim.
    pub(super) fn has_made(&self, claim: &Claim) -> bool {
        claim.holder.as_ref() == Some(&self.holder)
    }
}

impl Claim {
    /// Returns the claim that made a condition fail, or `None` if the key has no value.
    pub(super) fn met(current: Stamp, found: Option<&Found>) -> Option<Self> {
        match found {
            Some(found) => Some(found.into()),
            None if current.is_zero() => None,
            None => Some(Self::new(current, Millis::NONE, &Attributes::default())),
        }
    }

    fn new(version: Stamp, expires_at: Millis, attributes: &Attributes) -> Self {
        let text = |wanted: &str| {
            let found = attributes.0.iter().find(|(name, _)| name == wanted);
            found.map(|(_, text)| text.as_str())
        };
        let token = text(TOKEN).and_then(|text| text.parse().ok());
        let lease = text(LEASE).and_then(|text| text.parse::<u32>().ok());
        Self {
            version,
            token: token.unwrap_or(version),
            lease: lease.map(|millis| Duration::from_millis(millis.into())),
            expires_at,
            holder: text(HOLDER).map(str::to_owned),
        }
    }

    /// Returns when the lease expires by the cluster's time, or [`Millis::NONE`] if it never does.
    /// This is good for showing, and too inexact for taking the lock.
    pub(super) fn nominal_end(&self) -> Millis {
        match self.lease {
            Some(lease) => self.version.wall() + lease,
            None => self.expires_at,
        }
    }
}

impl From<&Found> for Claim {
    fn from(found: &Found) -> Self {
        Self::new(found.version, found.expires_at, &found.attributes)
    }
}

impl From<&Entry> for Claim {
    fn from(entry: &Entry) -> Self {
        Self::new(entry.version, entry.expires_at, &entry.attributes)
    }
}
