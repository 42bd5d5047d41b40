//! The journal: a record of the keyspace `system` that says how far unfinished restores are.
//!
//! It is in the cluster, because the backup may be read-only, and another machine may go on.

use std::collections::BTreeMap;

use bytes::Bytes;
use dunlin_client::{Client, Error, KeyspaceId};
use dunlin_protocol::system::RESTORES;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::TEMPORARY;
use crate::format::{RunName, hash};
use crate::pace::patiently;

/// The entries, by the names that their keyspaces get.
pub(super) type Journal = BTreeMap<String, Entry>;

/// How far the restore of one keyspace is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) run: RunName,
    /// The name of the keyspace in the backup.
    pub(super) source: String,
    pub(super) prefix: ByteBuf,
    /// The keyspace that gets the keys, once it exists.
    pub(super) keyspace: Option<KeyspaceId>,
    /// All partitions of the backup below this one are restored.
    pub(super) next: u32,
    pub(super) is_done: bool,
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

pub(super) async fn read(client: &Client) -> Result<Journal, Error> {
    let system = client.in_keyspace("system");
    let found = patiently(|| system.get(RESTORES)).await?;
    Ok(decode(found.map(|found| found.value)))
}

/// Changes the journal. `edit` may run more than once.
pub(super) async fn change(
    client: &Client,
    edit: impl Fn(&mut Journal) + Sync,
) -> Result<(), Error> {
    let system = client.in_keyspace("system");
    let change = |record: Option<Bytes>| {
        let mut journal = decode(record);
        edit(&mut journal);
        let record = rmp_serde::to_vec_named(&journal).expect("memory takes every record");
        (!journal.is_empty()).then(|| record.into())
    };
    patiently(|| system.update(RESTORES, change))
        .await
        .map(drop)
}

pub(super) async fn write(client: &Client, name: &str, entry: &Entry) -> Result<(), Error> {
    change(client, |it| drop(it.insert(name.to_owned(), entry.clone()))).await
}

/// A journal that cannot be read only makes restores begin anew.
fn decode(record: Option<Bytes>) -> Journal {
    rmp_serde::from_slice(&record.unwrap_or_default()).unwrap_or_default()
}
