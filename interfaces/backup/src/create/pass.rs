//! [`Pass`]: reads the changes of one keyspace, and adds them as a layer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::boxed;
use dunlin_client::{ChangeToken, Changed, Client, Content, Key, KeyspaceId, Status};
use dunlin_protocol::{PartitionId, PartitionSet};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Work;
use super::trickle::Trickle;
use crate::error::Error;
use crate::format::{Body, Layer, Record, Saved, Value};
use crate::layer::Writer;
use crate::lease::Lease;
use crate::pace::{Throttle, joined};
use crate::progress::Progress;

/// The number of large values that a lane copies at the same time from a far cluster.
const FAR_VALUES: usize = 4;
/// The size of a short pass's pages. All of them together hold as much as one full pass.
const SHORT_PAGE_BYTES: u32 = 32 << 10;
/// The size of a page that is read only to find a loss.
const PROBE_BYTES: u32 = 1 << 10;

/// One pass over a keyspace. Each **lane** reads a range of partitions, and one writer takes the
/// pages of all, so that a small run has one file.
#[derive(Clone)]
pub(super) struct Pass {
    pub(super) client: Client,
    pub(super) keyspace: KeyspaceId,
    pub(super) work: Arc<Work>,
    pub(super) throttle: Arc<Throttle>,
    pub(super) progress: Progress,
    /// When the run began.
    pub(super) started: Instant,
    pub(super) checkpoint_period: Duration,
    /// How long the cluster may fail to deliver a page or a chunk.
    pub(super) timeout: Duration,
    pub(super) trickle: Arc<Trickle>,
    /// Set for a short pass, which gives up beyond this many bytes, and at a large value.
    pub(super) limit_bytes: Option<u64>,
    /// Whether the keyspace has earlier layers, which a reset must hide.
    pub(super) has_layers: bool,
    /// Whether transactions are held back. A scan would not wait for those in flight.
    pub(super) is_held: bool,
    /// The cursors of the state that a full run replaces.
    pub(super) replaced: Vec<Option<String>>,
}

/// The outcome of a pass.
pub(super) struct Passed {
    /// The keyspace, or `None` if a short pass has given up.
    pub(super) result: Result<Option<Saved>, Error>,
    pub(super) has_found_loss: bool,
}

/// What a run has reached, and when it last stored that.
pub(super) struct Checkpoints<'a> {
    pub(super) keyspaces: &'a mut BTreeMap<KeyspaceId, Saved>,
    pub(super) stored_at: &'a mut Instant,
}

impl Checkpoints<'_> {
    pub(super) async fn store(&mut self, lease: &Lease) -> Result<(), Error> {
        let reached = self.keyspaces.values().cloned().collect();
        lease.renew(|it| it.reached = reached).await?;
        *self.stored_at = Instant::now();
        Ok(())
    }
}

/// What a lane tells the writer.
pub(super) enum LaneEvent {
    Page(Page),
    /// This token stands for all earlier pages of this lane. It never comes within a partition.
    /// Without one, the next run reads all keys of the lane.
    Cursor(usize, Option<ChangeToken>),
    /// The cluster may have lost or undone writes.
    Loss,
    /// A short pass has found too much.
    TooLarge,
    Failed(Error),
}

/// Records whose chunks are stored.
pub(super) struct Page {
    pub(super) partition: u16,
    pub(super) is_reset: bool,
    pub(super) is_last: bool,
    pub(super) records: Vec<Record>,
}

/// What the writer has made of the pages so far.
struct Written {
    writer: Writer,
    /// The keyspace with the lanes' cursors, and without the new layer.
    saved: Saved,
    /// The partitions whose last page has not come, with their last keys.
    open: BTreeMap<u16, Option<Key>>,
    resets: BTreeSet<u16>,
    /// The partitions with pages that their lane's cursor does not know of.
    uncovered: BTreeSet<u16>,
}

impl Pass {
    /// Brings `saved` up to date.
    pub(super) async fn run(self, saved: Saved, checkpoints: Option<Checkpoints<'_>>) -> Passed {
        let mut has_found_loss = false;
        let result = self.write(saved, checkpoints, &mut has_found_loss).await;
        Passed {
            result,
            has_found_loss,
        }
    }

