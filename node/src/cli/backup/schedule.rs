//! `dunlin backup schedule`, and the hidden command with which nodes do what it asks for.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use dunlin_backup::{Scheduler, Target, edit_schedules, is_target_of, mark_target, schedules, utc};
use dunlin_client::{Client, KeyspaceId, Level, Millis, NodeId, Status};
use dunlin_protocol::Version;
use dunlin_protocol::forms::{format_duration, printable};
use dunlin_protocol::system::{Schedule, Schedules};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::place::{Place, RawTarget, data_key};
use super::upkeep::RawKeep;
use crate::cli::cluster::format_lag;
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, duration};
use crate::cli::terminal::output::{Output, counted, say};

/// How long the nodes have to check a new target.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest and the longest period. Alerts expect a backup every day.
const PERIODS: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(86_400)];

/// Let the cluster make and prune backups automatically
///
/// Several nodes take turns, so backups continue when a host is lost. A folder must therefore be
/// mounted on all hosts, and be writable for the service. The cluster stores the AWS_* variables
/// and the identity, where only nodes and cluster admins can read them.
///
/// The command waits for the first run. Without a target, it lists the schedules.
///
/// Run it again to change a schedule. Options that you leave out keep their values, but credentials
/// and the identity are always needed. 0 turns a --keep option off, and --replace resets any
/// option.
#[derive(clap::Args, Debug)]
#[command(mut_arg("target", |it| it.required(false)))]
#[command(after_help = "\
Examples:
  dunlin backup schedule s3://backups/shop --keep 1d --keep-daily 30
  dunlin backup schedule /mnt/backups/shop --every 10m --keep-last 100
  dunlin backup schedule
  dunlin backup schedule s3://backups/shop --off")]
pub(super) struct RawSchedule {
    #[command(flatten)]
    target: Option<RawTarget>,
    /// Interval between runs, from 10s to 1d [default: 1h]
    #[arg(long, value_name = "TIME", requires = "target")]
    every: Option<String>,
    #[command(flatten)]
    keep: RawKeep,
    /// End each backup with a short run during which transactions wait, as `backup create` does
    #[arg(long, requires = "target")]
    hold_transactions: bool,
    /// Maximum read throughput, in bytes per second, or 0 for no limit [default: 64MiB]
    #[arg(long, value_name = "BYTES", requires = "target")]
    rate: Option<u64>,
    /// Reset the options that are not given, instead of keeping those of the present schedule
    #[arg(long, requires = "target")]
    replace: bool,
    /// Return without waiting for the first run
    #[arg(long, requires = "target")]
    no_wait: bool,
    /// Remove the target's schedule. Its runs stay
    #[arg(long, requires = "target")]
    #[arg(conflicts_with_all = ["every", "rule", "hold_transactions", "rate", "replace", "no_wait"])]
    off: bool,
}

#[derive(Debug)]
pub(super) enum Task {
    List,
    Off(String),
    Set(Place, Box<Change>),
    /// The work of a node.
    Run(NodeId),
}

/// The options that were given for a schedule.
#[derive(Debug)]
pub(super) struct Change {
    /// Has the credentials, `--keyspace`, `--hold-transactions` and `--rate`.
    given: Schedule,
    period: Option<Duration>,
    keep: RawKeep,
    replaces: bool,
    /// Whether to wait for the first run.
    waits: bool,
}

impl Change {
    /// Returns the schedule that follows the present one.
    fn apply(&self, present: Option<&Schedule>) -> Result<Schedule, Failure> {
        let (mut schedule, mut fresh) = (self.given.clone(), Schedule::default());
        fresh.period = Duration::from_secs(3_600);
        let present = match present.filter(|_| !self.replaces) {
            Some(present) => present,
            None if self.keep.is_given() => &fresh,
            None => {
                return Err(Failure::usage(
                    "say which runs to keep, for example with `--keep 1d --keep-daily 30`. All others in the target are pruned",
                ));
            }
        };
        let keep = self.keep.over(present.keep, present.keep_counts)?;
        (schedule.keep, schedule.keep_counts) = (keep.within, (keep.last, keep.hourly, keep.daily));
        schedule.period = self.period.unwrap_or(present.period);
        schedule.rate = schedule.rate.or(present.rate);
        schedule.holds_transactions |= present.holds_transactions;
        if schedule.keyspaces.is_empty() {
            schedule.keyspaces.clone_from(&present.keyspaces);
        }
        Ok(schedule)
    }
}

