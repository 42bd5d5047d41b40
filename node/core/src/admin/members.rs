//! Changes of the members: a node leaves, or gets another address, site or share of the data.

use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Client, NodeId};
use dunlin_membership::Losses;
use dunlin_protocol::{Change, MemberChange, Topology};
use tokio::time::{Instant, sleep};

use super::{AdminError, Plan, Statuses};
use crate::config::host_of;

/// How long the cluster may take to decide a change, unless the caller knows better.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two requests that ask whether something has ended.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks that the members that work can finish `plan`, in which `node` leaves.
pub fn check_leave(plan: &Plan, statuses: &Statuses, node: NodeId) -> Result<(), AdminError> {
    // A full node can hand its data over, but cannot take any.
    let is_there = |it| statuses.takes_writes(it) || it == node && statuses.is_working(it);
    let mut obstacles = plan.obstacles(is_there).sentences();
    if !plan.next.keepers.has_quorum(|it| statuses.is_working(it)) {
        let keepers = "the nodes that keep the topology have no quorum: start those that are down";
        obstacles.push(keepers.to_owned());
    }
    if obstacles.is_empty() {
        return Ok(());
    }
    let sick = statuses.answering().filter(|it| !is_there(it.node));
    obstacles.extend(sick.map(|it| format!("Node {} counts as down: {}", it.node, it.reason)));
    Err(AdminError::QuorumAtRisk(format!(
        "node {node} could not leave: {}. With --force, the other partitions move in the meantime",
        obstacles.join(". ")
    )))
}

/// Lets a node leave. Returns once that is decided, while its partitions still move.
pub async fn leave(client: &Client, node: NodeId, timeout: Duration) -> Result<(), AdminError> {
    let is_gone = |topology: &Topology| {
        let stays = topology.member(node).is_some_and(|m| !m.is_leaving);
        (!stays).then_some(())
    };
    decide(client, Change::Leave(node), timeout, is_gone).await?;
    Ok(())
}

/// Completes a change of a member: a host that was taken from the old address follows the new one.
pub fn complete(
    topology: &Topology,
    node: NodeId,
    mut to: MemberChange,
) -> Result<MemberChange, AdminError> {
    let member = topology.member(node).ok_or(AdminError::NoMember(node))?;
    if let (Some(address), None) = (&to.address, &to.host)
        && member.host == host_of(&member.address)
    {
        to.host = Some(host_of(address).to_owned());
    }
    Ok(to)
}

/// Checks that `plan` leaves no more partitions without a quorum than `topology` does.
pub fn check_set(topology: &Topology, plan: &Plan, statuses: &Statuses) -> Result<(), AdminError> {
    let loses = |is_there: fn(&Statuses, NodeId) -> bool| {
        let missing = |of| Losses::with_only(of, |it| is_there(statuses, it)).missing_quorums();
        missing(&plan.next) > missing(topology)
    };
    if loses(Statuses::takes_writes) || loses(Statuses::is_working) {
        let message = "some partitions would have no quorum after this, because other nodes are down or take no writes: get those ready first, or add --force";
        return Err(AdminError::QuorumAtRisk(message.to_owned()));
    }
    Ok(())
}

/// Changes a member's address, site or share of the data.
pub async fn set(
    client: &Client,
    node: NodeId,
    to: &MemberChange,
    timeout: Duration,
) -> Result<(), AdminError> {
    let is_set = |topology: &Topology| {
        let member = topology.member(node)?;
        (to.of(member) == *member).then_some(())
    };
    let to = to.clone();
    decide(client, Change::Set { node, to }, timeout, is_set).await?;
    Ok(())
}

/// Lets the cluster decide a change. Returns what `find` finds in the topology after it.
pub(super) async fn decide<T>(
    client: &Client,
    change: Change,
    timeout: Duration,
    find: impl Fn(&Topology) -> Option<T>,
) -> Result<(T, Arc<Topology>), AdminError> {
    let decided = client.change_members(change, timeout).await;
    // The answer may have been lost, and the change made all the same.
    let timeout = match decided {
        Ok(()) => timeout,
        Err(_) => POLL_INTERVAL * 20,
    };
    let found = await_topology(client, timeout, find).await;
    match (found, decided) {
        (Err(_), Err(error)) => Err(error.into()),
        (found, _) => found,
    }
}

/// Waits until `find` finds something in the topology. It takes a moment until all nodes know a new
/// one.
pub async fn await_topology<T>(
    client: &Client,
    timeout: Duration,
    find: impl Fn(&Topology) -> Option<T>,
) -> Result<(T, Arc<Topology>), AdminError> {
    let until = Instant::now() + timeout;
    loop {
        let is_late = || Instant::now() >= until;
        let topology = match client.refresh_topology().await {
            Err(error) if error.status().is_transient() && !is_late() => client.topology(),
            refreshed => refreshed?,
        };
        if let Some(found) = find(&topology) {
            return Ok((found, topology));
        }
        if is_late() {
            let message = "the change is decided, but no node that answers knows of it yet: `dunlin status` will show it";
            return Err(AdminError::Unfinished(message.to_owned()));
        }
        sleep(POLL_INTERVAL).await;
    }
}