    async fn write(
        &self,
        mut saved: Saved,
        mut checkpoints: Option<Checkpoints<'_>>,
        has_found_loss: &mut bool,
    ) -> Result<Option<Saved>, Error> {
        let was_whole = std::mem::take(&mut saved.is_whole);
        let (sender, mut receiver) = mpsc::channel(saved.cursors.len());
        let mut lanes = JoinSet::new();
        let width = self.client.topology().partitioning.count() as usize / saved.cursors.len();
        for (lane, cursor) in saved.cursors.iter().enumerate() {
            // Without a token that this binary can read, all keys are read again.
            let since = cursor.as_ref().and_then(|text| text.parse().ok());
            let (pass, sender) = (self.clone(), sender.clone());
            lanes.spawn(boxed(async move {
                if let Err(error) = Box::pin(pass.read(lane, width, since, &sender)).await {
                    // The writer has ended if nobody listens.
                    let _ = sender.send(LaneEvent::Failed(error)).await;
                }
            }));
        }
        drop(sender);
        let mut written = Written {
            writer: Writer::new(self.work.segments.clone()),
            saved,
            open: BTreeMap::new(),
            resets: BTreeSet::new(),
            uncovered: BTreeSet::new(),
        };
        while let Some(told) = receiver.recv().await {
            match told {
                LaneEvent::Page(page) => {
                    self.progress.step(page.is_last.into());
                    written.add(page).await?;
                }
                LaneEvent::Cursor(lane, token) => {
                    written.saved.cursors[lane] = token.map(|it| it.to_string());
                    written
                        .uncovered
                        .retain(|it| usize::from(*it) / width != lane);
                }
                LaneEvent::Loss => {
                    *has_found_loss = true;
                    written.saved.loss = Some(written.saved.run);
                }
                LaneEvent::TooLarge => return Ok(None),
                LaneEvent::Failed(error) => {
                    if error.status() == Status::UnknownKeyspace {
                        self.client.refresh_topology().await?;
                        self.check_name()?;
                    }
                    return Err(error);
                }
            }
            if let Some(checkpoints) = &mut checkpoints
                && checkpoints.stored_at.elapsed() >= self.checkpoint_period
            {
                self.check_name()?;
                checkpoints
                    .keyspaces
                    .insert(self.keyspace, written.so_far().await?);
                checkpoints.store(&self.work.lease).await?;
            }
        }
        while let Some(lane) = lanes.join_next().await {
            joined(lane);
        }
        self.check_name()?;
        assert!(written.open.is_empty(), "each partition has a last page");
        let saved = written.so_far().await?;
        if was_whole && !written.resets.is_empty() {
            self.progress.note(format!(
                "{} of the partitions of `{1}` had to be read in full, because replicas were full, being copied, lost or rolled back, or could not list all deletions since the last run. If runs are more than 3 hours apart, keep deletions longer than that: `dunlin keyspace alter {1} --keep-deleted 2d`",
                written.resets.len(),
                saved.name
            ));
        }
        let is_whole = true;
        Ok(Some(Saved { is_whole, ..saved }))
    }

    /// Fails if the name, by which the client asks, no longer means this keyspace.
    fn check_name(&self) -> Result<(), Error> {
        let (topology, name) = (self.client.topology(), self.client.keyspace());
        match topology.keyspace_named(name) {
            Some(keyspace) if keyspace.id == self.keyspace => Ok(()),
            _ => Err(Error::Overtaken(format!(
                "the keyspace `{name}` was dropped or renamed meanwhile"
            ))),
        }
    }

    async fn read(
        &self,
        lane: usize,
        width: usize,
        since: Option<ChangeToken>,
        sender: &mpsc::Sender<LaneEvent>,
    ) -> Result<(), Error> {
        let partitions = (lane * width..(lane + 1) * width).map(|it| PartitionId(it as u16));
        let mut open = BTreeSet::from_iter(partitions.clone());
        let (timeout, epoch) = (self.feed_timeout(), self.client.topology().epoch);
        let changes = self
            .client
            .changes()
            .partitions(partitions.clone())
            .since(since);
        let mut changes = changes
            .mark_claims()
            .fresh_since(self.started)
            .timeout(timeout);

        if self.limit_bytes.is_some() {
            changes = changes.page_bytes(SHORT_PAGE_BYTES);
        }
        let mut told = Instant::now();
        let mut written = PartitionSet::default();
        loop {
            let asked = self.client.next_step_at();
            let page = changes.next().await;
            if changes.has_found_loss() {
                let _ = sender.send(LaneEvent::Loss).await;
            }
            let page = match page {
                Ok(Some(page)) => page,
                Ok(None) => break,
                Err(error)
                    if !self.is_held
                        && Box::pin(self.can_scan_instead(
                            &error,
                            timeout < self.timeout,
                            epoch,
                        ))
                        .await =>
                {
                    return Box::pin(self.scan(lane, open, sender)).await;
                }
                Err(error) => return Err(error.into()),
            };
            if page.is_last {
                open.remove(&page.partition);
            }
            self.trickle.count(asked)?;
            let hides = page.is_reset && self.has_layers;
            if page.changes.is_empty()
                && page.is_last
                && !hides
                && !written.contains(page.partition)
            {
                self.progress.step(1);
                if told.elapsed() >= self.checkpoint_period / 8 {
                    let _ = sender
                        .send(LaneEvent::Cursor(lane, Some(changes.token())))
                        .await;
                    told = Instant::now();
                }
                continue;
            }
            written.insert(page.partition);
            let mut bytes = 0;
            for changed in &page.changes {
                let carried = changed.content.as_ref().map_or(0, Content::byte_len);
                bytes += (changed.key.as_bytes().len() + carried) as u64;
            }
            if let Some(limit) = self.limit_bytes
                && (self.progress.counts().bytes + bytes > limit
                    || page.changes.iter().any(is_large))
            {
                self.throttle.pay(bytes).await;
                let _ = sender.send(LaneEvent::TooLarge).await;
                return Ok(());
            }
            let records = self.records_of(page.changes).await?;
            self.progress.count(records.len() as u64, bytes);
            let page = Page {
                partition: page.partition.0,
                is_reset: page.is_reset,
                is_last: page.is_last,
                records,
            };
            let is_cursor_due = page.is_last && told.elapsed() >= self.checkpoint_period / 8;
            let _ = sender.send(LaneEvent::Page(page)).await;
            if is_cursor_due {
                let _ = sender
                    .send(LaneEvent::Cursor(lane, Some(changes.token())))
                    .await;
                told = Instant::now();
            }
            self.throttle.pay(bytes).await;
        }
        let _ = sender
            .send(LaneEvent::Cursor(lane, Some(changes.token())))
            .await;
        let replaced = self.replaced.get(lane).and_then(Option::as_ref);
        if let Some(token) = replaced.and_then(|text| text.parse::<ChangeToken>().ok()) {
            // Only an earlier token shows a rollback, before which prunes must keep a run.
            let probe = self
                .client
                .changes()
                .partitions(partitions)
                .since(Some(token));
            let mut probe = probe.page_bytes(PROBE_BYTES).timeout(timeout);
            let _ = Box::pin(probe.next()).await;
            if probe.has_found_loss() {
                let _ = sender.send(LaneEvent::Loss).await;
            }
        }
        Ok(())
    }

