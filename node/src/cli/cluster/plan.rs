//! The options of a new node, and how a [`Plan`] is printed.

use dunlin_client::NodeId;
use dunlin_node::admin::{Load, Plan, Site};
use serde_json::{Map, Value, json};

use super::or_dash;
use crate::cli::failure::Failure;
use crate::cli::terminal::output::{Output, counted, human_bytes, say};

/// Maximum number of nodes on a machine.
pub(crate) const MAX_NODES: u16 = 64;

#[derive(clap::Args, Debug)]
#[command(arg = crate::cli::syntax::args::other_region())]
pub(crate) struct RawSite {
    /// Region of the new node. Name it if the cluster has several, unless the node replaces one
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Zone of the new node. The replicas of a key are spread over zones
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// Host of the new node. The replicas of a key are also spread over hosts [default: the host in
    /// its address]
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// Share of the data, relative to the other nodes. 0 makes a witness, which holds only
    /// keyspaces that survive a region [default: 256]
    #[arg(long, value_name = "N")]
    weight: Option<u16>,
    /// Number of nodes on the new machine. Each takes its own share of the data [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=MAX_NODES as i64))]
    nodes: Option<u16>,
}

/// Where a new machine is, and how many nodes it runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Machine {
    pub(crate) site: Site,
    pub(crate) nodes: u16,
}

/// Puts a new node into the cluster's only region. Warns if it would form an unnamed one.
pub(crate) fn within_or_warn(site: Site, topology: &dunlin_protocol::Topology) -> Site {
    site.clone().within(topology).unwrap_or_else(|error| {
        say(&format!(
            "warning: this creates an unnamed region, although {error}"
        ));
        site
    })
}

impl From<RawSite> for Machine {
    fn from(raw: RawSite) -> Self {
        let mut site = Site::default();
        (site.region, site.zone) = (raw.region, raw.zone);
        (site.host, site.weight) = (raw.host, raw.weight);
        let nodes = raw.nodes.unwrap_or(1);
        Self { site, nodes }
    }
}

pub(crate) fn node_id(what: &str, id: u64) -> Result<NodeId, Failure> {
    match id {
        0 => Err(Failure::usage(format!("{what}: node ids begin at 1"))),
        id => Ok(NodeId(id)),
    }
}

/// Says in one line what moves.
pub(crate) fn summary(plan: &Plan) -> String {
    if plan.replicas == 0 {
        return "no data has to be copied".to_owned();
    }
    format!(
        "{} will move (up to {}), which takes at least {} s under client load",
        counted(plan.replicas, "replica"),
        human_bytes(plan.bytes),
        plan.time.as_secs().max(1),
    )
}

/// Prints how the replicas are spread before and after the change.
pub(crate) fn print(plan: &Plan, output: &mut Output) -> Result<(), Failure> {
    let rows = plan.nodes.iter().map(|load| {
        let Load {
            member,
            before,
            after,
            ..
        } = load;
        [
            member.id.to_string(),
            member.address.clone(),
            or_dash(&member.region),
            or_dash(&member.zone),
            before.to_string(),
            after.to_string(),
        ]
    });
    output.table(
        ["NODE", "ADDRESS", "REGION", "ZONE", "REPLICAS", "THEN"],
        &rows.collect::<Vec<_>>(),
    )?;
    output.line(summary(plan))?;
    plan.notes()
        .iter()
        .for_each(|it| say(&format!("note: {it}")));
    Ok(())
}

pub(crate) fn to_json(plan: &Plan) -> Map<String, Value> {
    let nodes = plan.nodes.iter().map(|load| {
        json!({
            "node": load.member.id.0,
            "address": load.member.address,
            "replicas": load.before,
            "then": load.after,
        })
    });
    let mut facts = Map::new();
    facts.insert("copied_replicas".to_owned(), plan.replicas.into());
    facts.insert("copied_bytes".to_owned(), plan.bytes.into());
    facts.insert("seconds".to_owned(), plan.time.as_secs().into());
    facts.insert("notes".to_owned(), plan.notes().into());
    facts.insert("members".to_owned(), nodes.collect());
    facts
}
