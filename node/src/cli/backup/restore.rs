//! `dunlin restore`.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStringExt;

use dunlin_backup::{Planned, RestoreOptions, Start, utc};
use dunlin_protocol::forms::trim;
use serde_json::{Value, json};

use super::{Place, RawTarget, names, shown};
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, human_bytes, say};
use crate::cli::terminal::question::ask;

/// Restore keyspaces from a backup, into a cluster of any size
///
/// Prints a plan, then restores all keyspaces unless --keyspace lists some, separated by commas. A
/// restore never overwrites data: the keyspace must not exist, except for an empty `default`. Other
/// keyspaces appear under their names only when complete. Values get new versions, and locks are
/// not restored.
///
/// To resume an interrupted restore, run the command again. It needs a cluster admin's certificate.
#[derive(clap::Args, Debug)]
#[command(
    // This takes the place of the common `--at`, which names a node.
    arg = clap::Arg::new("at").long("at-node").hide(true),
    after_help = "\
Examples:
  dunlin restore s3://backups/shop          Everything, into a new cluster
  dunlin restore ./saved --keyspace orders --as orders-before --at 10m
  dunlin restore ./saved --keyspace default --as users --prefix user:"
)]
pub(crate) struct RawRestore {
    #[command(flatten)]
    target: RawTarget,
    /// Restore the keyspace given by --keyspace under this name
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Restore the last run that finished by this point: a timestamp with its zone such as
    /// 2026-12-26T14:05Z, an age such as 10m, or a run id [default: the newest run, unless a
    /// restore is being resumed]
    #[arg(long = "at", value_name = "TIME")]
    moment: Option<String>,
    /// Restore only keys with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<OsString>,
    /// Restore no keyspace, only the tokens and S3 keys that the cluster lacks, as after `dunlin
    /// recover`. This includes tokens that were revoked since the run
    #[arg(long, conflicts_with_all = ["new_name", "prefix", "rate"])]
    only_tokens: bool,
    /// Maximum write throughput, in bytes per second [default: no limit]
    #[arg(long, value_name = "BYTES")]
    rate: Option<u64>,
    /// Print the plan without restoring anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation. Required if stdin is not a terminal
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug)]
pub(crate) struct Restore {
    source: Place,
    options: RestoreOptions,
    is_dry_run: bool,
    yes: bool,
}

impl Restore {
    /// `keyspaces` is the text of `--keyspace`.
    pub(crate) fn new(raw: RawRestore, keyspaces: Option<String>) -> Result<Self, Failure> {
        let mut options = RestoreOptions::default();
        options.keyspaces = names(keyspaces)?;
        options.new_name = raw.new_name.map(|name| trim(&name).to_owned());
        let at = raw.moment.map(|text| text.parse()).transpose();
        options.at = at.map_err(|error| Failure::usage(format!("--at {error}")))?;
        options.prefix = raw.prefix.unwrap_or_default().into_vec().into();
        options.only_tokens = raw.only_tokens;
        options.bytes_per_second = raw.rate.unwrap_or_default();
        Ok(Self {
            source: raw.target.try_into()?,
            options,
            is_dry_run: raw.dry_run,
            yes: raw.yes,
        })
    }
}

pub(crate) async fn run(
    common: &Common,
    task: Restore,
    output: &mut Output,
) -> Result<(), Failure> {
    task.source.warn();
    let store = task.source.open().await?;
    with_client(common, async |client| {
        let planning = dunlin_backup::Restore::plan(client, &store, task.options.clone());
        let restore = Box::pin(planning).await?;
        describe(&restore, &task.options.prefix);
        let count = if task.options.only_tokens {
            counted(restore.tokens().count() as u64, "token")
        } else {
            counted(restore.keyspaces().len() as u64, "keyspace")
        };
        output.add(
            "keyspaces",
            restore.keyspaces().iter().map(object).collect(),
        );
        output.add("tokens", restore.tokens().collect());
        output.add("missing", restore.missing().into());
        if task.is_dry_run {
            let line = format!("would restore {count}");
            return output.result(&line, [("dry_run", true.into())]);
        }
        if !task.yes && !std::io::stdin().is_terminal() {
            let message =
                "the command asks before it restores, and there is no terminal: add --yes";
            return Err(Failure::usage(message));
        }
        if !task.yes && !ask("Go on? [y/N] ")? {
            return Err(Failure::local("nothing was changed"));
        }
        let written = shown(common, true, &restore.progress(), restore.run()).await?;
        let (keys, bytes) = (counted(written.keys, "key"), human_bytes(written.bytes));
        let facts = [
            ("keys", written.keys.into()),
            ("bytes", written.bytes.into()),
            ("dry_run", false.into()),
        ];
        output.result(
            &format!("restored {count}: wrote {keys} and {bytes}"),
            facts,
        )
    })
    .await
}

/// Says what the restore will do.
fn describe(restore: &dunlin_backup::Restore, prefix: &[u8]) {
    for planned in restore.keyspaces() {
        let (source, name) = (&planned.source, &planned.name);
        let what = match prefix {
            [] => format!("`{source}`"),
            _ => format!(
                "the keys of `{source}` that begin with `{}`",
                String::from_utf8_lossy(prefix)
            ),
        };
        let how = match planned.start {
            Start::Done => {
                say(&format!(
                    "`{name}` is restored already, from run {}",
                    planned.run
                ));
                continue;
            }
            Start::Resumed => "Goes on restoring",
            _ => "Restores",
        };
        say(&format!(
            "{how} {what} as `{name}`, from run {}, which ended at {} and has {} of it",
            planned.run,
            utc(planned.ended),
            human_bytes(planned.bytes)
        ));
        if planned.is_in_place {
            say(
                "  `default` cannot be replaced, so its keys appear one by one: keep applications away until the end. Its quotas and --max-value are off until then",
            );
        }
        if !planned.settings.is_empty() {
            say(&format!("  sets {}", planned.settings.join(", ")));
        }
        for change in &planned.changed_settings {
            say(&format!("  {change}"));
        }
    }
    if !restore.keyspaces().is_empty() {
        say("Leaves out locks: all values with the attribute `lock-holder`");
    }
    for (name, rights) in restore.token_rights() {
        let rights = rights
            .iter()
            .map(|(place, right)| format!(" --{right} '{place}'"));
        say(&format!(
            "Restores the token `{name}`{}",
            String::from_iter(rights)
        ));
    }
    for missing in restore.missing() {
        say(&format!(
            "warning: `{missing}` is not restored, because the backup has skipped it and no earlier run has it"
        ));
    }
    for note in restore.progress().take_notes() {
        say(&format!("note: {note}"));
    }
}

fn object(planned: &Planned) -> Value {
    json!({
        "keyspace": planned.name,
        "source": planned.source,
        "run": planned.run.to_string(),
        "began_at_millis": planned.began.0,
        "ended_at_millis": planned.ended.0,
        "skipped_by": planned.skipped_by.map(|it| it.to_string()),
        "resumed": planned.start != Start::Anew,
        "changed_settings": planned.changed_settings,
        "settings": planned.settings,
        "drops": planned.leftover.as_ref().map(|it| &it.name),
    })
}