impl RawSchedule {
    pub(super) fn check(self, keyspaces: Vec<String>) -> Result<Task, Failure> {
        let Some(target) = self.target else {
            if self.keep.is_given() {
                return Err(Failure::usage("name the TARGET of the schedule"));
            }
            return Ok(Task::List);
        };
        let place = Place::try_from(target)?;
        if self.off {
            return Ok(Task::Off(place.target.absolute()?));
        }
        self.keep.within()?;
        let period = self.every.map(|it| duration("--every", &it)).transpose()?;
        if period.is_some_and(|it| !(PERIODS[0]..=PERIODS[1]).contains(&it)) {
            return Err(Failure::usage("--every must be from 10s to 1d"));
        }
        let mut given = Schedule::default();
        (given.keyspaces, given.rate) = (keyspaces, self.rate);
        (given.holds_transactions, given.identity) =
            (self.hold_transactions, place.identity_file());
        place.target.lend_to(&mut given)?;
        let change = Change {
            given,
            period,
            keep: self.keep,
            replaces: self.replace,
            waits: !self.no_wait,
        };
        Ok(Task::Set(place, change.into()))
    }
}

/// Returns the command with which a node does its work, but for the node's id.
pub(crate) fn scheduler() -> Command {
    // This path also works after an upgrade has replaced the binary.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("dunlin")
        .env_remove("DUNLIN_REGION")
        .env_remove("DUNLIN_KEYSPACE");
    command.args(["--context", "/dev/stdin", "backup", "run-scheduled"]);
    command
}

pub(super) async fn run(common: &Common, task: Task, output: &mut Output) -> Result<(), Failure> {
    with_client(common, async |client| match task {
        Task::List => list(client, output).await,
        Task::Off(target) => {
            let real = |name: &str| std::fs::canonicalize(name).ok();
            let is_same = |name: &&String| **name == target || real(name).is_some() && real(name) == real(&target);
            let all = schedules(client, Level::Quorum).await?.by_target;
            let target = all.keys().find(is_same).unwrap_or(&target).clone();
            if edit_schedules(client, |all| all.replace(&target, None)).await?.is_none() {
                let message = format!("{target} has no schedule: `dunlin backup schedule` lists them");
                return Err(Failure::new(Status::NotFound, message));
            }
            output.result(&format!("{target} gets no more backups"), [("target", target.into())])
        }
        Task::Set(place, change) => {
            let set = Box::pin(set(client, &place, &change, output));
            tokio::select! {
                biased;
                set = set => set,
                () = common.interrupted() => Err(Failure::local("interrupted. `dunlin backup schedule` shows what is scheduled")),
            }
        }
        Task::Run(node) => {
            // Without this, a run only outlives a node that is killed.
            let _ = set_parent_process_death_signal(Some(Signal::KILL));
            let scheduler = Scheduler {
                client,
                node,
                open: &Target::open_scheduled,
                secret: data_key()?,
                log: &|line| say(&line),
            };
            Ok(Box::pin(scheduler.work()).await?)
        }
    })
    .await
}

