//! `dunlin bench`: measures a cluster under load.

mod cpu;
mod kind;
mod loading;
mod print;
mod target;
#[cfg(test)]
mod tests;

use std::io::IsTerminal;
use std::num::NonZeroU32;
use std::time::Duration;

use dunlin_client::load::{
    Distribution, InvalidPlan, Load, Mix, Pattern, Plan, PrepareError, Progress, Workload,
};
use dunlin_client::{Client, Consistency};
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::signal::unix::{SignalKind, signal};

use super::context::{find, with_client};
use super::failure::Failure;
use crate::cli::syntax::command::{Common, level};
use crate::cli::syntax::forms::{self, Seconds};
use crate::cli::terminal::output::{Output, say};
use cpu::CpuMeter;
use kind::Kind;
use print::{count, human, object, span};
use target::Target;

/// Measure the cluster under load
///
/// Reports throughput, latency, errors and CPU time.
///
/// By default the load is closed-loop: each client waits for a response before it sends the next
/// request. With --rate it is open-loop: requests are scheduled at even intervals, and latency is
/// measured from the scheduled time to avoid coordinated omission. Above 4,000 per second, requests
/// are sent every 0.25 ms.
///
/// Each run generates different keys, so it does not benefit from caches warmed by the previous
/// run. Use --seed to repeat a run. For a large data set, store it once with `load`, then use
/// --stored.
///
/// The YCSB workloads use Zipfian keys. `ycsb-a` is 50% reads and 50% writes, `ycsb-b` is 95%
/// reads, `ycsb-c` is read-only, and `ycsb-f` is 50% read-modify-write.
///
/// `ycsb-d` reads the latest keys, and `ycsb-e` runs sorted scans of 1 to 100 keys. In both, 5% of
/// the operations insert a new key.
///
/// With `cas`, each client updates its own keys, conditional on their versions. With --hot, all
/// clients contend for one key: losing attempts count as PRECONDITION_FAILED and are retried.
/// Latency is measured from the first attempt.
///
/// CPU time is reported per successful operation, for the client and for the nodes of a `dunlin
/// dev` cluster.
///
/// The keys begin with `bench:` and are not deleted afterwards. Ctrl-C stops the run and prints the
/// results so far.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin bench put
  dunlin bench get --level one --clients 256
  dunlin bench get --batch 100 --clients 8
  dunlin bench serial --rate 20000 --seconds 30
  dunlin bench cas --hot --clients 16
  dunlin bench load --keys 20000000
  dunlin bench ycsb-b --keys 20000000 --stored
  dunlin bench put --hot-share 0.5 --json")]
pub(crate) struct RawBench {
    /// put, get, serial (get at level serial), cas, incr, mixed (half get, half put), ycsb-a,
    /// ycsb-b, ycsb-c, ycsb-d, ycsb-e, ycsb-f, or load (store each key once)
    #[arg(default_value = "put")]
    workload: String,
    /// Number of clients, each with one request in flight [default: 64, or 1024 with --rate and for
    /// load]
    #[arg(long, value_name = "N")]
    clients: Option<usize>,
    /// With put, get or serial: send this many keys together, and count each as an operation
    #[arg(long, value_name = "N", conflicts_with = "rate")]
    batch: Option<usize>,
    /// Batch concurrent writes as well as gets, as the HTTP server does
    #[arg(long, conflicts_with = "batch")]
    auto_batch: bool,
    /// Send every request singly, even concurrent gets
    #[arg(long, conflicts_with_all = ["batch", "auto_batch"])]
    no_auto_batch: bool,
    /// With ycsb-e: scan in partition order, like a token-range scan in Cassandra
    #[arg(long)]
    unsorted: bool,
    /// Target throughput of all clients together, in requests per second
    #[arg(long, value_name = "N")]
    rate: Option<u32>,
    /// Duration of the measurement, such as 30 or 2m
    #[arg(long, value_name = "N", default_value = "10", value_parser = forms::seconds)]
    seconds: Seconds,
    /// Number of keys [default: 100000, or 10000 for cas and incr]
    #[arg(long, value_name = "N")]
    keys: Option<u64>,
    /// Reuse the keys of an earlier run, and skip the load phase
    #[arg(long)]
    stored: bool,
    /// With `load`: skip this many keys, which an earlier run has stored
    #[arg(long, value_name = "N")]
    skip: Option<u64>,
    /// Key distribution: uniform, zipfian (a few keys get most requests), or latest (the newest
    /// keys do) [default: uniform; latest for ycsb-d, and zipfian for the other YCSB workloads]
    #[arg(long, value_name = "NAME")]
    distribution: Option<String>,
    /// Seed for generating keys and values [default: random, and shown in the report]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Size of a value, such as 100 or 4KiB [default: 100]
    #[arg(long, value_name = "BYTES")]
    value_size: Option<usize>,
    /// Consistency level: one, two, three, a number, quorum, all, serial, local-one, local-quorum,
    /// each-quorum, session or bounded=TIME [default: the keyspace's]
    #[arg(long, value_name = "LEVEL")]
    level: Option<String>,
    /// Send all requests to one key
    #[arg(long)]
    hot: bool,
    /// Send this fraction of the requests to one key, from 0 to 1
    #[arg(long, value_name = "PART", conflicts_with = "hot", value_parser = forms::share)]
    hot_share: Option<f64>,
}

