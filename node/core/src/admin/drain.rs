//! Prepares a node for maintenance.

use std::time::Duration;

use dunlin_client::{Client, ClusterStatus, Health, NodeId};
use dunlin_membership::Losses;
use dunlin_protocol::Topology;
use dunlin_protocol::availability::Report;
use tokio::time::{Instant, sleep};

use super::members::POLL_INTERVAL;
use super::statuses::report;
use super::{AdminError, Statuses, counted};

/// Sends a node's clients to other nodes, and waits until it has answered all their requests.
pub async fn drain(client: &Client, node: NodeId, timeout: Duration) -> Result<(), AdminError> {
    let until = Instant::now() + timeout;
    loop {
        match client.drain(node, true, timeout).await? {
            0 => return Ok(()),
            left if Instant::now() >= until => {
                let left = counted(left, "request");
                let message =
                    format!("node {node} is still working on {left}: wait, and try again");
                return Err(AdminError::Unfinished(message));
            }
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Checks that everything has a quorum without the node. Nodes that are drained may stop, too, and
/// those that are not known to store writes do not count.
pub fn check(topology: &Topology, statuses: &Statuses, node: NodeId) -> Result<(), AdminError> {
    let is_there = |node: NodeId| {
        let own = statuses.answers.get(&node).and_then(|it| it.as_ref().ok());
        let stays = |it: &ClusterStatus| {
            it.health != Health::Drained
                && report(it).is_healthy()
                && !it.reason.starts_with(Report::NO_SPACE)
        };
        statuses.is_alive(node) && own.is_some_and(stays)
    };
    let losses = Losses::with_only(topology, |other| other != node && is_there(other));
    if losses.are_none() {
        return Ok(());
    }
    let others = topology.members.iter().map(|member| member.id);
    let away = others.filter(|other| *other != node && !is_there(*other));
    let away: Vec<String> = away.map(|node| node.to_string()).collect();
    let advice = match &away[..] {
        [] => "there are too few replicas".to_owned(),
        away => format!(
            "first get these nodes ready (`dunlin status` says how), or end their drain: {}",
            away.join(", ")
        ),
    };
    let lost = match counted(losses.partitions as u64, "partition") {
        partitions if losses.partitions > 0 => {
            format!("{partitions} would have no quorum, and requests would fail")
        }
        _ if losses.keepers => "members could not change".to_owned(),
        _ => "a node that restarts could take no writes, because only half are left".to_owned(),
    };
    let message = format!("without node {node}, {lost}: {advice}, or add --force");
    Err(AdminError::QuorumAtRisk(message))
}
