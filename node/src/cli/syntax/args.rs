//! The arguments as clap parses them, with all help texts. [`command`](super::command) checks them
//! and gives them types.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{CommandFactory, Parser, Subcommand};

use super::servers::{RawDev, RawServe};
use crate::cli::data::terms::RawTerms;

/// A leaderless key-value store in which each request picks its own consistency.
#[derive(Parser, Debug)]
#[command(name = "dunlin", version, arg_required_else_help = true, after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) task: RawTask,
    #[command(flatten)]
    pub(crate) common: RawCommon,
    /// The same words, with `set` as the alias of `put`.
    #[arg(skip)]
    pub(crate) set_as_put: Option<RawPut>,
}

/// Commands that connect to no cluster, or to none but their own.
const OFFLINE: [&str; 6] = [
    "dev",
    "chaos",
    "serve",
    "certificate",
    "completions",
    "manual",
];

impl Args {
    /// Returns the definition of the command line. Unlike [`command`](CommandFactory::command), it
    /// hides the options of a connection in commands that make none.
    pub(crate) fn definition() -> clap::Command {
        let definition = super::groups::apply(super::forms::apply(Self::command()));
        let is_hidden = |arg: &&clap::Arg| arg.is_global_set() && arg.get_id() != "json";
        let options: Vec<_> = definition
            .get_arguments()
            .filter(is_hidden)
            .cloned()
            .collect();
        let hidden: Vec<_> = options.iter().map(|arg| arg.clone().hide(true)).collect();
        // `verify` connects only with `--cluster`, and takes the options either way.
        let definition = definition.mut_subcommand("verify", |command| command.args(options));
        OFFLINE.iter().fold(definition, |definition, name| {
            definition.mut_subcommand(name, |command| command.args(hidden.clone()))
        })
    }
}

const EXAMPLES: &str = "\
Examples:
  dunlin dev                          Start three nodes on this machine
  dunlin put greeting hello           In a second terminal: store a value
  dunlin get greeting                 Print it
  dunlin cas greeting bye --if-value hello
                                      Replace it if it is still `hello`
  dunlin incr visits                  Add 1 to a number
  dunlin shell                        Type commands at a prompt that completes keys

Exit codes:
  0  Success
  1  Any other error
  2  Invalid arguments or configuration
  3  The key has no value
  4  A condition does not hold
  5  The cluster cannot serve the request now. Nothing was changed
  6  The outcome is unknown. A write may still take effect
  7  The request was refused, for example because a disk is full
  8  Stored data is damaged, or replicas differ
  9  `dunlin lock` has lost its lock, and has stopped its command
If `cp` or `delete` fails for some of several files or keys, the first error
determines the exit code, and the message says how many succeeded.";

#[derive(clap::Args, Clone, Default, Debug)]
pub(crate) struct RawCommon {
    /// Keyspace to use [default: default]
    #[arg(
        long,
        global = true,
        value_name = "NAME",
        help_heading = "Common options"
    )]
    pub(crate) keyspace: Option<String>,
    /// Context file of the cluster [default: DUNLIN_CONTEXT, `dunlin dev`, or for root this host's]
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        help_heading = "Common options"
    )]
    pub(crate) context: Option<OsString>,
    /// Use this node as the contact point instead of the context's nodes. It must be reachable. It
    /// coordinates the requests while it can, and `status` shows its view
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT",
        help_heading = "Common options"
    )]
    pub(crate) at: Option<String>,
    /// Region of this client. Its nodes are preferred, and serve the local levels [default:
    /// DUNLIN_REGION, or the nearest region]
    #[arg(
        long = "region",
        global = true,
        value_name = "NAME",
        help_heading = "Common options"
    )]
    pub(crate) client_region: Option<String>,
    /// Store the session token in this file, so that later commands at `--level session` see what
    /// this command wrote or read. Use the file for one command at a time
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        help_heading = "Common options"
    )]
    pub(crate) session: Option<PathBuf>,
    /// Request timeout, including retries, such as 500ms, 5s or 1m30s [default: 5s]
    #[arg(
        long,
        global = true,
        value_name = "TIME",
        help_heading = "Common options"
    )]
    pub(crate) timeout: Option<String>,
    /// Print results and errors as JSON, one object on stdout
    #[arg(long, global = true, help_heading = "Common options")]
    pub(crate) json: bool,
    /// The same as --json, by the name that other programs use
    #[arg(
        long,
        short,
        global = true,
        hide = true,
        ignore_case = true,
        value_name = "FORMAT"
    )]
    pub(crate) output: Option<Format>,
}

