//! Keeps waiters from aborting a slow transaction whose coordinator is alive (X7 of
//! docs/protocol.md 2.13).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_paxos::Transaction;
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::transaction::decision_key;
use dunlin_protocol::{KeyspaceId, OpId, Tick};

use super::{Context, Coordinator};

/// How often a coordinator vouches for a transaction, and how long that counts.
pub(super) const VOUCH_EVERY: Duration = Duration::from_millis(300);
const VOUCH_COUNTS: Duration = Duration::from_secs(1);
/// A transaction that makes no progress for this long, plus some round trips, may be waiting for a
/// partition without a quorum. It must not keep its other keys.
const STALLED_AFTER: Duration = Duration::from_millis(1_500);
const STALLED_ROUND_TRIPS: u32 = 24;

/// What is known to be running, and until when.
#[derive(Default)]
pub(super) struct Vouched {
    tries: BTreeMap<(KeyspaceId, OpId), Tick>,
    /// The latest try of each transaction. An id may name one in each keyspace.
    latest: BTreeMap<(KeyspaceId, OpId), (OpId, Tick)>,
}

impl Vouched {
    pub(super) fn has(&self, id: (KeyspaceId, OpId), now: Tick) -> bool {
        self.tries.get(&id).is_some_and(|until| now < *until)
    }

    /// Returns the try with which another attempt at a transaction begins. From the first try, it
    /// would compete with the claims that an earlier attempt has left.
    pub(super) fn latest_try(&self, keyspace: KeyspaceId, id: OpId) -> OpId {
        self.latest
            .get(&(keyspace, id))
            .map_or(id, |(latest, _)| *latest)
    }

    pub(super) fn forget_expired(&mut self, now: Tick) {
        self.tries.retain(|_, until| now < *until);
        self.latest.retain(|_, (_, until)| now < *until);
    }
}

impl Coordinator {
    pub(crate) fn note_running(
        &mut self,
        (keyspace, id, latest): (KeyspaceId, OpId, OpId),
        now: Tick,
    ) {
        self.vouched
            .tries
            .insert((keyspace, latest), now + VOUCH_COUNTS);
        if latest != id {
            self.vouched
                .latest
                .insert((keyspace, id), (latest, now + VOUCH_COUNTS));
        }
    }

    /// Tells the replicas of a transaction's claims and decision that it is running, unless it has
    /// stalled.
    pub(super) fn vouch(
        &mut self,
        keyspace: KeyspaceId,
        machine: &Transaction,
        progress_at: Tick,
        cx: &mut Context<'_>,
    ) {
        let (placement, (ids, keys)) = (cx.placement, machine.claims());
        // The client sends its next attempt to one of these.
        let first = decision_key(ids.0);
        let list = |key| placement.preference_list(keyspace, placement.partition_of(keyspace, key));
        let nodes = BTreeSet::from_iter(
            keys.iter()
                .chain([&first])
                .filter_map(list)
                .flat_map(|it| &*it.nodes),
        );
        let farthest = nodes.iter().map(|node| cx.peers.round_trip(**node)).max();
        let patience = STALLED_AFTER + farthest.unwrap_or_default() * STALLED_ROUND_TRIPS;
        if progress_at + patience <= cx.now.tick {
            return;
        }
        let ids = (keyspace, ids.0, ids.1);
        self.note_running(ids, cx.now.tick);
        for node in nodes.into_iter().filter(|node| **node != self.me) {
            cx.tell(*node, &PeerRequest::Running(ids));
        }
    }
}
