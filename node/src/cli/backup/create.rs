//! `dunlin backup create`.

use dunlin_backup::{Backup, BackupOptions, Run, Skipped, utc};
use serde_json::{Map, Value, json};

use super::{Place, RawTarget, Task, shown};
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, duration};
use crate::cli::terminal::output::{Output, counted, done, human_bytes, say};

/// Make an incremental backup, or a full backup if it is the first
///
/// Each backup is called a run. A run contains every write that a quorum acknowledged before it
/// began, with attributes, expiry times, keyspace settings and tokens. It covers all keyspaces
/// unless --keyspace lists some, separated by commas.
///
/// A run becomes visible only when it finishes. If it is interrupted, the next run resumes it.
///
/// If some keyspaces cannot be read, the others are saved as a partial run, and the command fails.
///
/// With --identity, the first backup encrypts the target. All later commands then need an identity.
#[derive(clap::Args, Debug)]
pub(super) struct RawCreate {
    #[command(flatten)]
    target: RawTarget,
    /// Back up continuously until Ctrl-C, so that at most 15 s of writes can be lost. After the
    /// first run, failed runs are reported and retried
    #[arg(long, short)]
    follow: bool,
    /// Interval between the runs of --follow [default: 8s]
    #[arg(long, value_name = "TIME", requires = "follow")]
    every: Option<String>,
    /// Make a full backup, which depends on no file of an earlier run
    #[arg(long)]
    full: bool,
    /// End with a short run during which transactions wait, so that its restore shows each of them
    /// whole or not at all. Needs a cluster admin
    #[arg(long, conflicts_with = "follow")]
    hold_transactions: bool,
    /// Read all files that the run builds on. By default that happens once a week, and other runs
    /// look only for missing and rewritten files
    #[arg(long, conflicts_with = "no_verify")]
    verify: bool,
    /// Do not check the files of earlier runs, so the run may depend on a missing or corrupt one
    #[arg(long)]
    no_verify: bool,
    /// Maximum read throughput, in bytes per second, or 0 for no limit [default: 64MiB]
    #[arg(long, value_name = "BYTES")]
    rate: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Create {
    options: BackupOptions,
    follows: bool,
}

impl RawCreate {
    pub(super) fn check(self, keyspaces: Vec<String>) -> Result<(RawTarget, Task), Failure> {
        let mut options = BackupOptions::default();
        (options.keyspaces, options.is_full) = (keyspaces, self.full);
        options.holds_transactions = self.hold_transactions;
        options.verifies = !self.no_verify;
        if self.verify {
            options.verify_period = std::time::Duration::ZERO;
        }
        options.bytes_per_second = self.rate.unwrap_or(options.bytes_per_second);
        if let Some(every) = &self.every {
            options.period = duration("--every", every)?;
        }
        let follows = self.follow;
        Ok((self.target, Task::Create(Create { options, follows })))
    }
}

pub(super) async fn run(
    common: &Common,
    place: &Place,
    Create { options, follows }: Create,
    output: &mut Output,
) -> Result<(), Failure> {
    let target = &place.target;
    let store = target.create()?;
    if target.is_open_to_all() && !place.has_identity() {
        say(&format!(
            "warning: other users of this machine may read the values and the tokens' hashes in {target}. `chmod 700` on the folder prevents that"
        ));
    }
    with_client(common, async |client| {
        let store = place.encrypt(common, store).await?;
        let mut backup = Backup::new(client, &store, options);
        let progress = backup.progress();
        let mut failures = super::permanent::Failures::default();
        if !follows {
            let ended = shown(common, true, &progress, backup.once()).await;
            Box::pin(progress.end_hold(client)).await;
            progress
                .take_notes()
                .iter()
                .for_each(|it| say(&format!("note: {it}")));
            return print(&ended?, output);
        }
        let mut has_run = false;
        loop {
            let ended = shown(common, !has_run, &progress, backup.next()).await;
            has_run |= progress.partial_run().is_some();
            match ended {
                Ok(run) => {
                    has_run = true;
                    failures.clear();
                    print(&run, output)?;
                }
                Err(failure) if failure.facts.contains_key("interrupted") => {
                    return if has_run { Ok(()) } else { Err(failure) };
                }
                Err(failure) if !has_run && !failure.status.is_transient() => return Err(failure),
                Err(failure) => {
                    if let Some(rejection) = client.rejection() {
                        return Err(rejection.into());
                    }
                    if failures.is_permanent(&failure) {
                        return Err(failure);
                    }
                    let code = failure.status.code();
                    say(&format!("warning: a run has failed ({code}): {failure}"));
                    if output.is_json() {
                        output.object(failure.to_json())?;
                    }
                }
            }
        }
    })
    .await
}

/// Adds to a failure what was saved all the same, and what was not.
pub(super) fn with_partial_run(mut failure: Failure, run: &Run) -> Failure {
    let saved = counted(run.keyspaces.len() as u64, "keyspace");
    failure = failure.advice(&format!(
        "The partial run {} has saved {saved}, and skipped:",
        run.id
    ));
    for it in &run.skipped {
        failure = failure.advice(&format!("  `{}` ({}): {}", it.name, it.code, it.reason));
    }
    failure.fact("partial_run", to_json(run))
}

fn print(run: &Run, output: &mut Output) -> Result<(), Failure> {
    let line = format!(
        "run {} ended at {}: {} in {}, {} written in {:.1} s",
        run.id,
        utc(run.ended),
        counted(run.changes, if run.is_full { "key" } else { "change" }),
        counted(run.keyspaces.len() as u64, "keyspace"),
        human_bytes(run.written_bytes),
        run.ended.since(run.began).as_secs_f64(),
    );
    if !output.is_json() {
        return output.line(line);
    }
    let mut object = done(&line);
    object.extend(to_json(run));
    output.object(object)
}

pub(super) fn to_json(run: &Run) -> Map<String, Value> {
    let skipped = |it: &Skipped| json!({"keyspace": it.name, "code": it.code, "reason": it.reason});
    let facts = [
        ("run", json!(run.id.to_string())),
        ("cluster", json!(run.cluster.to_string())),
        ("began_at_millis", json!(run.began.0)),
        ("ended_at_millis", json!(run.ended.0)),
        ("full", json!(run.is_full)),
        ("held", json!(run.is_held)),
        ("changes", json!(run.changes)),
        ("written_bytes", json!(run.written_bytes)),
        ("total_bytes", json!(run.total_bytes)),
        ("keyspaces", json!(run.keyspaces)),
        ("skipped", run.skipped.iter().map(skipped).collect()),
    ];
    let facts = facts.map(|(name, value)| (name.to_owned(), value));
    facts.into_iter().collect()
}
