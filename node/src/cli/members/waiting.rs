//! [`wait`]: waits until no partition moves any more.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_client::{Client, Health, NodeId};
use dunlin_node::admin::{Moves, Obstacles};
use dunlin_protocol::{Status, Topology};
use tokio::time::sleep;

use crate::cli::cluster::ask_all;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::counted;
use crate::cli::terminal::progress::Progress;

/// Time between two looks at the topology.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The nodes are asked for their state once in so many looks.
const LOOKS: u32 = 25;

/// Waits until no partition moves any more, and shows how many are left. If a node is named, waits
/// only until it has left. Says what stands in the way, and fails if that takes an operator.
pub(super) async fn wait(
    common: &Common,
    client: &Client,
    leaving: Option<NodeId>,
) -> Result<(), Failure> {
    let progress = Progress::new(common.json, "partitions");
    let ended = tokio::select! {
        biased;
        ended = watch(common, client, leaving, &progress) => ended,
        () = common.interrupted() => {
            let message = "interrupted, which does no harm: rebalancing continues. `dunlin node wait` waits again";
            Err(Failure::local(message))
        }
    };
    progress.finish();
    ended
}

async fn watch(
    common: &Common,
    client: &Client,
    leaving: Option<NodeId>,
    progress: &Progress,
) -> Result<(), Failure> {
    let (mut left, mut told) = (0, BTreeSet::new());
    let mut was_hopeless = false;
    for look in 0.. {
        let is_over =
            |it: &Topology| leaving.map_or(Moves::of(it).is_over, |node| it.member(node).is_none());
        let topology = client.refresh_topology().await?;
        if is_over(&topology) && is_over(&*client.confirm_topology().await) {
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
            let statuses = ask_all(common, client).await?;
            let obstacles = Obstacles::of(&topology, |node| statuses.is_working(node)).lasting();
            // A hung disk may recover.
            let is_blocked = is_blocked(&topology, &moves, &obstacles)
                && !obstacles.nodes().any(|it| statuses.is_alive(it));
            if is_blocked && was_hopeless {
                let message = obstacles.sentences().join(". ");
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
