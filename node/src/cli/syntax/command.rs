//! `Command`: the checked arguments, with types.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_client::{Client, Consistency, ParseConsistencyError, named_file};
use dunlin_node::config::{LogFormat, Wan, check_public_address};
use dunlin_protocol::forms::{parse_size, trim, unquote};
use dunlin_protocol::{Key, OpId, Stamp, Status, UploadId, parse_duration, parse_ttl};

use super::args::{Args, Format, RawCas, RawCommon, RawGet, RawOutcome, RawPut, RawTask};
use crate::cli::backup::{Backup, Restore};
use crate::cli::data::collection::Collection;
use crate::cli::data::edit::Edit;
use crate::cli::data::terms::{Terms, op_id};
use crate::cli::failure::Failure;
use crate::cli::session::Session;

/// Maximum number of nodes of `dunlin dev`.
pub(crate) const MAX_NODES: u8 = 32;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) common: Common,
    pub(crate) task: Task,
}

#[derive(Clone, Debug)]
pub(crate) struct Common {
    pub(crate) keyspace: String,
    pub(crate) context: Option<PathBuf>,
    pub(crate) at: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) session: Option<Session>,
    pub(crate) timeout: Duration,
    /// Whether `--timeout` was given.
    pub(crate) own_timeout: bool,
    pub(crate) json: bool,
    /// Whether the command was typed into `dunlin shell`, which reads its commands from stdin.
    pub(crate) at_prompt: bool,
    /// A client to use instead of a new one.
    pub(crate) client: Option<Client>,
}

#[derive(Debug)]
pub(crate) enum Task {
    Dev(Dev),
    Chaos(crate::cli::dev::chaos::Chaos),
    DevNode(Serve),
    Serve(Serve),
    Request(Request),
    /// The options of the shell, as they were typed.
    Shell(RawCommon),
    /// It ends with the exit code of another program, and cannot run in the shell.
    Lock(crate::cli::lock::Lock),
    Completions(clap_complete::Shell),
    /// Writes the man pages into this folder.
    Manual(PathBuf),
    Verify(crate::cli::admin::verify::Verify),
    Certificate(crate::cli::access::certificate::Certificate),
}

