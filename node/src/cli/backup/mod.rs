//! `dunlin backup` and `dunlin restore`. They parse, call the crate `dunlin-backup`, and print.

mod create;
mod keys;
mod permanent;
mod place;
mod restore;
pub(super) mod schedule;
mod upkeep;

use std::time::Duration;

use dunlin_backup::Error;
use dunlin_protocol::forms::trim;
use tokio::time::sleep;

use self::place::{Place, RawTarget};
use super::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, human_bytes};
use crate::cli::terminal::progress::Progress;

pub(crate) use self::restore::{RawRestore, Restore, run as restore};
pub(crate) use self::schedule::scheduler;

/// Time between two looks at the progress.
const LOOK: Duration = Duration::from_millis(200);

/// Back up a running cluster to a folder or S3
///
/// A TARGET is a folder or s3://BUCKET/PREFIX. For S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY
/// and AWS_REGION. For other S3-compatible stores, also set AWS_ENDPOINT_URL. Use `dunlin restore`
/// to restore a backup.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin backup schedule s3://backups/shop --keep 1d --keep-daily 30
  dunlin backup create /mnt/backups/shop
  dunlin backup create s3://backups/shop --follow
  dunlin backup keygen backup.key
  dunlin backup create s3://backups/vault --identity backup.key
  dunlin backup list s3://backups/shop
  dunlin backup verify s3://backups/shop
  dunlin backup prune s3://backups/shop --keep 1d --keep-daily 30")]
pub(crate) struct RawBackup {
    #[command(subcommand)]
    task: RawTask,
}

#[derive(clap::Subcommand, Debug)]
enum RawTask {
    Schedule(schedule::RawSchedule),
    #[command(hide = true)]
    RunScheduled {
        node: u64,
    },
    Create(create::RawCreate),
    #[command(alias = "ls")]
    List(upkeep::RawList),
    Verify(upkeep::RawVerify),
    Prune(upkeep::RawPrune),
    Keygen(keys::Keygen),
    #[command(subcommand, alias = "recipients")]
    Recipient(keys::RawRecipient),
}

#[derive(Debug)]
pub(crate) struct Backup(Command);

#[derive(Debug)]
enum Command {
    Keygen(keys::Keygen),
    Schedule(schedule::Task),
    At(Place, Task),
}

#[derive(Debug)]
enum Task {
    Create(create::Create),
    /// Lists this many runs.
    List(usize),
    /// Checks this many runs.
    Verify(usize),
    Prune(dunlin_backup::Retention),
    Recipients(keys::Task),
}

impl Backup {
    /// `keyspaces` is the text of `--keyspace`.
    pub(crate) fn new(raw: RawBackup, keyspaces: Option<String>) -> Result<Self, Failure> {
        let (target, task) = match raw.task {
            RawTask::Schedule(raw) => {
                return Ok(Self(Command::Schedule(raw.check(names(keyspaces)?)?)));
            }
            RawTask::RunScheduled { node } => {
                let task = schedule::Task::Run(dunlin_protocol::NodeId(node));
                return Ok(Self(Command::Schedule(task)));
            }
            RawTask::Create(raw) => raw.check(names(keyspaces)?)?,
            RawTask::List(raw) => raw.check(),
            RawTask::Verify(raw) => raw.check()?,
            // That of `dunlin shell` counts, too, because it narrows `backup create`.
            RawTask::Prune(_) if keyspaces.is_some() => {
                return Err(Failure::usage(
                    "--keyspace would be ignored: a prune removes whole runs, with all their keyspaces. To keep fewer runs of one keyspace, back it up to a target of its own",
                ));
            }
            RawTask::Prune(raw) => raw.check()?,
            RawTask::Keygen(task) => return Ok(Self(Command::Keygen(task))),
            RawTask::Recipient(raw) => raw.check()?,
        };
        Ok(Self(Command::At(target.try_into()?, task)))
    }

