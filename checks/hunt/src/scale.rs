//! `--scale`: measures a large cluster, and writes the tables of docs/scale.md. `--traffic`
//! counts messages and packets per key.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::value_parser;
use dunlin_sim::trial::scale::{Cost, KeyCosts, Measured, Scale};
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use crate::say;

const BEGIN: &str = "<!-- scale: written by dunlin-hunt -->";
const END: &str = "<!-- end of scale -->";
/// Keeps `--traffic 100` to a minute or two of CPU time.
const KEYS_PER_NODE: usize = 400;

#[derive(clap::Args)]
#[command(next_help_heading = "A large cluster")]
pub(crate) struct Options {
    /// Measure a cluster in three regions instead: idle, without a zone, and during a join. Fail if
    /// a replica lacks an acknowledged write
    #[arg(long, conflicts_with_all = ["seeds", "hours", "trace", "turmoil", "threads", "goal", "with", "without", "days", "regions", "latencies", "canary"])]
    pub(crate) scale: bool,
    /// Number of nodes before the join
    #[arg(long, value_name = "N", requires = "scale", default_value_t = Scale::default().nodes as u8, value_parser = value_parser!(u8).range(9..=100))]
    nodes: u8,
    /// Use 2^N partitions
    #[arg(long, value_name = "N", requires = "scale", default_value_t = Scale::default().partition_bits, value_parser = value_parser!(u8).range(6..=14))]
    partition_bits: u8,
    /// Number of keys to load. Each has nine replicas in memory
    #[arg(long, value_name = "N", requires = "scale", default_value_t = Scale::default().keys as u32, value_parser = value_parser!(u32).range(1..=10_000_000))]
    keys: u32,
    /// Simulated length of the idle phase, and of the outage
    #[arg(long, value_name = "N", requires = "scale", default_value_t = Scale::default().length.as_secs(), value_parser = value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Also replace the tables between the markers in this file, such as docs/scale.md
    #[arg(long, value_name = "FILE", requires = "scale")]
    write: Option<PathBuf>,
    /// Count messages and packets per key instead, in a cluster of N nodes in one region
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(3..=100), conflicts_with_all = ["scale", "json", "seeds", "hours", "trace", "turmoil", "threads", "goal", "with", "without", "days", "regions", "latencies", "canary"])]
    pub(crate) traffic: Option<u8>,
    /// With --traffic: number of nodes that share a host label. The last machine has the rest
    #[arg(long, value_name = "N", requires = "traffic", default_value_t = 1, value_parser = value_parser!(u8).range(1..=100))]
    per_machine: u8,
}

/// Measures, and prints the result as Markdown or JSON.
pub(crate) fn report(options: &Options, seed: u64, is_json: bool) -> Result<(), String> {
    if let Some(nodes) = options.traffic.map(usize::from) {
        let (per_machine, keys) = (usize::from(options.per_machine), nodes * KEYS_PER_NODE);
        say(&KeyCosts::measure(nodes, per_machine, keys, seed)?.to_string());
        return Ok(());
    }
    // A wrong file should not cost a whole run.
    options.write.as_deref().map(read_page).transpose()?;
    let mut scale = Scale::default();
    scale.nodes = options.nodes.into();
    scale.partition_bits = options.partition_bits;
    scale.keys = options.keys as usize;
    scale.length = Duration::from_secs(options.seconds);
    let measured = scale.measure(seed, cpu_time, |at, phase| {
        let (at, cpu) = (at.as_secs_f64(), cpu_time().as_secs());
        eprintln!("{at:5.1} s simulated, {cpu:3} s of CPU: {phase}");
    })?;
    let tables = tables(&scale, &measured);
    if is_json {
        say(&to_json(&scale, &measured).to_string());
    } else {
        say(&tables);
    }
    let Some(path) = &options.write else {
        return Ok(());
    };
    let (mut page, old) = read_page(path)?;
    page.replace_range(old, &format!("\n{tables}\n"));
    dunlin_durable::write(path, page, dunlin_durable::Kind::Output)
        .map_err(|error| format!("{}: {error}", path.display()))
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .unwrap_or_default()
}

/// Returns the text of a file, and the range between its markers.
fn read_page(path: &Path) -> Result<(String, Range<usize>), String> {
    let name = path.display();
    let page = std::fs::read_to_string(path).map_err(|error| format!("{name}: {error}"))?;
    match (page.find(BEGIN), page.find(END)) {
        (Some(begin), Some(end)) if begin < end => Ok((page, begin + BEGIN.len()..end)),
        _ => Err(format!("{name} needs the lines `{BEGIN}` and `{END}`")),
    }
}

