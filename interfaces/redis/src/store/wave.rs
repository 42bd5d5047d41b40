//! `Wave`: consecutive commands of a connection that run at once, and answer in order.
//!
//! The steps of one key form a group, which has one read or one write, and so keeps its order.
//! Reads that a batch leaves out, such as reads of larger values, wait until their reply is due. So
//! a client that does not read holds few values.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_client::{Client, Error, InOrder, Write, boxed, join_all};
use dunlin_protocol::message::Batch;
use twox_hash::XxHash3_64;

use super::snapshot::Snapshot;
use super::step::{Replies, Step};
use super::target::Target;
use super::updates::{Updates, may_spare_others};
use crate::command::{Change, Kind, Op};
use crate::memory::Lease;
use crate::resp::Reply;

/// How many reads outside a batch are in flight.
const SINGLE_READS: usize = 16;

#[derive(Default)]
pub(crate) struct Wave {
    groups: Vec<Group>,
    /// A hash of each group's key, which is quicker to search.
    hashes: Vec<u64>,
    /// The group of each step that has not been answered.
    order: VecDeque<usize>,
    has_writes: bool,
    /// The snapshots of the groups that are not read yet.
    reads: Option<Box<InOrder<Result<Snapshot, Error>>>>,
    /// The memory of the latest reply.
    lease: Lease,
}

struct Group {
    key: Bytes,
    kind: Kind,
    steps: Steps,
    answered: usize,
    progress: Progress,
}

/// Most groups have one step, which needs no allocation.
enum Steps {
    One([Step; 1]),
    Many(Vec<Step>),
}

enum Progress {
    Idle,
    Unread,
    Read(Snapshot),
    Written(Replies),
    Failed(Reply),
}

impl Wave {
    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Adds a step, or returns it if it has to wait for the earlier ones. The parts of one command
    /// are `unordered`.
    pub(crate) fn push(
        &mut self,
        key: &Bytes,
        step: Step,
        target: &Target,
        is_unordered: bool,
    ) -> Result<(), Step> {
        let (hash, kind) = (XxHash3_64::oneshot(key), step.kind());
        let mut known = self.hashes.iter().zip(&self.groups);
        let index = known.position(|(it, group)| *it == hash && group.key == key);
        let has_writes = self.has_writes || kind != Kind::Read;
        let has_others = self.groups.len() > usize::from(index.is_some());
        if self.order.len() == Batch::MAX_KEYS
            || has_writes && has_others && !target.overlaps && !is_unordered
        {
            return Err(step);
        }
        if let Some(group) = index.map(|it| &mut self.groups[it]) {
            let joint = step.kind_after(group.kind);
            // A plain write must not become serial for being pipelined, nor the reverse.
            let is_delete = |it: &Step| matches!(it, Step::Op(Op::Delete));
            let has_delete = is_delete(&step) || is_delete(&group.steps.as_slice()[0]);
            if !target.is_serial() && (joint != kind || joint != group.kind)
                || has_delete && !target.has_conditions
            {
                return Err(step);
            }
            group.kind = joint;
            match &mut group.steps {
                Steps::One([first]) => group.steps = Steps::Many(vec![first.clone(), step]),
                Steps::Many(steps) => steps.push(step),
            }
        } else {
            self.hashes.push(hash);
            self.groups.push(Group {
                key: key.clone(),
                kind,
                steps: Steps::One([step]),
                answered: 0,
                progress: Progress::Idle,
            });
        }
        self.order.push_back(index.unwrap_or(self.groups.len() - 1));
        self.has_writes = has_writes;
        Ok(())
    }

