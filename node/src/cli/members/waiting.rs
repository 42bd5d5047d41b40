//! [`wait`]: waits until no partition moves any more.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Client, Health, NodeId};
use dunlin_membership::system_awaits_witness;
use dunlin_node::admin::{Moves, Obstacles};
use dunlin_protocol::{KeyspaceId, Status, Topology, Version};
use tokio::time::{Instant, sleep};

use crate::cli::cluster::ask_all;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::counted;
use crate::cli::terminal::progress::Progress;

/// Time between two looks at the topology.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The nodes are asked for their state once in so many looks.
const LOOKS: u32 = 25;
/// For how long transient errors are retried.
const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until no partition moves any more, and shows how many are left. If a node is named, waits
/// only until it has left. Says what stands in the way, and fails if that takes an operator.
pub(crate) async fn wait(
    common: &Common,
    client: &Client,
    leaving: Option<NodeId>,
) -> Result<(), Failure> {
    wait_for(common, client, leaving, None).await
}

/// Waits until no partition of a keyspace moves any more. Fails if nodes that are down block that.
pub(crate) async fn wait_for_keyspace(
    common: &Common,
    client: &Client,
    name: &str,
) -> Result<(), Failure> {
    let id = client.topology().keyspace_named(name).map(|it| it.id);
    wait_for(common, client, None, id).await
}

/// Returns a topology in which only this keyspace's partitions move.
fn narrow(topology: Arc<Topology>, to: Option<KeyspaceId>) -> Arc<Topology> {
    let Some(id) = to else { return topology };
    let mut own = Arc::unwrap_or_clone(topology);
    let place = own.keyspace(id).map(|it| usize::from(it.assignment));
    own.assignments = Vec::from_iter(place.map(|at| own.assignments.swap_remove(at)));
    own.keyspaces.retain(|it| it.id == id && place.is_some());
    own.keyspaces.iter_mut().for_each(|it| it.assignment = 0);
    own.into()
}

async fn wait_for(
    common: &Common,
    client: &Client,
    leaving: Option<NodeId>,
    keyspace: Option<KeyspaceId>,
) -> Result<(), Failure> {
    let progress = Progress::new(common.json, "partitions");
    let ended = tokio::select! {
        biased;
        ended = watch(common, client, leaving, keyspace, &progress) => ended,
        () = common.interrupted() => {
            let message = "interrupted, which does no harm: rebalancing continues. `dunlin node wait` waits again";
            Err(Failure::local(message))
        }
    };
    progress.finish();
    ended
}

/// Retries `ask` after transient errors. Rebalancing itself can make nodes slow or not ready.
async fn retrying<T>(ask: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let until = Instant::now() + PATIENCE;
    loop {
        match ask().await {
            Err(it) if !it.status.is_transient() && it.status != Status::Connect => return Err(it),
            Err(it) if Instant::now() >= until => {
                return Err(it.advice("Only the wait has failed. `dunlin node wait` waits again."));
            }
            Err(_) => sleep(POLL_INTERVAL).await,
            Ok(answer) => return Ok(answer),
        }
    }
}

async fn watch(
    common: &Common,
    client: &Client,
    leaving: Option<NodeId>,
    keyspace: Option<KeyspaceId>,
    progress: &Progress,
) -> Result<(), Failure> {
    let (mut left, mut told) = (0, BTreeSet::new());
    let mut was_hopeless = false;
    let mut can_enlist = client.cluster_version() >= Version::FAILOVER;
    for look in 0.. {
        let is_over = |it: &Topology| match (leaving, keyspace) {
            (Some(node), _) => it.member(node).is_none(),
            (_, Some(_)) => Moves::of(it).partitions == 0,
            _ => Moves::of(it).is_over && !(can_enlist && system_awaits_witness(it)),
        };
        let topology = retrying(async || Ok(client.refresh_topology().await?)).await?;
        let topology = narrow(topology, keyspace);
        if is_over(&topology) && is_over(&narrow(client.confirm_topology().await, keyspace)) {
            break;
        }
        let moves = Moves::of(&topology);
        // More partitions may begin to move meanwhile.
        progress.found(moves.partitions.saturating_sub(left));
        for _ in moves.partitions..left {
            progress.advance(0);
        }
        left = moves.partitions;
        if look % LOOKS == 0 {
            let statuses = retrying(async || ask_all(common, client).await).await?;
            let obstacles = Obstacles::of(&topology, |node| statuses.is_working(node)).lasting();
            can_enlist &= topology.staying().all(|it| statuses.is_working(it.id));
            let mut reasons = obstacles.sentences();
            let copiers = moves
                .copying
                .keys()
                .filter(|it| keyspace.is_some() && !statuses.is_alive(**it));
            reasons.extend(
                copiers
                    .map(|it| format!("node {it} has to copy partitions, but is down: start it")),
            );
            // A hung disk may recover.
            let is_blocked = (keyspace.is_some() && !reasons.is_empty()
                || is_blocked(&topology, &moves, &obstacles))
                && !obstacles.nodes().any(|it| statuses.is_alive(it));
            if is_blocked && was_hopeless {
                let message = reasons.join(". ");
                return Err(Failure::new(Status::Unavailable, message));
            }
            was_hopeless = is_blocked;
            // Each is told once, although its numbers change.
            let mut tell = |about: String, note: String| {
                if told.insert(about) {
                    progress.note(&format!("note: {note}"));
                }
            };
            for shortage in &obstacles.shortages {
                tell(shortage.keyspaces.concat(), shortage.to_string());
            }
            for drop in &obstacles.drops {
                tell(drop.to_string(), drop.to_string());
            }
            for region in obstacles.regions.iter().filter(|_| look > 0) {
                tell(region.clone(), region.clone());
            }
            for own in statuses.answering() {
                let (node, reason) = (own.node, &own.reason);
                if own.health == Health::Suspect
                    || statuses.is_alive(node) && !statuses.takes_writes(node)
                    || look > 0 && moves.newcomers.contains(&node) && own.health != Health::Ready
                {
                    let about = reason.replace(|c: char| c.is_ascii_digit(), "");
                    let state = own.health.word();
                    tell(
                        format!("{node}{about}"),
                        format!("node {node} is {state}: {reason}"),
                    );
                }
            }
            // A node that was just started gets some seconds.
            let is_down = |node: &NodeId| look > 0 && !statuses.is_alive(*node);
            for node in moves.newcomers.iter().copied().filter(is_down) {
                let note = format!("node {node} gets its share of the data once it runs: start it");
                tell(format!("{node} is down"), note);
            }
            for node in moves.copying.keys().copied().filter(is_down) {
                let partitions = counted(moves.to_copy(node), "partition");
                let note = format!("node {node} has to copy {partitions}, but is down: start it");
                tell(format!("{node} is down"), note);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Whether all that is left to do waits for members that leave and are down. Other members that are
/// down are expected back.
fn is_blocked(topology: &Topology, moves: &Moves, obstacles: &Obstacles) -> bool {
    let stuck: usize = obstacles.shortages.iter().map(|it| it.stuck).sum();
    let leaves = |node| topology.member(node).is_some_and(|m| m.is_leaving);
    let is_blocked = obstacles.nodes().next().is_some() && obstacles.nodes().all(leaves);
    is_blocked && moves.partitions <= stuck as u64 && moves.newcomers.is_empty()
}