    async fn records_of(&self, changes: Vec<Changed>) -> Result<Vec<Record>, Error> {
        if changes.iter().any(is_large) && !self.client.distance().is_zero() {
            let copies = stream::iter(changes).map(|it| self.record_of(it));
            let mut records: Vec<Record> =
                copies.buffer_unordered(FAR_VALUES).try_collect().await?;
            records.sort_unstable_by(|a, b| a.key.cmp(&b.key));
            return Ok(records);
        }
        let mut records = Vec::with_capacity(changes.len());
        for changed in changes {
            records.push(self.record_of(changed).await?);
        }
        Ok(records)
    }

    async fn record_of(&self, changed: Changed) -> Result<Record, Error> {
        let (key, expires_at) = (changed.key, changed.expires_at);
        let value = match changed.content {
            // X10: every run waits for the release, since a held run builds on earlier ones.
            _ if changed.is_claimed => Box::pin(self.copy_present(&key)).await?,
            None | Some(Content::Tombstone) => None,
            Some(Content::Value(bytes, attributes)) => Some(Value {
                expires_at,
                attributes,
                body: Body::Whole(bytes),
            }),
            Some(Content::Chunked(manifest, attributes)) => {
                match Box::pin(self.copy_chunks(&key, changed.version, &manifest)).await {
                    Ok(chunks) => Some(Value {
                        expires_at,
                        attributes,
                        body: Body::Chunks(chunks),
                    }),
                    Err(Error::Cluster(error)) if error.status() == Status::Replaced => {
                        let present = Box::pin(self.copy_present(&key)).await;
                        present.map_err(|error| self.name_in(error, &key))?
                    }
                    Err(error) => return Err(self.name_in(error, &key)),
                }
            }
        };
        Ok(Record { key, value })
    }
}

fn is_large(changed: &Changed) -> bool {
    matches!(changed.content, Some(Content::Chunked(..)))
}

impl Written {
    async fn add(&mut self, page: Page) -> Result<(), Error> {
        let partition = page.partition;
        let last = self.open.entry(partition).or_default();
        if page.is_reset || !page.records.is_empty() {
            self.uncovered.insert(partition);
        }
        if page.is_reset {
            *last = None;
            self.writer.reset(partition);
            self.resets.insert(partition);
        }
        for record in page.records {
            if last.as_ref().is_some_and(|last| record.key <= *last) {
                let message = format!("partition {partition} was listed out of order");
                return Err(Error::Overtaken(message));
            }
            if record.value.is_some() || !self.resets.contains(&partition) {
                self.writer.push(partition, &record);
            }
            *last = Some(record.key);
        }
        if page.is_last {
            self.open.remove(&partition);
        }
        self.writer.flush_if_full().await
    }

    /// Stores all pages, and returns the keyspace with exactly those that its cursors stand for.
    async fn so_far(&mut self) -> Result<Saved, Error> {
        let unfinished = self.uncovered.iter().copied().collect();
        let layer = self.writer.layer().await?;
        let mut saved = self.saved.clone();
        saved
            .layers
            .extend(layer.map(|it| Layer { unfinished, ..it }));
        Ok(saved)
    }
}
