//! The state of the cluster: `dunlin status`, `dunlin ring` and `dunlin cluster`.

mod backups;
mod differences;
mod explanations;
mod lags;
mod moves;
pub(crate) mod plan;
mod ring;
pub(crate) mod settings;
mod states;

use std::collections::BTreeMap;

use dunlin_client::{Client, ClusterStatus, NodeId, NodeSummary};
use dunlin_membership::abridge;
use dunlin_node::admin::{Lags, Moves, Obstacles, Statuses};
use dunlin_node::transport::tls::Expiry;
use dunlin_protocol::availability::{Availability, Report};
use dunlin_protocol::{Keyspace, Status, Topology};
use serde_json::{Map, Value, json};

use self::states::{Answer, State, States};
use super::context::with_client;
use super::failure::Failure;
use crate::cli::access::certificate::warn_of_expiry;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, done, human_bytes};

pub(crate) use self::differences::Files;
pub(crate) use self::lags::{format_lag, ids, names};
pub(crate) use self::plan::{RawSite, node_id};
pub(crate) use self::ring::{RawRing, Ring, ring};

pub(crate) async fn status(common: &Common, output: &mut Output) -> Result<(), Failure> {
    let asked = with_client(common, async |client| {
        let Statuses { seen, answers, .. } = ask_all(common, client).await?;
        let answering = answers.iter().filter(|(_, answer)| answer.is_ok());
        let answering: Vec<_> = answering.map(|(node, _)| *node).collect();
        warn_of_expiry(common, client, answering.iter().copied()).await?;
        crate::cli::admin::clock::warn_of_difference(client);
        let (files, lags, ages, removal) = tokio::join!(
            biased;
            Files::ask(client, answering.clone(), common.timeout),
            Lags::ask(client, answering, common.timeout),
            backups::Ages::ask(client, common.timeout),
            client.auto_remove_of(seen.node, common.timeout)
        );
        let mut topology = client.topology();
        if seen.epoch > topology.epoch {
            topology = client.refresh_topology().await?;
        }
        let ends = seen.members.iter().filter_map(|member| {
            let certificate = client.certificate_of(member.node)?;
            Some((member.node, Expiry::of_der(&certificate).ok()?))
        });
        let ends: BTreeMap<_, _> = ends.collect();
        let upkeep = (files, lags, ages, removal.ok());
        Ok((seen, answers, topology, ends, upkeep, client.clone()))
    });
    let (seen, answers, topology, ends, (files, lags, ages, removal), client) = asked.await?;
    let rights = client.rights();
    let differences = files.differences(&client.cluster_settings());
    let all = States::new(
        answers
            .iter()
            .map(|(node, answer)| (*node, answer.as_ref().map(Answer::of))),
    );
    let own: BTreeMap<_, _> = answers
        .into_iter()
        .filter_map(|(node, answer)| Some((node, answer.ok()?)))
        .collect();
    let states: Vec<_> = seen
        .members
        .iter()
        .map(|member| all.state(member.node))
        .collect();
    let writes = all.quorum_writes(&topology);
    let availability = Availability::of(&topology, &all.reports(), &rights);
    let moves = Moves::of(&topology);
    let is_alive = |node| seen.members.iter().any(|m| m.node == node && m.alive);
    let is_stuck = |it: &ClusterStatus| Report::new(it.health, &it.reason, [].into()).is_stuck();
    let is_working = |node| is_alive(node) && !own.get(&node).is_some_and(is_stuck);
    let obstacles = Obstacles::of(&topology, is_working).sentences();
    let names = || topology.keyspaces.iter().map(|it| it.name.as_str());
    let obstacles = Vec::from_iter(obstacles.into_iter().map(|it| rights.redact(it, names())));
    // The nodes tell nothing about the contents of the other keyspaces.
    let mut topology = Topology::clone(&topology);
    topology.keyspaces.retain(|it| rights.can_read(&it.name));
    let is_held = topology.live_keyspaces().any(|it| client.is_held(it.id));
    let trouble = states.iter().filter(|state| !state.is_ready()).count();
    let failure = (trouble > 0).then(|| {
        let message = format!(
            "{trouble} of {} nodes {} not ready; {}",
            states.len(),
            if trouble == 1 { "is" } else { "are" },
            writes.sentence()
        );
        Failure::new(Status::NotReady, message).reported()
    });
    if output.is_json() {
        let mut object = status_object(&seen, &own, &ends, &states, &topology, &client);
        lags::add_fields(&lags, &topology, &mut object);
        ages.add_fields(&topology, &mut object);
        object.insert("quorum_writes".to_owned(), writes.word().into());
        object.insert("availability".to_owned(), json!(availability));
        object.insert("moving_partitions".to_owned(), moves.partitions.into());
        object.insert("transactions_held".to_owned(), is_held.into());
        object.insert("obstacles".to_owned(), obstacles.into());
        object.insert("setting_differences".to_owned(), differences.into());
        object.insert("auto_remove".to_owned(), json!(removal));
        object.extend(failure.iter().flat_map(Failure::to_json));
        output.object(object)?;
        return failure.map_or(Ok(()), Err);
    }
    let rows: Vec<_> = seen
        .members
        .iter()
        .zip(&states)
        .map(|(member, state)| {
            let (own, end) = (own.get(&member.node), ends.get(&member.node));
            let word = if state.is_overloaded() {
                "overloaded"
            } else if state.is_ready() && lags.is_catching_up(member.node) {
                "catching up"
            } else {
                state.word
            };
            row(member, word, own, end)
        })
        .collect();
    output.line(format!(
        "cluster {}, epoch {}, as node {} sees it",
        seen.cluster, seen.epoch, seen.node
    ))?;
    let names = topology.live_keyspaces().map(|k| k.name.clone());
    output.line(format!("keyspaces: {}", abridge(names)))?;
    output.table(
        [
            "NODE",
            "ADDRESS",
            "REGION",
            "ZONE",
            "STATE",
            "BOOT",
            "RTT",
            "KEYS",
            "DISK",
            "SUSPECT",
            "CERT ENDS",
        ],
        &rows,
    )?;
    for (member, state) in seen
        .members
        .iter()
        .zip(&states)
        .filter(|(_, state)| !state.is_ready() || !state.reason.is_empty())
    {
        let (node, word, reason) = (member.node, state.word, &state.reason);
        output.line(if state.is_overloaded() {
            format!("node {node}: {reason}")
        } else {
            format!("node {node} is {word}: {reason}")
        })?;
    }
    lags::print(&lags, &topology, output)?;
    if is_held {
        output.line("a backup holds transactions back, for at most 30 seconds")?;
    }
    ages.print(&topology, output)?;
    moves::print(&moves, output)?;
    obstacles.iter().try_for_each(|line| output.line(line))?;
    differences.iter().try_for_each(|line| output.line(line))?;
    if let Some(removal) = removal.filter(|it| it.after_millis.is_some()) {
        output.line(removal.text)?;
    }
    explanations::print(&availability, output)?;
    failure.map_or(Ok(()), Err)
}

