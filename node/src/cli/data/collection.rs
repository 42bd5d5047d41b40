//! `dunlin map` and `dunlin set`, which run `put`, `get`, `scan` and `delete` on cells.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use dunlin_client::{Client, Consistency};
use dunlin_protocol::{CollectionKind, Key, Status};

use super::delete::{self, Delete, What};
use super::key::{get, put};
use super::scan::{self, RawScan, Scan};
use super::terms::{Terms, op_id};
use crate::cli::context::{is_merging, with_client};
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, Get, Put, Source, key, level, ttl, value_source};
use crate::cli::terminal::output::{Output, say};

/// Read and write maps that merge across regions
///
/// Maps need a keyspace that was created with --merging. Every region can update them, even in
/// isolation. Different fields never conflict, and on one field the later write wins.
#[derive(clap::Subcommand, Debug)]
#[command(after_help = "\
Examples:
  dunlin keyspace create shop --merging
  export DUNLIN_KEYSPACE=shop
  dunlin map put cart:ada pens 3 --ttl 30d
  dunlin map items cart:ada
  dunlin map remove cart:ada pens")]
pub(crate) enum RawMap {
    /// Store a value in a field, and print its version
    #[command(alias = "set")]
    Put {
        #[command(flatten)]
        write: RawWrite,
        /// Value, up to 256 KiB. If omitted or `-`, it is read from stdin
        #[arg(conflicts_with = "file", allow_negative_numbers = true)]
        value: Option<OsString>,
        /// Read the value from this file
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Print the value of a field, or exit with 3
    Get(RawCell),
    /// List the fields and their values in byte order
    #[command(after_help = None, long_about = None)]
    Items(RawItems),
    /// Remove a field
    Remove(RawCell),
    /// Remove all fields, except those that have not reached this region yet
    Delete(RawName),
}

/// Read and write sets that merge across regions
///
/// Sets need a keyspace that was created with --merging, and merge like maps without values.
///
/// In other keyspaces, `dunlin set KEY VALUE` means `dunlin put KEY VALUE`, even if KEY is `items`
/// or `delete`.
#[derive(clap::Subcommand, Debug)]
#[command(
    disable_help_subcommand = true,
    mut_subcommands = with_members,
    after_help = "\
Examples:
  dunlin keyspace create shop --merging
  export DUNLIN_KEYSPACE=shop
  dunlin set add online ada --ttl 5m
  dunlin set contains online ada
  dunlin set items online --count"
)]
pub(crate) enum RawSet {
    /// Add a member, and print its version
    Add(RawWrite),
    /// Print `true` if the set has a member, or exit with 3
    Contains(RawCell),
    /// List the members in byte order
    #[command(after_help = None, long_about = None)]
    Items(RawItems),
    /// Remove a member
    Remove(RawCell),
    /// Remove all members, except those that have not reached this region yet
    Delete(RawName),
}

fn with_members(command: clap::Command) -> clap::Command {
    command.mut_args(|arg| match arg.get_id().as_str() {
        "field" => arg.value_name("MEMBER").help("Member of the set"),
        "name" => arg.help("Name of the set"),
        "keys_only" => arg.hide(true),
        _ => arg,
    })
}

#[derive(clap::Args, Debug)]
pub(crate) struct RawName {
    /// Name of the map
    name: OsString,
    /// Consistency level, such as local-one, local-quorum, each-quorum or session [default: the
    /// keyspace's]
    #[arg(long, alias = "consistency", value_name = "LEVEL")]
    level: Option<String>,
}

#[derive(clap::Args, Debug)]
pub(crate) struct RawCell {
    #[command(flatten)]
    of: RawName,
    /// Field of the map
    #[arg(allow_negative_numbers = true)]
    field: OsString,
}

#[derive(clap::Args, Debug)]
pub(crate) struct RawWrite {
    #[command(flatten)]
    cell: RawCell,
    /// Its TTL, such as 10s, 5m, 1h or 7d, or `never` [default: the keyspace's]
    #[arg(long, value_name = "TIME")]
    ttl: Option<String>,
    /// Idempotency key: a UUIDv7, or the operation id from an error
    #[arg(long, value_name = "ID")]
    op_id: Option<String>,
}

#[derive(clap::Args, Debug)]
#[command(mut_arg("sorted", |arg| arg.hide(true)))]
#[command(mut_arg("level", |arg| arg.alias("consistency")))]
#[command(mut_arg("cursor", |arg| arg.help("Resume after --limit or an error")))]
pub(crate) struct RawItems {
    /// Name of the map
    name: OsString,
    #[command(flatten)]
    scan: RawScan,
}

#[derive(Debug)]
pub(crate) struct Collection {
    pub(crate) action: Action,
    /// What the same words mean in a keyspace that is not merging, as `set items 5` does.
    pub(crate) otherwise: Option<Put>,
}

#[derive(Debug)]
pub(crate) enum Action {
    Put(Put),
    Get(Get),
    Contains(Get),
    Items(Scan),
    Delete(Delete),
}

