//! `dunlin-hunt`: looks for seeds with which Dunlin breaks a promise.

mod interruption;
mod latencies;
mod pairs;
mod plot;
mod scale;
mod summary;

use std::cell::RefCell;
use std::io::{IsTerminal, Write};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use clap::Parser;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use dunlin_sim::trial::canary::{self, Canary};
use dunlin_sim::trial::{Counts, Days, Part, Report, Trial, Verdict};
use serde_json::json;

use self::summary::Summary;

// Simulated nodes allocate like real ones, for which it is faster than glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulate whole clusters under faults, and check their promises
///
/// Each seed combines some users, operators and faults. The same seed gives the same run.
#[derive(Parser)]
#[command(name = "dunlin-hunt", version, group = clap::ArgGroup::new("goal").multiple(true))]
struct Arguments {
    /// Run this seed [default: 0]
    #[arg(long, value_name = "N", conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A up to, but not including, B
    #[arg(long, value_name = "A..B", value_parser = parse_range)]
    seeds: Option<Range<u64>>,
    /// Run new seeds for this many hours, beginning with the first one of --seeds
    #[arg(long, value_name = "H", conflicts_with = "seed")]
    hours: Option<f64>,
    /// Print a JSON object for each seed, and one for the summary
    #[arg(long)]
    json: bool,
    /// Print every event to stderr. Needs --seed
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Run the machines as hosts of turmoil, on its network. A seed gives another run there, and
    /// takes longer
    #[arg(long)]
    turmoil: bool,
    /// Number of seeds to run at the same time [default: the number of cores]
    #[arg(long, value_name = "N")]
    threads: Option<NonZeroUsize>,
    /// Fail unless the seeds together reach every coverage mark, and name the marks that they miss
    #[arg(long, conflicts_with = "canary", group = "goal")]
    cover: bool,
    /// Print in how many seeds each pair of parts has met, and fail if one never has
    #[arg(long, conflicts_with_all = ["canary", "latencies"], group = "goal")]
    pairs: bool,
    /// Give every seed these parts
    #[arg(long, value_name = "PARTS", value_delimiter = ',', value_parser = part_parser(), conflicts_with = "latencies")]
    with: Vec<Part>,
    /// Give no seed these parts
    #[arg(long, value_name = "PARTS", value_delimiter = ',', value_parser = part_parser(), conflicts_with = "latencies", hide_possible_values = true)]
    without: Vec<Part>,
    /// With --cover or --pairs: stop once so many seeds have run, and nothing is missing
    #[arg(long, value_name = "N", requires = "goal")]
    enough: Option<u64>,
    /// Let a small cluster live for about this many simulated days, with the times of production.
    /// Nodes are away for hours, from 2 days on also for more than a day
    #[arg(long, value_name = "N", value_parser = parse_days, conflicts_with_all = ["cover", "turmoil"])]
    days: Option<f64>,
    /// With --days: shorten the grace period of 10800 seconds, and all absences and rests with it
    #[arg(long, value_name = "SECONDS", requires = "days", value_parser = parse_grace)]
    grace: Option<u64>,
    /// Give every seed two or three regions
    #[arg(long, conflicts_with_all = ["cover", "days", "turmoil"])]
    regions: bool,
    /// Give every seed 4,096 partitions and many altered keyspaces
    #[arg(long, conflicts_with = "days")]
    wide: bool,
    /// Measure nine nodes in three regions instead: the latency of each level, and the loss of a
    /// region. Print the tables of docs/BENCHMARKS.md, and write its plots into this folder
    #[arg(long, value_name = "FOLDER", conflicts_with_all = ["seeds", "hours", "json", "trace", "turmoil", "cover", "days", "regions", "canary"])]
    latencies: Option<PathBuf>,
    /// Plant a bug, or each in turn. Succeed only if its own check finds it, within 300 seeds.
    /// Needs a build with debug assertions, such as --profile ci
    #[arg(long, value_name = "NAME", value_parser = canary_parser())]
    canary: Option<Option<Canary>>,
    #[command(flatten)]
    large: scale::Options,
}

/// Number of seeds within which a canary must be caught.
const CANARY_SEEDS: u64 = 300;
/// The longest trial, in days.
const MOST_DAYS: f64 = 365.0;
/// The longest grace period, in seconds.
const LONGEST_GRACE: u64 = 10_800;

fn parse_days(text: &str) -> Result<f64, String> {
    let days = text.parse().ok().filter(|it| *it > 0.0 && *it <= MOST_DAYS);
    days.ok_or_else(|| format!("write a number above 0 and up to {MOST_DAYS}, such as 0.5 or 3"))
}

