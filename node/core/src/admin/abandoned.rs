//! [`Abandoned`]: lists the writes that only a suspended region has, and then restores the region.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dunlin_client::{Client, NodeId, boxed, join_all, retry};
use dunlin_protocol::message::{PageEntry, RegionChange, ReplicaPage, Unit};
use dunlin_protocol::register::{RecordView, View};
use dunlin_protocol::{
    ChunkKey, Condition, Consistency, Content, Epoch, Key, Keyspace, Level, Manifest, Millis,
    PartitionId, RecordHead, Stamp, Times, Topology,
};

use super::AdminError;
use super::failover::check_name;
use super::members::CHANGE_TIMEOUT;
use super::regions::members_of;

/// Maximum number of keys that are compared with the cluster concurrently.
const BATCH: usize = 128;

/// A suspended region.
#[derive(Debug)]
pub struct Abandoned {
    topology: Arc<Topology>,
    region: String,
    /// The epoch of its latest failover.
    pub epoch: Epoch,
    /// The members whose writes are listed.
    pub nodes: BTreeSet<NodeId>,
}

/// A write that the cluster may lack.
#[derive(Debug)]
#[non_exhaustive]
pub struct LostWrite {
    /// Its key.
    pub key: Key,
    /// Its version and expiry.
    pub head: RecordHead,
    /// Its value or tombstone.
    pub content: Content,
    /// Whether it must not be applied unseen: the cluster may have a later write, or the key had a
    /// write in flight, which may have failed.
    pub needs_review: bool,
    /// What holds until the cluster writes the key again. Empty if the write needs review.
    pub conditions: Vec<Condition>,
    /// Whether it may be part of a transaction. Transactions make their keys serial, but leave no
    /// trace of their own.
    pub is_serial: bool,
}

/// Lists the lost writes of one keyspace, by merging the pages of all nodes.
#[derive(Debug)]
pub struct LostWrites<'a> {
    of: &'a Abandoned,
    keyspace: &'a Keyspace,
    client: Client,
    /// Each node's unread entries, and whether they are its last.
    pages: BTreeMap<NodeId, (VecDeque<PageEntry>, bool)>,
    /// The last key that was compared.
    after: Option<(PartitionId, Key)>,
    /// Whether a transaction was in progress in the region. Some of its writes may be missing.
    pub has_open_transaction: bool,
}

impl Abandoned {
    /// Returns `None` if a majority of the keepers says that the region has nothing to export.
    pub async fn find(client: &Client, region: &str) -> Result<Option<Self>, AdminError> {
        client.refresh_topology().await?;
        let topology = client.majority_topology().await?;
        check_name(&topology, region)?;
        let epoch = topology.unexported(region).map(|it| it.epoch);
        Ok(epoch.map(|epoch| Self {
            nodes: members_of(&topology, region, |it| {
                !topology.newcomers.contains_key(&it.id)
            }),
            region: region.to_owned(),
            topology,
            epoch,
        }))
    }

    /// The keyspaces that were failed over.
    pub fn keyspaces(&self) -> impl Iterator<Item = &Keyspace> {
        let all = self.topology.live_keyspaces();
        let failover = |it: &Keyspace| self.topology.unexported_of(it.id);
        all.filter(move |it| failover(it).is_some_and(|it| it.region == self.region))
    }

    /// Begins to list the lost writes of a keyspace.
    pub fn writes<'a>(&'a self, client: &Client, keyspace: &'a Keyspace) -> LostWrites<'a> {
        LostWrites {
            of: self,
            keyspace,
            client: client.in_keyspace(&keyspace.name).pinned_to(keyspace.id),
            pages: self
                .nodes
                .iter()
                .map(|it| (*it, Default::default()))
                .collect(),
            after: None,
            has_open_transaction: false,
        }
    }

    /// Gives the region new replicas, which erases the abandoned ones. The caller must have stored
    /// the lost writes of all keyspaces durably.
    pub async fn restore(&self, client: &Client) -> Result<(), AdminError> {
        let change = RegionChange::Restore {
            region: self.region.clone(),
            exported: self.epoch,
        };
        let is_made = |it: &Topology| it.unexported(&self.region).is_none();
        Ok(client
            .change_region(&change, CHANGE_TIMEOUT, is_made)
            .await?)
    }
}

