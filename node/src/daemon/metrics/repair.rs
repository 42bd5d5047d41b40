//! Catch-up, collection and the background jobs.

use dunlin_client::{KeyspaceRepair, NodeId};

use super::page::Page;
use crate::NodeMetrics;

pub(super) fn write(page: &mut Page, node: &NodeMetrics) {
    write_keyspaces(page, node);
    let missing = node
        .keyspaces
        .iter()
        .map(|(id, _)| node.repair.missing_chunks(*id));
    page.gauge(
        "dunlin_missing_chunks",
        "Chunks of large values that are damaged or missing here, until they are repaired",
        missing.sum::<u64>() as f64,
    );
    page.gauge(
        "dunlin_catching_up",
        "1 if the node may lack older writes that live replicas have, 0 if not",
        f64::from(node.repair.is_catching_up),
    );
    let down = node.peers.iter().map(|peer| {
        let down = node.repair.down.iter().find(|(down, _)| *down == peer.node);
        let seconds = down.map_or(0.0, |(_, millis)| *millis as f64 / 1e3);
        (vec![("peer", peer.node.to_string())], seconds)
    });
    let help = "How long this node has considered the peer down, or 0";
    page.gauges("dunlin_peer_down_seconds", help, down);
    let jobs = || {
        node.jobs
            .iter()
            .map(|it| (vec![("kind", it.name.to_owned())], it))
    };
    page.gauges(
        "dunlin_jobs_running",
        "Running tasks of a background job",
        jobs().map(|(labels, job)| (labels, job.running as f64)),
    );
    page.gauges(
        "dunlin_jobs_waiting",
        "Queued tasks of a background job",
        jobs().map(|(labels, job)| (labels, job.waiting as f64)),
    );
    page.counter(
        "dunlin_catch_up_keys",
        "Records received through catch-up, including any that this replica already had",
        node.counters.listed_keys,
    );
    page.counter(
        "dunlin_catch_up_bytes",
        "Size of the keys and values received through catch-up",
        node.counters.listed_bytes,
    );
    page.counter(
        "dunlin_settled_keys",
        "Keys whose abandoned Paxos proposal this node has resolved",
        node.counters.settled_keys,
    );
    page.counter(
        "dunlin_transaction_aborts",
        "Transactions that were aborted by a conflict, and retried by this node",
        node.counters.transaction_aborts,
    );
    page.counter(
        "dunlin_claim_recoveries",
        "Claims whose transaction this node has begun to complete or abort for a waiting request",
        node.counters.claim_recoveries,
    );
    page.counter(
        "dunlin_collected_keys",
        "Deleted and expired keys that this node has purged from all their replicas",
        node.counters.collected_keys,
    );
}

fn write_keyspaces(page: &mut Page, node: &NodeMetrics) {
    let keyspaces = || {
        let all = node.repair.keyspaces.iter().filter(|_| node.repair.is_on);
        all.filter_map(|it| {
            let at = node
                .keyspaces
                .binary_search_by_key(&it.keyspace, |(id, _)| *id);
            let (_, name) = &node.keyspaces[at.ok()?];
            Some((vec![("keyspace", name.clone())], it))
        })
    };
    let seconds = |millis: Option<u64>| millis.map_or(f64::INFINITY, |it| it as f64 / 1e3);
    page.gauges(
        "dunlin_lag_fresh_seconds",
        "Replication lag: the node has every quorum write older than this. Infinite if unknown",
        keyspaces().map(|(labels, it)| (labels, seconds(it.fresh_millis))),
    );
    page.gauges(
        "dunlin_lag_complete_seconds",
        "Replication lag: the node has every write older than this, at any level. Infinite if unknown",
        keyspaces().map(|(labels, it)| (labels, seconds(it.complete_millis))),
    );
    page.gauges(
        "dunlin_tombstones",
        "Tombstones and stubs of expired values awaiting collection on this node",
        keyspaces().map(|(labels, it)| (labels, it.tombstones as f64)),
    );
    let held_back = |by: fn(&KeyspaceRepair) -> Option<NodeId>| {
        keyspaces().map(move |(mut labels, it)| {
            labels.push(("peer", by(it).map_or_else(String::new, |it| it.to_string())));
            (labels, f64::from(by(it).is_some()))
        })
    };
    page.gauges(
        "dunlin_lag_held_back",
        "1 for the replica, possibly this node, that keeps the complete lag above 5 s. Otherwise 0",
        held_back(KeyspaceRepair::unusual_lag_by),
    );
    page.gauges(
        "dunlin_collection_held_back",
        "1 for the replica that blocks tombstone collection. Otherwise 0",
        held_back(|it| it.collection_held_back_by),
    );
}
