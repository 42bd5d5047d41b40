//! The deletion of an empty bucket.
//!
//! A write could be acknowledged between a check and the drop. So the keyspace is first renamed,
//! which fences quorums. Then it is checked again, and either dropped or renamed back. Any node
//! can finish that: the temporary name is unique, and the topology remembers the former one.

use std::time::Duration;

use dunlin_client::{Client, Consistency, Level, OpId, boxed};
use dunlin_front::{Boxed, is_serial_off};
use dunlin_protocol::Version;

use super::Bucket;
use crate::error::{Code, Error, Result};

const PREFIX: &str = "deleting-";
/// After this time, other nodes help with a deletion.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

fn not_empty() -> Error {
    Code::BucketNotEmpty.because("delete its objects first, or use `dunlin keyspace drop`")
}

impl Bucket {
    /// Drops the keyspace, unless it has a key. It can be cancelled at any point.
    pub fn delete_if_empty(&self) -> Boxed<'_, Result<()>> {
        boxed(async move {
            let (client, name) = (&self.client, self.client.keyspace());
            // This fixes the keyspace that is both checked and dropped.
            let id = client.resolve_keyspace().await?;
            if !self.is_empty().await? {
                return Err(not_empty());
            }
            if client.cluster_version() < Version::FORMER_NAMES || name == "default" {
                return Ok(client.drop_keyspace(name).await?);
            }
            let temporary = format!("{PREFIX}{:032x}", client.draw_op_id().to_bits());
            client.rename_keyspace(name, &temporary).await?;
            let fenced = Self::new(&client.in_keyspace(&temporary).pinned_to(id), None);
            // The bucket has lost its name, so no failure is definite any more.
            fenced
                .conclude(name)
                .await
                .map_err(|error| match error.code {
                    Code::BucketNotEmpty => error,
                    _ => {
                        Code::InternalError.because(format!("the deletion will end later: {error}"))
                    }
                })
        })
    }

    /// Returns whether a bucket lacks its name only because its deletion is undecided.
    pub fn is_being_deleted(client: &Client, name: &str) -> bool {
        let topology = client.topology();
        let mut renamed = topology
            .live_keyspaces()
            .filter(|it| it.name.starts_with(PREFIX));
        renamed.any(|it| client.former_name(it.id).is_some_and(|it| it == name))
    }

    /// Finishes the deletions that have stalled.
    pub async fn resume_deletions(client: &Client) {
        let topology = client.refresh_topology().await;
        for keyspace in topology.iter().flat_map(|it| it.live_keyspaces()) {
            let digits = keyspace.name.strip_prefix(PREFIX);
            let began = digits.and_then(|it| u128::from_str_radix(it, 16).ok());
            let age = began.zip(client.cluster_time());
            if age.is_some_and(|(it, now)| now.since(OpId::from_bits(it).wall()) > ABANDONED_AFTER)
            {
                let client = client.in_keyspace(&keyspace.name).pinned_to(keyspace.id);
                if let Err(error) = boxed(Self::new(&client, None).resume()).await
                    && error.code != Code::BucketNotEmpty
                {
                    tracing::warn!(keyspace.name, %error, "cannot finish a DeleteBucket yet");
                }
            }
        }
    }

    async fn resume(self) -> Result<()> {
        let (client, temporary) = (&self.client, self.client.keyspace());
        let Some(name) = client.keyspace_id().and_then(|it| client.former_name(it)) else {
            return Ok(());
        };
        // This waits until the fence stands.
        client.rename_keyspace(temporary, temporary).await?;
        self.conclude(&name).await
    }

    async fn conclude(&self, name: &str) -> Result<()> {
        let (client, temporary) = (&self.client, self.client.keyspace());
        // A single request may have chosen a level below a quorum, too.
        let is_empty = match self.has_no_key(Level::All.into()).await {
            Err(_) => self.is_empty().await?,
            checked => checked?,
        };
        if is_empty {
            return Ok(client.drop_keyspace(temporary).await?);
        }
        client.rename_keyspace(temporary, name).await?;
        Err(not_empty())
    }

    /// Returns whether the keyspace has no key of any kind, apart from internal ones.
    pub async fn is_empty(&self) -> Result<bool> {
        let topology = self.client.topology();
        let keyspace = topology.keyspace_named(self.client.keyspace());
        let level = if keyspace.is_some_and(|it| it.write_level == Level::One) {
            Level::All.into()
        } else if is_serial_off(&self.client) {
            // A write may be acknowledged by a single region.
            Consistency::EachQuorum
        } else {
            Level::Quorum.into()
        };
        self.has_no_key(level).await
    }

    async fn has_no_key(&self, level: Consistency) -> Result<bool> {
        let scan = self.client.scan().sorted().keys_only().limit(1);
        let mut scan = scan.consistency(level).before_writes();
        Ok(scan.next().await.transpose()?.is_none())
    }
}
