//! `dunlin region apply`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use dunlin_client::Client;
use dunlin_durable::Kind;
use dunlin_exchange::{Event, ImportOptions, Item, import};
use dunlin_node::admin::reapply::{Fate, Reapplication, steps};
use dunlin_protocol::Status;
use dunlin_protocol::forms::printable;
use serde_json::{Value, json};

use super::files::{Placed, SUMMARY, Summary, key_field, puts};
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, say};
use crate::cli::terminal::progress::Progress;
use crate::cli::terminal::question::ask;

/// Maximum number of writes in flight.
const BATCH: usize = 64;
const UNFINISHED: &str =
    "Some writes may be applied. Remove the cause, and run the command again to see what is left";
/// The file that lists what a run has left out.
const NOT_APPLIED: &str = "not-applied.jsonl";

#[derive(clap::Args, Debug)]
pub(crate) struct Apply {
    /// The folder that `dunlin region restore` has named, or that of one keyspace in it
    folder: PathBuf,
    /// Apply each write on its own, even if that splits a transaction. This is safe in a keyspace
    /// that has no transactions
    #[arg(long)]
    key_by_key: bool,
    /// Print the plan without applying anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation. Required if stdin is not a terminal
    #[arg(long, short)]
    yes: bool,
}

/// The lost writes of one keyspace.
struct Export {
    folder: PathBuf,
    summary: Summary,
    /// The number of writes that need no review.
    count: u64,
    client: Client,
    work: Reapplication,
    /// The lines of large values that the cluster has refused.
    refused: BTreeSet<u64>,
}

pub(super) async fn run(
    common: &Common,
    client: &Client,
    task: Apply,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut all = Export::find(client, &task).await?;
    let progress = Progress::new(common.json, "writes");
    for export in &mut all {
        export.pass(false, &progress).await?;
    }
    progress.finish();
    let mut due = 0;
    for export in &all {
        due += export.describe(&task)?;
    }
    if due > 0 && !task.dry_run {
        if !task.yes && !std::io::stdin().is_terminal() {
            return Err(Failure::usage(
                "the command asks before it writes, and there is no terminal: add --yes",
            ));
        }
        if !task.yes && !ask("Go on? [y/N] ")? {
            return Err(Failure::local("nothing was changed"));
        }
        let progress = Progress::new(common.json, "writes");
        let mut failures = Vec::new();
        for export in &mut all {
            let name = export.client.keyspace().to_owned();
            tokio::select! {
                biased;
                applied = Box::pin(export.apply(&progress)) => failures.extend(applied.err().map(|it| (name, it))),
                () = common.interrupted() => return Err(Failure::local("interrupted").advice(UNFINISHED)),
            }
        }
        progress.finish();
        for (name, failure) in &failures {
            say(&format!("warning: `{name}` is unfinished: {failure}"));
        }
        if let Some((_, failure)) = failures.pop() {
            return Err(failure.advice(UNFINISHED));
        }
    }
    let (mut applied, mut left, mut listed) = (0, 0, Vec::new());
    for export in &all {
        let counts = export.counts()?;
        let count = |fate| counts.get(&fate).copied().unwrap_or(0);
        let own = count(Fate::Changed)
            + count(Fate::TooLate)
            + count(Fate::HeldBack)
            + export.summary.review_writes;
        (applied, left) = (applied + count(Fate::Apply), left + own);
        if !task.dry_run {
            export.list_rest()?;
        }
        listed.push(json!({
            "keyspace": export.client.keyspace(),
            "applied": count(Fate::Apply),
            "present": count(Fate::Present),
            "changed": count(Fate::Changed),
            "too_late": count(Fate::TooLate),
            "held_back": count(Fate::HeldBack),
            "review": export.summary.review_writes,
        }));
    }
    let verb = if task.dry_run {
        "would apply"
    } else {
        "applied"
    };
    let line = format!("{verb} {}", counted(applied, "write"));
    let facts = [
        ("keyspaces", Value::from(listed)),
        ("dry_run", task.dry_run.into()),
    ];
    if left == 0 || task.dry_run {
        return output.result(&line, facts);
    }
    let line = format!(
        "{line}, and left {left} for a review: see {NOT_APPLIED} and review-*.jsonl in each keyspace's folder"
    );
    let failure = Failure::new(Status::PreconditionFailed, line);
    Err(facts
        .into_iter()
        .fold(failure, |it, (name, value)| it.fact(name, value)))
}