impl RawCommon {
    /// Takes the options that were not typed from `defaults`.
    pub(crate) fn or(self, defaults: &Self) -> Self {
        let defaults = defaults.clone();
        let has_format = self.json || self.output.is_some();
        Self {
            keyspace: self.keyspace.or(defaults.keyspace),
            context: self.context.or(defaults.context),
            at: self.at.or(defaults.at),
            client_region: self.client_region.or(defaults.client_region),
            session: self.session.or(defaults.session),
            timeout: self.timeout.or(defaults.timeout),
            json: self.json || (defaults.json && !has_format),
            output: self.output.or(defaults.output),
        }
    }
}

/// Takes the place of the common `--region` in a command whose own `--region` names that of a node.
/// Neither value may ever be taken for the other.
pub(crate) fn other_region() -> clap::Arg {
    clap::Arg::new("client_region")
        .long("client-region")
        .hide(true)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Format {
    Text,
    Json,
}

#[derive(Subcommand, Debug)]
pub(crate) enum RawTask {
    Dev(RawDev),
    #[command(subcommand)]
    Chaos(crate::cli::dev::chaos::Chaos),
    /// Run a node for `dunlin dev --chaos`
    #[command(
        hide = true,
        after_help = "Only `dunlin dev --chaos` can start `dunlin dev-node`."
    )]
    DevNode(RawServe),
    Put(RawPut),
    Get(RawGet),
    #[command(visible_aliases = ["del", "rm"])]
    Delete(crate::cli::data::delete::RawDelete),
    Batch(crate::cli::data::batch::RawBatch),
    Transact(crate::cli::data::transact::Transact),
    Cas(RawCas),
    #[command(aliases = ["inc", "incrby"])]
    Incr(crate::cli::data::edit::RawIncr),
    Append(crate::cli::data::edit::RawAppend),
    Expire(crate::cli::data::edit::RawExpire),
    #[command(visible_alias = "ls")]
    Scan(crate::cli::data::scan::RawScan),
    Watch(crate::cli::data::watch::RawWatch),
    #[command(subcommand)]
    Map(crate::cli::data::collection::RawMap),
    #[command(subcommand)]
    Set(crate::cli::data::collection::RawSet),
    Lock(crate::cli::lock::RawLock),
    Cp(crate::cli::cp::RawCopy),
    Export(crate::cli::data::export::RawExport),
    Import(crate::cli::import::RawImport),
    Outcome(RawOutcome),
    Shell(crate::cli::prompt::RawShell),
    /// Show the state of the cluster and of each node
    ///
    /// Queries every node, and reports which keyspaces lack a quorum or are under-replicated, and
    /// which consistency levels still work. The exit code is 0 if all nodes are ready, and 5
    /// otherwise.
    #[command(after_help = "\
Columns of a node:
  NODE       Node id
  ADDRESS    Where it listens for clients and other nodes
  REGION     Its region
  ZONE       Its zone. The replicas of a key are spread over zones
  STATE      One of the states below
  BOOT       Number of starts
  RTT        Round-trip time from the node named in the first line
  KEYS       Number of keys stored on the node
  DISK       The size of its data directory
  SUSPECT    Its partitions that may have lost data, and do not vote
  CERT ENDS  When its certificate expires
A dash means that the value is not set, or not known.

States of a node:
  ready      It serves requests for all its partitions
  starting   It is bootstrapping, or waiting for peers to confirm its clock
  lagging    Its disk or topology lags, or only its region confirms its clock
  drained    It serves no clients, and can be stopped: see `dunlin node drain`
  suspect    It may have lost data, and does not serve some partitions
  full       Its disk is full, and it refuses writes
  failed     Its storage has failed, and it refuses writes
  apart      This command reaches it, but some nodes cannot
  silent     This command cannot reach it, but other nodes can
  untrusted  Its certificate is not accepted
  down       Neither this command nor another node reaches it
