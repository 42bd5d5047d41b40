//! [`Acceptors`]: decides whether a fast round is likely to beat two classic ones
//! (docs/protocol.md 1.13).

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::register::RegisterReply;
use dunlin_protocol::{Answer, KeyspaceId, MAX_REPLICAS, NodeId, Topology, Version};
use dunlin_quorum::Latency;

use crate::core::coordinator::Context;
use crate::core::coordinator::requests::Requests;

/// How much jitter counts against a quorum. On busy nodes, queueing alone makes latencies differ,
/// and classic rounds would add to it.
const MAX_JITTER: Duration = Duration::from_millis(2);

/// How long each node takes to vote, this node included. Unlike the round trips of reads and pings,
/// that includes a sync.
#[derive(Default)]
pub(in crate::core::coordinator) struct Acceptors(BTreeMap<NodeId, Acceptor>);

#[derive(Default)]
struct Acceptor {
    latency: Latency,
    /// Whether it has missed or refused a round since it last accepted a proposal.
    is_failing: bool,
}

impl Acceptors {
    /// Notes a node's answer to a proposer.
    pub(in crate::core::coordinator) fn observe(
        &mut self,
        node: NodeId,
        answer: &Answer,
        took: Duration,
    ) {
        match answer {
            Answer::Reply(RegisterReply::Accepted { .. } | RegisterReply::AcceptedFast { .. }) => {
                let acceptor = self.0.entry(node).or_default();
                if std::mem::take(&mut acceptor.is_failing) {
                    // The average would take several more fallbacks to follow a node that is slow.
                    acceptor.latency = Latency::default();
                }
                acceptor.latency.observe(took);
            }
            Answer::Refused { .. } => self.note_failure(node),
            _ => {}
        }
    }

    /// Rules out fast rounds with a node until it has accepted a classic proposal.
    pub(super) fn note_failure(&mut self, node: NodeId) {
        self.0.entry(node).or_default().is_failing = true;
    }

    /// Forgets the nodes that have left.
    pub(in crate::core::coordinator) fn retain_members(&mut self, topology: &Topology) {
        self.0.retain(|node, _| topology.member(*node).is_some());
    }

    /// Returns the local replica and the expected duration of a fast round, if one is worth trying.
    pub(super) fn plan(&self, requests: &Requests, cx: &Context<'_>) -> Option<(usize, Duration)> {
        let (keyspace, list) = (requests.keyspace, &requests.list);
        let local = list.number_of(cx.me)?;
        let replicas = cx.placement.replicas(keyspace, requests.partition)?;
        // Keepers change without a copy, so F5 would not hold for the topology's key.
        if !cx.has_version(Version::FAST_ROUND)
            || keyspace == KeyspaceId::TOPOLOGY
            || replicas.new.is_some()
        {
            return None;
        }
        // After a recovery, followers join the quorum and would hide a chosen proposal (F2).
        if !list.quorums.followers().is_empty() {
            return None;
        }
        let deciding = list.quorums.deciding();
        // This node stands in for the region's first replica, so that replica is in trouble.
        if deciding.and(list.quorums.region_of(local)).iter().next() != Some(local) {
            return None;
        }
        let (mut slowest, mut bounds) = (Duration::ZERO, [Duration::ZERO; MAX_REPLICAS]);
        for replica in deciding.iter() {
            let latency = self.latency(list.nodes[replica], cx)?;
            slowest = slowest.max(latency.estimate());
            bounds[replica] = latency.p95().min(latency.estimate() + MAX_JITTER);
        }
        let twice_as_fast = deciding.iter().filter(|it| 2 * bounds[*it] < slowest);
        (!list.quorums.is_quorum(twice_as_fast.collect())).then_some((local, slowest))
    }

    /// Returns how long a node takes to vote, or `None` if it is not expected to.
    fn latency(&self, node: NodeId, cx: &Context<'_>) -> Option<Latency> {
        if !cx.peers.is_alive(node) || cx.peers.avoidance.replicas.is_ejected(node) {
            return None;
        }
        if let Some(acceptor) = self.0.get(&node) {
            return (!acceptor.is_failing).then_some(acceptor.latency);
        }
        let mut latency = Latency::default();
        latency.observe(cx.peers.round_trip(node));
        Some(latency)
    }
}