impl Export {
    async fn find(client: &Client, task: &Apply) -> Result<Vec<Self>, Failure> {
        let cannot = |path: &Path, e: &dyn std::fmt::Display| {
            Failure::usage(format!("cannot read {}: {e}", path.display()))
        };
        let mut folders = vec![task.folder.clone()];
        if !task.folder.join(SUMMARY).exists() {
            let entries = std::fs::read_dir(&task.folder).map_err(|e| cannot(&task.folder, &e))?;
            folders = entries
                .flatten()
                .map(|it| it.path())
                .filter(|it| it.is_dir())
                .collect();
            folders.sort();
        }
        if folders.is_empty() || folders.iter().any(|it| !it.join(SUMMARY).exists()) {
            return Err(Failure::usage(format!(
                "{} is no complete export: name the folder `failover-N-N` that `dunlin region restore` has printed. Exports before 0.1.3 need `dunlin import` and `dunlin batch`",
                task.folder.display()
            )));
        }
        let (topology, mut all) = (client.refresh_topology().await?, Vec::new());
        client.confirm_time().await?;
        for folder in folders {
            let file = folder.join(SUMMARY);
            let text = std::fs::read(&file).map_err(|e| cannot(&file, &e))?;
            let mut summary: Summary =
                serde_json::from_slice(&text).map_err(|e| cannot(&file, &e))?;
            if summary.cluster != topology.cluster.to_string() {
                return Err(Failure::new(
                    Status::ClusterMismatch,
                    format!("{} is from another cluster", folder.display()),
                ));
            }
            let Some(keyspace) = topology
                .live_keyspaces()
                .find(|it| it.id == summary.keyspace_id)
            else {
                say(&format!(
                    "warning: the keyspace of {} was dropped, so its writes are left out",
                    folder.display()
                ));
                continue;
            };
            let (mut count, mut serial) = (0, 0);
            for write in summary.writes(&folder)? {
                (count, serial) = (count + 1, serial + usize::from(write?.2.is_serial));
            }
            if serial != summary.serial_keys_base64.len() {
                summary.incomplete =
                    Some("the files have lost or gained writes to serial keys".to_owned());
            }
            let client = client.in_keyspace(&keyspace.name).pinned_to(keyspace.id);
            let work = Reapplication::new(
                client.clone(),
                summary.incomplete.is_none(),
                task.key_by_key,
                summary.safe_until_millis,
            );
            all.push(Self {
                folder,
                summary,
                count,
                client,
                work,
                refused: BTreeSet::new(),
            });
        }
        Ok(all)
    }

    /// Returns each write with its place and its fate.
    fn fates(&self) -> Result<impl Iterator<Item = Result<(Placed, Fate), Failure>>, Failure> {
        Ok(self.summary.writes(&self.folder)?.map(|it| {
            let (file, line, write) = it?;
            let is_refused = write.large.is_some() && self.refused.contains(&line);
            let fate = if is_refused {
                Fate::Changed
            } else {
                self.work.fate(&write)
            };
            Ok(((file, line, write), fate))
        }))
    }

    fn counts(&self) -> Result<BTreeMap<Fate, u64>, Failure> {
        let mut counts = BTreeMap::new();
        for write in self.fates()? {
            *counts.entry(write?.1).or_default() += 1;
        }
        Ok(counts)
    }

    /// Checks all writes, or applies the small ones.
    async fn pass(&mut self, applies: bool, progress: &Progress) -> Result<(), Failure> {
        let (mut writes, mut done) = (self.summary.writes(&self.folder)?, 0);
        loop {
            let batch: Result<Vec<_>, _> = writes
                .by_ref()
                .take(BATCH)
                .map(|it| it.map(|it| it.2))
                .collect();
            let batch = batch?;
            if batch.is_empty() {
                return Ok(self.work.finish().await?);
            } else if applies {
                self.work.apply(&batch).await?;
            } else {
                self.work.check(&batch).await?;
            }
            done += batch.len() as u64;
            progress.set(done, self.count, self.client.keyspace().to_owned());
        }
    }

