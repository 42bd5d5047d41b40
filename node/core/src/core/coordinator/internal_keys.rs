//! Keeps the records of multipart uploads out of key quotas.
//!
//! The engine's totals include them. So near its quota, a keyspace's internal keys are counted
//! each second in which its size changes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{Gather, GatherTask, PeerRequest, Share};
use dunlin_protocol::{Key, Keyspace, KeyspaceId, PartitionId, PartitionSet, Size, Tick};

use super::{Context, Coordinator};
use crate::core::dispatch::{Owner, Reply, RequestId};

/// Counting starts this many keys below the quota: the parts of two uploads. It also caps the
/// exempt internal keys beyond the quota, since any client can write them.
pub(super) const NEAR: u64 = 20_000;
/// How long a count may take, and how long one stands in for a newer one.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct InternalKeys(BTreeMap<KeyspaceId, Census>);

#[derive(Default)]
struct Census {
    /// The size at the last count, its keys that were not internal, and until when their number
    /// applies to another size too.
    last: Option<(Size, u64, Tick)>,
    running: Option<Count>,
}

struct Count {
    id: RequestId,
    size: Size,
    /// The keys that were not found to be internal so far.
    keys: u64,
    deadline: Tick,
}

impl InternalKeys {
    /// Returns how many keys count towards the quota, of a keyspace that has this size here.
    pub(super) fn keys_without(&self, keyspace: &Keyspace, size: Size, now: Tick) -> u64 {
        let last = self.0.get(&keyspace.id).and_then(|it| it.last);
        let least = size
            .keys
            .saturating_sub(keyspace.max_keys.saturating_add(NEAR));
        let recent = last.filter(|(counted, _, until)| *counted == size || now < *until);
        recent.map_or(size.keys, |(_, keys, _)| keys.clamp(least, size.keys))
    }
}

impl Coordinator {
    /// Starts the counts that are due. Call it every second.
    pub(crate) fn count_internal_keys(&mut self, cx: &mut Context<'_>) {
        let (topology, now) = (cx.placement.topology(), cx.now.tick);
        let mut before = std::mem::take(&mut self.internal_keys.0);
        let limited = Vec::from_iter(topology.live_keyspaces().filter(|it| it.max_keys > 0));
        if limited.is_empty() {
            return;
        }
        cx.replica.take_inventory(cx.placement);
        let sizes = cx.replica.counted_sizes(topology, |_| true);
        for keyspace in limited {
            let size = sizes.get(&keyspace.id).copied().unwrap_or_default();
            if size.keys + cx.peers.size_elsewhere(keyspace.id).keys + NEAR < keyspace.max_keys {
                continue;
            }
            let mut census = before.remove(&keyspace.id).unwrap_or_default();
            census.running.take_if(|it| it.deadline <= now);
            match &mut census.last {
                Some((counted, _, until)) if *counted == size => *until = now + TIMEOUT,
                _ if census.running.is_some() => {}
                _ => {
                    let (id, keys) = (ask(keyspace.id, None, cx), size.keys);
                    let deadline = now + TIMEOUT;
                    census.running = Some(Count {
                        id,
                        size,
                        keys,
                        deadline,
                    });
                }
            }
            self.internal_keys.0.insert(keyspace.id, census);
        }
    }

    pub(crate) fn internal_keys_reply(
        &mut self,
        id: RequestId,
        reply: Reply,
        cx: &mut Context<'_>,
    ) {
        for (keyspace, census) in &mut self.internal_keys.0 {
            if let Some(mut count) = census.running.take_if(|it| it.id == id)
                && let Reply::Gathered(gathered) = &reply
                && let Share::Tallies { tallies, upto } = &gathered.share
            {
                let found = tallies.iter().filter_map(|it| it.live).map(u64::from);
                count.keys = count.keys.saturating_sub(found.sum());
                if tallies.iter().any(|it| it.live.is_none()) {
                    // A write is in flight, so the next round counts again.
                    count.size = Size::default();
                }
                if upto.is_some() {
                    count.id = ask(*keyspace, *upto, cx);
                    census.running = Some(count);
                } else {
                    census.last = Some((count.size, count.keys, cx.now.tick + TIMEOUT));
                }
            }
        }
    }
}

/// Asks this node's replica about the partitions that it counts, after `upto`.
fn ask(keyspace: KeyspaceId, upto: Option<PartitionId>, cx: &mut Context<'_>) -> RequestId {
    let (topology, epoch, wall) = (cx.placement.topology(), cx.placement.epoch(), cx.now.wall);
    let first = |it| Some(topology.replicas(keyspace, it)?.voters().next()?.node);
    let partitions = topology.partitioning.all();
    let own = partitions.filter(|it| Some(*it) > upto && first(*it) == Some(cx.me));
    let gather = Gather {
        keyspace,
        epoch,
        number: epoch,
        deadline: wall + TIMEOUT,
        partitions: own.collect::<PartitionSet>().encode(),
        prefix: Key::INTERNAL.into(),
        start: Bytes::new(),
        end: Bytes::new(),
        task: GatherTask::Tallies { wall },
    };
    let id = RequestId::new(cx.dispatch.allocate(Owner::Quota), 0);
    cx.send(cx.me, id, &PeerRequest::Gather(gather));
    id
}