A node that is `catching up` is ready, but may lack older writes.

Columns of a keyspace:
  KEYSPACE      Its name
  FRESH         Lag: every quorum write older than this is on all live replicas
  COMPLETE      The same lag for writes at any level. Up to 5 s is normal
  HELD BACK BY  Replicas that are unreachable or cause the lag
  TOMBSTONES    Deleted and expired keys, counted on each replica
  KEPT FOR      Replicas that block tombstone collection

Examples:
  dunlin status
  dunlin status --json")]
    Status,
    Top(crate::cli::admin::top::RawTop),
    Ring(crate::cli::cluster::RawRing),
    Node(crate::cli::members::RawNode),
    #[command(alias = "regions")]
    Region(crate::cli::region::RawRegion),
    Repair(crate::cli::admin::replicas::RawRepair),
    Recover(crate::cli::members::Recover),
    Upgrade(crate::cli::admin::upgrade::Upgrade),
    Clock(crate::cli::admin::clock::Clock),
    Cluster(crate::cli::cluster::settings::Cluster),
    Keyspace(crate::cli::admin::keyspace::RawKeyspace),
    Backup(crate::cli::backup::RawBackup),
    Restore(crate::cli::backup::RawRestore),
    Bench(crate::cli::bench::RawBench),
    Serve(RawServe),
    #[command(flatten)]
    Setup(crate::cli::members::Setup),
    Certificate(crate::cli::access::certificate::RawCertificate),
    Token(crate::cli::access::token::RawToken),
    Verify(RawVerify),
    Completions(super::completions::RawCompletions),
    Manual(super::manual::RawManual),
}

/// Store a value and print its version
///
/// Values of up to 2 GiB are streamed, and never held in memory in full. The write is atomic:
/// readers never see a partial value.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin put greeting hello
  dunlin put film --file film.mp4 --attr type=video/mp4
  date | dunlin put now --ttl 10s --level all
  dunlin put record 870 --if-greater
  dunlin put note -- -text-    Store a value that begins with a dash

If a condition does not hold, the exit code is 4, and the error names the
current version.

When a write times out, its error names an operation id. Run the command again
with this id as --op-id: the write still takes effect only once. If it fails
with NOT_APPLIED, it never will, and you can store the value again.")]
pub(crate) struct RawPut {
    /// Key, 1 to 4,096 bytes
    pub(crate) key: OsString,
    /// Value. If omitted or `-`, it is read from stdin
    #[arg(conflicts_with = "file", allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Read the value from this file
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Consistency level: one, two, three, a number, quorum, all, serial, local-one, local-quorum,
    /// each-quorum, session or bounded=TIME [default: the keyspace's]
    #[arg(long, value_name = "LEVEL")]
    pub(crate) level: Option<String>,
    /// TTL of the value, such as 10s, 5m, 1h or 7d, or `never` [default: the keyspace's]
    #[arg(long, value_name = "TIME")]
    pub(crate) ttl: Option<String>,
    /// Store this attribute with the value. May be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) attr: Vec<String>,
    /// Resume an interrupted upload, using the id from its error
    #[arg(long, value_name = "UPLOAD")]
    pub(crate) resume: Option<String>,
    /// Only if the new number is greater than the current value, or the key has no value
    #[arg(long, group = "comparison", help_heading = "Conditions")]
    pub(crate) if_greater: bool,
    /// Only if the new number is less than the current value, or the key has no value
    #[arg(long, group = "comparison", help_heading = "Conditions")]
    pub(crate) if_less: bool,
    /// Only if the new value sorts after the current value, as a later date does, or the key has no
    /// value
    #[arg(long, group = "comparison", help_heading = "Conditions")]
    pub(crate) if_after: bool,
    /// Only if the new value sorts before the current value, or the key has no value
    #[arg(long, group = "comparison", help_heading = "Conditions")]
    pub(crate) if_before: bool,
    #[command(flatten)]
    pub(crate) terms: RawTerms,
}

/// Print a value
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin get greeting
  dunlin get logo --out logo.png
  dunlin get log --range 0-99 --level one
  dunlin get cart --level bounded=10s --receipt
  dunlin get greeting --version")]
