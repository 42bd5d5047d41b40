//! The load of `dunlin bench`, sent to etcd or Cassandra. It takes the same options, and prints the
//! figures that the scripts need as `dunlin bench --json` does. It also has transfers and maps,
//! which it sends to Dunlin too.

#[cfg(feature = "cassandra")]
mod cassandra;
mod dunlin;
mod etcd;
mod transfers;

use std::error::Error;
use std::fs;
use std::num::NonZeroU32;
use std::sync::Once;
use std::time::Duration;

use clap::Parser;
use dunlin_client::load::{Failed, Load, Pattern, Plan, Store, Workload, YCSB};
use dunlin_client::{Client, Stamp, Status};
use serde_json::{Map, Value, json};

use transfers::{Bank, Transfers};

// The allocator of `dunlin bench`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

pub(crate) type Result<T, E = Box<dyn Error + Send + Sync>> = std::result::Result<T, E>;

/// The version that was read or written, or else the current version of a key whose condition does
/// not hold. An absent key has version 0.
type Outcome = std::result::Result<i64, i64>;

/// Send a workload of `dunlin bench` to a peer. `dunlin bench --help` explains the shared options
#[derive(Parser, Debug)]
struct Options {
    /// A workload of `dunlin bench`, or `transfer`
    workload: String,
    #[arg(long)]
    peer: Peer,
    /// A node's client address and process id. Repeat it for each node. For Dunlin, the address is
    /// the context file
    #[arg(long = "node", value_name = "ADDRESS=PID", required = true, value_parser = node)]
    nodes: Vec<(String, String)>,
    #[arg(long, default_value_t = 64)]
    clients: usize,
    #[arg(long)]
    rate: Option<NonZeroU32>,
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    #[arg(long)]
    keys: Option<u64>,
    #[arg(long)]
    stored: bool,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[arg(long, default_value_t = 100)]
    value_size: usize,
    #[arg(long)]
    hot: bool,
    #[arg(long)]
    no_auto_batch: bool,
    /// With Dunlin: put a field of a map, or get all ten. --keys must be a multiple of ten
    #[arg(long)]
    maps: bool,
    #[arg(long, default_value = "5s", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Let Cassandra's driver also send a plain request to the next replica after this time
    #[cfg(feature = "cassandra")]
    #[arg(long, value_parser = humantime::parse_duration)]
    speculate_after: Option<Duration>,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Peer {
    Dunlin,
    Etcd,
    #[cfg(feature = "cassandra")]
    Cassandra,
}

impl Options {
    fn addresses(&self) -> impl Iterator<Item = &str> + Clone {
        self.nodes.iter().map(|(address, _)| address.as_str())
    }

    fn transfers(&self) -> bool {
        self.workload == "transfer"
    }

    fn only_loads(&self) -> bool {
        self.workload == "load"
    }
}

fn node(text: &str) -> Result<(String, String)> {
    let (address, pid) = text.split_once('=').ok_or("expected ADDRESS=PID")?;
    Ok((address.to_owned(), pid.to_owned()))
}

// One thread is enough, as for `dunlin bench`: it could send several times what a peer serves.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> Result<()> {
    let options = Options::parse();
    let object = match options.peer {
        Peer::Dunlin => {
            let client = Client::from_context(&options.nodes[0].0).await?;
            if options.no_auto_batch {
                client.disable_auto_batching();
            }
            if options.maps {
                measure(dunlin::Maps::open(&client).await?, &options).await?
            } else {
                measure_bank(client, &options).await?
            }
        }
        Peer::Etcd => measure_bank(etcd::Etcd::connect(&options).await?, &options).await?,
        #[cfg(feature = "cassandra")]
        Peer::Cassandra if options.transfers() => {
            return Err("transfer needs dunlin or etcd".into());
        }
        #[cfg(feature = "cassandra")]
        Peer::Cassandra => {
            let store = Box::pin(cassandra::Cassandra::connect(&options)).await?;
            measure(store, &options).await?
        }
    };
    println!("{object}");
    Ok(())
}

