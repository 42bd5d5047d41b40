//! What the node's thread knows: requests, peers, clients and health.

use std::collections::BTreeMap;

use dunlin_client::{AutoRemoveState, AutoRemoveStatus, Health};
use dunlin_protocol::KeyspaceId;

use super::page::{Labels, Page};
use crate::transport::TransportMetrics;
use crate::{NodeMetrics, RequestKind};

const HEALTH: [Health; 7] = [
    Health::Ready,
    Health::Lagging,
    Health::Starting,
    Health::Drained,
    Health::Suspect,
    Health::Full,
    Health::Failed,
];

pub(super) fn write(page: &mut Page, node: &NodeMetrics, transport: &TransportMetrics) {
    let labels = vec![
        ("cluster", node.cluster.to_string()),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
    ];
    let help = "Identifies the node. The value is always 1";
    page.gauges("dunlin_node_info", help, [(labels, 1.0)]);
    let health = HEALTH.map(|health| {
        let labels = vec![("state", health.word().to_owned())];
        (labels, f64::from(health == node.health))
    });
    let help = "1 for the state of the node, 0 for the others. `dunlin status` shows the reason";
    page.gauges("dunlin_health", help, health);
    page.gauge(
        "dunlin_overloaded",
        "1 while the node or its clients keep refusing requests because of overload",
        node.is_overloaded.into(),
    );
    page.gauge(
        "dunlin_suspect_partitions",
        "Partitions that may have lost data here. The node does not serve them",
        node.suspect_partitions.into(),
    );
    page.gauge("dunlin_epoch", "Epoch of the topology", node.epoch.0 as f64);
    write_requests(page, node);
    write_scheduler(page, node);
    write_peers(page, node);
    write_auto_remove(page, &node.auto_remove);
    let regions = transport.region_bytes.iter();
    page.counters(
        "dunlin_peer_region_sent_bytes",
        "Bytes sent to the nodes of another region, excluding IP and UDP headers",
        regions.map(|(region, bytes)| (vec![("region", region.clone())], *bytes as f64)),
    );
    page.gauge(
        "dunlin_data_bytes",
        "Disk space used by the data directory",
        node.disk_bytes as f64,
    );
    page.gauge(
        "dunlin_clients",
        "Clients connected over the native protocol",
        transport.clients as f64,
    );
    page.gauge(
        "dunlin_client_memory_bytes",
        "Memory used by clients of the native protocol",
        transport.client_bytes as f64,
    );
    page.counter(
        "dunlin_refused_clients",
        "Clients refused at the connection limit",
        transport.refused_clients,
    );
    page.gauge(
        "dunlin_certificate_end_timestamp_seconds",
        "When the node's certificate expires, in seconds since 1970",
        transport.certificate_end.0 as f64 / 1e3,
    );
    page.gauges(
        "dunlin_ca_end_timestamp_seconds",
        "When the CA or the issuer of the node's certificate expires, in seconds since 1970",
        node.ca_end.map(|end| (Vec::new(), end.0 as f64 / 1e3)),
    );
    page.gauge(
        "dunlin_suspended_nodes_up",
        "Live nodes of a region that waits for `dunlin region restore`",
        node.returned_nodes as f64,
    );
}

fn write_auto_remove(page: &mut Page, status: &AutoRemoveStatus) {
    let states = AutoRemoveState::ALL.iter().map(|state| {
        let labels = vec![("state", state.word().to_owned())];
        (labels, f64::from(*state == status.state))
    });
    let help = "1 for the state of auto-remove, 0 for the others. `dunlin status` shows the reason";
    page.gauges("dunlin_auto_remove", help, states);
    page.gauge(
        "dunlin_auto_removed_nodes",
        "Automatically removed nodes that no new node has replaced",
        status.removed.len() as f64,
    );
}

