//! Waits until a cluster has recovered from faults.

use std::time::Duration;

use dunlin_client::{Client, Health};
use dunlin_protocol::{NodeId, Status};
use tokio::time::{Instant, sleep, timeout_at};

use crate::cli::dev::layout::{Layout, Node};
use crate::cli::dev::{PAUSE, connect, serves_http};
use crate::cli::failure::Failure;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until all nodes are ready, and reach each other.
pub(super) async fn await_connected(layout: &Layout, limit: Duration) -> Result<(), Failure> {
    wait(layout, &layout.nodes, limit, false).await
}

/// Also waits until every earlier write is on all its replicas.
pub(super) async fn await_healthy(
    layout: &Layout,
    nodes: &[Node],
    limit: Duration,
) -> Result<(), Failure> {
    wait(layout, nodes, limit, true).await
}

async fn wait(
    layout: &Layout,
    nodes: &[Node],
    limit: Duration,
    repairs: bool,
) -> Result<(), Failure> {
    let deadline = Instant::now() + limit;
    // A new client has no backoff for the nodes that were down.
    let client = connect(layout, deadline).await?;
    let mut why = "a node does not respond".to_owned();
    let waiting = async {
        for node in nodes {
            while let Err(trouble) = check(node, &client).await {
                why = format!("node {}: {trouble}", node.id);
                sleep(PAUSE).await;
            }
        }
        why = "the replicas are not in sync".to_owned();
        while repairs && let Err(error) = client.await_repair(None, None, |_| {}).await {
            why = error.to_string();
            sleep(PAUSE).await;
        }
    };
    let waited = timeout_at(deadline, Box::pin(waiting)).await;
    client.close().await;
    let message = format!("the cluster is not healthy after {limit:?}: {why}");
    waited.map_err(|_| Failure::new(Status::NotReady, message))
}

async fn check(node: &Node, client: &Client) -> Result<(), String> {
    let id = NodeId(node.id);
    if client.topology().member(id).is_none() {
        return Ok(());
    }
    let status = client
        .status_of(id, STATUS_TIMEOUT)
        .await
        .map_err(|e| e.to_string())?;
    if status.health != Health::Ready {
        return Err(status.reason);
    }
    if let Some(member) = status.members.iter().find(|it| !it.alive) {
        return Err(format!("it cannot reach node {}", member.node));
    }
    if let Some(http) = node.http
        && !serves_http(http).await.unwrap_or(false)
    {
        return Err("its HTTP interface is not ready".to_owned());
    }
    Ok(())
}