async fn set(
    client: &Client,
    place: &Place,
    change: &Change,
    output: &mut Output,
) -> Result<(), Failure> {
    let (target, topology) = (place.target.absolute()?, client.refresh_topology().await?);
    if client.cluster_version() < Version::UPKEEP {
        let message = "scheduled backups need cluster version 5: upgrade all nodes, and run `dunlin upgrade finish`";
        return Err(Failure::new(Status::VersionMismatch, message));
    }
    let is_known = |name: &&String| *name != "system" && topology.keyspace_named(name).is_some();
    if let Some(name) = change.given.keyspaces.iter().find(|it| !is_known(it)) {
        return Err(Failure::new(
            Status::UnknownKeyspace,
            format!("there is no keyspace `{name}` to back up"),
        ));
    }
    // This fails without the rights, before the target is touched.
    let all = schedules(client, Level::Quorum).await?.by_target;
    let mut schedule = change.apply(all.get(&target))?;
    if all.get(&target).is_some_and(|it| it.identity.is_some()) && schedule.identity.is_none() {
        return Err(Failure::usage(format!(
            "the backups to {target} are encrypted: pass --identity, or first remove the schedule with --off"
        )));
    }
    place.warn();
    let store = place.target.create()?;
    for (name, other) in all.iter().filter(|(name, _)| **name != target) {
        if is_target_of(&store, other).await? {
            return Err(Failure::usage(format!(
                "{target} has a schedule under the name {name}, which would prune its runs: use that name, or remove that schedule with --off"
            )));
        }
    }
    schedule.id = client.draw_op_id();
    mark_target(&store, &schedule).await?;
    let replace = |all: &mut Schedules| {
        let fits = all.by_target.len() < Schedules::MAX || all.by_target.contains_key(&target);
        fits.then(|| all.replace(&target, Some(schedule.clone())))
    };
    let Some(earlier) = edit_schedules(client, replace).await? else {
        let most = Schedules::MAX;
        return Err(Failure::usage(format!(
            "a cluster has at most {most} schedules: remove one with --off"
        )));
    };
    let partition = topology.partition_of(KeyspaceId::SYSTEM, Schedules::KEY);
    let nodes = Vec::from_iter(
        topology
            .holders(KeyspaceId::SYSTEM, partition)
            .into_iter()
            .flatten(),
    );
    let until = Instant::now() + CHECK_TIMEOUT;
    let checked = await_schedule(client, &target, &schedule, |it| {
        nodes.iter().all(|node| it.checks.contains_key(&node.id)) || Instant::now() >= until
    });
    let checked = checked.await?;
    let has_access = |node| {
        checked
            .checks
            .get(&node)
            .is_some_and(|it| it.error.is_none())
    };
    let able = Vec::from_iter(nodes.iter().filter(|it| has_access(it.id)));
    if able.is_empty() && !checked.checks.is_empty() {
        edit_schedules(client, |all| all.replace(&target, earlier.clone())).await?;
        let failure = Failure::local(format!(
            "no node can use {target}, so the schedule is not changed"
        ));
        let failure = checked
            .problems()
            .fold(failure, |failure, it| failure.advice(&it));
        return Err(failure.advice(
            "A folder must belong to the service's user, and be in the unit's ReadWritePaths",
        ));
    }
    checked
        .problems()
        .for_each(|it| say(&format!("warning: {it}")));
    if able.len() < 2 && nodes.len() > 1 {
        say(
            "warning: fewer than two nodes have confirmed their access, so the loss of one host may stop the backups",
        );
    }
    if schedule.period > dunlin_protocol::Times::default().grace {
        say(
            "note: runs that are over 3 hours apart reread all keys, unless each keyspace has a longer --keep-deleted",
        );
    }
    say(&format!(
        "the schedule has these options: {}",
        options(&schedule)
    ));
    let mut line = format!(
        "{target} gets a backup every {}, from {}",
        every(&schedule),
        counted(able.len() as u64, "node")
    );
    let mut shown = checked;
    if change.waits {
        say("waiting for the first run, which continues if you press Ctrl-C");
        shown = await_schedule(client, &target, &schedule, |it| it.last.is_some()).await?;
        if shown.complete.is_none() {
            let failure = Failure::local(shown.problems().next().unwrap_or_default());
            return Err(failure.advice("The cluster keeps trying. To stop that, add --off"));
        }
        line += ". The first one is complete";
    }
    let now = client.cluster_time().unwrap_or_default();
    output.result(&line, [("schedule", to_json(&target, &shown, now))])
}

