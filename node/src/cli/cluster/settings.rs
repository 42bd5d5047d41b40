//! `dunlin cluster`: shows and changes the settings that must agree on all nodes.

use std::net::Ipv4Addr;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use dunlin_client::{Client, ClusterSetting, SettingChange};
use dunlin_node::admin::issuer;
use dunlin_protocol::availability::{Access, Coverage, Reports};
use dunlin_protocol::{Consistency, KeyspaceId, NodeList, Status};
use serde_json::json;

use super::{Files, fetch_status, or_dash};
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, done, say};

/// Show and change the settings that all nodes share
///
/// The cluster's value overrides every node's file, and applies without a restart. These commands
/// need a cluster admin.
#[derive(clap::Args, Clone, PartialEq, Eq, Debug)]
#[command(after_help = "\
Examples:
  dunlin cluster show
  dunlin cluster set redis.databases default,cache
  dunlin cluster unset s3.domain")]
pub(crate) struct Cluster {
    #[command(subcommand)]
    task: Task,
}

#[derive(clap::Subcommand, Clone, PartialEq, Eq, Debug)]
enum Task {
    /// Show each setting, its source, and the differences between nodes
    Show,
    /// Set a value for all nodes
    #[command(after_help = "\
Settings:
  redis.databases    Keyspaces of SELECT 0, 1 and so on. The list only grows
  redis.cross_key    `atomic`, `refuse` or `split` for commands on several keys
  redis.consistency  A consistency level, or `default`
  s3.consistency     A consistency level, or `default`
  s3.domain          Host name for virtual-hosted buckets
  values.max_bytes   Maximum size of a value, 1MiB to 4GiB
  tls.names          Names to add to every node's certificate
  tls.revoked        Refused certificates. See `dunlin certificate revoke`

Examples:
  dunlin cluster set redis.databases default,cache
  dunlin cluster set tls.names db.example,10.0.0.9")]
    Set {
        /// Name of the setting
        #[arg(value_parser = names(), hide_possible_values = true)]
        name: ClusterSetting,
        /// Its value. Separate the entries of a list with commas
        value: String,
        /// Remove Redis databases, or give them other keyspaces. Stop their clients first
        #[arg(long)]
        force: bool,
    },
    /// Remove the cluster's value, so that each node's file applies again
    Unset {
        /// Name of the setting
        #[arg(value_parser = names())]
        name: ClusterSetting,
    },
}

fn names() -> impl TypedValueParser<Value = ClusterSetting> {
    PossibleValuesParser::new(ClusterSetting::ALL.iter().map(|it| it.name()))
        .try_map(|name| ClusterSetting::named(&name).ok_or("there is no such setting"))
}

pub(crate) async fn run(
    common: &Common,
    cluster: Cluster,
    output: &mut Output,
) -> Result<(), Failure> {
    let (mut change, force) = match cluster.task {
        Task::Show => {
            return with_client(common, async |client| show(common, client, output).await).await;
        }
        Task::Set { name, value, force } => (SettingChange::new(name, Some(value)), force),
        Task::Unset { name } => (SettingChange::new(name, None), false),
    };
    if force && change.setting != ClusterSetting::RedisDatabases {
        return Err(Failure::usage("--force applies only to redis.databases"));
    }
    (change.value, change.is_forced) = (change.canonical_value().map_err(Failure::usage)?, force);
    with_client(common, async |client| set(common, client, &change).await).await?;
    let name = change.setting.name();
    let line = match &change.value {
        Some(value) => format!("{name} is now {value:?}"),
        None => format!("the cluster has no value for {name} now"),
    };
    output.result(
        &line,
        [("setting", name.into()), ("value", change.value.into())],
    )
}