pub(crate) struct RawGet {
    /// Key, 1 to 4,096 bytes
    pub(crate) key: OsString,
    /// Write the value to this file, as `curl -o` does. A failed download leaves the file unchanged
    #[arg(long, value_name = "FILE", conflicts_with = "want_version")]
    pub(crate) out: Option<PathBuf>,
    /// Consistency level: one, two, three, a number, quorum, all, serial, local-one, local-quorum,
    /// each-quorum, session or bounded=TIME [default: the keyspace's]
    #[arg(long, value_name = "LEVEL")]
    pub(crate) level: Option<String>,
    /// Print only bytes A to B, inclusive and counted from 0. `A-` reads to the end
    #[arg(long, value_name = "A-B", conflicts_with = "want_version")]
    pub(crate) range: Option<String>,
    /// Print the version instead of the value
    #[arg(long = "version")]
    pub(crate) want_version: bool,
    /// Show how many replicas answered, from which regions, and in how many round trips
    #[arg(long)]
    pub(crate) receipt: bool,
}

/// Store a value if a condition holds (compare and set)
#[derive(clap::Args, Debug)]
#[command(
    group = clap::ArgGroup::new("condition")
        .required(true)
        .multiple(true)
        .args(["if_version", "if_value", "if_present", "if_absent"]),
    override_usage = "dunlin cas [OPTIONS] <KEY> <NEW> --if-value <OLD>
       dunlin cas [OPTIONS] <KEY> <NEW> --if-version <VERSION>
       dunlin cas [OPTIONS] <KEY> <NEW> --if-absent",
    after_help = "\
Examples:
  dunlin cas username:ada 42 --if-absent
  dunlin cas greeting bye --if-value hello
  dunlin cas greeting bye --if-version $(dunlin get greeting --version)

If the condition does not hold, the exit code is 4, and the error names the
current version.")]
pub(crate) struct RawCas {
    /// Key, 1 to 4,096 bytes
    pub(crate) key: OsString,
    /// New value, or `-` to read it from stdin
    #[arg(allow_negative_numbers = true)]
    pub(crate) new: OsString,
    /// TTL of the value, such as 10s, 5m, 1h or 7d, or `never` [default: the keyspace's]
    #[arg(long, value_name = "TIME")]
    pub(crate) ttl: Option<String>,
    #[command(flatten)]
    pub(crate) terms: RawTerms,
}

/// Find out whether a write that timed out was applied
///
/// Prints `applied` with the version, `not-applied` or `unknown`. A write that was not
/// applied never will be.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin outcome greeting 01JD7Z0M8T00000Q3WPNC2X5RV
  dunlin outcome --transaction 01JD7Z0M8T00000Q3WPNC2X5RV")]
pub(crate) struct RawOutcome {
    /// Key, 1 to 4,096 bytes
    #[arg(required_unless_present = "transaction")]
    pub(crate) key: Option<OsString>,
    /// Operation id from the write's error, or the UUID that the write was sent with
    #[arg(required_unless_present = "transaction")]
    pub(crate) op_id: Option<String>,
    /// Ask about the transaction with this id instead. With --json, also prints its results
    #[arg(long, value_name = "ID", conflicts_with_all = ["key", "op_id"])]
    pub(crate) transaction: Option<String>,
}

/// Check a node's data for damage, or compare the replicas of a cluster
///
/// With --data, reads every file in the data directory, and checks all checksums and references.
/// Nothing is locked or changed, so the node can keep running. Reports each corruption with its
/// file, its offset, and the expected and actual values.
///
/// With --cluster, compares all replicas key by key, in all keyspaces unless you pass --keyspace.
/// Clients can keep writing, and nothing is repaired. Prints the first 100 keys that differ, with
/// their nodes. It needs the right `admin` for the keyspace `system`.
///
/// The exit code is 8 if there is damage or a difference, and 5 if a replica is unreachable.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin verify --data ./cluster/n1/data
  dunlin verify --data ./cluster/n1/data --json
  dunlin verify --cluster")]
#[group(required = true, multiple = false)]
pub(crate) struct RawVerify {
    /// Data directory of the node
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Compare the replicas of the cluster
    #[arg(long)]
    cluster: bool,
}
