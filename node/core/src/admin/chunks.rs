//! Asks the members which chunks of large values they lack.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::{Client, NodeId, RepairStatus, boxed};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::AdminError;
use super::members::POLL_INTERVAL;

/// Returns the nodes on which chunks of these keyspaces are damaged or missing, and how many.
/// Waits for nodes that are still counting.
pub async fn missing(
    client: &Client,
    keyspaces: &[String],
    timeout: Duration,
) -> Result<BTreeMap<NodeId, u64>, AdminError> {
    let topology = client.topology();
    let chosen = Vec::from_iter(
        keyspaces
            .iter()
            .filter_map(|it| topology.keyspace_named(it)),
    );
    let assignments = BTreeSet::from_iter(chosen.iter().map(|it| usize::from(it.assignment)));
    let (mut nodes, mut asked) = (BTreeSet::new(), JoinSet::new());
    for replicas in assignments
        .into_iter()
        .flat_map(|it| &topology.assignments[it].partitions)
    {
        nodes.extend(replicas.voters().map(|it| it.node));
    }
    for node in nodes {
        let client = client.clone();
        asked.spawn(boxed(async move {
            loop {
                match client.repair_status_of(node, timeout).await {
                    Ok(it) if it.tasks(RepairStatus::CHUNK_AUDIT) > 0 => sleep(POLL_INTERVAL).await,
                    status => return (node, status),
                }
            }
        }));
    }
    let mut missing = BTreeMap::<_, u64>::new();
    while let Some(joined) = asked.join_next().await {
        let (node, status) = joined.unwrap_or_else(|it| std::panic::resume_unwind(it.into_panic()));
        let status = status?;
        missing.insert(
            node,
            chosen.iter().map(|it| status.missing_chunks(it.id)).sum(),
        );
    }
    missing.retain(|_, count| *count > 0);
    Ok(missing)
}