async fn set(common: &Common, client: &Client, change: &SettingChange) -> Result<(), Failure> {
    let entries = change.value.as_deref().unwrap_or_default();
    if change.setting == ClusterSetting::RedisDatabases {
        // The list only grows, so a typo would stay.
        let topology = client.refresh_topology().await?;
        let known = client.cluster_settings().list(change.setting);
        let new = entries
            .split(',')
            .filter(|name| !known.iter().any(|it| it == name));
        for name in new {
            if topology.keyspace_named(name).is_none() {
                let message = format!(
                    "there is no keyspace `{name}`: run `dunlin keyspace create {name}` first"
                );
                return Err(Failure::new(Status::UnknownKeyspace, message));
            }
            client
                .in_keyspace(name)
                .refusing_merging()
                .resolve_keyspace()
                .await?;
        }
    }
    client
        .change_setting(change, common.change_timeout())
        .await?;
    if change.setting == ClusterSetting::TlsNames
        && !entries.is_empty()
        && matches!(issuer::find(client).await, Ok(None))
    {
        say("warning: the nodes get these names only after `dunlin certificate delegate`");
    }
    if change.setting == ClusterSetting::S3Domain && entries.parse::<Ipv4Addr>().is_ok() {
        say("warning: no client can put a bucket's name before an IP address: use a host name");
    }
    if let (ClusterSetting::RedisConsistency | ClusterSetting::S3Consistency, Ok(level)) =
        (change.setting, entries.parse())
    {
        warn_of_unserved(client, change.setting, level);
    }
    Ok(())
}

/// Warns of each keyspace behind a front end that cannot serve its level, even with all nodes up.
fn warn_of_unserved(client: &Client, setting: ClusterSetting, level: Consistency) {
    let (topology, reports) = (client.topology(), Reports::default());
    let databases = client
        .cluster_settings()
        .list(ClusterSetting::RedisDatabases);
    let is_behind = |name: &str| match setting {
        ClusterSetting::RedisConsistency if databases.is_empty() => name == "default",
        ClusterSetting::RedisConsistency => databases.iter().any(|it| it == name),
        _ => true,
    };
    let mut regions = topology.regions();
    regions.retain(|region| {
        let mut members = topology.members.iter();
        members.any(|it| it.region == *region && it.weight > 0)
    });
    for keyspace in topology.live_keyspaces() {
        let (id, name) = (keyspace.id, &keyspace.name);
        if id == KeyspaceId::SYSTEM || client.is_merging(id) || !is_behind(name) {
            continue;
        }
        let coverage = Coverage::of(&topology, keyspace, &reports);
        let mut failing = regions.clone();
        failing.retain(|region| !coverage.offers(level, Access::Write, region));
        let place = match failing.len() {
            0 => continue,
            all if all == regions.len() => String::new(),
            _ => format!(" in {}", failing.join(" and ")),
        };
        say(&format!(
            "warning: `{name}` refuses writes at {level}{place}. Choose another level, or run `dunlin cluster unset {}`",
            setting.name()
        ));
    }
}

async fn show(common: &Common, client: &Client, output: &mut Output) -> Result<(), Failure> {
    if !client.rights().are_all() {
        return Err(Failure::new(
            Status::Forbidden,
            "only a cluster admin may see the settings",
        ));
    }
    let seen = fetch_status(common, client).await?;
    let alive = seen.members.iter().filter(|it| it.alive).map(|it| it.node);
    let files = Files::ask(client, alive.collect(), common.timeout).await;
    client.refresh_topology_from(seen.node).await?;
    let stored = client.cluster_settings();
    let silent = seen
        .members
        .iter()
        .map(|it| it.node)
        .filter(|it| !files.0.contains_key(it));
    let silent = std::collections::BTreeSet::from_iter(silent);
    let (mut rows, mut objects) = (Vec::new(), Vec::new());
    for &setting in ClusterSetting::ALL {
        let values = files.values(setting);
        let (value, source) = match (stored.get(setting), values.keys().next()) {
            (Some(value), _) => (Some(value), "cluster"),
            _ if values.len() > 1 => (None, "files"),
            (_, Some(value)) if *value != setting.default_value() => (Some(*value), "files"),
            _ => (Some(setting.default_value()), "default"),
        };
        rows.push([setting.name(), source, value.unwrap_or("(differs)")].map(or_dash));
        let values = Vec::from_iter(
            values
                .iter()
                .map(|(value, nodes)| json!({"value": value, "nodes": nodes})),
        );
        objects.push(
            json!({"setting": setting.name(), "value": value, "source": source, "files": values}),
        );
    }
    let differences = files.differences(&stored);
    if output.is_json() {
        let mut object = done("");
        object.insert("settings".to_owned(), objects.into());
        object.insert("setting_differences".to_owned(), differences.into());
        object.insert("unanswered".to_owned(), json!(silent));
        return output.object(object);
    }
    output.table(["SETTING", "SOURCE", "VALUE"], &rows)?;
    if !silent.is_empty() {
        output.line(format!(
            "not compared, because of no answer or an older release: {}",
            NodeList(&silent)
        ))?;
    }
    differences.iter().try_for_each(|it| output.line(it))
}