async fn measure_bank(bank: impl Bank, options: &Options) -> Result<Value> {
    if !options.transfers() {
        return measure(bank, options).await;
    }
    let accounts = options
        .keys
        .filter(|it| *it > 1)
        .ok_or("transfer needs --keys of at least 2")?;
    let transfers = Transfers { bank, accounts };
    let report = measure(transfers.clone(), options).await?;
    transfers.audit().await?;
    Ok(report)
}

async fn measure(store: impl Store, options: &Options) -> Result<Value> {
    let (workload, pattern) = match YCSB.iter().find(|it| it.0 == options.workload) {
        Some(&(_, workload, pattern)) => (workload, pattern),
        None if options.only_loads() || options.transfers() => (Workload::Get, Pattern::default()),
        None => (options.workload.parse()?, Pattern::default()),
    };
    let defaults = Plan::new(workload);
    let plan = Plan {
        clients: options.clients,
        rate: options.rate,
        duration: Duration::from_secs(options.seconds),
        keys: options.keys.unwrap_or(defaults.keys),
        value_bytes: options.value_size,
        hot_share: options.hot.into(),
        seed: options.seed,
        ..defaults
    };
    let mut load = Load::new(store, plan)?.with_pattern(pattern);
    if !options.stored {
        load.prepare(|_, _| ()).await?;
    }
    if options.only_loads() {
        return Ok(json!({"errors": {}}));
    }

    let cpu = || -> Result<_> {
        let nodes: Result<u64> = options.nodes.iter().map(|(_, pid)| ticks(pid)).sum();
        Ok((nodes?, ticks("self")?))
    };
    let before = cpu()?;
    let report = load.run(std::future::pending(), |_| ()).await;
    let after = cpu()?;

    let micros = |ticks: u64| {
        let seconds = ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
        seconds * 1e6 / report.operations.max(1) as f64
    };
    let errors = report.errors.iter();
    let errors: Map<String, Value> = errors
        .map(|(status, count)| (status.code().to_owned(), Value::from(*count)))
        .collect();
    Ok(json!({
        "operations": report.operations,
        "per_second": report.per_second,
        "latency_micros": {
            "p50": report.latency.p50.as_micros() as u64,
            "p90": report.latency.p90.as_micros() as u64,
            "p99": report.latency.p99.as_micros() as u64,
        },
        "errors": errors,
        "cpu": {
            "nodes_micros_per_operation": micros(after.0 - before.0),
            "client_micros_per_operation": micros(after.1 - before.1),
        },
    }))
}

/// Awaits a peer's answer, and translates it for the load generator.
async fn answer(
    timeout: Duration,
    request: impl Future<Output = Result<Outcome>>,
) -> std::result::Result<Stamp, Failed> {
    let stamp = |version: i64| Stamp::from_bits(version.unsigned_abs().into());
    let (status, current) = match tokio::time::timeout(timeout, request).await {
        Ok(Ok(Ok(version))) => return Ok(stamp(version)),
        Ok(Ok(Err(current))) => (Status::PreconditionFailed, Some(stamp(current))),
        Ok(Err(error)) => {
            static FIRST: Once = Once::new();
            FIRST.call_once(|| eprintln!("the peer's first error: {error}"));
            (Status::Unavailable, None)
        }
        Err(_) => (Status::Timeout, None),
    };
    Err(Failed { status, current })
}

/// Returns the CPU time that a process has used, in clock ticks.
fn ticks(process: &str) -> Result<u64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The name of the binary stands in brackets, and may contain spaces.
    let (_, fields) = stat.rsplit_once(") ").ok_or("a stat file without a name")?;
    let used = fields.split(' ').skip(11).take(2).map(str::parse::<u64>);
    Ok(used.sum::<std::result::Result<_, _>>()?)
}