/// A load whose arguments have been checked.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Bench {
    kind: Kind,
    plan: Plan,
    pattern: Pattern,
    /// Whether the seed of the plan is to be replaced by a new one.
    picks_seed: bool,
    /// The level, also if it is one that the plan cannot name.
    level: Option<Consistency>,
    is_stored: bool,
    /// Number of keys that a client sends together.
    batch: usize,
    is_auto_batched: bool,
    is_unbatched: bool,
    is_unsorted: bool,
}

/// Default number of clients with `--rate`. There must be enough to send requests that are due
/// while the cluster is slow.
const OPEN_CLIENTS: usize = 1_024;

/// Maximum of `--batch`.
const MAX_BATCH: usize = 10_000;

impl TryFrom<RawBench> for Bench {
    type Error = Failure;

    fn try_from(raw: RawBench) -> Result<Self, Failure> {
        let wrong = |e: InvalidPlan| Failure::usage(e.to_string());
        let kind = Kind::named(&raw.workload)?;
        let workload = kind.workload;
        let mut pattern = kind.pattern(raw.distribution.as_deref())?;
        pattern.stored = raw.skip.unwrap_or(0);
        let measures = raw.rate.is_some() || raw.stored || raw.hot || raw.hot_share.is_some();
        if kind.only_loads && (measures || raw.level.is_some() || raw.distribution.is_some()) {
            return Err(Failure::usage(
                "load stores each key once, at a quorum and as fast as it can: give it only \
                 --keys, --skip, --clients, --value-size and --seed",
            ));
        }
        if raw.skip.is_some() && !kind.only_loads {
            return Err(Failure::usage("--skip is for load. Use --stored instead"));
        }
        if workload == Workload::Cas && pattern.distribution != Distribution::Uniform {
            return Err(Failure::usage(
                "with cas, each client takes its keys in turn: leave out --distribution",
            ));
        }
        let rate = match raw.rate.map(NonZeroU32::new) {
            None => None,
            Some(Some(rate)) => Some(rate),
            Some(None) => return Err(Failure::usage("--rate must be at least 1")),
        };
        let level = level(raw.level)?;
        let is_plain = matches!(workload, Workload::Put | Workload::Get | Workload::Mixed);
        if !is_plain && level.is_some_and(|it| it.level().is_none()) {
            return Err(wrong(InvalidPlan::Level(workload)));
        }
        let batch = raw.batch.unwrap_or(1);
        if !(1..=MAX_BATCH).contains(&batch) {
            return Err(Failure::usage(format!(
                "--batch must be between 1 and {MAX_BATCH}"
            )));
        }
        let is_uniform = matches!(workload, Workload::Put | Workload::Get | Workload::Serial);
        if raw.batch.is_some() && (kind.only_loads || !is_uniform) {
            return Err(Failure::usage("--batch is for put, get and serial"));
        }
        if raw.unsorted && pattern.mix != Mix::E {
            return Err(Failure::usage("--unsorted is for ycsb-e"));
        }
        let defaults = Plan::new(workload);
        let plan = Plan {
            clients: raw.clients.unwrap_or(if rate.is_some() || kind.only_loads {
                OPEN_CLIENTS
            } else {
                defaults.clients
            }),
            rate,
            duration: Duration::from_secs(raw.seconds.0.into()),
            keys: raw.keys.unwrap_or(defaults.keys),
            value_bytes: raw.value_size.unwrap_or(defaults.value_bytes),
            level: level.and_then(Consistency::level),
            hot_share: if raw.hot {
                1.0
            } else {
                raw.hot_share.unwrap_or(0.0)
            },
            seed: raw.seed.unwrap_or(defaults.seed),
            ..defaults
        };
        plan.check().map_err(wrong)?;
        if pattern.stored >= plan.keys {
            return Err(Failure::usage(
                "--skip leaves no key to store: --keys is the number of all keys",
            ));
        }
        if raw.stored && workload == Workload::Cas {
            return Err(Failure::usage(
                "cas has to store its keys to know their versions: leave out --stored",
            ));
        }
        if raw.stored && matches!(workload, Workload::Put | Workload::Increment) {
            say(&format!(
                "note: --stored has no effect: {workload} stores no keys beforehand"
            ));
        }
        if raw.value_size.is_some() && workload == Workload::Increment {
            say("note: --value-size has no effect: incr stores numbers");
        }
        let only_reads = raw.stored && matches!(workload, Workload::Get | Workload::Serial);
        if raw.value_size.is_some() && only_reads {
            say("note: --value-size has no effect: --stored reads the values of an earlier run");
        }
        if raw.keys.is_some() && plan.hot_share == 1.0 {
            say("note: --keys has no effect: all requests go to one key");
        }
        Ok(Self {
            kind,
            plan,
            pattern,
            picks_seed: raw.seed.is_none(),
            level,
            is_stored: raw.stored,
            batch,
            is_auto_batched: raw.auto_batch,
            is_unbatched: raw.no_auto_batch,
            is_unsorted: raw.unsorted,
        })
    }
}

