//! `dunlin delete`.

use std::ffi::OsString;
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStringExt;

use dunlin_client::boxed;
use dunlin_client::{Client, Consistency, DeleteHooks, DeleteReport, Error, Key, retry};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::key::{say_superseded, say_version};
use super::terms::{RawTerms, Terms};
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, key, level};
use crate::cli::terminal::output::{Output, counted, json_bytes};
use crate::cli::terminal::progress::Progress;
use crate::cli::terminal::question::ask;

/// Maximum number of keys that are checked for locks at the same time.
const IN_FLIGHT: usize = 64;
/// After this many errors the command gives up, because the other keys would most likely fail, too.
const MAX_FAILED: usize = 20;

/// Delete keys
///
/// Prints the version of the tombstone, or the number of keys if you name several. Deleting a
/// missing key is not an error.
///
/// With --prefix, the command counts the keys and asks for confirmation. Keys created after the
/// count are kept.
///
/// With several keys, failed requests are retried, so concurrent writes may be deleted too. A key
/// that cannot be deleted is reported on stderr, and the command continues unless there are many
/// errors. The first error determines the exit code.
#[derive(clap::Args, Debug)]
#[command(
    override_usage = "dunlin delete [OPTIONS] <KEY>...\n       dunlin delete [OPTIONS] --prefix <PREFIX>",
    after_help = "\
Examples:
  dunlin delete greeting
  dunlin delete greeting visits stock
  dunlin delete --prefix user:
  dunlin delete job:7 --if-value done"
)]
pub(crate) struct RawDelete {
    /// Keys, 1 to 4,096 bytes each
    #[arg(
        value_name = "KEY",
        required_unless_present = "prefix",
        conflicts_with = "prefix"
    )]
    keys: Vec<OsString>,
    /// Delete all keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Skip the confirmation. Required for --prefix if stdin is not a terminal
    #[arg(long, short)]
    yes: bool,
    /// Consistency level: one, two, three, a number, quorum, all, serial, local-one, local-quorum,
    /// each-quorum, session or bounded=TIME [default: the keyspace's]
    #[arg(long, value_name = "LEVEL")]
    level: Option<String>,
    #[command(flatten)]
    terms: RawTerms,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Delete {
    pub(crate) what: What,
    pub(super) level: Option<Consistency>,
}

/// The keys to delete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum What {
    One(Key, Terms),
    Several(Vec<Key>),
    Prefix { prefix: Vec<u8>, yes: bool },
}

impl TryFrom<RawDelete> for Delete {
    type Error = Failure;

    fn try_from(raw: RawDelete) -> Result<Self, Failure> {
        let terms = Terms::try_from(raw.terms)?;
        let mut keys: Vec<_> = raw.keys.into_iter().map(key).collect::<Result<_, _>>()?;
        let what = match (raw.prefix, keys.len()) {
            (None, 1) => What::One(keys.remove(0), terms),
            _ if terms != Terms::default() => {
                return Err(Failure::usage(
                    "conditions, --op-id and --receipt need a single key",
                ));
            }
            (Some(prefix), _) => What::Prefix {
                prefix: prefix.into_vec(),
                yes: raw.yes,
            },
            (None, _) => What::Several(keys),
        };
        Ok(Self {
            what,
            level: level(raw.level)?,
        })
    }
}

pub(crate) async fn run(
    common: &Common,
    delete: Delete,
    output: &mut Output,
) -> Result<(), Failure> {
    let Delete { what, level } = delete;
    let can_ask = io::stdin().is_terminal();
    if matches!(what, What::Prefix { yes: false, .. }) && !can_ask {
        return Err(Failure::usage(
            "--prefix asks before it deletes, and there is no terminal: add --yes",
        ));
    }
    let deleting = with_client(common, async |client| {
        let mut tracker = Tracker {
            progress: Progress::new(common.json, "keys"),
            confirmed: None,
            kept: 0,
        };
        let report = match what {
            What::One(key, terms) => {
                let write = client.delete(key.to_bytes()).consistency(level);
                let written = terms.send(write, output).await?;
                return say_version(written, &[], output);
            }
            What::Several(keys) => {
                tracker.progress.found(keys.len() as u64);
                client.delete_keys(&keys, level, &mut tracker).await
            }
            What::Prefix { prefix, yes } => {
                if !yes {
                    tracker.confirmed = confirm(client, &prefix, level, &tracker.progress).await?;
                }
                if yes || tracker.confirmed.is_some() {
                    let deletion = client.delete_prefix(prefix).consistency(level);
                    deletion.run(&mut tracker).await
                } else {
                    DeleteReport::default()
                }
            }
        };
        tracker.finish(&report, output)
    });
    deleting.await
}

