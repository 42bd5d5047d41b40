//! `dunlin keyspace`: creates, alters, lists and drops keyspaces.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

use dunlin_client::{
    Client, Consistency, KeyPrefix, KeyspaceSettings, KeyspaceStatus, Serial, Setting,
};
use dunlin_node::admin::Obstacles;
use dunlin_protocol::forms::parse_duration_or_zero;
use dunlin_protocol::{Forbidden, NodeList, Right, Status, Topology};
use serde_json::{Value, json};

use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::members::waiting::wait_for_keyspace;
use crate::cli::region::rule;
use crate::cli::syntax::command::{Common, ttl};
use crate::cli::terminal::output::{Output, counted, done, human_bytes, say};
use crate::cli::terminal::question::ask;

/// Create, alter, list and drop keyspaces
///
/// A keyspace is a namespace with its own settings and access rights. Select one with `--keyspace
/// NAME`.
///
/// A keyspace admin can change its default levels and TTL, and drop it. Only a cluster admin can
/// create or rename a keyspace, or change --replicas, --serial, --max-value, --keep-deleted or the
/// quotas.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin keyspace create orders
  dunlin keyspace create logs --replicas 2 --write-level one
  dunlin keyspace create chat --partition-by /
                                      Keep room1/a and room1/b together
  dunlin keyspace create money --survive region
  dunlin keyspace create carts --replicas eu=3,us=3 --merging
  dunlin keyspace alter logs --ttl 30d --max-value 64KiB
  dunlin keyspace list
  dunlin keyspace drop logs
  dunlin put --keyspace orders 4711 paid")]
pub(crate) struct RawKeyspace {
    #[command(subcommand)]
    task: RawTask,
}

