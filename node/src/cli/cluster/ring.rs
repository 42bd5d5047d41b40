//! `dunlin ring`: which nodes hold which partitions, and what a change of the members would move.

use std::collections::BTreeMap;

use dunlin_client::NodeId;
use dunlin_node::admin::{Moves, Plan, Site};
use dunlin_protocol::{Change, DataId, KeyspaceId, Status, Topology};
use serde_json::{Map, Value, json};

use super::plan::{self, RawSite, node_id};
use super::{ask_all, moves, or_dash};
use crate::cli::command::Common;
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::output::{Output, done};

/// Show how the partitions of a keyspace are spread over the nodes
///
/// FIRST counts the partitions of which a node holds the first replica, and REPLICAS those of which
/// it holds any. SHARE is REPLICAS as a part of all partitions. While partitions move, the nodes
/// that copy them count, too.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin ring
  dunlin ring --json      With the replicas of every partition
  dunlin ring plan join --zone d
  dunlin ring plan leave 3")]
pub(crate) struct RawRing {
    #[command(subcommand)]
    task: Option<RawTask>,
}

#[derive(clap::Subcommand, Debug)]
enum RawTask {
    /// Show what a change of the members would move, without making it
    Plan {
        #[command(subcommand)]
        change: RawChange,
    },
}

#[derive(clap::Subcommand, Debug)]
enum RawChange {
    /// A new node joins
    Join(RawSite),
    /// A node leaves
    Leave {
        /// Id of the node
        id: u64,
    },
    /// A new node takes the place of one that will not come back
    Replace {
        /// Id of the node that is gone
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
    Join(Site),
    Leave(NodeId),
    Replace(NodeId, Site),
}

impl TryFrom<RawRing> for Ring {
    type Error = Failure;

    fn try_from(raw: RawRing) -> Result<Self, Failure> {
        let Some(RawTask::Plan { change }) = raw.task else {
            return Ok(Self::Show);
        };
        Ok(Self::Plan(match change {
            RawChange::Join(site) => Planned::Join(site.try_into()?),
            RawChange::Leave { id } => Planned::Leave(node_id("ID", id)?),
            RawChange::Replace { gone, site } => {
                Planned::Replace(node_id("GONE", gone)?, site.try_into()?)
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
    // Neither is used, because nothing changes.
    let (address, data) = ("new-node:7400", DataId(1));
    let plan = with_client(common, async |client| {
        let topology = client.refresh_topology().await?;
        let statuses = ask_all(common, client).await?;
        let change = match planned {
            Planned::Join(site) => Change::Join(site.member(address, data, None)),
            Planned::Leave(node) => Change::Leave(node),
            Planned::Replace(gone, site) => {
                let by = site.member(address, data, topology.member(gone));
                Change::Replace { gone, by }
            }
        };
        Ok(Plan::new(&topology, &change, &statuses)?)
    });
    let plan = plan.await?;
    if output.is_json() {
        let mut object = done(&plan::summary(&plan));
        object.extend(plan::facts(&plan));
        return output.object(object);
    }
    plan::print(&plan, output)
}

async fn show(common: &Common, output: &mut Output) -> Result<(), Failure> {
    let topology = with_client(common, async |client| Ok(client.refresh_topology().await?)).await?;
    let Some(keyspace) = topology.keyspace_named(&common.keyspace) else {
        let message = format!(
            "there is no keyspace `{}`: `dunlin keyspace list` shows them",
            common.keyspace
        );
        return Err(Failure::new(Status::UnknownKeyspace, message));
    };
    let shares = shares(&topology, keyspace.id);
    if output.is_json() {
        return output.object(ring_object(&topology, keyspace.id, &keyspace.name, &shares));
    }
    let count = topology.partitioning.count();
    let rows = topology.members.iter().map(|member| {
        let Share { first, replicas } = shares.get(&member.id).copied().unwrap_or_default();
        [
            member.id.to_string(),
            member.address.clone(),
            or_dash(&member.region),
            or_dash(&member.zone),
            member.weight.to_string(),
            first.to_string(),
            replicas.to_string(),
            format!("{:.1}%", 100.0 * f64::from(replicas) / f64::from(count)),
        ]
    });
    let rows: Vec<_> = rows.collect();
    output.line(format!(
        "keyspace {}, epoch {}, {count} partitions",
        keyspace.name, topology.epoch
    ))?;
    output.table(
        [
            "NODE", "ADDRESS", "REGION", "ZONE", "WEIGHT", "FIRST", "REPLICAS", "SHARE",
        ],
        &rows,
    )?;
    moves::print(&Moves::of(&topology), output)
}

/// The partitions of which a node holds the first replica, and those of which it holds any.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Share {
    first: u32,
    replicas: u32,
}

fn shares(topology: &Topology, keyspace: KeyspaceId) -> BTreeMap<NodeId, Share> {
    let mut shares = BTreeMap::<_, Share>::new();
    for partition in topology.partitioning.all() {
        for (place, member) in topology
            .holders(keyspace, partition)
            .into_iter()
            .flatten()
            .enumerate()
        {
            let share = shares.entry(member.id).or_default();
            share.replicas += 1;
            share.first += u32::from(place == 0);
        }
    }
    shares
}

fn ring_object(
    topology: &Topology,
    id: KeyspaceId,
    name: &str,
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
        })
    });
    let partitions = topology.partitioning.all().map(|partition| {
        let replicas = topology.holders(id, partition).into_iter().flatten();
        Value::from_iter(replicas.map(|member| member.id.0))
    });
    let mut object = done("");
    object.insert("keyspace".to_owned(), name.into());
    object.insert("epoch".to_owned(), topology.epoch.0.into());
    object.insert("members".to_owned(), members.collect());
    object.insert("partitions".to_owned(), partitions.collect());
    object
}
