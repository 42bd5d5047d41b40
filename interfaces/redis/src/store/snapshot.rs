//! `Snapshot`: the state of a key as it was read.

use bytes::Bytes;
use dunlin_client::{
    Attributes, Download, Error, Found, GetStream, KeyspaceId, Level, Millis, Stamp, boxed,
};
use dunlin_protocol::WHOLE_LEN;

use super::target::{Target, signed};
use crate::command::{Change, Entry, Expiry, State};
use crate::memory::hold;

#[derive(Default)]
pub(crate) struct Snapshot {
    pub(super) state: State,
    /// Zero if the key had no value.
    pub(super) version: Stamp,
    /// The time that scripts have taken on this copy.
    pub(super) script_time: std::time::Duration,
    /// The tombstone that a transaction has watched, and whether a write has changed the key since.
    pub(super) tombstone: Option<Stamp>,
    pub(super) is_disturbed: bool,
    /// A large value, which is fetched only if a command needs it.
    download: Option<Box<Download>>,
}

/// What `WATCH` has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Revision {
    pub(super) keyspace: Option<KeyspaceId>,
    /// Zero if the key had no value.
    pub(super) version: Stamp,
    /// The version of the value or of its tombstone.
    pub(super) record: Stamp,
}

impl Snapshot {
    fn new(
        value: Bytes,
        unread_len: Option<usize>,
        attributes: Attributes,
        version: Stamp,
        expires_at: Millis,
    ) -> Self {
        let expiry = if expires_at.is_some() {
            Expiry::At(signed(expires_at.0))
        } else {
            Expiry::Never
        };
        let entry = Some(Entry {
            value,
            unread_len,
            attributes,
            expiry,
        });
        Self {
            state: State {
                entry,
                change: Change::Nothing,
            },
            version,
            ..Self::default()
        }
    }

    pub(super) fn of(found: Option<Found>, target: &Target) -> Result<Self, Error> {
        let Some(found) = found else {
            return Ok(Self::default());
        };
        let value = hold(&target.budget, found.value)?;
        Ok(Self::new(
            value,
            None,
            found.attributes,
            found.version,
            found.expires_at,
        ))
    }

    pub(super) async fn read(get: Box<GetStream>, target: &Target) -> Result<Self, Error> {
        Self::fetch((*get).await?, target).await
    }

    async fn fetch(download: Option<Download>, target: &Target) -> Result<Self, Error> {
        let Some(mut download) = download else {
            return Ok(Self::default());
        };
        let Download {
            version,
            expires_at,
            len,
            ..
        } = download;
        let attributes = std::mem::take(&mut download.attributes);
        if len <= WHOLE_LEN as u64 {
            let value = hold(&target.budget, download.into_bytes().await?)?;
            return Ok(Self::new(value, None, attributes, version, expires_at));
        }
        Ok(Self {
            download: Some(Box::new(download)),
            ..Self::new(
                Bytes::new(),
                Some(len as usize),
                attributes,
                version,
                expires_at,
            )
        })
    }

    pub(super) async fn read_serially(key: &Bytes, target: &Target) -> Result<Self, Error> {
        let get = target
            .client
            .get_stream(key.clone())
            .consistency(Level::Serial);
        boxed(Self::read(Box::new(get), target)).await
    }

    pub(super) async fn read_with_revision(
        key: &Bytes,
        target: &Target,
    ) -> Result<(Self, Revision), Error> {
        let get = target.client.get_stream(key.clone());
        let (download, receipt) = get.consistency(Level::Serial).with_regional_receipt().await;
        let snapshot = Self::fetch(download?, target).await?;
        let record = receipt.map_or(Stamp::ZERO, |it| it.receipt.version);
        let revision = snapshot.revision(record, target);
        Ok((snapshot, revision))
    }

    pub(super) fn revision(&self, record: Stamp, target: &Target) -> Revision {
        Revision {
            keyspace: target.client.keyspace_id(),
            version: self.version,
            record,
        }
    }

    pub(super) fn is_partial(&self) -> bool {
        self.download.is_some()
    }

    /// Fetches a large value, unless it is too large or a command has replaced it.
    pub(super) async fn complete(&mut self, target: &Target) -> Result<(), Error> {
        if let Some(download) = self.download.take()
            && let Some(entry) = &mut self.state.entry
            && let Some(len) = entry
                .unread_len
                .filter(|it| *it <= target.context.max_value_len)
        {
            let reserved = target.budget.reserve_for_transfer(len).await?;
            (entry.value, entry.unread_len) = (reserved.hold(download.into_bytes().await?), None);
        }
        Ok(())
    }
}

impl Revision {
    pub(crate) async fn read(key: &Bytes, target: &Target) -> Result<Self, Error> {
        let client = target.client.pinned();
        let get = client
            .get(key.clone())
            .head_only()
            .consistency(Level::Serial);
        let (found, receipt) = get.with_regional_receipt().await;
        Ok(Self {
            version: found?.map_or(Stamp::ZERO, |it| it.version),
            keyspace: client.keyspace_id(),
            record: receipt.map_or(Stamp::ZERO, |it| it.receipt.version),
        })
    }

    /// Returns whether a missing key has been written since. A transaction that only reads, or
    /// runs before cluster version 4, would not notice a value that came and went.
    pub(crate) async fn was_interrupted(self, key: &Bytes, target: &Target) -> Result<bool, Error> {
        Ok(self.version.is_zero() && Self::read(key, target).await? != self)
    }
}