    /// Whether the command removes runs, or changes who can read them.
    pub(crate) fn is_destructive(&self) -> bool {
        match &self.0 {
            Command::At(_, Task::Recipients(task)) => !matches!(task, keys::Task::List),
            Command::Schedule(task) => matches!(task, schedule::Task::Off(_)),
            command => matches!(command, Command::At(_, Task::Prune(_))),
        }
    }

    /// Whether the command reads a cluster, and not only the target.
    pub(crate) fn is_client(&self) -> bool {
        matches!(
            self.0,
            Command::At(_, Task::Create(_)) | Command::Schedule(_)
        )
    }
}

/// Splits the text of `--keyspace` at its commas.
fn names(keyspaces: Option<String>) -> Result<Vec<String>, Failure> {
    let names = keyspaces.iter().flat_map(|text| text.split(','));
    let names: Vec<_> = names.map(|name| trim(name).to_owned()).collect();
    if names.iter().any(String::is_empty) {
        Err(Failure::usage(
            "--keyspace contains an empty name: separate the names by single commas",
        ))
    } else {
        Ok(names)
    }
}

pub(crate) async fn run(
    common: &Common,
    Backup(command): Backup,
    output: &mut Output,
) -> Result<(), Failure> {
    let (place, task) = match command {
        Command::Keygen(task) => return task.run(output),
        Command::Schedule(task) => return Box::pin(schedule::run(common, task, output)).await,
        Command::At(place, task) => (place, task),
    };
    place.warn();
    match task {
        Task::Create(task) => Box::pin(create::run(common, &place, task, output)).await,
        Task::List(most) => upkeep::list(&place, most, output).await,
        Task::Verify(most) => upkeep::verify(common, &place, most, output).await,
        Task::Prune(retention) => upkeep::prune(common, &place, &retention, output).await,
        Task::Recipients(task) => task.run(&place, output).await,
    }
}

/// Runs `work` until it ends, or until Ctrl-C. Shows how far it is, and prints its notes.
async fn shown<T>(
    common: &Common,
    has_bar: bool,
    progress: &dunlin_backup::Progress,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Failure> {
    let bar = Progress::percent(common.json || !has_bar);
    let show = || {
        for note in progress.take_notes() {
            bar.note(&format!("note: {note}"));
        }
        let counts = progress.counts();
        let remark = match (counts.keys, counts.bytes) {
            (0, 0) => String::new(),
            (0, bytes) => human_bytes(bytes),
            (keys, bytes) => format!("{}, {}", counted(keys, "key"), human_bytes(bytes)),
        };
        bar.set(counts.done, counts.total.max(1), remark);
    };
    let showing = async {
        loop {
            show();
            sleep(LOOK).await;
        }
    };
    let ended = tokio::select! {
        biased;
        () = common.interrupted() => Err(Failure::local(
            "interrupted, which does no harm. Run the same command again to resume",
        )
        .fact("interrupted", true)),
        ended = Box::pin(work) => ended.map_err(Failure::from),
        never = showing => never,
    };
    show();
    bar.finish();
    ended.map_err(|failure| match progress.partial_run() {
        Some(run) => create::with_partial_run(failure, &run),
        None => failure,
    })
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let failure = Self::new(error.status(), error.to_string());
        match error {
            Error::Cluster(error) => error.into(),
            _ if error.is_denied() => failure.fact("denied", true),
            Error::Damaged(damage) => failure.fact("file", damage.file).advice(
                "`dunlin backup verify` names the runs that are intact, and `dunlin backup create --full` makes one that needs no old file",
            ),
            Error::Exists(names) => failure.fact("keyspaces", names).advice(
                "Restore a keyspace beside it with `--keyspace NAME --as OTHER`. `default` can be restored while it has no keys",
            ),
            Error::LargeValue { keyspace, key, .. } => {
                failure.fact("keyspace", keyspace).fact("key", key).advice(
                    "If every run fails at this key, write its value once more or delete it",
                )
            }
            Error::Overtaken(_) => failure.advice("Run the same command again"),
            _ => failure,
        }
    }
}
