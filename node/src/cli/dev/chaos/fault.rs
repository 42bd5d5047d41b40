//! [`Fault`]: an order that was checked against its cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use dunlin_protocol::forms::{is_word, parse_size, trim};
use dunlin_protocol::parse_duration;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::order::{Access, Interface, Kind, Order, Text};
use crate::cli::syntax::forms::share;

const MAX_TIME: Duration = Duration::from_hours(24);

pub(super) type Nodes = BTreeSet<u64>;
/// The region of each node that can have faults.
pub(super) type Regions = BTreeMap<u64, String>;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) nodes: Nodes,
    peers: Nodes,
    is_one_way: bool,
    pub(super) by: Duration,
    /// Whether a clock is set back.
    pub(super) is_negative: bool,
    pub(super) rate: f64,
    pub(super) count: Option<u32>,
    pub(super) via: Option<Interface>,
    pub(super) only: Option<Access>,
    pub(super) stall: Duration,
    pub(super) after: Option<usize>,
    pub(super) duration: Option<Duration>,
}

impl Fault {
    /// Checks an order.
    pub(super) fn new(order: &Order, regions: &Regions) -> Result<Self, String> {
        let kind = order
            .fault
            .ok_or(r#"name a fault, as in {"fault": "kill", "nodes": [1]}"#)?;
        let (name, options) = (kind.name(), kind.options());
        let (given, defaults) = (json!(order), json!(Order::default()));
        let is_stray = |(field, value): &(&String, &Value)| {
            *field != "fault" && !options.contains(&field.as_str()) && **value != defaults[field]
        };
        if let Some((field, _)) = given.as_object().into_iter().flatten().find(is_stray) {
            return Err(format!(
                "`{name}` has no option `{field}`: use {}",
                options.join(", ")
            ));
        }
        if order.nodes.is_empty() && kind.needs_nodes() {
            return Err(format!("`{name}` needs `nodes`: ids, regions, or `all`"));
        }
        if order.count == Some(0) {
            return Err("`count` must be at least 1".to_owned());
        }
        let nodes = select(&order.nodes, regions)?;
        let mut peers = select(&order.peers, regions)?;
        if peers != nodes {
            peers.retain(|it| !order.peers.is_empty() || !nodes.contains(it));
        } else if nodes.len() == 1 && options.contains(&"peers") {
            return Err(format!(
                "`{name}` affects links, and so needs two different nodes"
            ));
        }
        let is_signed = |it: &Text| kind == Kind::Clock && trim(&it.0).starts_with('-');
        let by = parse("by", order.by.as_ref(), |text| match kind {
            Kind::Clock => time(text.strip_prefix(['-', '+']).unwrap_or(text)),
            _ => time(text),
        })?;
        let rate = parse("rate", order.rate.as_ref(), |text| {
            let rate = share(text).ok().filter(|it| *it > 0.0 && *it <= 1.0);
            rate.ok_or(format!(
                "must be above 0% and at most 100%, such as 25% or 0.25, not `{text}`"
            ))
        })?;
        Ok(Self {
            kind,
            nodes,
            peers,
            is_one_way: order.one_way,
            by: by.unwrap_or(Duration::from_millis(match kind {
                Kind::Delay => 100,
                Kind::DiskSlow => 200,
                Kind::Lag => 1_000,
                Kind::Clock => 2_000,
                _ => 0,
            })),
            is_negative: order.by.as_ref().is_some_and(is_signed),
            rate: rate.unwrap_or(if kind == Kind::Loss { 0.1 } else { 1.0 }),
            count: order.count,
            via: order.via,
            only: order.only,
            stall: parse("stall", order.stall.as_ref(), time)?.unwrap_or_default(),
            after: parse("after", order.after.as_ref(), |it| {
                parse_size(it).map_err(|e| e.to_string())
            })?,
            duration: parse("for", order.duration.as_ref(), time)?,
        })
    }

    /// Whether the fault is for this front end.
    pub(super) fn reaches(&self, node: u64, interface: &str) -> bool {
        self.nodes.contains(&node) && self.via.is_none_or(|via| via.name() == interface)
    }

    /// Whether the fault affects packets in this direction.
    pub(super) fn impairs(&self, from: u64, to: u64) -> bool {
        let leads = |from, to| self.nodes.contains(&from) && self.peers.contains(&to);
        matches!(self.kind, Kind::Partition | Kind::Delay | Kind::Loss)
            && from != to
            && (leads(from, to) || !self.is_one_way && leads(to, from))
    }
}

fn parse<T>(
    field: &str,
    text: Option<&Text>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    let parsed = text.map(|it| parse(trim(&it.0))).transpose();
    parsed.map_err(|why| format!("`{field}` {why}"))
}

fn time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).map_err(|error| error.to_string())?;
    (time <= MAX_TIME)
        .then_some(time)
        .ok_or("must be at most a day".to_owned())
}

