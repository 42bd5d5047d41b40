//! `dunlin node`: members join, leave and replace each other.

mod auto_remove;
mod draining;
mod folder;
mod invite;
mod join;
pub(crate) mod loss;
mod machine;
mod recovery;
mod setting;
mod setup;
pub(crate) mod waiting;

pub(crate) use invite::find_issuer;
pub(crate) use recovery::{Recover, confirm_loss, recover};
pub(crate) use setup::Setup;

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use dunlin_client::{Client, NodeId};
use dunlin_membership::name_keyspaces;
use dunlin_node::admin::{Plan, members};
use dunlin_node::config::{check_public_address, host_of};
use dunlin_protocol::Change;
use dunlin_protocol::forms::{is_word, parse_integer};

use self::auto_remove::{AutoRemove, RawAutoRemove, auto_remove};
use self::draining::{Drain, RawDrain, drain};
use self::invite::{Invite, invite, renew};
use self::join::{Join, JoinKind, New, join};
use self::setting::{RawSet, Set, set};
use self::setup::invitees::{self, Hosts};
use self::setup::service::Service;
use self::waiting::wait;
use super::cluster::plan::MAX_NODES;
use super::cluster::{RawSite, ask_all, node_id, plan};
use super::context::with_client;
use super::failure::Failure;
use crate::cli::syntax::command::{Common, duration};
use crate::cli::terminal::output::{Output, say};
use crate::cli::terminal::question::ask;

/// How long an invitation is valid, unless `--expires` says otherwise.
const INVITATION_LIFETIME: Duration = Duration::from_secs(3_600);

/// Add, remove and replace nodes
///
/// Commands that change the cluster show the rebalancing plan and ask for confirmation. They need a
/// cluster admin's certificate, and cause no downtime.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin node invite db4              Print the command that sets up db4
  dunlin node invite db4,db5,db6 --region us --witness db7
                                      Add a region, and a witness in a third
  dunlin node invite --zone d         Invite a new machine, and print a token
  dunlin node join TOKEN --address 10.0.0.4:7400
                                      Run this on the new machine
  dunlin node join TOKEN --address 10.0.0.4:7400 --nodes auto
                                      Run several nodes on a large machine
  dunlin node replace 2               Invite a machine to replace node 2
  dunlin node leave 3
  dunlin node auto-remove --after 1h  Rebuild the replicas of dead nodes
  dunlin node set 2 --address 10.0.0.9:7400
  dunlin node drain 2                 Prepare node 2 for maintenance
  dunlin node wait                    Wait for rebalancing to finish")]
pub(crate) struct RawNode {
    #[command(subcommand)]
    task: RawTask,
}

#[derive(clap::Subcommand, Debug)]
enum RawTask {
    /// Invite new machines to join, and print the command to run on each
    ///
    /// The printed command contains a secret token. The first machine to use it becomes a node and
    /// can read all data.
    ///
    /// With HOSTS or --witness, each host that is not a member yet gets a complete command, which
    /// also starts its service. If HOSTS form the cluster's second region, keyspaces that name no
    /// regions are pinned to the first, so that no data moves unasked.
    Invite {
        #[command(flatten)]
        hosts: Hosts,
        #[command(flatten)]
        new: RawNew,
    },
    /// Invite a new machine to replace a lost or failed node
    ///
    /// Works like `invite`. By default, the new node inherits the region, zone and weight of the
    /// lost node. A node whose disk has failed, hangs or is full need not be stopped first.
    Replace {
        /// Id of the lost node
        gone: u64,
        #[command(flatten)]
        new: RawNew,
        /// Replace the node even if it is alive and takes writes
        #[arg(long)]
        force: bool,
    },
    /// Join this machine to a cluster, using an invitation
    ///
    /// Creates the node's key, its configuration and its data directory. If it is interrupted, run
    /// it again with the same token.
    Join {
        /// Token from `dunlin node invite`, a file that contains it, or `-` for stdin
        token: String,
        /// Address and UDP port at which other nodes and clients reach this node
        #[arg(long, value_name = "HOST:PORT", required_unless_present = "config")]
        address: Option<String>,
        /// Number of nodes on this machine, or `auto`: one per two cores, up to 16 and limited by
        /// memory. They run in one process, on consecutive ports [default: 1]
        #[arg(long, value_name = "N")]
        nodes: Option<String>,
        /// Additional host names and IP addresses of the node, separated by commas. HTTPS clients
        /// verify them
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        hosts: Vec<String>,
        /// Folder for the node's files [default: node-ID, or beside the other nodes of
        /// `dunlin dev`]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        /// Configuration of a member that only needs a new certificate, after `dunlin node renew`
        #[arg(long, value_name = "FILE", conflicts_with_all = ["address", "nodes", "hosts", "out"])]
        config: Option<PathBuf>,
        /// Start the node after joining
        #[arg(long)]
        serve: bool,
        #[command(flatten)]
        service: Service,
    },
    /// Invite a node to renew a certificate that expired while the node was down
    Renew {
        /// Id of the node
        id: u64,
        /// Time until the invitation expires, such as 10m or 1d [default: 1h]
        #[arg(long, value_name = "TIME")]
        expires: Option<String>,
    },
    /// Decommission a node
    ///
    /// Its partitions move to the other nodes. The node then stops automatically, and you can
    /// delete its data directory. This also works for a node that is down.
    Leave {
        /// Id of the node
        id: u64,
        /// Skip the confirmation. Required if stdin is not a terminal
        #[arg(long, short)]
        yes: bool,
        /// Return immediately, and rebalance in the background
        #[arg(long)]
        no_wait: bool,
        /// Remove the node even if the remaining live nodes cannot form a quorum
        #[arg(long)]
        force: bool,
    },
    /// Remove dead nodes automatically, and rebuild their replicas
    ///
    /// Off by default. A node is removed only if no other node is down, and every keyspace keeps
    /// its quorum, its replica count, its spread over zones and enough disk space. Drains and
    /// upgrades pause it. As with `leave`, writes below a quorum that only that node has are lost.
    AutoRemove(RawAutoRemove),
    /// Change a node's address, region, zone, host or weight
    ///
    /// The cluster rebalances if the change requires it.
    Set(RawSet),
    /// Prepare a node for maintenance
    ///
    /// Clients move to other nodes, so you can stop the node without failing any request.
    /// Restarting the node ends the drain.
    Drain(RawDrain),
    /// Wait for rebalancing to finish
    Wait,
}