fn parse_grace(text: &str) -> Result<u64, String> {
    let least = Days::SHORTEST_GRACE.as_secs();
    let seconds = text
        .parse()
        .ok()
        .filter(|it| (least..=LONGEST_GRACE).contains(it));
    seconds.ok_or_else(|| format!("write a number of seconds from {least} to {LONGEST_GRACE}"))
}

fn canary_parser() -> impl TypedValueParser<Value = Canary> {
    let names = Canary::ALL.iter().map(|it| &*canary::name(*it).leak());
    PossibleValuesParser::new(names).map(|name| {
        let is_named = |it: &&Canary| canary::name(**it) == name;
        *Canary::ALL
            .iter()
            .find(is_named)
            .expect("it is one of the names")
    })
}

fn part_parser() -> impl TypedValueParser<Value = Part> {
    PossibleValuesParser::new(Part::ALL.iter().map(|it| it.name())).map(|name| {
        *Part::ALL
            .iter()
            .find(|it| it.name() == name)
            .expect("it is one of the names")
    })
}

fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let wrong = || format!("`{text}` is no range of seeds: write A..B, with A below B");
    let (from, to) = text.split_once("..").ok_or_else(wrong)?;
    let (from, to): (u64, u64) = (
        from.parse().map_err(|_| wrong())?,
        to.parse().map_err(|_| wrong())?,
    );
    if from < to {
        Ok(from..to)
    } else {
        Err(wrong())
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.large.scale || arguments.large.traffic.is_some() || arguments.latencies.is_some() {
        let seed = arguments.seed.unwrap_or(0);
        let reported = match &arguments.latencies {
            Some(folder) => latencies::report(seed, folder),
            None => scale::report(&arguments.large, seed, arguments.json),
        };
        let reported = reported.inspect_err(|why| eprintln!("dunlin-hunt: {why}"));
        return reported.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    if let Some(part) = arguments
        .with
        .iter()
        .find(|it| arguments.without.contains(it))
    {
        eprintln!(
            "dunlin-hunt: both --with and --without name `{}`: leave one out",
            part.name()
        );
        return ExitCode::from(2);
    }
    // The feature plants this one for good, also without debug assertions.
    let built_in = cfg!(feature = "canary").then_some(Canary::ForgetsVotes);
    let canaries = match arguments.canary.map(|named| named.or(built_in)) {
        None => Vec::new(),
        Some(None) => Canary::ALL.to_vec(),
        Some(Some(canary)) => vec![canary],
    };
    if !Canary::ARE_BUILT && canaries.iter().any(|it| Some(*it) != built_in) {
        eprintln!(
            "dunlin-hunt: --canary needs a build with debug assertions: cargo run --profile ci -p dunlin-hunt -- --canary"
        );
        return ExitCode::from(2);
    }
    let seeds = match (arguments.seed, &arguments.seeds) {
        (Some(seed), _) => seed..seed.saturating_add(1),
        (None, seeds) if arguments.hours.is_some() => {
            seeds.as_ref().map_or(0, |seeds| seeds.start)..u64::MAX
        }
        (None, Some(seeds)) => seeds.clone(),
        (None, None) if arguments.canary.is_some() => 0..CANARY_SEEDS,
        (None, None) => 0..1,
    };
    name_seed_on_panic();
    interruption::report_on_signal(arguments.json);
    let succeeded = if canaries.is_empty() {
        let summary = run(&arguments, None, seeds);
        let gaps = [summary.missing(&arguments), summary.weaknesses(&arguments)].concat();
        gaps.iter().for_each(|gap| eprintln!("dunlin-hunt: {gap}"));
        gaps.is_empty() && summary.failed.is_empty()
    } else {
        let is_missed = |canary: &&Canary| !is_caught(&arguments, **canary, seeds.clone());
        canaries.iter().filter(is_missed).count() == 0
    };
    if succeeded {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs seeds until one catches a canary. Returns whether one did, and prints that.
fn is_caught(arguments: &Arguments, canary: Canary, seeds: Range<u64>) -> bool {
    let (summary, name) = (run(arguments, Some(canary), seeds), canary::name(canary));
    say(&match &summary.caught {
        Some((seed, what)) => format!("the canary was caught, by seed {seed} ({name}): {what}"),
        None => format!(
            "the canary was not caught within {} seeds ({name})",
            summary.seeds
        ),
    });
    summary.caught.is_some()
}

thread_local! {
    /// The command that repeats what this thread is running.
    static REPEAT: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Prints the seed when an assertion of the code under test fails, because that ends the whole
/// process.
fn name_seed_on_panic() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default(panic);
        if let Some(command) = REPEAT.take() {
            eprintln!("  repeat: {command}");
        }
    }));
}