/// A command that connects to a cluster.
#[derive(Debug)]
pub(crate) enum Request {
    Put(Put),
    Get(Get),
    Delete(crate::cli::data::delete::Delete),
    Batch(crate::cli::data::batch::Batch),
    Transact(crate::cli::data::transact::Transact),
    TransactionOutcome(OpId),
    Edit(Edit),
    Collection(Box<Collection>),
    Scan(crate::cli::data::scan::Scan),
    Watch(crate::cli::data::watch::Watch),
    Copy(crate::cli::cp::Copy, Option<Consistency>),
    Export(crate::cli::data::export::Export),
    Import(crate::cli::import::Import),
    Outcome(Outcome),
    Setup(crate::cli::members::Setup),
    Bench(crate::cli::bench::Bench),
    Token(crate::cli::access::token::Token),
    Upgrade(crate::cli::admin::upgrade::Upgrade),
    Clock(crate::cli::admin::clock::Clock),
    Cluster(crate::cli::cluster::settings::Cluster),
    Status,
    Top(crate::cli::admin::top::Top),
    /// Waits for the repair of this keyspace, or of all.
    Repair(Option<String>),
    /// Compares the replicas of this keyspace, or of all.
    Compare(Option<String>),
    Ring(crate::cli::cluster::Ring),
    Node(crate::cli::members::Node),
    Region(crate::cli::region::Region),
    Certificate(crate::cli::access::certificate::Online),
    Recover(crate::cli::members::Recover),
    Keyspace(crate::cli::admin::keyspace::Keyspace),
    Backup(Backup),
    Restore(Restore),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Dev {
    pub(crate) nodes: Option<u8>,
    pub(crate) data: Option<PathBuf>,
    pub(crate) port: Option<Port>,
    pub(crate) address: Option<IpAddr>,
    /// The host name, if the address was given as one.
    pub(crate) name: Option<String>,
    pub(crate) regions: Vec<String>,
    pub(crate) zones: Vec<String>,
    pub(crate) partition_bits: Option<u8>,
    pub(crate) wan: Option<Wan>,
    pub(crate) log_format: LogFormat,
    /// Where the spans of all requests go.
    pub(crate) traces: Option<String>,
    pub(crate) redis_split: bool,
    /// Whether the front ends listen on all addresses.
    pub(crate) is_exposed: bool,
    pub(crate) has_chaos: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Port {
    Auto,
    From(u16),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Serve {
    pub(crate) config: PathBuf,
    pub(crate) data: Option<PathBuf>,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) pid_file: Option<PathBuf>,
    pub(crate) stop_with_stdin: bool,
    /// Whether the front ends listen on all addresses.
    pub(crate) is_exposed: bool,
    pub(crate) log_format: Option<LogFormat>,
    pub(crate) only_checks: bool,
    /// Whether the check accepts that the node runs.
    pub(crate) may_run: bool,
}

/// Where to read a value from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    Bytes(Vec<u8>),
    File(PathBuf),
    Stdin,
    /// Stdin, if it is a pipe or a file. The command names no other source.
    Pipe,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Put {
    pub(crate) key: Key,
    pub(crate) value: Source,
    pub(crate) level: Option<Consistency>,
    /// Zero means never, and `None` what the keyspace says.
    pub(crate) ttl: Option<Duration>,
    pub(crate) attributes: Vec<(String, String)>,
    pub(crate) resume: Option<UploadId>,
    pub(crate) comparison: Option<Comparison>,
    pub(crate) terms: Terms,
}

/// How a new value must differ from the present one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Comparison {
    Greater,
    Less,
    After,
    Before,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Get {
    pub(crate) key: Key,
    pub(crate) out: Option<PathBuf>,
    pub(crate) level: Option<Consistency>,
    pub(crate) range: Option<(u64, Option<u64>)>,
    pub(crate) want_version: bool,
    pub(crate) wants_receipt: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Outcome {
    pub(crate) key: Key,
    pub(crate) op_id: OpId,
}

impl Common {
    /// Returns how long the cluster may take to decide a change of its members or its version.
    pub(crate) fn change_timeout(&self) -> Duration {
        if self.own_timeout {
            self.timeout
        } else {
            dunlin_node::admin::members::CHANGE_TIMEOUT
        }
    }

    /// Waits for Ctrl-C. Never returns in the shell, which handles Ctrl-C itself.
    pub(crate) async fn interrupted(&self) {
        if self.at_prompt || tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl TryFrom<Args> for Command {
    type Error = Failure;

    fn try_from(args: Args) -> Result<Self, Failure> {
        let common: Common = args.common.clone().try_into()?;
        let named = args
            .common
            .keyspace
            .as_ref()
            .map(|_| common.keyspace.clone());
        let collection =
            |action, otherwise| Request::Collection(Box::new(Collection { action, otherwise }));
        let task = match args.task {
            RawTask::Dev(raw) => Task::Dev(raw.try_into()?),
            RawTask::Chaos(task) => Task::Chaos(task),
            RawTask::DevNode(raw) => Task::DevNode(raw.try_into()?),
            RawTask::Serve(raw) => Task::Serve(raw.try_into()?),
            RawTask::Put(raw) => Task::Request(Request::Put(raw.try_into()?)),
            RawTask::Get(raw) => Task::Request(Request::Get(raw.try_into()?)),
            RawTask::Batch(raw) => Task::Request(Request::Batch(raw.try_into()?)),
            RawTask::Delete(raw) => Task::Request(Request::Delete(raw.try_into()?)),
            RawTask::Cas(raw) => Task::Request(Request::Put(raw.try_into()?)),
            RawTask::Incr(raw) => Task::Request(Request::Edit(raw.try_into()?)),
            RawTask::Append(raw) => Task::Request(Request::Edit(raw.try_into()?)),
            RawTask::Expire(raw) => Task::Request(Request::Edit(raw.try_into()?)),
            RawTask::Scan(raw) => Task::Request(Request::Scan(raw.try_into()?)),
            RawTask::Watch(raw) => Task::Request(Request::Watch(raw.try_into()?)),
            RawTask::Map(raw) => Task::Request(collection(raw.check()?, None)),
            RawTask::Set(raw) => {
                let put = args.set_as_put.map(Put::try_from).transpose()?;
                Task::Request(match (raw.check(), put) {
                    (Err(_), Some(put)) => Request::Put(put),
                    (action, put) => collection(action?, put),
                })
            }
            RawTask::Lock(raw) => Task::Lock(raw.try_into()?),
            RawTask::Cp(raw) => {
                let level = level(raw.level.clone())?;
                Task::Request(Request::Copy(raw.try_into()?, level))
            }
            RawTask::Export(raw) => Task::Request(Request::Export(raw.try_into()?)),
            RawTask::Import(raw) => Task::Request(Request::Import(raw.try_into()?)),
            RawTask::Transact(task) => Task::Request(Request::Transact(task)),
            RawTask::Outcome(RawOutcome {
                transaction: Some(id),
                ..
            }) => Task::Request(Request::TransactionOutcome(op_id("--transaction", &id)?)),
            RawTask::Outcome(raw) => Task::Request(Request::Outcome(raw.try_into()?)),
            RawTask::Setup(task) => Task::Request(Request::Setup(task)),
            RawTask::Bench(raw) => Task::Request(Request::Bench(raw.try_into()?)),
            RawTask::Token(raw) => Task::Request(Request::Token(raw.try_into()?)),
            RawTask::Upgrade(task) => Task::Request(Request::Upgrade(task)),
            RawTask::Clock(task) => Task::Request(Request::Clock(task)),
            RawTask::Cluster(task) => Task::Request(Request::Cluster(task)),
            RawTask::Status => Task::Request(Request::Status),
            RawTask::Top(raw) => {
                Task::Request(Request::Top(crate::cli::admin::top::Top::new(raw, named)?))
            }
            RawTask::Ring(raw) => Task::Request(Request::Ring(raw.try_into()?)),
            RawTask::Node(raw) => Task::Request(Request::Node(raw.try_into()?)),
            RawTask::Region(raw) => Task::Request(Request::Region(raw.into())),
            RawTask::Recover(recover) => Task::Request(Request::Recover(recover)),
            RawTask::Keyspace(raw) => Task::Request(Request::Keyspace(raw.try_into()?)),
            RawTask::Backup(raw) => Task::Request(Request::Backup(Backup::new(raw, named)?)),
            RawTask::Restore(raw) => Task::Request(Request::Restore(Restore::new(raw, named)?)),
            RawTask::Shell(_) => Task::Shell(args.common.clone()),
            RawTask::Completions(raw) => Task::Completions(raw.shell),
            RawTask::Manual(raw) => Task::Manual(raw.folder),
            RawTask::Repair(_) => Task::Request(Request::Repair(named)),
            RawTask::Verify(raw) => match raw.data {
                Some(data) => Task::Verify(crate::cli::admin::verify::Verify { data }),
                None => Task::Request(Request::Compare(named)),
            },
            RawTask::Certificate(raw) => match raw.online() {
                Some(task) => Task::Request(Request::Certificate(task)),
                None => Task::Certificate(raw.try_into()?),
            },
        };
        Ok(Self { common, task })
    }
}

impl TryFrom<RawCommon> for Common {
    type Error = Failure;

    fn try_from(raw: RawCommon) -> Result<Self, Failure> {
        let timeout = raw
            .timeout
            .as_deref()
            .map(|text| duration("--timeout", text))
            .transpose()?;
        if let Some(Err(why)) = raw.at.as_deref().map(check_public_address) {
            return Err(Failure::usage(format!("--at: {why}")));
        }
        let context = raw
            .context
            .or_else(|| std::env::var_os("DUNLIN_CONTEXT"))
            .and_then(named_file);
        let variable = std::env::var("DUNLIN_KEYSPACE").unwrap_or_default();
        let fallback = match unquote(&variable) {
            "" => "default",
            name => name,
        };
        let keyspace = raw.keyspace.as_deref().map_or(fallback, trim);
        // A node that is named says more about this command than the environment does.
        let usual = || {
            std::env::var("DUNLIN_REGION")
                .ok()
                .filter(|_| raw.at.is_none())
        };
        let region = raw.client_region.or_else(usual);
        let region = region.map(|name| unquote(&name).to_owned());
        let session = raw.session.and_then(|file| named_file(file.into()));
        Ok(Self {
            keyspace: keyspace.to_owned(),
            context,
            region: region.filter(|name| !name.is_empty()),
            session: session.map(Session::File),
            at: raw.at,
            timeout: timeout.unwrap_or(DEFAULT_TIMEOUT),
            own_timeout: timeout.is_some(),
            json: raw.json || raw.output == Some(Format::Json),
            at_prompt: false,
            client: None,
        })
    }
}

impl TryFrom<RawPut> for Put {
    type Error = Failure;

    fn try_from(raw: RawPut) -> Result<Self, Failure> {
        let value = value_source(raw.value, raw.file);
        let attribute = |text: String| match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
            _ => Err(Failure::usage(format!(
                "--attr must have the form NAME=VALUE, not `{text}`"
            ))),
        };
        let mut comparisons = [
            (raw.if_greater, Comparison::Greater),
            (raw.if_less, Comparison::Less),
            (raw.if_after, Comparison::After),
            (raw.if_before, Comparison::Before),
        ]
        .into_iter();
        Ok(Self {
            key: key(raw.key)?,
            value,
            level: level(raw.level)?,
            ttl: ttl(raw.ttl)?,
            attributes: raw
                .attr
                .into_iter()
                .map(attribute)
                .collect::<Result<_, _>>()?,
            resume: raw.resume.map(|text| upload_id(&text)).transpose()?,
            comparison: comparisons.find(|(is_asked, _)| *is_asked).map(|(_, c)| c),
            terms: raw.terms.try_into()?,
        })
    }
}

impl TryFrom<RawGet> for Get {
    type Error = Failure;

    fn try_from(raw: RawGet) -> Result<Self, Failure> {
        let range = raw.range.map(|text| range(&text)).transpose()?;
        Ok(Self {
            key: key(raw.key)?,
            out: raw.out,
            level: level(raw.level)?,
            range,
            want_version: raw.want_version,
            wants_receipt: raw.receipt,
        })
    }
}

/// A compare-and-set is a put that must have a condition.
impl TryFrom<RawCas> for Put {
    type Error = Failure;

    fn try_from(raw: RawCas) -> Result<Self, Failure> {
        Ok(Self {
            key: key(raw.key)?,
            value: source(raw.new),
            level: None,
            ttl: ttl(raw.ttl)?,
            attributes: Vec::new(),
            resume: None,
            comparison: None,
            terms: raw.terms.try_into()?,
        })
    }
}

impl TryFrom<RawOutcome> for Outcome {
    type Error = Failure;

    fn try_from(raw: RawOutcome) -> Result<Self, Failure> {
        Ok(Self {
            key: key(raw.key.unwrap_or_default())?,
            op_id: op_id("OP_ID", &raw.op_id.unwrap_or_default())?,
        })
    }
}

pub(crate) fn key(text: OsString) -> Result<Key, Failure> {
    Key::new(text.into_vec()).map_err(|e| Failure::new(Status::InvalidKey, e.to_string()))
}

pub(crate) fn value_source(value: Option<OsString>, file: Option<PathBuf>) -> Source {
    match (value, file) {
        (_, Some(file)) if file.as_os_str() == "-" => Source::Stdin,
        (_, Some(file)) => Source::File(file),
        (Some(value), None) => source(value),
        (None, None) => Source::Pipe,
    }
}

pub(crate) fn source(text: OsString) -> Source {
    if text == "-" {
        Source::Stdin
    } else {
        Source::Bytes(text.into_vec())
    }
}

pub(crate) fn level(text: Option<String>) -> Result<Option<Consistency>, Failure> {
    let parse = |text: String| {
        text.parse()
            .map_err(|e: ParseConsistencyError| Failure::new(Status::InvalidLevel, e.to_string()))
    };
    text.map(parse).transpose()
}

pub(crate) fn stamp(what: &str, text: &str) -> Result<Stamp, Failure> {
    text.parse()
        .map_err(|e: dunlin_protocol::ParseStampError| Failure::usage(format!("{what}: {e}")))
}

fn upload_id(text: &str) -> Result<UploadId, Failure> {
    let text = unquote(text);
    let id = u128::from_str_radix(text, 16)
        .ok()
        .filter(|_| text.len() == 32);
    id.map(UploadId).ok_or_else(|| {
        Failure::usage(format!(
            "--resume must be an id with 32 hexadecimal digits, not `{text}`"
        ))
    })
}

/// Parses a time to live. Zero stands for `never`.
pub(crate) fn ttl(text: Option<String>) -> Result<Option<Duration>, Failure> {
    let ttl = text.map(|text| parse_ttl(&text)).transpose();
    ttl.map_err(|error| Failure::usage(format!("--ttl {error}")))
}

/// Parses a time above zero.
pub(crate) fn duration(flag: &str, text: &str) -> Result<Duration, Failure> {
    parse_duration(text).map_err(|error| Failure::usage(format!("{flag} {error}")))
}

fn range(text: &str) -> Result<(u64, Option<u64>), Failure> {
    let wrong = || {
        Failure::usage(format!(
            "--range must be A-B or A-, with A at most B, not `{text}`"
        ))
    };
    let (from, to) = trim(text)
        .trim_start_matches("bytes=")
        .split_once('-')
        .ok_or_else(wrong)?;
    let from = parse_size(from).map_err(|_| wrong())?;
    let to = if to.is_empty() {
        None
    } else {
        Some(parse_size(to).map_err(|_| wrong())?)
    };
    if to.is_some_and(|to: u64| to < from) {
        Err(wrong())
    } else {
        Ok((from, to))
    }
}