/// Returns the nodes with these ids or regions, or all nodes if there is no name.
fn select(names: &[Text], regions: &Regions) -> Result<Nodes, String> {
    let all = || regions.iter().map(|(node, region)| (*node, region));
    let mut nodes = Nodes::from_iter(all().map(|it| it.0).filter(|_| names.is_empty()));
    for name in names.iter().map(|it| trim(&it.0)) {
        let id = name.strip_prefix('n').unwrap_or(name).parse::<u64>().ok();
        let is_meant = |(node, region): &(u64, &String)| match id {
            Some(id) => id == *node,
            None => is_word(name, "all") || !name.is_empty() && name == *region,
        };
        if !all().any(|it| is_meant(&it)) {
            let known = BTreeSet::from_iter(regions.values().filter(|it| !it.is_empty()));
            let known: String = known.iter().map(|it| format!("`{it}`, ")).collect();
            let last = regions.keys().last().unwrap_or(&1);
            return Err(format!(
                "there is no node or region `{name}`: use 1 to {last}, {known}or `all`"
            ));
        }
        nodes.extend(all().filter(is_meant).map(|it| it.0));
    }
    Ok(nodes)
}

fn list(nodes: &Nodes) -> String {
    let ids = Vec::from_iter(nodes.iter().map(u64::to_string));
    format!(
        "node{} {}",
        if ids.len() == 1 { "" } else { "s" },
        ids.join(", ")
    )
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (nodes, peers, by) = (list(&self.nodes), list(&self.peers), self.by);
        let percent = (self.rate * 100.0) as f32;
        let links = match (self.is_one_way, nodes == peers) {
            (_, true) => format!("among {nodes}"),
            (true, _) => format!("from {nodes} to {peers}"),
            _ => format!("between {nodes} and {peers}"),
        };
        let via = self
            .via
            .map(|it| format!("{} ", it.name()))
            .unwrap_or_default();
        let what = match self.only {
            None => "requests",
            Some(Access::Reads) => "reads",
            Some(Access::Writes) => "writes",
        };
        let requests = format!("{percent}% of {via}{what} at {nodes}");
        match self.kind {
            Kind::Kill => write!(f, "{nodes} killed"),
            Kind::Stop => write!(f, "{nodes} stopped"),
            Kind::Pause => write!(f, "{nodes} paused"),
            Kind::Partition => write!(f, "partition {links}"),
            Kind::Delay => write!(f, "{by:?} delay {links}"),
            Kind::Loss => write!(f, "{percent}% packet loss {links}"),
            Kind::Lag => write!(f, "{by:?} replication lag at {nodes}"),
            Kind::DiskSlow => write!(f, "{by:?} per disk sync at {nodes}"),
            Kind::DiskFull => write!(f, "full disk at {nodes}"),
            Kind::Clock if self.is_negative => write!(f, "clock {by:?} behind at {nodes}"),
            Kind::Clock => write!(f, "clock {by:?} ahead at {nodes}"),
            Kind::LoseReply => write!(f, "lost replies to {requests}"),
            Kind::Cut => write!(f, "cut connections for {requests}"),
        }?;
        let details = [
            self.after.map(|it| format!("after {it} bytes")),
            (!self.stall.is_zero()).then(|| format!("after {:?} of silence", self.stall)),
            self.count.map(|it| format!("at most {it}")),
            self.duration.map(|it| format!("for {it:?}")),
        ];
        details
            .iter()
            .flatten()
            .try_for_each(|it| write!(f, ", {it}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_are_resolved_or_explained() {
        let regions = Regions::from_iter((1..).zip(["eu", "us", "eu"].map(str::to_owned)));
        for (fields, expected) in [
            (
                r#""kill", "nodes": ["n1", 3], "for": "2s""#,
                "nodes 1, 3 killed, for 2s",
            ),
            (
                r#""partition", "nodes": ["eu"]"#,
                "between nodes 1, 3 and node 2",
            ),
            (
                r#""loss", "peers": [2], "one_way": true"#,
                "10% packet loss from nodes 1, 2, 3 to node 2",
            ),
            (r#""delay""#, "100ms delay among nodes 1, 2, 3"),
            (r#""clock", "nodes": [2], "by": "-3s""#, "3s behind"),
            (
                r#""cut", "rate": 0.07, "via": "s3", "after": "1KiB""#,
                "7% of S3 requests",
            ),
            (r#""kill""#, "needs `nodes`"),
            (
                r#""kill", "nodes": [4]"#,
                "`4`: use 1 to 3, `eu`, `us`, or `all`",
            ),
            (r#""kill", "nodes": [1], "by": "1s""#, "no option `by`"),
            (
                r#""partition", "nodes": [1], "peers": [1]"#,
                "two different nodes",
            ),
            (r#""lag", "nodes": [1], "by": "-1s""#, "`by` must be a time"),
            (r#""lag", "nodes": [1], "by": 5"#, "needs its unit"),
            (r#""delay", "duration": "900d""#, "at most a day"),
            (r#""loss", "rate": 25"#, "at most 100%"),
            (r#""cut", "count": 0"#, "at least 1"),
        ] {
            let order = serde_json::from_str(&format!(r#"{{"fault": {fields}}}"#)).unwrap();
            let said = Fault::new(&order, &regions).map_or_else(|why| why, |it| it.to_string());
            assert!(said.contains(expected), "{fields}: {said}");
        }
    }
}