/// Returns the command that runs a seed again.
fn command(arguments: &Arguments, canary: Option<Canary>, seed: u64) -> String {
    let profile = canary.map_or("quick", |_| "ci");
    let features = if cfg!(feature = "canary") {
        " --features canary"
    } else {
        ""
    };
    let parts = |flag: &str, parts: &[Part]| {
        let names = Vec::from_iter(parts.iter().map(|it| it.name()));
        (!names.is_empty()).then(|| format!(" {flag} {}", names.join(",")))
    };
    let options = [
        parts("--with", &arguments.with),
        parts("--without", &arguments.without),
        arguments.turmoil.then(|| " --turmoil".to_owned()),
        arguments.regions.then(|| " --regions".to_owned()),
        arguments.wide.then(|| " --wide".to_owned()),
        arguments.days.map(|days| format!(" --days {days}")),
        arguments.grace.map(|grace| format!(" --grace {grace}")),
        canary.map(|it| format!(" --canary {}", canary::name(it))),
    ];
    let options: String = options.into_iter().flatten().collect();
    format!("cargo run --profile {profile} -p dunlin-hunt{features} -- --seed {seed}{options}")
}

fn trial(arguments: &Arguments, canary: Option<Canary>) -> Trial {
    let mut trial = Trial::new(arguments.trace)
        .with(&arguments.with)
        .without(&arguments.without);
    if arguments.turmoil {
        trial = trial.on_turmoil();
    }
    if arguments.regions {
        trial = trial.in_regions();
    }
    if arguments.wide {
        trial = trial.wide();
    }
    if let Some(days) = arguments.days {
        let days = Days::new(Duration::from_secs_f64(days * 86_400.0));
        let grace = arguments.grace.map(Duration::from_secs);
        trial = trial.lasting(grace.map_or(days, |grace| days.grace(grace)));
    }
    canary.map_or(trial, |canary| trial.with_canary(canary))
}