/// Counts the keys of a prefix, and asks whether to delete them. If so, returns their sorted
/// fingerprints.
async fn confirm(
    client: &Client,
    prefix: &[u8],
    level: Option<Consistency>,
    progress: &Progress,
) -> Result<Option<Vec<u64>>, Failure> {
    let deletion = client.delete_prefix(prefix.to_vec()).consistency(level);
    let mut pages = deletion.keys()?;
    let (mut found, mut locks, mut unfinished) = (Vec::new(), 0, 0);
    while let Some(mut entries) = pages.next_with_retries().await? {
        unfinished += entries.extract_if(.., |it| it.is_deleted()).count();
        for some in entries.chunks(IN_FLIGHT) {
            let mut reads = JoinSet::new();
            for entry in some {
                found.push(fingerprint(&entry.key));
                let (client, key) = (client.clone(), entry.key.clone());
                reads.spawn(boxed(async move {
                    retry(|| client.is_lock(key.as_bytes(), level)).await
                }));
            }
            for is_lock in reads.join_all().await {
                locks += u64::from(is_lock?);
            }
        }
        progress.found(entries.len() as u64);
    }
    found.sort_unstable();
    let count = found.len() as u64;
    if count == 0 {
        // Repeating deletes needs no question.
        return Ok((unfinished > 0).then_some(found));
    }
    let (keyspace, prefix) = (client.keyspace(), prefix.escape_ascii());
    let begin = if count == 1 { "begins" } else { "begin" };
    let breaks = match locks {
        0 => String::new(),
        _ => format!(" Deleting breaks {}.", counted(locks, "lock")),
    };
    let question = format!(
        "{} in `{keyspace}` {begin} with `{prefix}`.{breaks} Delete {}? [y/N] ",
        counted(count, "key"),
        if count == 1 { "it" } else { "them" },
    );
    Ok(progress.pause(|| ask(&question))?.then_some(found))
}

/// Returns a hash of a key, so that millions of them fit into memory.
fn fingerprint(key: &Key) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key.as_bytes());
    hasher.finish()
}

/// Shows the progress of a deletion, and limits it to the keys that the user has confirmed.
struct Tracker {
    progress: Progress,
    /// The sorted fingerprints of the confirmed keys, if the user was asked.
    confirmed: Option<Vec<u64>>,
    /// Number of keys that were created after the count.
    kept: usize,
}

impl DeleteHooks for Tracker {
    fn listed(&mut self, keys: &mut Vec<Key>) {
        let listed = keys.len();
        match &self.confirmed {
            Some(all) => keys.retain(|key| all.binary_search(&fingerprint(key)).is_ok()),
            None => self.progress.found(listed as u64),
        }
        self.kept += listed - keys.len();
    }

    fn ended(&mut self, key: &Key, error: Option<&Error>) {
        if let Some(failure) = error.cloned().map(Failure::from) {
            let code = failure.status.code();
            self.progress.note(&format!("`{key}`: {failure} ({code})"));
        }
        self.progress.advance(0);
    }

    fn may_continue(&self, report: &DeleteReport) -> bool {
        report.failed.len() < MAX_FAILED
    }
}

impl Tracker {
    /// Prints the result.
    fn finish(self, report: &DeleteReport, output: &mut Output) -> Result<(), Failure> {
        if self.kept > 0 {
            let keys = counted(self.kept as u64, "key");
            self.progress
                .note(&format!("note: kept {keys} created after the count"));
        }
        self.progress.finish();
        if report.superseded > 0 {
            say_superseded(&counted(report.superseded, "delete"));
            output.add("superseded_keys", report.superseded.into());
        }
        let mut line = format!("deleted {}", counted(report.deleted, "key"));
        let Some(first) = report.error().cloned().map(Failure::from) else {
            return output.result(&line, [("deleted", report.deleted.into())]);
        };
        if !report.failed.is_empty() {
            line = format!("{line}, {} failed", report.failed.len());
        }
        if !report.is_complete {
            line = format!("{line}, and the others were not tried");
        }
        if report.failed.is_empty() {
            // The reason is not on stderr yet.
            line = format!("{line}: {}", first.message.trim_end_matches('.'));
        }
        let errors = report.failed.iter().map(|(key, error)| {
            let failure = Failure::from(error.clone());
            let mut object = json!({"code": failure.status.code(), "message": failure.message});
            if let Value::Object(object) = &mut object {
                object.extend([json_bytes("key", key.as_bytes())]);
            }
            object
        });
        let message = format!(
            "{line}. {}",
            crate::cli::failure::how_to_retry(first.status)
        );
        Err(Failure::new(first.status, message)
            .fact("deleted", report.deleted)
            .fact("failed", report.failed.len())
            .fact("errors", Value::from_iter(errors)))
    }
}