/// Returns the cluster's state as seen by the node of `--at`, or by any node without it.
pub(crate) async fn fetch_status(
    common: &Common,
    client: &Client,
) -> Result<ClusterStatus, Failure> {
    Ok(match common.at {
        Some(_) => {
            client
                .status_of(client.contacted_node(), common.timeout)
                .await?
        }
        None => client.status().await?,
    })
}

fn row(
    member: &NodeSummary,
    state: &str,
    own: Option<&ClusterStatus>,
    end: Option<&Expiry>,
) -> [String; 11] {
    let known = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let round_trip = match member.round_trip_micros {
        0 => "-".to_owned(),
        micros => format!("{:.1} ms", f64::from(micros) / 1_000.0),
    };
    [
        member.node.to_string(),
        member.address.clone(),
        or_dash(&member.region),
        or_dash(&member.zone),
        state.to_owned(),
        member.boot.to_string(),
        round_trip,
        known(own.map(|own| own.keys.to_string())),
        known(own.map(|own| human_bytes(own.disk_bytes))),
        known(own.map(|own| own.suspect_partitions.to_string())),
        known(end.map(Expiry::to_string)),
    ]
}

fn replicas(topology: &Topology, keyspace: &Keyspace) -> u8 {
    topology.assignments[usize::from(keyspace.assignment)].factor
}

fn status_object(
    seen: &ClusterStatus,
    own: &BTreeMap<NodeId, ClusterStatus>,
    ends: &BTreeMap<NodeId, Expiry>,
    states: &[State],
    topology: &Topology,
    client: &Client,
) -> Map<String, Value> {
    let moves = Moves::of(topology);
    let members = seen.members.iter().zip(states).map(|(member, state)| {
        let own = own.get(&member.node);
        let known = topology.member(member.node);
        json!({
            "node": member.node.0,
            "address": member.address,
            "region": member.region,
            "zone": member.zone,
            "host": known.map(|m| &m.host),
            "alive": member.alive,
            "boot": member.boot.0,
            "round_trip_micros": member.round_trip_micros,
            "answers": own.is_some(),
            "ready": state.is_ready(),
            "overloaded": state.is_overloaded(),
            "state": state.word,
            "reason": state.reason,
            "keys": own.map(|own| own.keys),
            "disk_bytes": own.map(|own| own.disk_bytes),
            "suspect_partitions": own.map(|own| own.suspect_partitions),
            "certificate_ends_at_millis": ends.get(&member.node).map(|end| end.at().0),
            "leaving": known.is_some_and(|m| m.is_leaving),
            "newcomer": topology.newcomers.contains_key(&member.node),
            "partitions_to_copy": moves.to_copy(member.node),
        })
    });
    let mut object = done("");
    object.insert("cluster".to_owned(), seen.cluster.to_string().into());
    object.insert("epoch".to_owned(), seen.epoch.0.into());
    object.insert("node".to_owned(), seen.node.0.into());
    object.insert("members".to_owned(), members.collect());
    let keyspaces = topology.live_keyspaces().map(|k| {
        let replication = topology.replication(k.id);
        json!({
            "keyspace": k.name,
            "replicas": replicas(topology, k),
            "regions": replication.map(|it| &it.regions),
            "serial": replication.map(|it| it.serial.to_string()),
            "read_level": client.default_levels(k.id).read_in(k).to_string(),
            "write_level": client.default_levels(k.id).write_in(k).to_string(),
        })
    });
    object.insert("keyspaces".to_owned(), keyspaces.collect());
    object
}

/// Asks one node for the state of the cluster, and then every node for its own.
pub(crate) async fn ask_all(common: &Common, client: &Client) -> Result<Statuses, Failure> {
    let seen = fetch_status(common, client).await?;
    Ok(Statuses::ask(client, seen, common.timeout).await?)
}

/// Returns a text for a table, in which nothing is a dash.
pub(crate) fn or_dash(text: &str) -> String {
    if text.is_empty() {
        "-".to_owned()
    } else {
        text.to_owned()
    }
}
