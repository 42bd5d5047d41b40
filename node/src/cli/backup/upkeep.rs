//! `dunlin backup list`, `verify` and `prune`, which need no cluster.

use std::time::Duration;

use dunlin_backup::{Damage, Error, Listing, Progress, Retention, Run, utc};
use dunlin_membership::abridge;
use dunlin_protocol::Status;
use dunlin_protocol::forms::parse_duration_or_zero;
use serde_json::{Value, json};

use super::create::to_json;
use super::{Place, RawTarget, Task, shown};
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, done, human_bytes, say};

/// List the newest runs
///
/// CHANGES and WRITTEN show what a run added. TOTAL is the size of all data needed to restore it,
/// counting large values at their full length.
#[derive(clap::Args, Debug)]
pub(super) struct RawList {
    #[command(flatten)]
    target: RawTarget,
    /// Number of runs to show
    #[arg(long, value_name = "COUNT", default_value = "20")]
    last: usize,
    /// Show all runs
    #[arg(long, conflicts_with = "last")]
    all: bool,
}

/// Read every file that the runs need, and report damaged or missing files
///
/// The exit code is 8 if a file is damaged or missing.
#[derive(clap::Args, Debug)]
pub(super) struct RawVerify {
    #[command(flatten)]
    target: RawTarget,
    /// Check only this many of the newest runs [default: all]
    #[arg(long, value_name = "COUNT")]
    last: Option<usize>,
}

/// Remove old runs, and the files that no other run needs
///
/// A run is kept if any retention option matches it, or if it is a keyspace's last good run.
/// Periods count back from the newest run. The command reports what it keeps and why. Backups and
/// restores can run concurrently.
///
/// 0 turns an option off, and at least one must be on. Runs are removed with all their keyspaces,
/// so --keyspace is refused.
#[derive(clap::Args, Debug)]
#[command(mut_group("rule", |it| it.required(true)))]
pub(super) struct RawPrune {
    #[command(flatten)]
    target: RawTarget,
    #[command(flatten)]
    keep: RawKeep,
    /// Print the plan without removing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(clap::Args, Debug)]
#[group(id = "rule", multiple = true)]
pub(super) struct RawKeep {
    /// Keep all runs within this period, such as 12h or 7d, and the last one before it
    #[arg(long, value_name = "TIME")]
    keep: Option<String>,
    /// Keep this many of the newest runs
    #[arg(long, value_name = "COUNT")]
    keep_last: Option<usize>,
    /// Keep the last run of each hour, for this many hours
    #[arg(long, value_name = "COUNT")]
    keep_hourly: Option<usize>,
    /// Keep the last run of each day (UTC), for this many days
    #[arg(long, value_name = "COUNT")]
    keep_daily: Option<usize>,
}

impl RawList {
    pub(super) fn check(self) -> (RawTarget, Task) {
        let most = if self.all { usize::MAX } else { self.last };
        (self.target, Task::List(most))
    }
}

impl RawVerify {
    pub(super) fn check(self) -> Result<(RawTarget, Task), Failure> {
        match self.last {
            Some(0) => Err(Failure::usage("--last must be at least 1")),
            last => Ok((self.target, Task::Verify(last.unwrap_or(usize::MAX)))),
        }
    }
}

impl RawPrune {
    pub(super) fn check(self) -> Result<(RawTarget, Task), Failure> {
        let mut retention = self.keep.over(Duration::ZERO, (0, 0, 0))?;
        retention.now = Some(dunlin_node::system_time());
        retention.is_dry_run = self.dry_run;
        Ok((self.target, Task::Prune(retention)))
    }
}

impl RawKeep {
    pub(super) fn is_given(&self) -> bool {
        self.keep.is_some()
            || self
                .keep_last
                .or(self.keep_hourly)
                .or(self.keep_daily)
                .is_some()
    }

    pub(super) fn within(&self) -> Result<Option<Duration>, Failure> {
        let time = self.keep.as_deref().map(parse_duration_or_zero).transpose();
        time.map_err(|error| Failure::usage(format!("--keep {error}")))
    }