#[derive(clap::Subcommand, Debug)]
enum RawTask {
    /// Create a keyspace
    ///
    /// With `--partition-by /`, all keys that begin with `room1/` share a partition, so `dunlin
    /// scan room1/` reads from one set of replicas and returns the keys in order. Use it only if no
    /// such group of keys will be too large or too hot for one node.
    Create {
        /// Name: letters, digits, `-`, `_` and `.`
        name: String,
        #[command(flatten)]
        settings: RawSettings,
    },
    /// Change the given settings of a keyspace
    ///
    /// Changing the replicas or the home region starts rebalancing, without downtime.
    // The cluster refuses to change these, and says what to do instead.
    #[command(mut_arg("partition_by", |arg| arg.hide(true)))]
    #[command(mut_arg("partition_depth", |arg| arg.hide(true)))]
    #[command(mut_arg("merging", |arg| arg.hide(true)))]
    Alter {
        /// Name of the keyspace
        name: String,
        #[command(flatten)]
        settings: RawSettings,
        /// Wait until its rebalancing is complete. Exits with 5 if nodes that are down block it
        #[arg(long)]
        wait: bool,
    },
    /// List the keyspaces with their settings and sizes
    List,
    /// Show the settings and size of a keyspace
    Show {
        /// Name of the keyspace
        name: String,
    },
    /// Rename a keyspace
    ///
    /// Rights are tied to the name, so clients then need a token or certificate for the new name.
    Rename {
        /// Name of the keyspace
        name: String,
        /// Its new name
        new_name: String,
    },
    /// Drop a keyspace with all its keys
    ///
    /// The nodes reclaim the disk space in the background.
    Drop {
        /// Name of the keyspace
        name: String,
        /// Skip the confirmation. Required if stdin is not a terminal
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(clap::Args, Debug)]
struct RawSettings {
    /// Replication factor: a total that is spread over all regions, or one per region, such as
    /// eu=3,us=3. Unlisted regions get no replicas [new keyspaces: same as `default`]
    #[arg(long, value_name = "N|REGION=N,...")]
    replicas: Option<String>,
    /// Where serial operations run Paxos: `global` for all replicas, the name of a home region, or
    /// `off`, which lets every region write at local-quorum. `off` can only be set at creation [new
    /// keyspaces: global]
    #[arg(long, value_name = "global|off|REGION")]
    serial: Option<String>,
    /// Stay available during the outage of any region, with five replicas unless --replicas is
    /// given. A witness then stores a full replica. --replicas without this turns it off
    #[arg(long, value_name = "region", value_parser = ["region"], hide_possible_values = true)]
    survive: Option<String>,
    /// Hold maps and sets that every region can update. Permanent, and implies `--serial off`
    #[arg(long)]
    merging: bool,
    /// Partition keys by their prefix up to this delimiter, such as `/`. Cannot be changed later
    #[arg(long, value_name = "CHARACTER")]
    partition_by: Option<char>,
    /// Which occurrence of the delimiter ends the prefix, from 1 to 16 [default: 1]
    #[arg(long, value_name = "N", requires = "partition_by")]
    partition_depth: Option<u8>,
    /// Default consistency of reads: any level that --level accepts, such as one, quorum or
    /// local-quorum [new keyspaces: quorum]
    #[arg(long, value_name = "LEVEL")]
    read_level: Option<String>,
    /// Default consistency of writes, with the same choices [new keyspaces: quorum]
    #[arg(long, value_name = "LEVEL")]
    write_level: Option<String>,
    /// Default TTL of values, such as 30d, or `never` [new keyspaces: never]
    #[arg(long, value_name = "TIME")]
    ttl: Option<String>,
    /// Maximum value size, such as 64KiB or 10MiB, or 0 for no limit [new keyspaces: 0]
    #[arg(long, value_name = "SIZE")]
    max_value: Option<String>,
    /// Quota of requests per second, or 0 for none [new keyspaces: 0]
    #[arg(long, value_name = "N")]
    max_requests: Option<u64>,
    /// Quota of live keys, or 0 for none [new keyspaces: 0]
    #[arg(long, value_name = "N")]
    max_keys: Option<u64>,
    /// Quota for the total size of keys and values, such as 10GiB, or 0 for none [new keyspaces: 0]
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<String>,
    /// Tombstone retention, such as 2d, or 0 for the standard three hours. A backup or watch that
    /// pauses for longer must read all keys again [new keyspaces: 0]
    #[arg(long, value_name = "TIME")]
    keep_deleted: Option<String>,
}

/// What `dunlin keyspace` should do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Keyspace {
    Create {
        name: String,
        settings: KeyspaceSettings,
    },
    Alter {
        name: String,
        settings: KeyspaceSettings,
        wait: bool,
    },
    List,
    Show(String),
    Rename {
        name: String,
        new_name: String,
    },
    Drop {
        name: String,
        yes: bool,
    },
}

impl TryFrom<RawKeyspace> for Keyspace {
    type Error = Failure;

    fn try_from(raw: RawKeyspace) -> Result<Self, Failure> {
        Ok(match raw.task {
            RawTask::Create { name, settings } => Self::Create {
                name,
                settings: settings.check()?,
            },
            RawTask::Alter {
                name,
                settings,
                wait,
            } => {
                let settings = settings.check()?;
                if settings == KeyspaceSettings::default() {
                    let message = "name a setting to change, such as --replicas";
                    return Err(Failure::usage(message));
                }
                Self::Alter {
                    name,
                    settings,
                    wait,
                }
            }
            RawTask::List => Self::List,
            RawTask::Show { name } => Self::Show(name),
            RawTask::Rename { name, new_name } => Self::Rename { name, new_name },
            RawTask::Drop { name, yes } => Self::Drop { name, yes },
        })
    }
}

