//! `--latencies`: prints the tables of docs/BENCHMARKS.md, and writes its plots.

use std::panic::resume_unwind;
use std::path::Path;
use std::thread;

use dunlin_sim::trial::latencies::{Latencies, Outage, Pattern, REGIONS, Row};

use crate::{plot, say};

/// Measures, prints the tables as Markdown, and writes the plots into a folder.
pub(crate) fn report(seed: u64, folder: &Path) -> Result<(), String> {
    if !folder.is_dir() {
        return Err(format!("{} is no folder", folder.display()));
    }
    let write = |name: &str, svg: String| {
        let path = folder.join(name);
        dunlin_durable::write(&path, svg, dunlin_durable::Kind::Output)
            .map_err(|error| format!("{}: {error}", path.display()))
    };
    let (latencies, outage) = thread::scope(|scope| {
        let outage = scope.spawn(|| Outage::measure(seed));
        (Latencies::measure(seed), outage.join())
    });
    let latencies = latencies?;
    print_latencies(&latencies);
    write("regions-latencies.svg", plot::latencies(&latencies))?;
    let outage = outage.unwrap_or_else(|panic| resume_unwind(panic))?;
    print_outage(&outage);
    write("regions-outage.svg", plot::outage(&outage))
}

/// Says what a keyspace's setting `serial` means.
pub(crate) fn keyspace(serial: &str) -> String {
    if REGIONS.contains(&serial) {
        format!("home in {serial}")
    } else {
        serial.to_owned()
    }
}

fn print_latencies(latencies: &Latencies) {
    let of_regions = REGIONS.iter().zip(&latencies.round_trips);
    let times: Vec<_> = of_regions
        .map(|(name, it)| format!("{it:.0?} in {name}"))
        .collect();
    say(&format!("R is {}.", times.join(", ")));
    for rows in latencies
        .rows
        .chunk_by(|one, next| one.serial == next.serial)
    {
        let patterns = Pattern::ALL.map(|it| it.to_string()).join(" | ");
        say(&format!("\n| `--serial {}` | {patterns} |", rows[0].serial));
        say("|---|---|---|---|---|");
        for Row { work, cells, .. } in rows {
            let texts = cells.iter().map(|regions| {
                let texts = regions
                    .iter()
                    .map(|it| (it.p50.as_millis(), it.p99.as_millis()));
                let texts: Vec<_> = texts.map(|(p50, p99)| format!("{p50}/{p99}")).collect();
                texts.join(", ")
            });
            say(&format!(
                "| {work} | {} |",
                Vec::from_iter(texts).join(" | ")
            ));
        }
        for Row { work, cells, .. } in rows {
            let hot = cells.last().into_iter().flatten();
            if hot.clone().any(|it| it.outdone > 0) {
                let won =
                    hot.map(|it| format!("{} of {}", it.count - it.failed - it.outdone, it.count));
                let won = Vec::from_iter(won).join(", ");
                say(&format!("\nOn one key, {work} was applied {won} times."));
            }
            match cells.iter().flatten().map(|it| it.failed).sum() {
                0_usize => {}
                failed => say(&format!("\n{failed} operations of `{work}` failed.")),
            }
        }
    }
}

fn print_outage(outage: &Outage) {
    say("\n| Keyspace | Operation | Longest gap | Acknowledged writes lost |");
    say("|---|---|---|---|");
    for lane in &outage.lanes {
        let gap = if lane.can_be_met {
            format!("{} ms", lane.longest_gap().as_millis())
        } else {
            "needs the region".to_owned()
        };
        let lost = match (lane.lost, lane.acknowledged) {
            (_, 0) | (None, _) => String::new(),
            (Some(lost), all) => format!("{lost} of {all}"),
        };
        say(&format!(
            "| {} | {} | {gap} | {lost} |",
            keyspace(&lane.serial),
            lane.work
        ));
    }
    say(&format!(
        "\nA member then handed its partitions over in {:.1?}.",
        outage.leave
    ));
}
