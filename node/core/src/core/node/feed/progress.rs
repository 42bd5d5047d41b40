//! [`Progress`]: what the change feed knows of a set of partitions as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::{Cut, Unit};
use dunlin_protocol::{Epoch, KeyspaceId, NodeId, PartitionSet, Tick};

use crate::core::node::Node;

/// How long progress is cached. Old cursors and watermarks stay true, and most watches ask for the
/// same thousands of partitions.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// Maximum number of cache entries.
const MAX_KEPT: usize = 1024;

/// How far this node is in some partitions of a keyspace.
#[derive(Default)]
pub(super) struct Progress {
    /// Those that it does not answer for.
    pub(super) refused: PartitionSet,
    /// The latest epoch in which it got one of the others.
    pub(super) newest_since: Epoch,
    /// Its oldest cursor for each other replica, unless it lacks one.
    pub(super) cursors: Vec<(NodeId, Cut)>,
    /// The oldest watermark `fresh`.
    pub(super) fresh: Option<Tick>,
    /// Whether it lacks a cursor for a replica that is alive. It will soon have one.
    pub(super) is_young: bool,
}

/// Recently computed progress.
#[derive(Default)]
pub(super) struct ProgressCache {
    until: Tick,
    kept: BTreeMap<(KeyspaceId, PartitionSet), Arc<Progress>>,
}

impl ProgressCache {
    pub(super) fn clear(&mut self) {
        self.kept.clear();
    }
}

impl Node {
    /// Returns an progress that is at most a second old.
    pub(super) fn recent_progress(
        &mut self,
        keyspace: KeyspaceId,
        partitions: &PartitionSet,
        now: Tick,
    ) -> Arc<Progress> {
        let progress_cache = &mut self.feed.progress_cache;
        if progress_cache.until <= now || progress_cache.kept.len() >= MAX_KEPT {
            progress_cache.clear();
            progress_cache.until = now + KEPT_FOR;
        }
        let asked = (keyspace, partitions.clone());
        if let Some(known) = progress_cache.kept.get(&asked) {
            return known.clone();
        }
        let progress = Arc::new(self.progress(keyspace, partitions));
        self.feed
            .progress_cache
            .kept
            .insert(asked, progress.clone());
        progress
    }

    pub(super) fn progress(&self, keyspace: KeyspaceId, partitions: &PartitionSet) -> Progress {
        let (placement, catch_up) = (self.gossip.placement(), &self.machines.jobs.catch_up);
        let suspects = self.replica.engine().suspect_partitions();
        let (mut progress, mut fresh) = (Progress::default(), Some(Tick::NEVER));
        let mut cursors = BTreeMap::<NodeId, Option<Cut>>::new();
        for partition in partitions.iter() {
            let unit = Unit {
                keyspace,
                partition,
            };
            let number = self.replica.answers_for(unit, placement, &suspects);
            let replicas = placement.topology().replicas(keyspace, partition);
            let (Some(number), Some(replicas)) = (number, replicas) else {
                progress.refused.insert(partition);
                continue;
            };
            let since = replicas.since(self.id).unwrap_or_default();
            progress.newest_since = progress.newest_since.max(since);
            fresh = fresh.min(self.watermarks(unit).0);
            for peer in replicas.nodes().filter(|it| *it != self.id) {
                if replicas.since(peer).is_some() {
                    let cut = catch_up.cursor(unit, number, peer);
                    let oldest = cursors.entry(peer).or_insert(cut);
                    *oldest = cut.min(*oldest);
                }
            }
        }
        progress.fresh = fresh.filter(|it| *it != Tick::NEVER);
        for (peer, cut) in cursors {
            progress.is_young |= cut.is_none() && self.peers.is_alive(peer);
            progress.cursors.extend(cut.map(|cut| (peer, cut)));
        }
        progress
    }
}