impl RawSettings {
    fn check(self) -> Result<KeyspaceSettings, Failure> {
        let depth = self.partition_depth.unwrap_or(1);
        let prefix = self.partition_by.map(|by| KeyPrefix::new(by, depth));
        let prefix = prefix.transpose();
        let prefix = prefix.map_err(|error| Failure::usage(error.to_string()))?;
        let (number, mut regional) = rule::parse(self.replicas.as_deref(), self.serial.as_deref())?;
        regional.survives_region = self.survive.is_some();
        let settings = [
            number.map(Setting::Replicas),
            prefix.map(Setting::PartitionBy),
            ttl(self.ttl)?.map(|ttl| Setting::Ttl(ttl.as_millis() as u64)),
            size("--max-value", self.max_value)?.map(Setting::MaxValueLen),
            self.max_requests.map(Setting::MaxRequests),
            self.max_keys.map(Setting::MaxKeys),
            size("--max-bytes", self.max_bytes)?.map(Setting::MaxBytes),
        ];
        let basic: Vec<_> = settings.into_iter().flatten().collect();
        let kept = self.keep_deleted.as_deref().map(parse_duration_or_zero);
        let wrong = |error| Failure::usage(format!("--keep-deleted {error}"));
        let mut settings = KeyspaceSettings::new(&basic);
        settings.extended.is_merging = self.merging;
        Ok(settings
            .regions(regional)
            .read_level(level("--read-level", self.read_level)?)
            .write_level(level("--write-level", self.write_level)?)
            .keep_deleted(kept.transpose().map_err(wrong)?))
    }
}

fn level(flag: &str, text: Option<String>) -> Result<Option<Consistency>, Failure> {
    let level = text.map(|text| text.parse::<Consistency>()).transpose();
    level.map_err(|error| Failure::new(Status::InvalidLevel, format!("{flag}: {error}")))
}

/// Parses a number of bytes, which may have a unit.
fn size(flag: &str, text: Option<String>) -> Result<Option<u64>, Failure> {
    let size = text.as_deref().map(dunlin_protocol::forms::parse_size);
    size.transpose()
        .map_err(|error| Failure::usage(format!("{flag} {error}")))
}

pub(crate) async fn run(
    common: &Common,
    task: Keyspace,
    output: &mut Output,
) -> Result<(), Failure> {
    with_client(common, async |client| match task {
        Keyspace::Create { name, settings } => create(client, &name, &settings, output).await,
        Keyspace::Alter { name, settings, wait } => {
            let client = &client.in_keyspace(&name).pinned();
            let (plain, regional) = (&settings.basic, &settings.extended.regions);
            rule::check_home(&*client.refresh_topology().await?, regional)?;
            let survived = rule::survives_region(&client.topology(), &name);
            rule::check_keeps_home(&client.topology(), &name, regional)?;
            client.alter_keyspace_with(&name, &settings).await?;
            if survived && !rule::survives_region(&client.topology(), &name) {
                say("warning: the new replicas replace `--survive region`. To keep it, name both");
            }
            rule::note_default_levels(client, &name);
            rule::warn_of_value_limit(client, plain);
            if !regional.is_empty() || plain.iter().any(|it| matches!(it, Setting::Replicas(_))) {
                rule::note_shortfalls(&client.topology(), &name);
            }
            warn_of_unreachable_nodes(client, &name).await;
            if wait {
                wait_for_keyspace(common, client, &name).await?;
            }
            let line = format!("altered the keyspace `{name}`");
            output.result(&line, [("keyspace", name.into())])
        }
        Keyspace::Rename { name, new_name } => {
            let tokens = tokens_for(client, &new_name).await;
            client.rename_keyspace(&name, &new_name).await?;
            note_tokens(&tokens);
            if !client.records_former_names() {
                say(&format!(
                    "note: until `dunlin upgrade finish`, retries and locks do not follow a rename. Before another keyspace gets the name `{name}`, wait two minutes, and until the leases of its locks have expired"
                ));
            }
            warn_of_unreachable_nodes(client, &new_name).await;
            let line = format!("renamed the keyspace `{name}` to `{new_name}`");
            output.result(&line, [("keyspace", new_name.into())])
        }
        Keyspace::List => list(&client.keyspaces().await?, output),
        Keyspace::Show(name) => {
            let refusal = |why: Forbidden| {
                let message = format!("the certificate may not see this: {why}");
                Failure::new(Status::Forbidden, message)
            };
            client.rights().check(&name, Right::Read).map_err(refusal)?;
            let keyspaces = client.keyspaces().await?;
            show(&keyspaces, &name, moving_partitions(&client.topology(), &name), output)
        }
        Keyspace::Drop { name, yes } => drop(common, client, &name, yes, output).await,
    })
    .await
}

