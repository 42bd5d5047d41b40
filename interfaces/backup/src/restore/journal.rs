//! The journal: a record of the keyspace `system` that says how far unfinished restores are.
//!
//! It is in the cluster, because the backup may be read-only, and another machine may take over.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use dunlin_client::{Client, KeyspaceId, Millis, Stamp};
use dunlin_protocol::Epoch;
use dunlin_protocol::system::RESTORES;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{Planned, TEMPORARY};
use crate::error::Error;
use crate::format::{RunName, hash};
use crate::pace::retry;

/// The entries, by the names that their keyspaces get.
pub(super) type Journal = BTreeMap<String, Entry>;

/// How far the restore of one keyspace is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) attempt: Attempt,
    /// When the entry was last written.
    pub(super) written: Millis,
    pub(super) run: RunName,
    /// The name of the keyspace in the backup.
    pub(super) source: String,
    pub(super) prefix: ByteBuf,
    /// The keyspace that gets the keys, once it exists.
    pub(super) keyspace: Option<KeyspaceId>,
    /// All partitions of the backup below this one are restored.
    pub(super) next: u32,
    /// The epoch of the cluster's last lost replica when the load began. A later loss may have
    /// taken restored keys.
    #[serde(default)]
    pub(super) last_loss: Epoch,
    pub(super) is_done: bool,
    /// Whether keys or settings are still missing, even if an operator has renamed the keyspace.
    #[serde(default)]
    pub(super) is_partial: bool,
    /// The later run that has skipped the keyspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) skipped_by: Option<Stamp>,
    /// When a restore in place found the keyspace empty. Later deletes are the applications'.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) began: Option<Stamp>,
}

/// The restore to which an entry belongs. All its entries have the same one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Attempt {
    /// A restore that is resumed has a new id, so the earlier one stops if it still runs.
    pub(super) id: Stamp,
    /// The [tag](RunName::scope_of) of the keyspaces that were asked for.
    pub(super) scope: u32,
    /// The moment that was first asked for, as text.
    pub(super) at: Option<String>,
    /// The number of its entries.
    pub(super) keyspaces: usize,
    /// The keyspaces that no run has saved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missing: Vec<String>,
}

impl Entry {
    /// Returns the name of the keyspace until it gets this one. Restores that would write other
    /// keys never share it.
    pub(super) fn temporary(&self, name: &str) -> String {
        let what = format!("{} {} {name} ", self.run.id, self.source);
        let tag = blake3::Hash::from(hash(&[what.as_bytes(), &self.prefix].concat()));
        format!("{TEMPORARY}{name:.40}.{:.12}", tag.to_hex().as_str())
    }
}

/// Returns the epoch of the last recorded loss. A version 2 cluster records none, and the restore's
/// own changes would look like losses there.
pub(super) fn last_loss(client: &Client) -> Epoch {
    if client.cluster_version() < dunlin_protocol::Version::WITNESSES {
        return Epoch::default();
    }
    client.last_loss()
}

pub(super) async fn read(client: &Client) -> Result<Journal, Error> {
    let system = client.in_keyspace("system");
    let found = retry(|| system.get(RESTORES)).await?;
    Ok(decode(found.map(|found| found.value)))
}

/// Stores the entries of all keyspaces at once, unless another restore has taken one since the
/// plan.
pub(super) async fn claim(client: &Client, keyspaces: &[Planned]) -> Result<(), Error> {
    change(client, |journal, written| {
        for planned in keyspaces {
            let entry = Entry {
                written,
                ..planned.entry.clone()
            };
            let before = journal.insert(planned.name.clone(), entry);
            let owner = before.map(|it| it.attempt.id);
            if owner != planned.earlier && owner != Some(planned.entry.attempt.id) {
                return Err(overtaken(&planned.name));
            }
        }
        Ok(())
    })
    .await
}

/// Replaces entries, unless another restore has taken any.
pub(super) async fn write(client: &Client, entries: &[(&str, &Entry)]) -> Result<(), Error> {
    change(client, |journal, written| {
        for &(name, entry) in entries {
            let own = journal.get_mut(name);
            let own = own.filter(|it| it.attempt.id == entry.attempt.id);
            *own.ok_or_else(|| overtaken(name))? = Entry {
                written,
                ..entry.clone()
            };
        }
        Ok(())
    })
    .await
}

pub(super) async fn remove(client: &Client, attempt: Stamp) -> Result<(), Error> {
    change(client, |journal, _| {
        journal.retain(|_, it| it.attempt.id != attempt);
        Ok(())
    })
    .await
}

/// Changes the journal, unless `edit` fails. It gets the time, and may run more than once.
async fn change(
    client: &Client,
    edit: impl Fn(&mut Journal, Millis) -> Result<(), Error> + Sync,
) -> Result<(), Error> {
    let (system, edited) = (client.in_keyspace("system"), Mutex::new(Ok(())));
    let change = |record: Option<Bytes>| {
        let mut journal = decode(record.clone());
        let mut edited = edited.lock().unwrap_or_else(PoisonError::into_inner);
        *edited = edit(&mut journal, client.cluster_time().unwrap_or_default());
        if edited.is_err() {
            return record;
        }
        let record = rmp_serde::to_vec_named(&journal).expect("memory takes every record");
        (!journal.is_empty()).then(|| record.into())
    };
    retry(|| system.update(RESTORES, change)).await?;
    edited.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn overtaken(name: &str) -> Error {
    Error::Overtaken(format!("another restore of `{name}` has begun meanwhile"))
}

/// A journal that cannot be read only makes restores begin anew.
fn decode(record: Option<Bytes>) -> Journal {
    rmp_serde::from_slice(&record.unwrap_or_default()).unwrap_or_default()
}