    /// Returns the rules, with these values for the options that are not given.
    pub(super) fn over(
        &self,
        within: Duration,
        (last, hourly, daily): (usize, usize, usize),
    ) -> Result<Retention, Failure> {
        let mut retention = Retention::default();
        retention.within = self.within()?.unwrap_or(within);
        retention.last = self.keep_last.unwrap_or(last);
        retention.hourly = self.keep_hourly.unwrap_or(hourly);
        retention.daily = self.keep_daily.unwrap_or(daily);
        retention.check()?;
        Ok(retention)
    }
}

pub(super) async fn list(place: &Place, most: usize, output: &mut Output) -> Result<(), Failure> {
    let target = &place.target;
    let listing = match place.unlock(target.open()?).await {
        Err(Error::NoRun(_)) => Listing::default(),
        store => dunlin_backup::list(&store?, most).await?,
    };
    let line = match listing.oldest {
        None => format!("there is no finished backup in {target}"),
        Some(oldest) => {
            let count = counted(listing.count, "run");
            format!("{count}, of which the oldest ended at {}", utc(oldest))
        }
    };
    for damage in &listing.damaged {
        say(&format!("warning: {damage}"));
    }
    for run in listing.runs.iter().filter(|it| !it.skipped.is_empty()) {
        let names = abridge(
            run.skipped
                .iter()
                .map(|it| format!("`{}` ({})", it.name, it.code)),
        );
        say(&format!(
            "warning: run {} is partial: it has skipped {names}",
            run.id
        ));
    }
    if output.is_json() {
        let mut object = done(&line);
        let runs = listing.runs.iter().map(|run| Value::Object(to_json(run)));
        object.insert("count".to_owned(), listing.count.into());
        object.insert("runs".to_owned(), runs.collect());
        object.insert("damaged".to_owned(), files(&listing.damaged));
        return output.object(object);
    }
    let row = |run: &Run| {
        [
            run.id.to_string(),
            utc(run.ended),
            format!("{:.1} s", run.ended.since(run.began).as_secs_f64()),
            if run.is_held {
                "held"
            } else if run.is_full {
                "full"
            } else {
                "changes"
            }
            .to_owned(),
            run.changes.to_string(),
            human_bytes(run.written_bytes),
            human_bytes(run.total_bytes),
            abridge(run.keyspaces.iter().cloned()),
        ]
    };
    let head = [
        "RUN",
        "ENDED",
        "TOOK",
        "KIND",
        "CHANGES",
        "WRITTEN",
        "TOTAL",
        "KEYSPACES",
    ];
    if !listing.runs.is_empty() {
        output.table(head, &listing.runs.iter().map(row).collect::<Vec<_>>())?;
    }
    output.line(line)
}

pub(super) fn files(damaged: &[Damage]) -> Value {
    let object = |it: &Damage| json!({"file": it.file, "reason": it.reason});
    damaged.iter().map(object).collect()
}

pub(super) async fn verify(
    common: &Common,
    place: &Place,
    most: usize,
    output: &mut Output,
) -> Result<(), Failure> {
    let (store, progress) = (place.open().await?, Progress::default());
    let checking = dunlin_backup::verify(&store, most, &progress);
    let found = shown(common, true, &progress, checking).await?;
    let (runs, intact) = (counted(found.runs, "run"), found.newest_sound_run);
    let broken = found.broken_runs.iter().map(ToString::to_string);
    let facts = [
        ("runs", json!(found.runs)),
        ("bytes", json!(found.bytes)),
        ("damaged", files(&found.damaged)),
        ("broken_runs", broken.collect()),
        ("newest_sound_run", json!(intact.map(|id| id.to_string()))),
    ];
    if found.damaged.is_empty() {
        let line = format!("no damage in {runs} and {}", human_bytes(found.bytes));
        return output.result(&line, facts);
    }
    if !output.is_json() {
        let mut damaged = found.damaged.iter();
        damaged.try_for_each(|damage| output.line(damage.to_string()))?;
    }
    let message = format!(
        "damage in {} breaks {} of {runs}",
        counted(found.damaged.len() as u64, "file"),
        found.broken_runs.len()
    );
    let intact = intact.map(|id| format!("The newest intact run is {id}. "));
    let remedy = if found.broken_runs.is_empty() {
        super::keys::REPAIR
    } else {
        "`dunlin backup create --full` makes a run that needs no old file"
    };
    let advice = format!("{}{remedy}", intact.unwrap_or_default());
    let failure = Failure::new(Status::Corruption, message).advice(&advice);
    let add = |failure: Failure, (name, value)| failure.fact(name, value);
    Err(facts.into_iter().fold(failure, add))
}

pub(super) async fn prune(
    common: &Common,
    place: &Place,
    retention: &Retention,
    output: &mut Output,
) -> Result<(), Failure> {
    let (store, progress) = (place.open().await?, Progress::default());
    let pruning = dunlin_backup::prune(&store, retention, &progress);
    let pruned = shown(common, true, &progress, pruning).await?;
    let (removed, kept) = if retention.is_dry_run {
        ("would remove", "keep")
    } else {
        ("removed", "kept")
    };
    let line = format!(
        "{removed} {} and {} of {}, and {kept} {}",
        counted(pruned.runs, "run"),
        counted(pruned.files, "file"),
        human_bytes(pruned.bytes),
        counted(pruned.kept_runs, "run"),
    );
    let facts = [
        ("runs", pruned.runs.into()),
        ("files", pruned.files.into()),
        ("bytes", pruned.bytes.into()),
        ("kept_runs", pruned.kept_runs.into()),
        ("dry_run", retention.is_dry_run.into()),
    ];
    output.result(&line, facts)
}