/// Runs the seeds, one per thread, and reports them in order.
fn run(arguments: &Arguments, canary: Option<Canary>, seeds: Range<u64>) -> Summary {
    let many = seeds.end - seeds.start > 1;
    // The real clock only measures how long a run takes.
    #[allow(clippy::disallowed_methods)]
    let start = Instant::now();
    let cores = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let threads = arguments.threads.unwrap_or(cores).get() as u64;
    let time = arguments.hours.map(|hours| hours * 3600.0);
    let is_late = || time.is_some_and(|time| start.elapsed().as_secs_f64() >= time);
    let trial = trial(arguments, canary);
    let next = AtomicU64::new(seeds.start);
    let stop = Mutex::new(false);
    let (sender, receiver) = mpsc::channel();
    let mut summary = Summary::default();
    std::thread::scope(|scope| {
        for _ in 0..threads.min(seeds.end - seeds.start) {
            let (sender, next, stop, seeds) = (sender.clone(), &next, &stop, &seeds);
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end
                        || is_late()
                        || *stop.lock().expect("nobody panics with it")
                    {
                        return;
                    }
                    REPEAT.set(Some(command(arguments, canary, seed)));
                    interruption::note_start(seed);
                    let report = trial.report(seed);
                    interruption::note_end(&report.verdict);
                    // A seed that fails anyway proves nothing.
                    let has_caught = canary
                        .is_some_and(|it| canary::caught(it, &report.verdict).is_some())
                        && trial.without_canary().run(seed).passed();
                    if has_caught {
                        *stop.lock().expect("nobody panics with it") = true;
                    }
                    if sender.send((report, has_caught)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let mut early = std::collections::BTreeMap::new();
        let mut expected = seeds.start;
        for (report, has_caught) in receiver {
            early.insert(report.verdict.seed, (report, has_caught));
            while let Some((report, has_caught)) = early.remove(&expected) {
                expected += 1;
                if has_caught
                    && let Some(violation) =
                        canary.and_then(|it| canary::caught(it, &report.verdict))
                {
                    summary
                        .caught
                        .get_or_insert((report.verdict.seed, violation.what.clone()));
                }
                take(arguments, canary, &report, many, &mut summary);
            }
            let has_enough = arguments.enough.is_some_and(|it| summary.seeds >= it);
            if has_enough && summary.missing(arguments).is_empty() {
                *stop.lock().expect("nobody panics with it") = true;
            }
            progress(&summary, seeds.end - seeds.start, many);
        }
    });
    if arguments.pairs && !arguments.json {
        say(&summary.pairs.to_string());
    }
    if many || arguments.pairs {
        let minutes = start.elapsed().as_secs_f64() / 60.0;
        let rate = summary.seeds as f64 / minutes.max(1e-9);
        if arguments.json {
            let mut object = counts_json(&summary.counts);
            object["seeds"] = json!(summary.seeds);
            object["searches"] = json!(summary.searches);
            if arguments.pairs {
                object["pairs"] = summary.pairs.json();
            }
            object["failed"] = json!(summary.failed);
            object["seeds_per_minute"] = json!(rate.round());
            say(&object.to_string());
        } else {
            let failed = summary.failed.len();
            say(&format!(
                "{} seeds, {failed} failed, {rate:.0} seeds a minute; {}",
                summary.seeds, summary.counts
            ));
        }
    }
    summary
}

fn take(
    arguments: &Arguments,
    canary: Option<Canary>,
    report: &Report,
    many: bool,
    summary: &mut Summary,
) {
    let verdict = &report.verdict;
    summary.add(report);
    if arguments.json {
        say(&verdict_json(verdict).to_string());
    } else if !many || !verdict.passed() && canary.is_none() {
        print(verdict, !many, &command(arguments, canary, verdict.seed));
    } else if let Some(violation) = verdict.violations.first() {
        // The cause may be a real bug, and not the canary.
        let what = violation.what.lines().next().unwrap_or_default();
        say(&format!("seed {} FAILED: {what:.100}", verdict.seed));
    }
}

fn print(verdict: &Verdict, with_faults: bool, command: &str) {
    let word = if verdict.passed() { "passed" } else { "FAILED" };
    let Verdict {
        seed,
        trace_hash,
        events,
        manner,
        counts,
        ..
    } = verdict;
    say(&format!(
        "seed {seed} {word}: trace {trace_hash:016x}, {events} events, {manner}; {counts}"
    ));
    if with_faults {
        verdict
            .faults
            .iter()
            .for_each(|fault| say(&format!("  fault {fault}")));
    }
    for violation in &verdict.violations {
        say(&format!("  violation: {}", violation.what));
        if let Some(history) = &violation.history {
            history.lines().for_each(|line| say(&format!("    {line}")));
        }
    }
    if let Some(page) = &verdict.page {
        say(&format!("  see what happened: {}", page.display()));
    }
    if !verdict.passed() {
        say(&format!("  repeat: {command}"));
    }
}

fn counts_json(counts: &Counts) -> serde_json::Value {
    json!({
        "operations": counts.operations,
        "acknowledged": counts.acknowledged,
        "unknown": counts.unknown,
        "refused": counts.refused,
        "cas_won": counts.cas_won,
        "cas_lost": counts.cas_lost,
        "taken_over": counts.taken_over,
        "resolved": counts.resolved,
        "repaired": counts.repaired,
        "cold_reads": counts.cold_reads,
        "faults": counts.faults,
        "messages_lost": counts.dropped,
        "flushes": counts.flushes,
        "merges": counts.merges,
        "collected": counts.collected,
        "undecided": counts.undecided,
    })
}

fn verdict_json(verdict: &Verdict) -> serde_json::Value {
    let violations: Vec<_> = verdict
        .violations
        .iter()
        .map(|v| json!({ "what": v.what, "history": v.history }))
        .collect();
    let mut object = json!({
        "seed": verdict.seed,
        "passed": verdict.passed(),
        "trace": format!("{:016x}", verdict.trace_hash),
        "events": verdict.events,
        "manner": verdict.manner,
    });
    if let (Some(object), Some(counts)) = (
        object.as_object_mut(),
        counts_json(&verdict.counts).as_object(),
    ) {
        object.extend(counts.clone());
        object.insert("violations".to_owned(), violations.into());
    }
    object
}

/// Prints a line on stdout. It is no error if nobody reads it.
fn say(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn progress(summary: &Summary, of: u64, many: bool) {
    let mut error = std::io::stderr();
    if many && error.is_terminal() {
        let (seeds, failed) = (summary.seeds, summary.failed.len());
        // With --hours there is no last seed.
        let of = Some(of).filter(|of| *of < 1 << 40);
        let goal = of.map_or_else(String::new, |of| format!(" of {of}"));
        let _ = write!(error, "\r{seeds}{goal} seeds, {failed} failed ");
        if Some(seeds) == of {
            let _ = writeln!(error);
        }
        let _ = error.flush();
    }
}