fn tables(scale: &Scale, measured: &Measured) -> String {
    let Measured {
        idle, zone, join, ..
    } = measured;
    let row = |name: &str, digits: usize, of: fn(&Cost) -> f64| {
        let cells = [idle, &zone.outage, &zone.catch_up, &join.cost];
        format!(
            "| {name} | {} |",
            cells.map(|it| format!("{:.digits$}", of(it))).join(" | ")
        )
    };
    let copied = |cost: &Cost, ideal: u64| {
        let ratio = cost.copied_bytes as f64 / ideal as f64;
        format!(
            "{:.1?}; copies {} kB, {ratio:.2} times",
            cost.length,
            cost.copied_bytes / 1000
        )
    };
    let mut lines = vec![
        format!(
            "{} nodes, {} partitions, {} keys:\n",
            scale.nodes,
            1 << scale.partition_bits,
            scale.keys
        ),
        "| Per node | Idle | Zone down | Catch-up | Join |\n|---|---:|---:|---:|---:|".to_owned(),
        row("Messages/s", 0, |it| it.messages),
        row("Packets/s", 0, |it| it.packets),
        row("kB/s", 1, |it| it.bytes / 1e3),
        row("kB/s to other regions", 1, |it| it.cross_region_bytes / 1e3),
        row("CPU, % of a core", 2, |it| it.cpu * 100.0),
        row("CPU of the busiest node", 2, |it| it.busiest_cpu * 100.0),
        row("Steps over 1 ms, per minute", 1, |it| it.slow_steps * 60.0),
        row("Longest step on any node, ms", 1, |it| {
            it.longest_step.as_secs_f64() * 1e3
        }),
        "\n| Event | Result |\n|---|---|".to_owned(),
        format!(
            "| A zone of {} nodes crashes | Known to all after {:.1?} |",
            zone.nodes, zone.detection
        ),
    ];
    lines.extend(zone.lanes.iter().map(|it| {
        let times = format!(
            "Median {} ms, longest {} ms",
            it.median.as_millis(),
            it.longest.as_millis()
        );
        format!(
            "| Meanwhile, {} | {times}; {} of {} fail |",
            it.work, it.failed, it.count
        )
    }));
    lines.extend([
        format!("| Acknowledged writes lost | 0 of {} |", zone.acknowledged),
        format!(
            "| The zone catches up | {} those writes |",
            copied(&zone.catch_up, zone.ideal_bytes)
        ),
        format!(
            "| A node joins | {} its share |",
            copied(&join.cost, join.ideal_bytes)
        ),
        format!(
            "| Replicas moved | {}, for a share of {:.1} |",
            join.moved_replicas, join.ideal_replicas
        ),
    ]);
    lines.join("\n")
}

fn to_json(scale: &Scale, measured: &Measured) -> Value {
    let Measured {
        idle, zone, join, ..
    } = measured;
    let lanes = zone.lanes.iter().map(|it| {
        json!({
            "operation": it.work,
            "count": it.count,
            "failed": it.failed,
            "median_seconds": it.median.as_secs_f64(),
            "longest_seconds": it.longest.as_secs_f64(),
        })
    });
    json!({
        "nodes": scale.nodes,
        "partition_bits": scale.partition_bits,
        "keys": scale.keys,
        "idle": cost_json(idle),
        "zone": {
            "nodes": zone.nodes,
            "detection_seconds": zone.detection.as_secs_f64(),
            "clients": Vec::from_iter(lanes),
            "acknowledged": zone.acknowledged,
            "outage": cost_json(&zone.outage),
            "catch_up": cost_json(&zone.catch_up),
            "ideal_bytes": zone.ideal_bytes,
        },
        "join": {
            "cost": cost_json(&join.cost),
            "epochs": join.epochs,
            "moved_replicas": join.moved_replicas,
            "ideal_replicas": join.ideal_replicas,
            "ideal_bytes": join.ideal_bytes,
        },
    })
}

fn cost_json(cost: &Cost) -> Value {
    json!({
        "seconds": cost.length.as_secs_f64(),
        "per_node_and_second": {
            "messages": cost.messages,
            "packets": cost.packets,
            "bytes": cost.bytes,
            "cross_region_bytes": cost.cross_region_bytes,
            "cpu_seconds": cost.cpu,
            "busiest_cpu_seconds": cost.busiest_cpu,
            "slow_steps": cost.slow_steps,
        },
        "longest_step_seconds": cost.longest_step.as_secs_f64(),
        "copied_bytes": cost.copied_bytes,
    })
}
