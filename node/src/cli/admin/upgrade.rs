//! `dunlin upgrade`: shows the versions of the members, and raises that of the cluster.

use std::io::IsTerminal;

use dunlin_client::{Client, Error, MemberVersion, NodeId, UpgradeStatus};
use dunlin_protocol::Version;
use serde_json::{Value, json};

use crate::cli::cluster::Files;
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, done, say};
use crate::cli::terminal::question::ask;

/// Show node versions, and finish a rolling upgrade
///
/// To upgrade a cluster, restart the nodes with the new release, one at a time. Until you finish
/// the upgrade, the nodes use no new formats or features, and each can be rolled back.
#[derive(clap::Args, Clone, PartialEq, Eq, Debug)]
#[command(after_help = "\
Examples:
  dunlin upgrade status     Show which nodes still run an older release
  dunlin upgrade finish     When all are upgraded and you need no rollback")]
pub(crate) struct Upgrade {
    #[command(subcommand)]
    task: Task,
}

#[derive(clap::Subcommand, Clone, PartialEq, Eq, Debug)]
enum Task {
    /// Show the version of the cluster and of each node
    Status,
    /// Raise the cluster version. Nodes cannot be rolled back afterwards
    ///
    /// All nodes must run the new release. Older clients keep working. If the command is
    /// interrupted, run it again.
    Finish {
        /// Skip the confirmation. Required if stdin is not a terminal
        #[arg(long, short)]
        yes: bool,
        /// Do not wait for nodes that are down. They can return only with the new release
        #[arg(long)]
        skip_down: bool,
    },
}

impl Upgrade {
    pub(crate) fn is_finish(&self) -> bool {
        matches!(self.task, Task::Finish { .. })
    }
}

pub(crate) async fn run(
    common: &Common,
    upgrade: Upgrade,
    output: &mut Output,
) -> Result<(), Failure> {
    with_client(common, async |client| match upgrade.task {
        Task::Status => status(common, client, output).await,
        Task::Finish { yes, skip_down } => finish(common, client, yes, skip_down, output).await,
    })
    .await
}

async fn status(common: &Common, client: &Client, output: &mut Output) -> Result<(), Failure> {
    let status = client.upgrade_status().await?;
    let (version, newest, obstacles) = (
        status.version,
        status.newest,
        obstacles(common, client, &status).await,
    );
    let line = summary(version, newest, &obstacles);
    if output.is_json() {
        let mut object = done(&line);
        let can_finish = !status.is_finished() && obstacles.is_empty();
        let members = status
            .members
            .iter()
            .map(|(node, answer)| object_of(*node, answer));
        let facts = [
            ("version", version.into()),
            ("newest", newest.into()),
            ("finished", status.is_finished().into()),
            ("can_finish", can_finish.into()),
            ("members", members.collect::<Value>()),
        ];
        object.extend(facts.map(|(name, value)| (name.to_owned(), value)));
        return output.object(object);
    }
    output.table(["NODE", "PROGRAM", "VERSION", "STATE"], &rows(&status))?;
    output.line(line)
}

async fn obstacles(common: &Common, client: &Client, status: &UpgradeStatus) -> Vec<String> {
    let mut all = status.obstacles();
    // All nodes will share one list, which must not send any client to another keyspace.
    if all.is_empty() && Version(status.version) < Version::SETTINGS {
        let nodes = status.members.iter().map(|(node, _)| *node).collect();
        let files = Files::ask(client, nodes, common.timeout).await;
        all.extend(
            files.conflicting_databases().map(|lists| {
                format!("redis.databases differs between nodes ({lists}): give all files one list, and restart those nodes")
            }),
        );
    }
    all
}

/// Says how far the upgrade is, and what to do next.
fn summary(version: u16, newest: u16, obstacles: &[String]) -> String {
    let next = match (version >= newest, obstacles.is_empty()) {
        (true, _) => ", which is the newest".to_owned(),
        (false, true) => format!(". `dunlin upgrade finish` raises it to {newest}"),
        (false, false) => format!(". Before it can get version {newest}:"),
    };
    // A machine may join with an older binary after the finish, too.
    let first = format!("the cluster has version {version}{next}");
    [&[first], obstacles].concat().join("\n  ")
}

fn object_of(node: NodeId, answer: &Result<MemberVersion, Error>) -> Value {
    let member = answer.as_ref().ok();
    json!({
        "node": node.0,
        "answers": member.is_some(),
        "program": member.and_then(|member| member.program.clone()),
        "version": member.map(|member| member.newest),
        "format": member.map(|member| member.format),
    })
}

fn rows(status: &UpgradeStatus) -> Vec<[String; 4]> {
    let row = |(node, answer): &(NodeId, Result<MemberVersion, Error>)| {
        let Ok(member) = answer else {
            return [&*node.to_string(), "-", "-", "does not answer"].map(str::to_owned);
        };
        let state = match member {
            _ if member.newest < status.newest => "older release",
            _ if member.format < member.newest => "can go back",
            _ if member.cluster < member.newest => "cannot go back",
            _ => "upgraded",
        };
        let program = member.program.as_deref().unwrap_or("-").escape_debug();
        [
            node.to_string(),
            program.to_string(),
            member.newest.to_string(),
            state.to_owned(),
        ]
    };
    status.members.iter().map(row).collect()
}

async fn finish(
    common: &Common,
    client: &Client,
    yes: bool,
    skips_down: bool,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut status = client.upgrade_status().await?;
    if skips_down {
        status = status.skipping_down();
    }
    if status.is_finished() {
        let line = format!("the cluster has version {} already", status.version);
        return output.result(&line, [("version", status.version.into())]);
    }
    let obstacles = obstacles(common, client, &status).await;
    if !obstacles.is_empty() {
        let message = format!(
            "the upgrade cannot be finished yet, and nothing was changed\n  {}",
            obstacles.join("\n  ")
        );
        return Err(Failure::new(
            dunlin_protocol::Status::PreconditionFailed,
            message,
        ));
    }
    if !yes {
        if !std::io::stdin().is_terminal() {
            let message = "the command asks before it locks older releases out, and there is no terminal: add --yes";
            return Err(Failure::usage(message));
        }
        say(
            "No node can be rolled back to an older release afterwards. Older clients keep working.",
        );
        if !ask(&format!(
            "Raise the cluster to version {}? [y/N] ",
            status.newest
        ))? {
            return Err(Failure::local("nothing was changed"));
        }
    }
    let finished = if skips_down {
        client
            .finish_upgrade_skipping_down(common.change_timeout())
            .await
    } else {
        client.finish_upgrade(common.change_timeout()).await
    };
    let version = finished.map_err(|error| {
        Failure::from(error)
            .advice("`dunlin upgrade status` shows which nodes can still be rolled back")
    })?;
    let line = format!("the cluster has version {version}");
    output.result(&line, [("version", version.into())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_says_what_to_do_also_after_the_finish() {
        let old = ["node 4 is old".to_owned()];
        for (version, obstacles, end) in [
            (1, &[][..], "1. `dunlin upgrade finish` raises it to 2"),
            (1, &old, "1. Before it can get version 2:\n  node 4 is old"),
            (2, &[], "2, which is the newest"),
            (2, &old, "2, which is the newest\n  node 4 is old"),
        ] {
            let expected = format!("the cluster has version {end}");
            assert_eq!(summary(version, 2, obstacles), expected);
        }
    }
}