async fn create(
    client: &Client,
    name: &str,
    settings: &KeyspaceSettings,
    output: &mut Output,
) -> Result<(), Failure> {
    let topology = client.refresh_topology().await?;
    if topology.keyspace_named(name).is_some() {
        let message = format!("there is a keyspace `{name}` already");
        return Err(Failure::new(Status::PreconditionFailed, message));
    }
    rule::check_home(&topology, &settings.extended.regions)?;
    let tokens = tokens_for(client, name).await;
    let client = &client.in_keyspace(name).pinned();
    client.create_keyspace_with(name, settings).await?;
    rule::note_default_levels(client, name);
    rule::warn_of_value_limit(client, &settings.basic);
    rule::note_shortfalls(&client.topology(), name);
    if rule::survives_region(&client.topology(), name) && !settings.extended.regions.survives_region
    {
        say(
            "note: it inherits `--survive region` from `default`, so a witness stores a copy. `--replicas` changes that",
        );
    }
    note_tokens(&tokens);
    warn_of_shortage(client, name).await;
    let line = format!("created the keyspace `{name}`");
    output.result(&line, [("keyspace", name.into())])
}

/// An outage of `system` must not block keyspace changes.
fn note_tokens(tokens: &Result<Vec<String>, Failure>) {
    let Ok(tokens) = tokens else {
        return say(
            "warning: cannot check whether existing tokens have rights for this name. Run `dunlin token list` later",
        );
    };
    if !tokens.is_empty() {
        say(&format!(
            "note: existing tokens have rights for this name: {}. `dunlin token revoke` revokes them",
            tokens.join(", ")
        ));
    }
}

/// Names the nodes that cannot have heard of new settings, and what they block.
async fn warn_of_unreachable_nodes(client: &Client, name: &str) {
    let members = client.status().await.map(|status| status.members);
    let away = members.iter().flatten().filter(|member| !member.alive);
    let away: BTreeSet<_> = away.map(|member| member.node).collect();
    if !away.is_empty() {
        say(&format!(
            "note: the new settings have not reached {}. A node that is cut off uses the old settings until it is back",
            NodeList(&away)
        ));
    }
    let topology = client.topology();
    if moving_partitions(&topology, name) > 0 {
        let mut obstacles = Obstacles::of(&topology, |node| !away.contains(&node)).lasting();
        obstacles.drops.clear();
        obstacles
            .shortages
            .retain(|it| it.keyspaces.iter().any(|it| it == name));
        for obstacle in obstacles.sentences() {
            say(&format!(
                "warning: the previous replicas and home are needed until rebalancing ends, but {obstacle}"
            ));
        }
    }
}

async fn warn_of_shortage(client: &Client, name: &str) {
    let Ok(status) = client.status().await else {
        return;
    };
    let is_alive = |node| status.members.iter().any(|it| it.node == node && it.alive);
    let mut shortages = Obstacles::of(&client.topology(), is_alive).shortages;
    shortages.retain(|it| it.partitions > 0 && it.keyspaces.iter().any(|it| it == name));
    shortages
        .iter()
        .for_each(|it| say(&format!("warning: {it}")));
}