    /// Carries out all writes, and the reads that fit into batches.
    pub(crate) async fn run(&mut self, target: &Target, updates: &Arc<Updates>) {
        // The request of a group counts only one of its commands towards the quota.
        let steps = self.groups.iter().flat_map(|it| it.steps.as_slice());
        let merged = steps.map(Step::count).sum::<usize>() - self.groups.len();
        if let Err(error) = target.client.charge(merged).await {
            for group in &mut self.groups {
                group.progress = failed(error.clone());
            }
            return;
        }
        // The client batches single requests across connections.
        if let [group] = &mut self.groups[..] {
            return group.run(target, updates).await;
        }
        let (mut reads, mut puts, mut work) = (Vec::new(), Vec::new(), Vec::new());
        for group in &mut self.groups {
            match group.kind {
                Kind::Read => reads.push(group),
                Kind::Overwrite if !target.is_serial() => puts.push(group),
                _ => work.push(boxed(group.run(target, updates))),
            }
        }
        if !reads.is_empty() {
            let snapshots = self.reads.insert(Box::new(InOrder::new(SINGLE_READS)));
            work.push(boxed(read_batch(reads, snapshots, target)));
        }
        work.extend((!puts.is_empty()).then(|| boxed(write_batch(puts, target, updates))));
        join_all(work).await;
    }

    /// Returns the next reply of a wave that has run. After the last one, it takes steps again.
    pub(crate) async fn next(&mut self, target: &Target) -> Option<Reply> {
        self.lease = Lease::default();
        let Some(index) = self.order.pop_front() else {
            self.clear();
            return None;
        };
        let group = &mut self.groups[index];
        if let (Progress::Unread, Some(reads)) = (&group.progress, &mut self.reads) {
            let read = reads.next().await.expect("each group has a snapshot");
            group.progress = read.map_or_else(failed, Progress::Read);
        }
        let steps = &group.steps.as_slice()[group.answered..];
        group.answered += 1;
        Some(match &mut group.progress {
            Progress::Read(snapshot) => {
                let reply = snapshot.apply(&steps[0], target, &mut self.lease).await;
                match &reply {
                    Err(error) => group.progress = failed(error.clone()),
                    Ok(_) if steps.len() == 1 => group.progress = Progress::Idle,
                    Ok(_) => {}
                }
                reply.unwrap_or_else(Reply::from)
            }
            Progress::Written(replies) => {
                if steps.len() == 1 {
                    self.lease = std::mem::take(&mut replies.lease);
                }
                replies.all.pop_front().expect("each step has a reply")
            }
            Progress::Failed(error) => error.clone(),
            Progress::Idle | Progress::Unread => unreachable!("the wave has run"),
        })
    }

    /// Moves the memory of the latest reply to a caller that keeps it.
    pub(crate) fn hand_over(&mut self, lease: &mut Lease) {
        lease.absorb(std::mem::take(&mut self.lease));
    }

    pub(crate) fn clear(&mut self) {
        self.groups.clear();
        self.hashes.clear();
        self.order.clear();
        (self.has_writes, self.reads) = (false, None);
    }
}

impl Steps {
    fn as_slice(&self) -> &[Step] {
        match self {
            Self::One(step) => step,
            Self::Many(steps) => steps,
        }
    }
}

impl Group {
    async fn run(&mut self, target: &Target, updates: &Arc<Updates>) {
        if self.kind == Kind::Read {
            let get = target
                .client
                .get_stream(self.key.clone())
                .consistency(target.read_level);
            self.progress = Snapshot::read(Box::new(get), target)
                .await
                .map_or_else(failed, Progress::Read);
        } else {
            let written = write(&self.key, self.kind, self.steps.as_slice(), target, updates).await;
            self.conclude(written, target, updates).await;
        }
    }

    async fn conclude(
        &mut self,
        written: Result<Replies, Error>,
        target: &Target,
        updates: &Arc<Updates>,
    ) {
        self.progress = match (written, &self.steps) {
            (Err(error), Steps::Many(steps)) if may_spare_others(&error) => {
                Progress::Written(boxed(write_each(&self.key, steps, target, updates)).await)
            }
            (written, _) => written.map_or_else(failed, Progress::Written),
        };
    }
}

fn failed(error: Error) -> Progress {
    Progress::Failed(error.into())
}

