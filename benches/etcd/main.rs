//! The load of `dunlin bench`, sent to an etcd cluster. `benches/beside_etcd.py` runs it.
//!
//! Usage: `etcd-load WORKLOAD CLIENTS SECONDS HOT_SHARE ADDRESS=PID..`, with the process id of each
//! node. Prints the figures that the script needs as `dunlin bench --json` does.

mod connection;
mod message;
mod store;

use std::error::Error;
use std::fs;
use std::time::Duration;

use dunlin_client::load::{Load, Plan};
use serde_json::{Map, Value, json};

use crate::store::Etcd;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// As the script tells `dunlin bench`.
const KEYS: u64 = 10_000;

// One thread is enough, as for `dunlin bench`: it could send several times what etcd serves.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [workload, clients, seconds, hot_share, nodes @ ..] = &words[..] else {
        return Err("usage: etcd-load WORKLOAD CLIENTS SECONDS HOT_SHARE ADDRESS=PID..".into());
    };
    let nodes: Vec<_> = nodes
        .iter()
        .filter_map(|node| node.split_once('='))
        .collect();
    let plan = Plan {
        clients: clients.parse()?,
        duration: Duration::from_secs(seconds.parse()?),
        keys: KEYS,
        hot_share: hot_share.parse()?,
        ..Plan::new(workload.parse()?)
    };
    let etcd = Etcd::connect(nodes.iter().map(|(address, _)| *address)).await?;
    let mut load = Load::new(etcd, plan)?;
    load.prepare(|_, _| ()).await?;

    let cpu = || -> Result<_> {
        let nodes: Result<Vec<u64>> = nodes.iter().map(|(_, pid)| ticks(pid)).collect();
        Ok((nodes?.iter().sum::<u64>(), ticks("self")?))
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
    let object = json!({
        "per_second": report.per_second,
        "latency_micros": {
            "p50": report.latency.p50.as_micros() as u64,
            "p99": report.latency.p99.as_micros() as u64,
        },
        "errors": errors,
        "cpu": {
            "nodes_micros_per_operation": micros(after.0 - before.0),
            "client_micros_per_operation": micros(after.1 - before.1),
        },
    });
    println!("{object}");
    Ok(())
}

/// Returns the CPU time that a process has used, in clock ticks.
fn ticks(process: &str) -> Result<u64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The name of the binary stands in brackets, and may contain spaces.
    let (_, fields) = stat.rsplit_once(") ").ok_or("a stat file without a name")?;
    let used = fields.split(' ').skip(11).take(2).map(str::parse::<u64>);
    Ok(used.sum::<std::result::Result<_, _>>()?)
}