impl RawMap {
    pub(crate) fn check(self) -> Result<Action, Failure> {
        let kind = CollectionKind::Map;
        match self {
            Self::Put { write, value, file } => write.put(kind, value_source(value, file)),
            Self::Get(cell) => cell.get(kind).map(Action::Get),
            Self::Items(items) => items.scan(kind),
            Self::Remove(cell) => cell.remove(kind),
            Self::Delete(name) => name.delete(kind),
        }
    }
}

impl RawSet {
    pub(crate) fn check(self) -> Result<Action, Failure> {
        let kind = CollectionKind::Set;
        match self {
            Self::Add(write) => write.put(kind, Source::Bytes(Vec::new())),
            Self::Contains(cell) => cell.get(kind).map(Action::Contains),
            Self::Items(items) => items.scan(kind),
            Self::Remove(cell) => cell.remove(kind),
            Self::Delete(name) => name.delete(kind),
        }
    }
}

fn filled(text: OsString) -> Result<Vec<u8>, Failure> {
    let bytes = Some(text.into_vec()).filter(|it| !it.is_empty());
    bytes.ok_or_else(|| Failure::usage("a name, field or member must not be empty"))
}

impl RawName {
    fn delete(self, kind: CollectionKind) -> Result<Action, Failure> {
        let prefix = kind.prefix(&filled(self.name)?);
        let (what, level) = (What::Prefix { prefix, yes: true }, level(self.level)?);
        Ok(Action::Delete(Delete { what, level }))
    }
}

impl RawCell {
    fn check(self, kind: CollectionKind) -> Result<(Key, Option<Consistency>), Failure> {
        let cell = [kind.prefix(&filled(self.of.name)?), filled(self.field)?].concat();
        Ok((key(OsString::from_vec(cell))?, level(self.of.level)?))
    }

    fn get(self, kind: CollectionKind) -> Result<Get, Failure> {
        let (key, level) = self.check(kind)?;
        Ok(Get {
            key,
            level,
            out: None,
            range: None,
            want_version: false,
            wants_receipt: false,
        })
    }

    fn remove(self, kind: CollectionKind) -> Result<Action, Failure> {
        let (key, level) = self.check(kind)?;
        let what = What::One(key, Terms::default());
        Ok(Action::Delete(Delete { what, level }))
    }
}

impl RawWrite {
    fn put(self, kind: CollectionKind, value: Source) -> Result<Action, Failure> {
        let (key, level) = self.cell.check(kind)?;
        let op_id = self.op_id.map(|it| op_id("--op-id", &it)).transpose()?;
        Ok(Action::Put(Put {
            key,
            value,
            level,
            ttl: ttl(self.ttl)?,
            attributes: Vec::new(),
            resume: None,
            comparison: None,
            terms: Terms {
                op_id,
                ..Terms::default()
            },
        }))
    }
}

impl RawItems {
    fn scan(self, kind: CollectionKind) -> Result<Action, Failure> {
        let mut scan = Scan::try_from(self.scan)?;
        scan.keys_only |= kind == CollectionKind::Set;
        scan.collection = Some((kind, filled(self.name)?));
        Ok(Action::Items(scan))
    }
}

pub(crate) async fn run(
    common: &Common,
    task: Collection,
    output: &mut Output,
) -> Result<(), Failure> {
    // The session belongs to the inner command.
    let outer = Common {
        session: None,
        ..common.clone()
    };
    with_client(&outer, async |client| {
        let (client, action) = match task.otherwise {
            Some(put) if !is_merging(client).await? => {
                say(&format!(
                    "note: `{}` is not a merging keyspace, so this is `dunlin put {}`. For a set, add --keyspace",
                    common.keyspace, put.key
                ));
                (client.clone(), Action::Put(put))
            }
            _ => (client.clone().requiring_merging(), task.action),
        };
        let common = &Common {
            client: Some(client),
            ..common.clone()
        };
        match action {
            Action::Put(task) => Box::pin(put(common, task, output)).await,
            Action::Get(task) => {
                let key = task.key.clone();
                Box::pin(get(common, task, output))
                    .await
                    .map_err(|it| match it.status {
                        Status::NotFound => absent(&key, "field"),
                        _ => it,
                    })
            }
            Action::Contains(task) => {
                with_client(common, async |it| contains(it, task, output).await).await
            }
            Action::Items(task) => Box::pin(scan::run(common, task, output)).await,
            Action::Delete(task) => Box::pin(delete::run(common, task, output)).await,
        }
    })
    .await
}

async fn contains(client: &Client, get: Get, output: &mut Output) -> Result<(), Failure> {
    match client
        .get(get.key.to_bytes())
        .consistency(get.level)
        .await?
    {
        Some(_) => output.result("true", [("contains", true.into())]),
        None => Err(absent(&get.key, "member").fact("contains", false)),
    }
}

fn absent(key: &Key, noun: &str) -> Failure {
    let Some(cell) = dunlin_protocol::Cell::parse(key.as_bytes()) else {
        return super::key::absent(key);
    };
    let name = cell.name();
    let [name, field] = [&*name, cell.field].map(String::from_utf8_lossy);
    let message = format!("the {} `{name}` has no {noun} `{field}`", cell.kind);
    Failure::new(Status::NotFound, message)
}
