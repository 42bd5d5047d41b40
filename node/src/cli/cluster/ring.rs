//! `dunlin ring`: which nodes hold which partitions, and what a change of the members would move.

use std::collections::BTreeMap;

use dunlin_client::NodeId;
use dunlin_membership::{HashRing, rebuilders};
use dunlin_node::admin::{Moves, Plan};
use dunlin_protocol::{Change, Keyspace, KeyspaceId, Status, Topology};
use serde_json::{Map, Value, json};

use super::plan::{self, Machine, RawSite, node_id};
use super::{ask_all, moves, or_dash};
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, done};

/// Show how the partitions of a keyspace are spread over the nodes
///
/// REPLICAS counts the partitions that a node stores, and FIRST the partitions for which it is the
/// first replica. SHARE is REPLICAS as a fraction of all partitions. During rebalancing, incoming
/// replicas are included.
///
/// RING is the fraction of the hash ring that a node owns. The ring gives each partition a
/// preference list, which decides placement where weights, zones and hosts leave a choice.
/// REBUILDERS counts the other nodes that share partitions with a node, and so share the work of
/// rebuilding it.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin ring
  dunlin ring --json      With each partition's replicas and order on the ring
  dunlin ring plan join --zone d
  dunlin ring plan leave 3")]
pub(crate) struct RawRing {
    #[command(subcommand)]
    task: Option<RawTask>,
}

#[derive(clap::Subcommand, Debug)]
enum RawTask {
    /// Preview the rebalancing that a membership change would cause
    Plan {
        #[command(subcommand)]
        change: RawChange,
    },
}

#[derive(clap::Subcommand, Debug)]
enum RawChange {
    /// Preview adding a node
    Join(RawSite),
    /// Preview removing a node
    Leave {
        /// Id of the node
        id: u64,
    },
    /// Preview replacing a permanently lost node
    Replace {
        /// Id of the lost node
        gone: u64,
        #[command(flatten)]
        site: RawSite,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Ring {
    Show,
    Plan(Planned),
}

/// A change of which only the plan is wanted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Planned {
    Join(Machine),
    Leave(NodeId),
    Replace(NodeId, Machine),
}

impl TryFrom<RawRing> for Ring {
    type Error = Failure;

    fn try_from(raw: RawRing) -> Result<Self, Failure> {
        let Some(RawTask::Plan { change }) = raw.task else {
            return Ok(Self::Show);
        };
        Ok(Self::Plan(match change {
            RawChange::Join(site) => Planned::Join(site.into()),
            RawChange::Leave { id } => Planned::Leave(node_id("ID", id)?),
            RawChange::Replace { gone, site } => {
                Planned::Replace(node_id("GONE", gone)?, site.into())
            }
        }))
    }
}

pub(crate) async fn ring(common: &Common, ring: Ring, output: &mut Output) -> Result<(), Failure> {
    match ring {
        Ring::Show => show(common, output).await,
        Ring::Plan(planned) => show_plan(common, planned, output).await,
    }
}

async fn show_plan(common: &Common, planned: Planned, output: &mut Output) -> Result<(), Failure> {
    let plan = with_client(common, async |client| {
        let topology = client.refresh_topology().await?;
        let statuses = ask_all(common, client).await?;
        Ok(match planned {
            Planned::Join(Machine { site, nodes }) => {
                let site = plan::within_or_warn(site, &topology);
                Plan::of_machine(&topology, &site, nodes, None, &statuses)
            }
            Planned::Leave(node) => Plan::new(&topology, &Change::Leave(node), &statuses),
            Planned::Replace(gone, Machine { site, nodes }) => {
                Plan::of_machine(&topology, &site, nodes, Some(gone), &statuses)
            }
        }?)
    });
    let plan = plan.await?;
    if output.is_json() {
        let mut object = done(&plan::summary(&plan));
        object.extend(plan::to_json(&plan));
        return output.object(object);
    }
    plan::print(&plan, output)
}

async fn show(common: &Common, output: &mut Output) -> Result<(), Failure> {
    let topology = with_client(common, async |it| {
        Ok(it.topology_with(&[&common.keyspace]).await?)
    })
    .await?;
    let Some(keyspace) = topology.keyspace_named(&common.keyspace) else {
        let message = format!(
            "there is no keyspace `{}`: `dunlin keyspace list` shows them",
            common.keyspace
        );
        return Err(Failure::new(Status::UnknownKeyspace, message));
    };
    let ring = HashRing::new(topology.staying());
    let lists = holders(&topology, keyspace.id);
    let shares = shares(&lists, &ring);
    if output.is_json() {
        return output.object(ring_object(&topology, keyspace, &lists, &ring, &shares));
    }
    let count = topology.partitioning.count();
    let rows = topology.members.iter().map(|member| {
        let Share {
            first,
            replicas,
            arc,
            rebuilders,
        } = shares.get(&member.id).copied().unwrap_or_default();
        [
            member.id.to_string(),
            member.address.clone(),
            or_dash(&member.region),
            or_dash(&member.zone),
            member.weight.to_string(),
            first.to_string(),
            replicas.to_string(),
            format!("{:.1}%", 100.0 * f64::from(replicas) / f64::from(count)),
            format!("{:.1}%", 100.0 * arc),
            rebuilders.to_string(),
        ]
    });
    let rows: Vec<_> = rows.collect();
    output.line(format!(
        "keyspace {}, epoch {}, {count} partitions",
        keyspace.name, topology.epoch
    ))?;
    output.table(
        [
            "NODE",
            "ADDRESS",
            "REGION",
            "ZONE",
            "WEIGHT",
            "FIRST",
            "REPLICAS",
            "SHARE",
            "RING",
            "REBUILDERS",
        ],
        &rows,
    )?;
    moves::print(&Moves::of(&topology), output)
}

/// A node's part of a keyspace.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    /// Number of partitions of which it holds the first replica.
    first: u32,
    /// Number of partitions of which it holds any replica.
    replicas: u32,
    /// The part of the hash ring that it owns, from 0 to 1.
    arc: f64,
    /// Number of other nodes from which its partitions can be copied.
    rebuilders: usize,
}