fn write_requests(page: &mut Page, node: &NodeMetrics) {
    let requests = &node.counters.requests;
    let answers = requests.iter().flat_map(|(kind, counts)| {
        counts.statuses.iter().map(|(status, count)| {
            let mut labels = labels_of(kind);
            labels.push(("code", status.code().to_owned()));
            labels.push(("status", status.http().to_string()));
            (labels, *count as f64)
        })
    });
    page.counters(
        "dunlin_requests",
        "Responses to clients, by code and HTTP status",
        answers,
    );
    page.histograms(
        "dunlin_request_duration_seconds",
        "Request latency, from arrival to response",
        requests
            .iter()
            .map(|(kind, counts)| (labels_of(kind), (&counts.durations).into())),
    );
    let travelled = requests.iter().filter(|(_, counts)| counts.round_trips > 0);
    page.counters(
        "dunlin_request_round_trips",
        "Round trips between nodes needed to serve requests, excluding scans",
        travelled.map(|(kind, counts)| (labels_of(kind), counts.round_trips as f64)),
    );
    page.counter(
        "dunlin_refused_ballots",
        "Paxos contention: times that a competing operation on the same key was ahead at a replica",
        node.counters.refused_ballots,
    );
    page.counter(
        "dunlin_shared_reads",
        "Reads coalesced with another read of the same key",
        node.counters.shared_reads,
    );
    page.counter(
        "dunlin_repairs",
        "Records that this replica received through read repair",
        node.counters.repairs,
    );
    page.counter(
        "dunlin_copied_bytes",
        "Size of the keys and values received through partition transfers",
        node.counters.copied_bytes,
    );
    page.gauge(
        "dunlin_requests_under_way",
        "Client requests in flight",
        node.requests as f64,
    );
    page.gauge(
        "dunlin_requests_under_way_bytes",
        "Size of the keys and values of requests in flight",
        node.request_bytes as f64,
    );
    page.gauge(
        "dunlin_replies_waiting",
        "Replies to clients and nodes that wait for the disk",
        node.waiting_replies as f64,
    );
    page.gauge(
        "dunlin_watches",
        "Change feed requests of watches and backups that are waiting for changes or for a page",
        node.watches as f64,
    );
}

fn labels_of(kind: &RequestKind) -> Labels {
    vec![
        ("operation", kind.operation.to_owned()),
        (
            "level",
            kind.regional
                .map_or_else(|| kind.level.to_string(), str::to_owned),
        ),
    ]
}

fn write_peers(page: &mut Page, node: &NodeMetrics) {
    let peers = || {
        let peers = node.peers.iter();
        peers.map(|peer| (vec![("peer", peer.node.to_string())], peer))
    };
    page.gauges(
        "dunlin_peer_up",
        "1 if this node reaches the peer, 0 if not",
        peers().map(|(labels, peer)| (labels, f64::from(peer.is_alive))),
    );
    let all = node.peers.iter().map(|peer| peer.node).chain([node.node]);
    page.gauges(
        "dunlin_peer_avoided",
        "1 if this node avoids the peer because it is slow or refuses requests. The peer may be the node itself",
        all.map(|peer| {
            let is_avoided = node.repair.avoided.contains(&peer);
            (vec![("peer", peer.to_string())], f64::from(is_avoided))
        }),
    );
    page.counter(
        "dunlin_avoidances",
        "Times that this node began to avoid a node",
        node.avoidances,
    );
    let known = peers().filter(|(_, peer)| !peer.round_trip.is_zero());
    page.gauges(
        "dunlin_peer_round_trip_seconds",
        "Typical round-trip time to the peer",
        known.map(|(labels, peer)| (labels, peer.round_trip.as_secs_f64())),
    );
    let offsets = peers().filter_map(|(labels, peer)| Some((labels, peer.clock_offset?)));
    page.gauges(
        "dunlin_peer_clock_offset_seconds",
        "Clock offset: the peer's clock minus this node's clock",
        offsets.map(|(labels, millis)| (labels, millis as f64 / 1e3)),
    );
    page.gauge(
        "dunlin_clock_deviation_seconds",
        "System clock minus the time that the node uses",
        node.clock_deviation as f64 / 1e3,
    );
}

/// Writes the number of keys and of chunks of large values.
pub(super) fn write_keys(page: &mut Page, node: &NodeMetrics, values: &BTreeMap<KeyspaceId, u64>) {
    let count = |of: fn(KeyspaceId) -> KeyspaceId| {
        node.keyspaces.iter().map(move |(id, name)| {
            let count = values.get(&of(*id)).copied().unwrap_or(0);
            (vec![("keyspace", name.clone())], count as f64)
        })
    };
    page.gauges(
        "dunlin_keys",
        "Keys with a value on this node. Expired values count until they are replaced",
        count(|id| id),
    );
    page.gauges(
        "dunlin_chunks",
        "Chunks of large values that are stored here",
        count(KeyspaceId::chunks),
    );
}

fn write_scheduler(page: &mut Page, node: &NodeMetrics) {
    page.gauge(
        "dunlin_background_rate_bytes",
        "Bytes per second that background work may use under client load",
        node.background_rate as f64,
    );
    page.gauge(
        "dunlin_longest_step_seconds",
        "Longest step of the request thread in the last minute, including preemption",
        node.longest_step.as_secs_f64(),
    );
    page.counter(
        "dunlin_slow_steps",
        "Steps that held the request thread for more than a millisecond",
        node.slow_steps,
    );
}