impl LostWrites<'_> {
    /// Returns the next writes, which may be none, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<LostWrite>>, AdminError> {
        let needs_page = |it: &(VecDeque<_>, bool)| it.0.is_empty() && !it.1;
        for node in &self.of.nodes {
            if needs_page(&self.pages[node]) {
                let page = self.page(*node, None).await?;
                self.pages.insert(*node, (page.entries.into(), page.done));
            }
        }
        let mut keys = Vec::new();
        while keys.len() < BATCH && !self.pages.values().any(needs_page) {
            let fronts = self.pages.values().filter_map(|it| it.0.front());
            let Some(least) = fronts.map(|it| (it.partition, it.key.clone())).min() else {
                break;
            };
            let holders = self
                .pages
                .values_mut()
                .filter(|it| it.0.front().is_some_and(|it| it.key == least.1));
            let views = holders.filter_map(|it| it.0.pop_front()).map(|it| it.view);
            let views = Vec::from_iter(views);
            self.has_open_transaction |= latest(&views).iter().any(|it| it.head.is_claimed());
            if !Key::is_bookkeeping(least.1.as_bytes()) {
                keys.push((least.1.clone(), views));
            }
            self.after = Some(least);
        }
        if keys.is_empty() && self.pages.values().all(|it| it.1) {
            return Ok(None);
        }
        let compared = keys
            .into_iter()
            .map(|(key, views)| boxed(self.compare(key, views)));
        let compared: Result<Vec<_>, _> = join_all(compared.collect()).await.into_iter().collect();
        Ok(Some(compared?.into_iter().flatten().collect()))
    }

    /// The number of partitions that are done.
    pub fn progress(&self) -> u64 {
        self.after.as_ref().map_or(0, |it| it.0.0.into())
    }

    /// Returns whether the region has all of a write's value.
    pub async fn is_readable(&self, write: &LostWrite) -> Result<bool, AdminError> {
        let Some(manifest) = write.content.manifest() else {
            return Ok(true);
        };
        for index in 0..manifest.chunk_count() {
            if self.chunk(&write.key, manifest, index).await?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads a chunk of a large value from any node. Returns `None` if no node has a good copy.
    pub async fn chunk(
        &self,
        key: &Key,
        manifest: &Manifest,
        index: u32,
    ) -> Result<Option<Bytes>, AdminError> {
        let Some((hash, _)) = manifest.chunk(index) else {
            return Ok(None);
        };
        let partition = self
            .of
            .topology
            .partition_of(self.keyspace.id, key.as_bytes());
        let chunk = ChunkKey {
            partition,
            upload: manifest.upload(),
            index,
            hash,
        };
        let mut result = Ok(None);
        for node in &self.of.nodes {
            let page = self.page(*node, Some(&chunk)).await;
            match page.map(|mut it| it.entries.pop()?.view.record.content) {
                Ok(Some(Content::Value(bytes, _))) if blake3::hash(&bytes) == hash => {
                    return Ok(Some(bytes));
                }
                Ok(_) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Reads a node's next page, or else the page of one chunk.
    async fn page(
        &self,
        node: NodeId,
        chunk: Option<&ChunkKey>,
    ) -> Result<ReplicaPage, AdminError> {
        let (topology, (partition, after)) = (&self.of.topology, self.after.clone().unzip());
        let unit = Unit {
            keyspace: self.keyspace.id,
            partition: partition.unwrap_or(PartitionId(0)),
        };
        let read = self.client.abandoned(node, unit, |scan| {
            scan.epoch = topology.epoch;
            if let Some(chunk) = chunk {
                (scan.keyspace, scan.prefix) = (unit.keyspace.chunks(), chunk.to_key().to_bytes());
                (scan.first, scan.last) = (chunk.partition, chunk.partition);
            } else {
                scan.last = PartitionId((topology.partitioning.count() - 1) as u16);
                scan.after.clone_from(&after);
                scan.want.lineage = true;
            }
        });
        read.await
            .map_err(|it| AdminError::Unexported(node, it.into()))
    }

    async fn compare(&self, key: Key, views: Vec<View>) -> Result<Vec<LostWrite>, AdminError> {
        if views
            .iter()
            .all(|it| it.record.head.version.is_zero() && it.pending.is_none())
        {
            return Ok(Vec::new());
        }
        let quorum = Consistency::from(Level::Quorum);
        let current = retry(|| {
            self.client
                .get(key.to_bytes())
                .consistency(quorum)
                .version()
        })
        .await
        .map_err(|it| {
            AdminError::QuorumAtRisk(format!(
                "the export compares `{}` with a quorum of the other regions, which answers {}: start the nodes that are down there",
                self.keyspace.name,
                it.status()
            ))
        })?;
        let failover = self.of.topology.unexported_of(self.keyspace.id);
        let now = self.client.cluster_time().unwrap_or_default();
        // Only a proposer gives a version the origin of a node.
        let is_decided = self
            .of
            .topology
            .member(NodeId(current.0.origin()))
            .is_some();
        Ok(lost(
            &key,
            &views,
            (current.0, current.1, is_decided),
            failover.map_or(Millis::NONE, |it| it.at),
            now,
        ))
    }
}

/// Returns the newest record in a key's views, and the proposals above it.
fn latest(views: &[View]) -> Vec<&RecordView> {
    let Some(top) = views
        .iter()
        .max_by_key(|it| (it.ballot, it.record.head.stamp))
    else {
        return Vec::new();
    };
    let mut pending = Vec::from_iter(
        views
            .iter()
            .filter_map(|it| it.pending.as_ref())
            .filter(|it| it.ballot > top.ballot),
    );
    pending.sort_by_key(|it| it.ballot);
    let mut records = vec![&top.record];
    records.extend(pending.iter().map(|it| &it.record));
    records
}

/// Returns those of the [`latest`] records that the cluster lacks. The triple is the cluster's
/// version, whether it has a value, and whether that version is serial.
fn lost(
    key: &Key,
    views: &[View],
    (current, is_live, is_decided): (Stamp, bool, bool),
    failed_at: Millis,
    now: Millis,
) -> Vec<LostWrite> {
    let mut records = latest(views);
    records.dedup_by_key(|it| it.head.version);
    let known = records.iter().rposition(|it| it.head.version == current);
    // The cluster may have had the write, deleted it, and collected the tombstone.
    let times = Times::default();
    let may_be_collected = current.is_zero() && now.since(failed_at) > times.grace / 2;
    let is_unclear = records.len() > 1 || current.wall() >= failed_at || may_be_collected;
    let is_serial = views.iter().any(View::is_serial);
    // An older version may still be from after the failover: a proposer's clock may be behind, and
    // a plain write is as old as its id. Between plain writes, the higher stamp wins anyway.
    let lag = times.max_clock_skew + times.op_lifetime * u32::from(!is_decided);
    let may_be_later =
        (is_serial || is_decided) && !current.is_zero() && current.wall() + lag >= failed_at;
    let write = |it: &&RecordView| {
        let follows = it.lineage.iter().flatten().any(|it| it.stamp == current);
        let needs_review = is_unclear || current > it.head.version || may_be_later && !follows;
        // If both sides have deleted a serial key, two transactions may have consumed it.
        let has_effect = is_live || it.head.is_live(now) || is_serial && needs_review;
        let matters = !it.head.version.is_zero() && has_effect;
        // Together, the two name a tombstone, or a key that was never written.
        let absent = (!is_live).then_some(Condition::Absent);
        let conditions = absent.into_iter().chain([Condition::Version(current)]);
        matters.then(|| LostWrite {
            key: key.clone(),
            head: it.head,
            // The chunks of an expired value may be gone.
            content: it
                .content
                .clone()
                .filter(|_| it.head.is_live(now))
                .unwrap_or(Content::Tombstone),
            needs_review,
            is_serial,
            conditions: conditions.filter(|_| !needs_review).collect(),
        })
    };
    records[known.map_or(0, |at| at + 1)..]
        .iter()
        .filter_map(write)
        .collect()
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::{Ancestor, Record};

    use super::*;

    #[test]
    fn a_recent_version_is_replaced_only_by_a_write_that_has_seen_it() {
        let (key, failed_at) = (Key::new("k").expect("short"), Millis(1_000_000));
        let stamp = |millis| Stamp::new(Millis(millis), 0, 1);
        // The cluster's version, whether the lost write lists it, and which of the two is serial.
        for (current, follows, is_serial, is_decided, needs_review) in [
            (999_000, false, true, true, true),
            (999_000, false, false, true, true),
            (999_000, true, true, true, false),
            (999_000, false, false, false, false),
            (980_000, false, true, true, false),
            (980_000, false, true, false, true),
            (500_000, false, true, false, false),
        ] {
            let (current, version) = (stamp(current), stamp(1_000_500));
            let mut view = View::absent();
            view.record = Record::plain(version, Content::value("old"), Millis::NONE).into();
            view.ballot = if is_serial { version } else { Stamp::ZERO };
            let ancestor = Ancestor {
                op_id: current,
                stamp: current,
            };
            view.record.lineage = Some(Vec::from_iter(follows.then_some(ancestor)));
            let found = lost(
                &key,
                &[view],
                (current, true, is_decided),
                failed_at,
                failed_at,
            );
            assert_eq!(
                found[0].needs_review, needs_review,
                "{current} {follows} {is_serial}"
            );
        }
    }
}