/// Returns the nodes that hold or copy each partition.
fn holders(topology: &Topology, keyspace: KeyspaceId) -> Vec<Vec<NodeId>> {
    let lists = topology.partitioning.all().map(|partition| {
        let holders = topology.holders(keyspace, partition).into_iter().flatten();
        holders.map(|member| member.id).collect()
    });
    lists.collect()
}

fn shares(lists: &[Vec<NodeId>], ring: &HashRing) -> BTreeMap<NodeId, Share> {
    let mut shares = BTreeMap::<_, Share>::new();
    for (place, node) in lists.iter().flat_map(|list| list.iter().enumerate()) {
        let share = shares.entry(*node).or_default();
        share.replicas += 1;
        share.first += u32::from(place == 0);
    }
    for (node, arc) in ring.arcs() {
        shares.entry(node).or_default().arc = arc;
    }
    for (node, count) in rebuilders(lists) {
        shares.entry(node).or_default().rebuilders = count;
    }
    shares
}

fn ring_object(
    topology: &Topology,
    keyspace: &Keyspace,
    lists: &[Vec<NodeId>],
    ring: &HashRing,
    shares: &BTreeMap<NodeId, Share>,
) -> Map<String, Value> {
    let members = topology.members.iter().map(|member| {
        let share = shares.get(&member.id).copied().unwrap_or_default();
        json!({
            "node": member.id.0,
            "address": member.address,
            "region": member.region,
            "zone": member.zone,
            "weight": member.weight,
            "first": share.first,
            "replicas": share.replicas,
            "ring": share.arc,
            "rebuilders": share.rebuilders,
        })
    });
    let partitions = lists
        .iter()
        .map(|list| Value::from_iter(list.iter().map(|node| node.0)));
    // Whole orders would have an entry for every partition and every member.
    let depth = 2 * usize::from(topology.assignments[usize::from(keyspace.assignment)].factor);
    let orders = topology
        .partitioning
        .all()
        .map(|partition| Value::from_iter(ring.order(partition).take(depth).map(|node| node.0)));
    let mut object = done("");
    object.insert("keyspace".to_owned(), keyspace.name.as_str().into());
    object.insert("epoch".to_owned(), topology.epoch.0.into());
    object.insert("members".to_owned(), members.collect());
    object.insert("partitions".to_owned(), partitions.collect());
    object.insert("orders".to_owned(), orders.collect());
    object
}
