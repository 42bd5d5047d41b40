//! Asks the members which chunks of large values they lack.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::{Client, NodeId, RepairStatus};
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
    let chosen = || {
        keyspaces
            .iter()
            .filter_map(|name| topology.keyspace_named(name))
    };
    let partitions =
        chosen().flat_map(|it| &topology.assignments[usize::from(it.assignment)].partitions);
    let mut missing: BTreeMap<_, _> = partitions
        .flat_map(|it| it.voters())
        .map(|it| (it.node, 0))
        .collect();
    for (node, count) in &mut missing {
        let mut status = client.repair_status_of(*node, timeout).await?;
        while status.tasks(RepairStatus::CHUNK_AUDIT) > 0 {
            sleep(POLL_INTERVAL).await;
            status = client.repair_status_of(*node, timeout).await?;
        }
        *count = chosen().map(|it| status.missing_chunks(it.id)).sum();
    }
    missing.retain(|_, count| *count > 0);
    Ok(missing)
}