#[derive(clap::Args, Debug)]
struct RawNew {
    #[command(flatten)]
    site: RawSite,
    /// Time until the invitation expires, such as 10m or 1d [default: 1h]
    #[arg(long, value_name = "TIME")]
    expires: Option<String>,
    /// Skip the confirmation. Required if stdin is not a terminal
    #[arg(long, short)]
    yes: bool,
}

/// What `dunlin node` should do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Node {
    Invite(Invite),
    InviteHosts(Invite, Box<Hosts>),
    Join(Join),
    Renew { node: NodeId, lifetime: Duration },
    Leave(Leave),
    AutoRemove(AutoRemove),
    Set(Set),
    Drain(Drain),
    Wait,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Leave {
    node: NodeId,
    yes: bool,
    no_wait: bool,
    force: bool,
}

impl TryFrom<RawNode> for Node {
    type Error = Failure;

    fn try_from(raw: RawNode) -> Result<Self, Failure> {
        Ok(match raw.task {
            RawTask::Invite { hosts, new } if hosts.is_empty() => Self::Invite(new.invite(None)?),
            RawTask::Invite { hosts, new } => Self::InviteHosts(new.invite(None)?, hosts.into()),
            RawTask::Replace { gone, new, force } => {
                let gone = node_id("GONE", gone)?;
                Self::Invite(new.invite(Some((gone, force)))?)
            }
            RawTask::Join {
                token,
                address,
                nodes,
                hosts,
                out,
                config,
                serve,
                service,
            } => {
                let address = address.unwrap_or_default();
                let port = address.rsplit_once(':').map(|(_, port)| port.parse());
                let nodes = nodes.map_or(Ok(1), |nodes| count(&nodes))?;
                let what = match (config, port) {
                    (Some(config), _) => JoinKind::Member(config),
                    // `dunlin node invite` prints it if it does not know better.
                    (None, _) if host_of(&address) == "HOST" => {
                        let message = "--address: write the name or the IP address of this machine instead of HOST";
                        return Err(Failure::usage(message));
                    }
                    (None, Some(Ok(port @ 1..))) if port <= u16::MAX - (nodes - 1) => {
                        check_public_address(&address)
                            .map_err(|why| Failure::usage(format!("--address: {why}")))?;
                        JoinKind::New(New {
                            address,
                            nodes,
                            hosts: crate::cli::syntax::forms::hosts(&hosts),
                            out,
                        })
                    }
                    (None, _) => {
                        let message = format!("--address must be HOST:PORT, not `{address}`");
                        return Err(Failure::usage(message));
                    }
                };
                Self::Join(Join {
                    token,
                    what,
                    serve,
                    service,
                })
            }
            RawTask::Renew { id, expires } => Self::Renew {
                node: node_id("ID", id)?,
                lifetime: lifetime(expires)?,
            },
            RawTask::Leave {
                id,
                yes,
                no_wait,
                force,
            } => Self::Leave(Leave {
                node: node_id("ID", id)?,
                yes,
                no_wait,
                force,
            }),
            RawTask::AutoRemove(raw) => Self::AutoRemove(raw.try_into()?),
            RawTask::Set(raw) => Self::Set(raw.try_into()?),
            RawTask::Drain(raw) => Self::Drain(raw.try_into()?),
            RawTask::Wait => Self::Wait,
        })
    }
}