/// Waits through outages until a schedule has reached some state.
async fn await_schedule(
    client: &Client,
    target: &str,
    own: &Schedule,
    is_reached: impl Fn(&Schedule) -> bool,
) -> Result<Schedule, Failure> {
    loop {
        match schedules(client, Level::Quorum)
            .await
            .map(|mut it| it.by_target.remove(target))
        {
            Ok(Some(schedule)) if schedule.id == own.id => {
                if is_reached(&schedule) {
                    return Ok(schedule);
                }
            }
            Ok(_) => {
                return Err(Failure::new(
                    Status::Replaced,
                    "somebody else has changed the schedule meanwhile",
                ));
            }
            Err(error) if error.status().is_transient() => {}
            Err(error) => return Err(error.into()),
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn list(client: &Client, output: &mut Output) -> Result<(), Failure> {
    let all = match schedules(client, Level::Quorum).await {
        Err(error) if error.status().is_transient() => {
            say("warning: `system` has no quorum, so the list may be outdated");
            schedules(client, Level::One).await?
        }
        read => read?,
    };
    let all = all.by_target;
    let now = client.cluster_time().unwrap_or_default();
    if output.is_json() || all.is_empty() {
        let listed = all.iter().map(|(target, it)| to_json(target, it, now));
        return output.result(
            &counted(all.len() as u64, "schedule"),
            [("schedules", listed.collect())],
        );
    }
    let row = |(target, it): (&String, &Schedule)| {
        let counts = keep_counts(it).map(|(count, kind)| format!("{count} {kind}"));
        let within = (!it.keep.is_zero()).then(|| format_duration(it.keep));
        [
            target.clone(),
            every(it),
            Vec::from_iter(within.into_iter().chain(counts)).join(", "),
            if it.keyspaces.is_empty() {
                "all".to_owned()
            } else {
                it.keyspaces.join(",")
            },
            if it.identity.is_some() { "yes" } else { "no" }.to_owned(),
            it.complete.map_or("never".to_owned(), utc),
            it.runner(now)
                .map_or("-".to_owned(), |node| format!("node {node}")),
        ]
    };
    let head = [
        "TARGET",
        "EVERY",
        "KEEPS",
        "KEYSPACES",
        "ENCRYPTED",
        "LAST COMPLETE",
        "RUNNING",
    ];
    output.table(head, &Vec::from_iter(all.iter().map(row)))?;
    all.iter()
        .try_for_each(|(target, it)| problems(target, it, now).try_for_each(|it| output.line(it)))
}

/// Returns the counting rules that are on, with their names.
fn keep_counts(schedule: &Schedule) -> impl Iterator<Item = (usize, &'static str)> {
    let (last, hourly, daily) = schedule.keep_counts;
    let counts = [(last, "last"), (hourly, "hourly"), (daily, "daily")];
    counts.into_iter().filter(|it| it.0 > 0)
}

/// Returns the options that give this schedule.
fn options(it: &Schedule) -> String {
    let mut all = vec![format!("--every {}", every(it))];
    all.extend((!it.keep.is_zero()).then(|| format!("--keep {}", format_duration(it.keep))));
    all.extend(keep_counts(it).map(|(count, kind)| format!("--keep-{kind} {count}")));
    all.extend(
        (!it.keyspaces.is_empty()).then(|| format!("--keyspace {}", it.keyspaces.join(","))),
    );
    all.extend(
        it.holds_transactions
            .then(|| "--hold-transactions".to_owned()),
    );
    all.extend(it.rate.map(|rate| format!("--rate {rate}")));
    all.join(" ")
}

fn every(schedule: &Schedule) -> String {
    format_duration(schedule.period)
}

/// Returns a line for each thing that is wrong with a schedule.
pub(crate) fn problems(
    target: &str,
    schedule: &Schedule,
    now: Millis,
) -> impl Iterator<Item = String> {
    let age = schedule.age(now);
    let is_late = age > 2 * schedule.period + 4 * Schedule::CLAIM_TTL;
    let late = is_late.then(|| {
        format!(
            "no complete run for {}",
            format_lag(Some(age.as_millis() as u64))
        )
    });
    let all = late.into_iter().chain(schedule.problems());
    all.map(move |it| printable(&format!("backup to {target}: {it}")).into_owned())
}

/// Describes a schedule without its secrets.
pub(crate) fn to_json(target: &str, schedule: &Schedule, now: Millis) -> Value {
    let able = schedule.checks.iter().filter(|(_, it)| it.error.is_none());
    json!({
        "target": target,
        "every_millis": schedule.period.as_millis() as u64,
        "keyspaces": schedule.keyspaces,
        "keep_millis": schedule.keep.as_millis() as u64,
        "keep_last": schedule.keep_counts.0,
        "keep_hourly": schedule.keep_counts.1,
        "keep_daily": schedule.keep_counts.2,
        "hold_transactions": schedule.holds_transactions,
        "rate": schedule.rate,
        "encrypted": schedule.identity.is_some(),
        "nodes": Vec::from_iter(able.map(|(node, _)| node)),
        "running_on": schedule.runner(now),
        "complete_age_millis": schedule.complete.map(|it| now.since(it).as_millis() as u64),
        "problems": Vec::from_iter(schedule.problems()),
    })
}