fn moving_partitions(topology: &Topology, name: &str) -> usize {
    topology.keyspace_named(name).map_or(0, |keyspace| {
        let assignment = &topology.assignments[usize::from(keyspace.assignment)];
        assignment
            .partitions
            .iter()
            .filter(|it| it.new.is_some())
            .count()
    })
}

/// Returns the tokens that have a right for this name, because an earlier keyspace had it.
async fn tokens_for(client: &Client, name: &str) -> Result<Vec<String>, Failure> {
    let tokens = dunlin_node::admin::tokens::all(client).await?;
    let names = |token: &dunlin_protocol::Token| token.rights.iter().any(|(at, _)| at == name);
    let named = tokens.0.iter().filter(|(_, token)| names(token));
    Ok(named.map(|(token, _)| format!("`{token}`")).collect())
}

fn list(keyspaces: &[KeyspaceStatus], output: &mut Output) -> Result<(), Failure> {
    if output.is_json() {
        let mut object = done(&counted(keyspaces.len() as u64, "keyspace"));
        let keyspaces = keyspaces.iter().map(to_json);
        object.insert("keyspaces".to_owned(), keyspaces.collect());
        return output.object(object);
    }
    let rows: Vec<_> = keyspaces.iter().map(row).collect();
    if keyspaces
        .iter()
        .any(|it| it.replication.serial != Serial::Global)
    {
        return output.table(HEAD, &rows);
    }
    let ([head @ .., _], rows) = (HEAD, rows.into_iter().map(|[row @ .., _]| row));
    output.table(head, &rows.collect::<Vec<_>>())
}

fn show(
    keyspaces: &[KeyspaceStatus],
    name: &str,
    moving: usize,
    output: &mut Output,
) -> Result<(), Failure> {
    let Some(status) = keyspaces.iter().find(|it| it.keyspace.name == name) else {
        let message = format!("there is no keyspace `{name}`: `dunlin keyspace list` shows them");
        return Err(Failure::new(Status::UnknownKeyspace, message));
    };
    if let (true, Value::Object(mut facts)) = (output.is_json(), to_json(status)) {
        facts.insert("moving_partitions".to_owned(), moving.into());
        return output.object(done("").into_iter().chain(facts).collect());
    }
    let kept = status.keep_deleted.map(|it| it.as_millis() as u64);
    let kept = kept.map(|millis| (&"KEEP DELETED", human_time(millis)));
    let left = format!(
        "{} left. Until then, the previous replicas and home are needed",
        counted(moving as u64, "partition")
    );
    let moving = (moving > 0).then_some((&"REBALANCING", left));
    let next_line = format!("\n{:14}", "");
    let survives = (&"SURVIVES", status.survives.phrases().join(&next_line));
    let failover = status
        .replication
        .failover
        .as_ref()
        .map(|it| (&"FAILOVER", it.to_string()));
    let mut lines = HEAD.iter().zip(row(status)).chain(
        [kept, Some(survives), failover, moving]
            .into_iter()
            .flatten(),
    );
    lines.try_for_each(|(head, cell)| output.line(format!("{:14}{cell}", head.to_lowercase())))
}

/// The columns of a keyspace. A list has the last one only if it tells keyspaces apart.
const HEAD: [&str; 11] = [
    "KEYSPACE",
    "REPLICAS",
    "PARTITION BY",
    "READS",
    "WRITES",
    "TTL",
    "MAX VALUE",
    "MAX REQUESTS",
    "KEYS",
    "SIZE",
    "SERIAL",
];

