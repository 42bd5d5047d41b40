//! `dunlin recover`: continues after a majority was lost for good, or is damaged.

use std::collections::BTreeSet;

use dunlin_client::NodeId;
use dunlin_membership::{Losses, name_keyspaces};
use dunlin_node::admin::Obstacles;
use dunlin_node::admin::loss::KeyspaceLoss;
use dunlin_node::admin::recovery::{Damage, Progress, Undecided, accept_loss_with, assess};
use dunlin_protocol::NodeList;

use super::loss;
use crate::cli::cluster::ask_all;
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, say};
use crate::cli::terminal::question::ask_for;

/// What has to be typed before data are given up.
const CONFIRMATION: &str = "lose data";

/// Recover from the permanent loss of a majority of replicas
///
/// Without --accept-loss, the command only reports what is lost. If a single node is lost and the
/// replication factor is at least 2, use `dunlin node replace` instead.
///
/// Recovery permanently removes the nodes that are down. If one of them can still start with its
/// data directory, start it instead. Damaged replicas that cannot heal keep their readable records.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin recover                  Report what would be lost
  dunlin recover --accept-loss    Continue with the surviving replicas")]
pub(crate) struct Recover {
    /// Permanently remove the nodes that are down, and accept the loss of data that only they held.
    /// Also discard the unreadable records of replicas that cannot heal
    #[arg(long)]
    accept_loss: bool,
    /// Skip the confirmation
    #[arg(long, short, requires = "accept_loss")]
    yes: bool,
}

pub(crate) async fn recover(
    common: &Common,
    recover: Recover,
    output: &mut Output,
) -> Result<(), Failure> {
    with_client(common, async |client| {
        let found = assess(client, &ask_all(common, client).await?).await?;
        let is_there = |node| !found.gone.contains(&node);
        let losses = Losses::with_only(&found.topology, is_there);
        let obstacles = Obstacles::of(&found.topology, is_there);
        if losses.are_none() && obstacles.shortages.is_empty() && obstacles.drops.is_empty() && found.damaged.is_empty() && !found.is_awaiting {
            let mut line = "every partition has a majority: nothing has to be recovered".to_owned();
            if !found.gone.is_empty() {
                let down = NodeList(&found.gone);
                line += &format!(". Start {down}, or use `dunlin node replace`");
            }
            return output.result(&line, []);
        }
        let keyspaces = KeyspaceLoss::assess(client, &found, common.timeout).await;
        let report = report(&losses, &obstacles, &keyspaces, &found);
        let facts = |undecided: &Undecided| [
            ("keyspaces", loss::to_json(&keyspaces)),
            ("undecided", loss::undecided_json(undecided)),
            ("gone", found.gone.iter().map(|node| node.0).collect()),
            ("damaged", found.damaged.keys().map(|node| node.0).collect()),
        ];
        if !recover.accept_loss {
            let line = format!("{report}\nTo continue without them, add --accept-loss");
            return output.result(&line, facts(&found.undecided));
        }
        if !recover.yes || !output.is_json() {
            say(&report);
        } else {
            loss::say_undecided(&found.undecided);
        }
        if !recover.yes {
            confirm_loss()?;
        }
        let (is_quiet, mut undecided) = (output.is_json(), found.undecided.clone());
        let progress = |step: Progress<'_>| {
            let lines = if let Progress::MoreDamage(more) = step {
                undecided.add(&more.undecided);
                loss::say_undecided(&more.undecided);
                damage_lines(more)
            } else {
                vec!["Waiting for the survivors to merge their data".to_owned()]
            };
            lines.iter().filter(|_| !is_quiet).for_each(|it| say(it));
        };
        accept_loss_with(client, &found, progress).await?;
        for node in &found.survivors {
            if client.status_of(*node, common.timeout).await.is_err() {
                say(&format!(
                    "warning: the survivor {node} does not answer. Partitions that have lost their majority need it: start it, and run `dunlin node wait`"
                ));
            }
        }
        let mut line = "the damaged replicas that could not heal go on with all that is still readable";
        if !found.gone.is_empty() {
            line = "the cluster goes on without them. Never start these nodes again: they stop on contact, but until then they accept writes that are lost";
        }
        output.result(line, facts(&undecided))
    })
    .await
}

/// Fails unless the user types that data may be given up.
pub(crate) fn confirm_loss() -> Result<(), Failure> {
    let typed = ask_for(&format!("Type `{CONFIRMATION}` to continue without them: "))?;
    match typed.as_deref() {
        Some(CONFIRMATION) => Ok(()),
        _ => Err(Failure::local("nothing was changed")),
    }
}

/// Says what is lost with the nodes that are down and the damaged replicas.
fn report(
    losses: &Losses,
    obstacles: &Obstacles,
    keyspaces: &[KeyspaceLoss],
    found: &Damage,
) -> String {
    let mut lines = Vec::new();
    if !found.gone.is_empty() {
        lines = report_nodes(losses, obstacles, keyspaces, &found.gone);
    }
    lines.extend(damage_lines(found));
    if !found.damaged.is_empty() {
        lines.push(
            "Damaged replicas that cannot heal would keep every record that they can still read. A key that no replica can read is lost, or returns to an older value. Nodes of releases before 0.1.1 erase such replicas instead, so upgrade those first"
                .to_owned(),
        );
    }
    lines.extend(loss::undecided_lines(&found.undecided));
    lines.join("\n")
}

fn damage_lines(found: &Damage) -> Vec<String> {
    let line = |(node, reason)| format!("Node {node} has damaged replicas: {reason}");
    found.damaged.iter().map(line).collect()
}

fn report_nodes(
    losses: &Losses,
    obstacles: &Obstacles,
    keyspaces: &[KeyspaceLoss],
    gone: &BTreeSet<NodeId>,
) -> Vec<String> {
    let ids: Vec<String> = gone.iter().map(ToString::to_string).collect();
    let mut lines = vec![format!("These nodes are down: {}", ids.join(", "))];
    let of = |count: usize| counted(count as u64, "partition");
    for shortage in obstacles.shortages.iter().filter(|it| it.partitions > 0) {
        let (partitions, names) = (of(shortage.partitions), name_keyspaces(&shortage.keyspaces));
        lines.push(format!("No quorum is left in {partitions} of {names}"));
    }
    lines.extend(loss::lines(keyspaces));
    for drop in &obstacles.drops {
        let name = &drop.keyspace;
        lines.push(format!("The drop of the keyspace `{name}` waits for them"));
    }
    let at_risk: usize = obstacles.shortages.iter().map(|it| it.at_risk).sum();
    let without = at_risk.saturating_sub(losses.empty);
    if without > 0 {
        lines.push(format!(
            "{} have lost the majority of their replicas. Writes that were acknowledged may be lost, deleted values may come back, and what was read before may be undone",
            of(without)
        ));
    }
    if losses.empty > 0 {
        let all = of(losses.empty);
        lines.push(format!(
            "{all} have no replica left. All their keys are lost, except those that a healing or new replica can still read. Deleted values may come back"
        ));
    }
    if losses.keepers {
        lines.push(
            "The majority of the nodes that keep the topology is lost. The latest changes of members and keyspaces may be undone"
                .to_owned(),
        );
    }
    if losses.clocks {
        lines.push(
            "The remaining nodes are not a majority. After a restart, they would take no writes"
                .to_owned(),
        );
    }
    lines.push(
        "If one of the nodes can be started with its data directory, do that instead".to_owned(),
    );
    lines
}
