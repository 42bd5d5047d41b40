//! What `dunlin status` says of catch-up, collection and the background jobs.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dunlin_client::{Keyspace, NodeId, Topology};
use dunlin_node::Node;
use dunlin_node::admin::{KeyspaceLag, Lags};
use serde_json::{Map, Value, json};

use super::or_dash;
use crate::cli::failure::Failure;
use crate::cli::terminal::output::Output;

/// Maximum number of keyspaces in the table.
const MOST_ROWS: usize = 20;

pub(super) fn print(lags: &Lags, topology: &Topology, output: &mut Output) -> Result<(), Failure> {
    for node in topology.members.iter().map(|member| member.id) {
        if lags.is_catching_up(node) {
            output.line(format!(
                "node {node} is catching up: it may lack older writes, and `dunlin repair` waits until it has them"
            ))?;
        }
        let avoided_by = lags.avoided_by(node);
        if !avoided_by.is_empty() {
            output.line(format!(
                "node {node} is avoided by {}, because it is slow or refuses requests: check its disk, load and network",
                names(&avoided_by)
            ))?;
        }
        if let Some(millis) = lags.down_millis(node) {
            output.line(format!(
                "node {node} has been out of reach for {}",
                time(millis)
            ))?;
        }
    }
    match lags.is_on() {
        Some(true) => print_keyspaces(lags, topology, output)?,
        Some(false) => output.line("replicas do not catch up until `dunlin upgrade finish`")?,
        None => {}
    }
    let mut jobs = lags.jobs();
    let [blocked, aborts] = [Node::BLOCKED_KEYS, Node::RECENT_ABORTS]
        .map(|name| jobs.remove(name).map_or(0, |it| it.1));
    if blocked + aborts > 0 {
        output.line(format!(
            "transactions: {blocked} blocked keys, {aborts} aborts in the last minute"
        ))?;
    }
    let jobs = jobs.into_iter().filter(|(_, it)| *it != (0, 0));
    let jobs: Vec<_> = jobs
        .map(|(name, (running, waiting))| format!("{name} ({running} running, {waiting} waiting)"))
        .collect();
    if jobs.is_empty() {
        Ok(())
    } else {
        output.line(format!("background jobs: {}", jobs.join(", ")))
    }
}

fn print_keyspaces(lags: &Lags, topology: &Topology, output: &mut Output) -> Result<(), Failure> {
    let all = topology.live_keyspaces();
    let mut all: Vec<_> = all.zip(lags.of_keyspaces(topology)).collect();
    all.sort_by_key(|(_, lag)| Reverse(lag.held_back_by.len() + lag.collection_held_back_by.len()));
    let row = |(keyspace, lag): &(&Keyspace, KeyspaceLag)| {
        [
            keyspace.name.clone(),
            format_lag(lag.fresh_millis),
            format_lag(lag.complete_millis),
            names(&lag.held_back_by),
            lag.tombstones.to_string(),
            names(&lag.collection_held_back_by),
        ]
    };
    let rows: Vec<_> = all.iter().take(MOST_ROWS).map(row).collect();
    let head = [
        "KEYSPACE",
        "FRESH",
        "COMPLETE",
        "HELD BACK BY",
        "TOMBSTONES",
        "KEPT FOR",
    ];
    output.table(head, &rows)?;
    match all.len() - rows.len() {
        0 => Ok(()),
        more => output.line(format!("and {more} more, which --json shows")),
    }
}

/// Adds the fields to the object of `dunlin status --json`, whose members and keyspaces are there.
pub(super) fn add_fields(lags: &Lags, topology: &Topology, object: &mut Map<String, Value>) {
    object.insert("catch_up".to_owned(), lags.is_on().into());
    let members = object.get_mut("members").and_then(Value::as_array_mut);
    for member in members.into_iter().flatten() {
        let node = NodeId(member["node"].as_u64().unwrap_or_default());
        let own = lags.of(node);
        let job = |(name, running, waiting): &(String, u64, u64)| json!({"job": name, "running": running, "waiting": waiting});
        member["catching_up"] = own.map(|own| own.is_catching_up).into();
        member["down_millis"] = lags.down_millis(node).into();
        member["avoided_by"] = ids(&lags.avoided_by(node));
        member["jobs"] = own.map_or(Value::Null, |own| own.jobs.iter().map(job).collect());
    }
    let shown = object.get_mut("keyspaces").and_then(Value::as_array_mut);
    for (shown, lag) in shown.into_iter().flatten().zip(lags.of_keyspaces(topology)) {
        shown["fresh_millis"] = lag.fresh_millis.into();
        shown["complete_millis"] = lag.complete_millis.into();
        shown["held_back_by"] = ids(&lag.held_back_by);
        shown["tombstones"] = (lags.is_on() == Some(true))
            .then_some(lag.tombstones)
            .into();
        shown["collection_held_back_by"] = ids(&lag.collection_held_back_by);
    }
}

pub(crate) fn ids(nodes: &BTreeSet<NodeId>) -> Value {
    nodes.iter().map(|node| node.0).collect()
}

/// Names nodes in a table.
pub(crate) fn names(nodes: &BTreeSet<NodeId>) -> String {
    let named = (!nodes.is_empty()).then(|| dunlin_protocol::NodeList(nodes).to_string());
    or_dash(&named.unwrap_or_default())
}

pub(crate) fn format_lag(millis: Option<u64>) -> String {
    millis.map_or("unknown".to_owned(), |it| time(it) + " ago")
}

/// Formats a time, rounded up so that a lag is never understated.
fn time(millis: u64) -> String {
    match millis.div_ceil(1_000) {
        0..10 => format!("{:.1} s", millis.div_ceil(100) as f64 / 10.0),
        seconds @ 10..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds.div_ceil(60)),
        seconds @ 7_200..172_800 => format!("{} h", seconds.div_ceil(3_600)),
        seconds => format!("{} days", seconds.div_ceil(86_400)),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_lag_is_never_shown_shorter_than_it_is() {
        let shown = [1_010, 19_900, 120_000, 179_000, 10_700_000, 250_000_000].map(super::time);
        assert_eq!(shown, ["1.1 s", "20 s", "2 min", "3 min", "3 h", "3 days"]);
    }
}