impl RawNew {
    /// `gone` is the member to replace.
    fn invite(self, gone: Option<(NodeId, bool)>) -> Result<Invite, Failure> {
        Ok(Invite {
            machine: self.site.into(),
            gone,
            lifetime: lifetime(self.expires)?,
            yes: self.yes,
        })
    }
}

/// Parses the number of nodes on a machine.
fn count(text: &str) -> Result<u16, Failure> {
    if is_word(text, "auto") {
        let cores = std::thread::available_parallelism();
        let cores = cores.map_err(|e| Failure::local(format!("cannot count the cores: {e}")))?;
        return Ok(machine::nodes_for(
            cores.get(),
            dunlin_node::config::machine_memory(),
        ));
    }
    let count = parse_integer(text)
        .ok()
        .filter(|count| (1..=MAX_NODES).contains(count));
    count.ok_or_else(|| {
        let message =
            format!("--nodes must be `auto` or a number from 1 to {MAX_NODES}, not `{text}`");
        Failure::usage(message)
    })
}

fn lifetime(expires: Option<String>) -> Result<Duration, Failure> {
    let lifetime = expires.map(|text| duration("--expires", &text));
    Ok(lifetime.transpose()?.unwrap_or(INVITATION_LIFETIME))
}

pub(crate) async fn run(common: &Common, task: Node, output: &mut Output) -> Result<(), Failure> {
    let is_sure = match &task {
        Node::Invite(invite) | Node::InviteHosts(invite, _) => invite.yes,
        Node::Leave(leave) => leave.yes,
        Node::Set(set) => set.yes,
        Node::Join(_) | Node::Renew { .. } | Node::AutoRemove(_) | Node::Drain(_) | Node::Wait => {
            true
        }
    };
    if !is_sure && (common.json || !io::stdin().is_terminal()) {
        let message =
            "the command asks before it changes the cluster, and there is no terminal: add --yes";
        return Err(Failure::usage(message));
    }
    let task = match task {
        // The machine knows the cluster only by its invitation.
        Node::Join(task) => return Box::pin(join(common, task, output)).await,
        task => task,
    };
    with_client(common, async |client| match task {
        Node::Join(_) => Ok(()),
        Node::Invite(task) => Box::pin(invite(common, client, task, output)).await,
        Node::InviteHosts(task, hosts) => {
            Box::pin(invitees::invite(common, client, task, *hosts, output)).await
        }
        Node::Renew { node, lifetime } => {
            Box::pin(renew(common, client, node, lifetime, output)).await
        }
        Node::Leave(task) => leave(common, client, task, output).await,
        Node::AutoRemove(task) => Box::pin(auto_remove(common, client, task, output)).await,
        Node::Set(wanted) => set(common, client, wanted, output).await,
        Node::Drain(wanted) => drain(common, client, wanted, output).await,
        Node::Wait => {
            wait(common, client, None).await?;
            output.result("no partition moves", [])
        }
    })
    .await
}

async fn leave(
    common: &Common,
    client: &Client,
    task: Leave,
    output: &mut Output,
) -> Result<(), Failure> {
    let node = task.node;
    let topology = client.refresh_topology().await?;
    let statuses = ask_all(common, client).await?;
    let plan = Plan::new(&topology, &Change::Leave(node), &statuses)?;
    if !task.force {
        members::check_leave(&plan, &statuses, node)?;
    }
    if !confirm(&plan, task.yes, &format!("Let node {node} leave"), output)? {
        return Ok(());
    }
    members::leave(client, node, common.change_timeout()).await?;
    let line = if task.no_wait {
        format!("node {node} leaves")
    } else {
        wait(common, client, Some(node)).await?;
        format!("node {node} has left: its data directory can be deleted")
    };
    output.result(&line, [("node", node.0.into())])
}

/// Shows what a change moves, and asks whether to make it.
fn confirm(plan: &Plan, yes: bool, question: &str, output: &mut Output) -> Result<bool, Failure> {
    if !output.is_json() {
        plan::print(plan, output)?;
    }
    for (replicas, words) in [(1, "1 replica"), (2, "2 replicas")] {
        let keyspaces = plan.keyspaces_with(replicas);
        if !keyspaces.is_empty() {
            say(&format!(
                "note: in {}, each key will have only {words}, and a quorum needs all of them",
                name_keyspaces(&keyspaces)
            ));
        }
    }
    Ok(yes || ask(&format!("{question}? [y/N] "))?)
}