async fn write(
    key: &Bytes,
    kind: Kind,
    steps: &[Step],
    target: &Target,
    updates: &Arc<Updates>,
) -> Result<Replies, Error> {
    if updates.has_losers() {
        boxed(updates.give_way(key, target)).await;
    }
    if kind == Kind::Overwrite
        && let Some((write, replies)) = overwrite(key, steps, target).await?
    {
        return target
            .settle(write.await, target.write_level)
            .await
            .map(|_| replies);
    }
    if let [Step::Op(op)] = steps
        && let Some(reply) = boxed(target.apply_directly(key, op, updates)).await?
    {
        return Ok(Replies {
            all: [reply].into(),
            ..Replies::default()
        });
    }
    updates.apply(key, steps, target).await
}

async fn write_each(
    key: &Bytes,
    steps: &[Step],
    target: &Target,
    updates: &Arc<Updates>,
) -> Replies {
    let mut replies = Replies::default();
    for step in steps.chunks(1) {
        match write(key, step[0].kind(), step, target, updates).await {
            Ok(own) => {
                replies.all.extend(own.all);
                replies.lease.absorb(own.lease);
            }
            Err(error) => replies.all.push_back(error.into()),
        }
    }
    replies
}

/// Returns the write for steps that begin by replacing the value, and their replies if it succeeds.
/// Returns `None` if the first one is refused, because the old value then stays.
async fn overwrite(
    key: &Bytes,
    steps: &[Step],
    target: &Target,
) -> Result<Option<(Write, Replies)>, Error> {
    let confirmed;
    let mut applying = target;
    if steps.iter().any(Step::has_absolute_expiry) {
        confirmed = Box::pin(target.confirmed()).await?;
        applying = &confirmed;
    }
    let (mut snapshot, mut replies) = (Snapshot::default(), Replies::default());
    for step in steps {
        let reply = snapshot.apply(step, applying, &mut replies.lease).await?;
        if snapshot.state.change == Change::Nothing {
            return Ok(None);
        }
        replies.all.push_back(reply);
    }
    let write = target.write(key, snapshot.state.entry);
    Ok(Some((write.consistency(target.write_level), replies)))
}

async fn read_batch(
    groups: Vec<&mut Group>,
    snapshots: &mut InOrder<Result<Snapshot, Error>>,
    target: &Target,
) {
    let keys = Vec::from_iter(groups.iter().map(|it| it.key.clone()));
    let results = target.client.read_batch(&keys, target.read_level, None);
    for (group, result) in groups.into_iter().zip(results.await) {
        group.progress = Progress::Unread;
        let send = |get| {
            let target = target.clone();
            boxed(async move { boxed(Snapshot::read(get, &target)).await })
        };
        snapshots.push(result, |found| Snapshot::of(found?, target), send);
    }
}

async fn write_batch(groups: Vec<&mut Group>, target: &Target, updates: &Arc<Updates>) {
    let (mut writes, mut waiting) = (
        Vec::with_capacity(groups.len()),
        Vec::with_capacity(groups.len()),
    );
    let mut exceptions = Vec::new();
    for group in groups {
        match overwrite(&group.key, group.steps.as_slice(), target).await {
            Ok(None) => exceptions.push(boxed(group.run(target, updates))),
            Ok(Some((write, replies))) => {
                writes.push(write);
                waiting.push((group, replies));
            }
            Err(error) => group.progress = failed(error),
        }
    }
    let mut results = InOrder::new(Batch::MAX_KEYS);
    for write in Client::start_batch(writes).await {
        results.push_started(write, |it| it, |it| (*it).into_future());
    }
    for (group, replies) in waiting {
        let ended = results.next().await.expect("each write has a result");
        if ended.is_ok() {
            group.progress = Progress::Written(replies);
            continue;
        }
        exceptions.push(boxed(async move {
            let written = target
                .settle(ended, target.write_level)
                .await
                .map(|_| replies);
            group.conclude(written, target, updates).await;
        }));
    }
    join_all(exceptions).await;
}