    /// Prints the plan, and returns the number of writes that it applies.
    fn describe(&self, task: &Apply) -> Result<u64, Failure> {
        let (name, counts) = (self.client.keyspace(), self.counts()?);
        let count = |fate| counts.get(&fate).copied().unwrap_or(0);
        say(&format!(
            "`{name}`: {} to apply, {} already present, {} changed since, {} held back",
            count(Fate::Apply),
            count(Fate::Present),
            count(Fate::Changed) + self.summary.review_writes,
            count(Fate::HeldBack)
        ));
        let serial = self
            .fates()?
            .flatten()
            .filter(|it| it.0.2.is_serial && it.1 == Fate::Apply);
        let steps = steps(serial.map(|it| it.0.2));
        if let late @ 1.. = count(Fate::TooLate) {
            say(&format!(
                "warning: {} in `{name}` may have been written and deleted since the export, which is older than their tombstones would be. To create them anyway, use `dunlin import`",
                counted(late, "key")
            ));
        }
        if count(Fate::HeldBack) > 0 {
            let why = self
                .summary
                .incomplete
                .as_deref()
                .unwrap_or("a serial key may have changed since the export");
            say(&printable(&format!(
                "warning: the writes to serial keys in `{name}` are held back, because {why}, and nothing tells which of them formed a transaction. If the keyspace has no transactions, or an interrupted run has applied the others, add --key-by-key"
            )));
        } else if steps > 0 && task.key_by_key {
            say(&format!(
                "warning: --key-by-key may split transactions in `{name}`"
            ));
        } else if steps > 1 {
            say(&format!(
                "warning: the writes to serial keys in `{name}` take {steps} atomic steps. Readers can see half of a transaction meanwhile, and a write to one of the keys leaves it so: stop the keyspace's clients first"
            ));
        }
        Ok(count(Fate::Apply))
    }

    async fn apply(&mut self, progress: &Progress) -> Result<(), Failure> {
        self.pass(true, progress).await?;
        let large = self
            .fates()?
            .flatten()
            .filter(|it| it.0.2.large.is_some() && it.1 == Fate::Apply);
        let lines = BTreeSet::from_iter(large.map(|it| it.0.1));
        let Some(reader) = puts(&self.folder)?.filter(|_| !lines.is_empty()) else {
            return Ok(());
        };
        let mut is_wanted = false;
        let rows = reader.filter(move |item| {
            if let Ok(Item::Row(line, _)) = item {
                is_wanted = lines.contains(line);
            }
            is_wanted || item.is_err()
        });
        let note = |event| {
            if let Event::Bad(_, remark) = event {
                progress.note(&printable(&format!(
                    "warning: `{}`, {remark}",
                    self.client.keyspace()
                )));
                self.refused.insert(remark.line);
            }
        };
        let imported = import(&self.client, &ImportOptions::default(), rows, note).await;
        imported
            .map(drop)
            .map_err(|it| Failure::local(it.to_string()))
    }

    /// Lists the writes that were not applied.
    fn list_rest(&self) -> Result<(), Failure> {
        let mut text = String::new();
        for write in self.fates()? {
            let ((file, line, write), fate) = write?;
            let reason = match fate {
                Fate::Apply | Fate::Present => continue,
                Fate::Changed => "changed",
                Fate::TooLate => "too_late",
                Fate::HeldBack => "held_back",
            };
            let (field, key) = key_field(&write.key);
            text += &format!(
                "{}\n",
                json!({ field: key, "reason": reason, "file": file, "line": line })
            );
        }
        let path = self.folder.join(NOT_APPLIED);
        let written = dunlin_durable::write(&path, text, Kind::Own(0o600));
        written.map_err(|e| Failure::local(format!("cannot write {}: {e}", path.display())))
    }
}
