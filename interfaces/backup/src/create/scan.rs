//! Reads partitions with quorum scans, if full disks or a copy keep their replicas from catching
//! up. The change feed needs one replica that has every write, whereas a scan merges several.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::{Consistency, Entry, Health, Level, Retries, ScanCursor, Status};
use dunlin_client::{boxed, join_all};
use dunlin_protocol::{Epoch, PartitionId, Replicas};
use tokio::sync::mpsc;

use super::pass::{LaneEvent, Page, Pass};
use crate::error::Error;
use crate::format::{Body, Record, Value};

/// How long a node may take to report its health.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the change feed waits for a copy that its quorums need.
const COPY_TIMEOUT: Duration = Duration::from_secs(4);

impl Pass {
    /// Returns the level at which a read sees all writes that a run promises.
    pub(super) fn quorum(&self) -> Consistency {
        if self.client.topology().is_serial_off(self.keyspace) {
            Consistency::EachQuorum
        } else {
            Level::Quorum.into()
        }
    }

    fn any_partition(&self, is_it: impl Fn(&Replicas) -> bool) -> bool {
        let topology = self.client.topology();
        let all = topology.partitioning.all();
        let mut all = all.filter_map(|it| topology.replicas(self.keyspace, it));
        all.any(|it| it.new.is_some() && is_it(it))
    }

    /// Returns how long the change feed may stall.
    pub(super) fn feed_timeout(&self) -> Duration {
        if !self.is_held && self.any_partition(|it| !it.has_quorum(|node| !it.is_copying(node))) {
            self.timeout.min(COPY_TIMEOUT + 4 * self.client.distance())
        } else {
            self.timeout
        }
    }

    /// Returns whether a copy, full disks or topology changes after the epoch `began` may have
    /// caused an error of the change feed.
    pub(super) async fn can_scan_instead(
        &self,
        error: &dunlin_client::Error,
        was_hurried: bool,
        began: Epoch,
    ) -> bool {
        if was_hurried && error.is_transient() {
            return true;
        }
        if error.status() != Status::Unavailable {
            return false;
        }
        if self.any_partition(|_| true) || self.client.topology().epoch != began {
            return true;
        }
        let (client, timeout) = (&self.client, STATUS_TIMEOUT + 4 * self.client.distance());
        let members = Vec::from_iter(client.topology().members.iter().map(|it| it.id));
        let asked = members
            .iter()
            .map(|it| boxed(client.status_of(*it, timeout)));
        let statuses = join_all(asked.collect()).await;
        statuses
            .iter()
            .flatten()
            .any(|it| it.health == Health::Full)
    }

    /// Reads all keys of the partitions that a lane has not finished.
    pub(super) async fn scan(
        &self,
        lane: usize,
        mut open: BTreeSet<PartitionId>,
        sender: &mpsc::Sender<LaneEvent>,
    ) -> Result<(), Error> {
        let after = None;
        let start = open
            .first()
            .map(|&partition| ScanCursor { partition, after });
        let scan = self.client.scan().consistency(self.quorum());
        let (mut pages, mut begun) = (scan.resume(start).pages(), None);
        while !open.is_empty() {
            let mut retries = Retries::within(self.timeout);
            let mut entries = loop {
                match pages.advance().await {
                    Ok(entries) => break entries.unwrap_or_default(),
                    Err(error) => retries.wait(error).await?,
                }
            };
            let topology = self.client.topology();
            let partition_of = |it: &Entry| topology.partition_of(self.keyspace, it.key.as_bytes());
            entries.retain(|it| open.contains(&partition_of(it)));
            let lens = entries
                .iter()
                .map(|it| it.key.as_bytes().len() + it.value.len());
            let bytes = lens.sum::<usize>() as u64;
            self.throttle.pay(bytes).await;
            if let Some(limit) = self.limit_bytes
                && (self.progress.counts().bytes + bytes > limit
                    || !entries.iter().all(Entry::has_value))
            {
                let _ = sender.send(LaneEvent::TooLarge).await;
                return Ok(());
            }
            self.progress.count(entries.len() as u64, bytes);
            let mut records = BTreeMap::<_, Vec<_>>::new();
            for entry in entries {
                let own = records.entry(partition_of(&entry)).or_default();
                own.push(self.record_of_entry(entry).await?);
            }
            let reached = pages.cursor().map(|it| it.partition);
            while let Some(&partition) = open.first()
                && reached.is_none_or(|it| partition <= it)
            {
                let is_last = reached != Some(partition);
                let page = Page {
                    partition: partition.0,
                    is_reset: begun.replace(partition) != Some(partition),
                    is_last,
                    records: records.remove(&partition).unwrap_or_default(),
                };
                let _ = sender.send(LaneEvent::Page(page)).await;
                if !is_last {
                    break;
                }
                open.pop_first();
            }
        }
        let _ = sender.send(LaneEvent::Cursor(lane, None)).await;
        Ok(())
    }

    async fn record_of_entry(&self, entry: Entry) -> Result<Record, Error> {
        let value = if entry.has_value() {
            Some(Value {
                expires_at: entry.expires_at,
                attributes: entry.attributes,
                body: Body::Whole(entry.value),
            })
        } else {
            let present = Box::pin(self.copy_present(&entry.key)).await;
            present.map_err(|error| self.name_in(error, &entry.key))?
        };
        let key = entry.key;
        Ok(Record { key, value })
    }
}
