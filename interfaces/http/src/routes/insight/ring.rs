//! `/v1/ring/{keyspace}`: how a keyspace is spread over the nodes, and what moves.

use std::collections::BTreeMap;

use axum::Extension;
use axum::extract::{Path, RawQuery, State};
use axum::response::Response;
use dunlin_client::{NodeId, Status};
use dunlin_protocol::{Holder, Replicas, Right, Rights};
use serde::Serialize;
use utoipa::ToSchema;

use crate::deadline::read_within;
use crate::problem::Problem;
use crate::request::Query;
use crate::routes::openapi::{KeyspacePath, NoKeyspace, Refused};
use crate::routes::{App, json_response};

/// The partitions of a keyspace, by node.
#[derive(Serialize, ToSchema)]
struct Ring {
    /// Name of the keyspace.
    keyspace: String,
    /// Epoch of the topology.
    epoch: u64,
    /// Number of partitions.
    partitions: usize,
    /// The nodes that hold or copy a partition.
    shares: Vec<RingShare>,
    /// The partitions being rebalanced, counted by source and destination.
    moves: Vec<RingMove>,
}

/// A node's part of a keyspace.
#[derive(Default, Serialize, ToSchema)]
struct RingShare {
    /// Id of the node.
    node: u64,
    /// Number of partitions that it holds or copies.
    replicas: usize,
    /// Number of partitions for which it is the first replica.
    first: usize,
    /// `replicas` as a fraction of all partitions, from 0 to 1.
    share: f64,
}

/// Partitions that move between the same nodes. Both lists are empty if only roles change.
#[derive(PartialEq, Debug, Serialize, ToSchema)]
struct RingMove {
    /// The source nodes.
    from: Vec<u64>,
    /// The destination nodes.
    to: Vec<u64>,
    /// Their number.
    partitions: usize,
}

/// Shows how a keyspace is spread over the nodes
///
/// This needs the right to read the keyspace.
#[utoipa::path(
    get,
    path = "/v1/ring/{keyspace}",
    tag = "Cluster",
    params(KeyspacePath),
    responses((status = 200, description = "Shares and moves", body = Ring), NoKeyspace, Refused)
)]
pub(crate) async fn ring(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let limit = Query::of_cluster(query.as_deref(), app.longest_timeout)?;
    rights.check(&name, Right::Read)?;
    let client = app.pinned(&name)?;
    read_within(limit, client.refresh_topology()).await??;
    let id = read_within(limit, client.resolve_keyspace()).await??;
    let topology = client.topology();
    let Some(keyspace) = topology.keyspace(id) else {
        let message = format!("no keyspace is named `{name}`");
        return Err(Problem::of(Status::UnknownKeyspace, message));
    };
    let partitions = &topology.assignments[usize::from(keyspace.assignment)].partitions;
    Ok(json_response(&Ring {
        keyspace: name,
        epoch: topology.epoch.0,
        partitions: partitions.len(),
        shares: shares(partitions),
        moves: moves(partitions),
    }))
}

fn shares(partitions: &[Replicas]) -> Vec<RingShare> {
    let mut shares = BTreeMap::<NodeId, RingShare>::new();
    for (place, node) in partitions.iter().flat_map(|it| it.nodes().enumerate()) {
        let share = shares.entry(node).or_default();
        share.node = node.0;
        share.replicas += 1;
        share.first += usize::from(place == 0);
        share.share = share.replicas as f64 / partitions.len() as f64;
    }
    shares.into_values().collect()
}

fn moves(partitions: &[Replicas]) -> Vec<RingMove> {
    let without = |these: &[Holder], those: &[Holder]| {
        let nodes = these.iter().map(|it| it.node);
        let only = nodes.filter(|node| those.iter().all(|it| it.node != *node));
        let mut only: Vec<_> = only.map(|node| node.0).collect();
        only.sort_unstable();
        only
    };
    let mut counts = BTreeMap::<_, usize>::new();
    for Replicas { old, new, .. } in partitions {
        if let Some(new) = new {
            let way = (without(old, new), without(new, old));
            *counts.entry(way).or_default() += 1;
        }
    }
    let shown = |((from, to), partitions)| RingMove {
        from,
        to,
        partitions,
    };
    counts.into_iter().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use dunlin_client::Epoch;

    use super::*;

    #[test]
    fn node_that_copies_has_a_share_and_a_move() {
        let mut partitions = vec![Replicas::founded(Epoch(1), [1, 2].map(NodeId)); 4];
        for replicas in &mut partitions[..3] {
            replicas.retarget(Epoch(2), &[1, 3].map(NodeId), &[]);
        }
        let shares = shares(&partitions).into_iter();
        let shares: Vec<_> = shares.map(|it| (it.node, it.first, it.share)).collect();
        assert_eq!(shares, [(1, 4, 1.0), (2, 0, 1.0), (3, 0, 0.75)]);
        let expected = RingMove {
            from: vec![2],
            to: vec![3],
            partitions: 3,
        };
        assert_eq!(moves(&partitions), [expected]);
    }
}