fn row(status: &KeyspaceStatus) -> [String; 11] {
    let shown = |number: u64, show: fn(u64) -> String| match number {
        0 => "-".to_owned(),
        number => show(number),
    };
    let used = |used: Option<u64>, most: u64, show: fn(u64) -> String| {
        let used = used.map_or_else(|| "?".to_owned(), show);
        match most {
            0 => used,
            most => format!("{used} of {}", show(most)),
        }
    };
    let (keyspace, size) = (&status.keyspace, status.size);
    [
        keyspace.name.clone(),
        rule::show(status.replicas, &status.replication),
        keyspace
            .partition_by
            .map_or_else(|| "-".to_owned(), shown_prefix),
        status.read_level.to_string(),
        status.write_level.to_string(),
        shown(keyspace.ttl_millis, human_time),
        shown(keyspace.max_value_len, human_bytes),
        shown(keyspace.max_requests, |requests| format!("{requests}/s")),
        used(size.map(|s| s.keys), keyspace.max_keys, |n| n.to_string()),
        used(size.map(|s| s.bytes), keyspace.max_bytes, human_bytes),
        status.replication.serial.to_string() + if status.is_merging { " (merging)" } else { "" },
    ]
}

fn to_json(status: &KeyspaceStatus) -> Value {
    let keyspace = &status.keyspace;
    json!({
        "keyspace": keyspace.name,
        "replicas": status.replicas,
        "regions": status.replication.regions,
        "serial": status.replication.serial.to_string(),
        "merging": status.is_merging,
        "survive": status.replication.survives_region.then_some("region"),
        "survives": status.survives.to_string(),
        "region_outages": status.survives.words(),
        "failover": status.replication.failover.as_ref().map(ToString::to_string),
        "partition_by": keyspace.partition_by.map(KeyPrefix::delimiter),
        "partition_depth": keyspace.partition_by.map(KeyPrefix::depth),
        "read_level": status.read_level.to_string(),
        "write_level": status.write_level.to_string(),
        "ttl_millis": keyspace.ttl_millis,
        "keep_deleted_millis": status.keep_deleted.unwrap_or_default().as_millis() as u64,
        "max_value_bytes": keyspace.max_value_len,
        "max_requests": keyspace.max_requests,
        "max_keys": keyspace.max_keys,
        "max_bytes": keyspace.max_bytes,
        "keys": status.size.map(|size| size.keys),
        "bytes": status.size.map(|size| size.bytes),
    })
}

/// Formats the part of a key that chooses its partition. The quotes show a space, and tell the
/// delimiter `-` from none.
fn shown_prefix(prefix: KeyPrefix) -> String {
    let delimiter = prefix.delimiter();
    match prefix.depth() {
        1 => format!("{delimiter:?}"),
        depth => format!("{delimiter:?} depth {depth}"),
    }
}

/// Formats a time in the largest unit that has it whole, as options take it.
fn human_time(millis: u64) -> String {
    let units = [
        ("d", 86_400_000),
        ("h", 3_600_000),
        ("m", 60_000),
        ("s", 1_000),
    ];
    let whole = units.iter().find(|(_, len)| millis.is_multiple_of(*len));
    match whole {
        Some((unit, len)) => format!("{}{unit}", millis / len),
        None => format!("{millis}ms"),
    }
}

async fn drop(
    common: &Common,
    client: &Client,
    name: &str,
    yes: bool,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut client = client.in_keyspace(name);
    if !yes {
        if common.json || !io::stdin().is_terminal() {
            let message =
                "the command asks before it deletes all keys, and there is no terminal: add --yes";
            return Err(Failure::usage(message));
        }
        let keyspaces = client.keyspaces().await?;
        if let Some(status) = keyspaces.iter().find(|status| status.keyspace.name == name) {
            // The answer holds for this keyspace, even if names are swapped before it comes.
            client = client.pinned_to(status.keyspace.id);
            let keys = status.size.map(|size| counted(size.keys, "key"));
            let keys = keys.unwrap_or_else(|| "all its keys".to_owned());
            if !ask(&format!("Drop the keyspace `{name}` with {keys}? [y/N] "))? {
                return Ok(());
            }
        }
    }
    client.drop_keyspace(name).await?;
    let line = format!("dropped the keyspace `{name}`");
    output.result(&line, [("keyspace", name.into())])
}