pub(crate) async fn run(common: &Common, bench: Bench, output: &mut Output) -> Result<(), Failure> {
    with_client(common, async |client| {
        if crate::cli::context::is_merging(client).await? {
            let why = "`bench` uses plain keys, which a merging keyspace refuses: choose another keyspace";
            return Err(Failure::usage(why));
        }
        measure(common, client, bench, output).await
    })
    .await
}

async fn measure(
    common: &Common,
    client: &Client,
    mut bench: Bench,
    output: &mut Output,
) -> Result<(), Failure> {
    if bench.is_auto_batched {
        client.enable_auto_batching();
    } else if bench.is_unbatched {
        client.disable_auto_batching();
    }
    if bench.picks_seed {
        // It is short enough to type, and every reader of JSON keeps its digits.
        bench.plan.seed = SysRng
            .try_next_u32()
            .map_err(|e| Failure::local(format!("cannot generate a seed: {e}")))?
            .into();
    }
    let mut interrupted = signal(SignalKind::interrupt())
        .map_err(|e| Failure::local(format!("cannot handle Ctrl-C: {e}")))?;
    let shows_progress = shows_progress(output);
    let target = Target::new(client, bench.level, bench.is_unsorted);
    let mut load = Load::new(target, bench.plan.clone())
        .map_err(|e| Failure::usage(e.to_string()))?
        .with_pattern(bench.pattern)
        .with_batch(bench.batch);
    // The pid files of the nodes are below the folder of the context file.
    let folder = find(common.context.as_deref())?
        .parent()
        .map(ToOwned::to_owned)
        .unwrap_or_default();
    if bench.kind.only_loads {
        let stop = async {
            interrupted.recv().await;
        };
        return loading::run(load, &bench, CpuMeter::start(folder), stop, output).await;
    }

    let stored = |done, total| {
        if shows_progress {
            say(&format!(
                "storing keys: {} of {}",
                count(done),
                count(total)
            ));
        }
    };
    let prepare = async {
        if bench.is_stored {
            Ok(())
        } else {
            load.prepare(stored).await
        }
    };
    tokio::select! {
        prepared = prepare => prepared?,
        _ = interrupted.recv() => return Err(Failure::local("interrupted while the keys were being stored: nothing was measured")),
    }

    let mut cpu = CpuMeter::start(folder);
    let ended = load.run(
        async {
            interrupted.recv().await;
        },
        |progress| {
            cpu.sample();
            if shows_progress {
                say(&line(progress));
            }
        },
    );
    let report = ended.await;
    cpu.sample();

    let used = cpu.used();
    if output.is_json() {
        output.object(object(&bench, &report, &used))?;
    } else {
        for line in human(&bench, &report, &used) {
            output.line(line)?;
        }
    }
    match report.errors.iter().max_by_key(|(_, count)| **count) {
        Some((status, _)) if report.operations == 0 => {
            let failure = Failure::new(
                *status,
                format!("no request succeeded. {}", status.sentence()),
            );
            Err(if output.is_json() {
                failure.reported()
            } else {
                failure
            })
        }
        _ => Ok(()),
    }
}

impl From<PrepareError> for Failure {
    fn from(error: PrepareError) -> Self {
        Self::new(error.status, error.to_string())
    }
}

/// Returns the line that is printed each second.
fn line(progress: &Progress) -> String {
    let Progress {
        elapsed,
        per_second,
        latency,
        errors,
        ..
    } = progress;
    let (p50, p99, max) = (span(latency.p50), span(latency.p99), span(latency.max));
    let rate = count(per_second.round() as u64);
    let line = format!(
        "{:3.0} s  {rate:>9}/s  p50 {p50:>8}  p99 {p99:>8}  max {max:>8}",
        elapsed.as_secs_f64()
    );
    if *errors == 0 {
        line
    } else {
        format!("{line}  errors {}", count(*errors))
    }
}

fn shows_progress(output: &Output) -> bool {
    !output.is_json() || std::io::stderr().is_terminal()
}
