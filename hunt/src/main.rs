//! `dunlin-hunt`: looks for seeds with which Dunlin breaks a promise.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::Instant;

use clap::Parser;
use dunlin_sim::trial::{Counts, Verdict, coverage, simulate, simulate_on_turmoil};
use serde_json::json;

/// Simulate whole clusters under faults, and check their promises
///
/// The seed decides everything that happens: the same seed gives the same run.
#[derive(Parser)]
#[command(name = "dunlin-hunt", version)]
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
    #[arg(long, conflicts_with = "canary")]
    cover: bool,
    /// Succeed only if a seed finds a violation, within 300 seeds. Needs a build with the feature
    /// `canary`, which breaks a rule on purpose
    #[arg(long, conflicts_with = "seed")]
    canary: bool,
}

/// Number of seeds within which the canary must be caught.
const CANARY_SEEDS: u64 = 300;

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
    if arguments.canary && !cfg!(feature = "canary") {
        eprintln!(
            "dunlin-hunt: --canary needs a build with the canary: cargo run -p dunlin-hunt --features canary -- --canary"
        );
        return ExitCode::from(2);
    }
    let seeds = match (arguments.seed, &arguments.seeds) {
        (Some(seed), _) => seed..seed.saturating_add(1),
        (None, seeds) if arguments.hours.is_some() => {
            seeds.as_ref().map_or(0, |seeds| seeds.start)..u64::MAX
        }
        (None, Some(seeds)) => seeds.clone(),
        (None, None) if arguments.canary => 0..CANARY_SEEDS,
        (None, None) => 0..1,
    };
    name_seed_on_panic(arguments.turmoil);
    let summary = run(&arguments, seeds);
    let succeeded = match (arguments.canary, summary.unexplained.first()) {
        (true, Some(seed)) => {
            say(&format!("the canary was caught, by seed {seed}"));
            true
        }
        (true, None) => {
            say(&format!(
                "the canary was not caught within {} seeds",
                summary.seeds
            ));
            false
        }
        (false, _) => (!arguments.cover || is_covered(&summary.met)) && summary.failed.is_empty(),
    };
    if succeeded {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Returns whether all coverage marks were reached. Prints those that were not.
fn is_covered(met: &BTreeSet<String>) -> bool {
    let missed: Vec<String> = coverage::all().difference(met).cloned().collect();
    missed
        .iter()
        .for_each(|mark| eprintln!("dunlin-hunt: no seed met the mark `{mark}`"));
    missed.is_empty()
}

#[derive(Default)]
struct Summary {
    seeds: u64,
    counts: Counts,
    failed: Vec<u64>,
    /// The coverage marks that any seed reached.
    met: BTreeSet<String>,
    /// The seeds with a key whose history cannot be explained. The canary must lead to one.
    unexplained: Vec<u64>,
}

thread_local! {
    /// The seed that this thread is running.
    static SEED: Cell<u64> = const { Cell::new(0) };
}

/// Prints the seed when an assertion of the code under test fails, because that ends the whole
/// process.
fn name_seed_on_panic(turmoil: bool) {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default(panic);
        eprintln!("  repeat: {}", command(SEED.get(), turmoil));
    }));
}

/// Returns the command that runs a seed again.
fn command(seed: u64, turmoil: bool) -> String {
    let features = if cfg!(feature = "canary") {
        " --features canary"
    } else {
        ""
    };
    let network = if turmoil { " --turmoil" } else { "" };
    format!("cargo run --profile quick -p dunlin-hunt{features} -- --seed {seed}{network}")
}

/// Runs the seeds, one per thread, and reports them in order.
fn run(arguments: &Arguments, seeds: Range<u64>) -> Summary {
    let many = seeds.end - seeds.start > 1;
    // The real clock only measures how long a run takes.
    #[allow(clippy::disallowed_methods)]
    let start = Instant::now();
    let cores = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let threads = arguments.threads.unwrap_or(cores).get() as u64;
    let time = arguments.hours.map(|hours| hours * 3600.0);
    let is_late = || time.is_some_and(|time| start.elapsed().as_secs_f64() >= time);
    let simulate = match arguments.turmoil {
        true => simulate_on_turmoil,
        false => simulate,
    };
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
                    SEED.set(seed);
                    if sender.send(simulate(seed, arguments.trace)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let mut early = std::collections::BTreeMap::new();
        let mut expected = seeds.start;
        for verdict in receiver {
            early.insert(verdict.seed, verdict);
            while let Some(verdict) = early.remove(&expected) {
                expected += 1;
                take(arguments, &verdict, many, &mut summary);
                if arguments.canary && !summary.unexplained.is_empty() {
                    *stop.lock().expect("nobody panics with it") = true;
                }
            }
            progress(&summary, seeds.end - seeds.start, many);
        }
    });
    if many {
        let minutes = start.elapsed().as_secs_f64() / 60.0;
        let rate = summary.seeds as f64 / minutes.max(1e-9);
        if arguments.json {
            let mut object = counts_json(&summary.counts);
            object["seeds"] = json!(summary.seeds);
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

fn take(arguments: &Arguments, verdict: &Verdict, many: bool, summary: &mut Summary) {
    summary.seeds += 1;
    summary.counts += verdict.counts;
    summary.met.extend(verdict.met.iter().cloned());
    if !verdict.passed() {
        summary.failed.push(verdict.seed);
    }
    if verdict
        .violations
        .iter()
        .any(|violation| violation.history.is_some())
    {
        summary.unexplained.push(verdict.seed);
    }
    if arguments.json {
        say(&verdict_json(verdict).to_string());
    } else if !many || !verdict.passed() && !arguments.canary {
        print(verdict, !many, arguments.turmoil);
    }
}

fn print(verdict: &Verdict, with_faults: bool, turmoil: bool) {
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
        say(&format!("  repeat: {}", command(*seed, turmoil)));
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
