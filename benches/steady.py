#!/usr/bin/env python3
"""Runs three nodes under load for an hour, and fails if throughput, latency or resources drift.

Closed-loop gets and overwrites run on far more data than the cache holds, beside a fixed rate of
puts with a TTL and of deletes. The last sixth of the run is compared with the second sixth.
After each window, a small second cluster gets one second of load. This control shows whether the
machine's own speed has changed.

Tombstones are kept for three hours, and collected once an hour. So the cluster first gets as many
as the run will write, and restarts with its clock four hours ahead, which needs a C compiler. The
run begins with their collection, 140 s later. The defaults need about 10 GB below target/.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean, median

from dunlin_dev import Cluster, Processes, folder_on_disk
from growth import disk_bytes, pids
from overload import panel
from plan import QUICK, Figures, Plan, is_dynamic, row
from reclaiming import Node, wait

KEYS, VALUE_BYTES, CACHE_BYTES_PER_KEY = 1_000_000, 1_000, 16
# New keys per second that expire, and as many that are deleted.
CHURN = 100
# A node collects tombstones only once its clock has been confirmed for this long.
COLLECTION_DELAY_SECONDS = 140
CONTROL_KEYS = 10_000
CONTROL_LOAD = f"bench mixed --stored --keys {CONTROL_KEYS} --seconds 1"
# Each series' title, and the range allowed for its last sixth over its second sixth. Resources are
# taken from the node that uses the most.
SERIES = {
    "throughput": ("Throughput, 1,000 requests/s", 0.9, float("inf")),
    "p99": ("p99, ms", 0, 1.5),
    "memory": ("RSS, MB", 0, 1.2),
    "descriptors": ("Descriptors", 0, 1.2),
    "disk": ("Disk use, MB", 0, 1.2),
    "control": ("Control, 1,000 requests/s", 0, float("inf")),
}

Sample = dict[str, float]


def metric(cluster: Cluster, name: str) -> float:
    """Returns the sum over all nodes."""
    pages = "".join(Node(cluster, it).call("GET", "/metrics")[1].decode() for it in (1, 2, 3))
    return sum(map(float, re.findall(rf"(?m)^dunlin_{name}{{.*}} (\S+)$", pages)))


def churn(cluster: Cluster, numbers: range) -> int:
    """Puts keys with a TTL, and puts and deletes others. Returns how many batches fail."""
    puts = [{"op": "put", "key": f"deleted:{it}", "value": "v" * 100} for it in numbers]
    puts += [{"op": "put", "key": f"ttl:{it}", "value": "v" * 100, "ttl": "30s"} for it in numbers]
    failures = 0
    for items in (puts, [{"op": "delete", "key": f"deleted:{it}"} for it in numbers]):
        batch = cluster.start("batch")
        batch.communicate("\n".join(map(json.dumps, items)).encode())
        failures += batch.returncode != 0
    return failures


def prepare(stack: ExitStack, program: str, keys: int, churned: int) -> Cluster:
    """Returns a loaded cluster that has just begun to collect tombstones."""
    if not is_dynamic(program):
        sys.exit("a static binary ignores the shifted clock: use `cargo build --release`")
    folder = stack.enter_context(tempfile.TemporaryDirectory(dir=folder_on_disk()))
    source, library = Path(__file__).with_name("later_clock.c"), f"{folder}/later_clock.so"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", source, "-o", library], check=True)
    processes = stack.enter_context(Processes())
    cluster = Cluster(program, folder, processes, ["--partition-bits", "12"])
    cluster.ask("bench", "load", "--keys", keys, "--value-size", VALUE_BYTES, "--auto-batch")
    if churn(cluster, range(-churned, 0)):
        sys.exit("writes have failed before the run")
    # `dunlin dev` would overwrite the cache size, so the nodes restart without it.
    processes.started[0].terminate()
    processes.started[0].wait()
    cluster.environment |= {"LD_PRELOAD": library, "DUNLIN_CONTEXT": f"{cluster.data}/context.toml"}
    cache = f"[storage]\ncache_bytes = {max(keys * CACHE_BYTES_PER_KEY, 1 << 20)}"
    for config in Path(cluster.data).glob("n*/config.toml"):
        config.write_text(config.read_text().replace("[storage]", cache))
        pid = config.with_name("pid")
        cluster.start("serve", "--stop-with-stdin", "--config", config, "--pid-file", pid)
    wait(lambda: cluster.start("status").wait() == 0)
    time.sleep(COLLECTION_DELAY_SECONDS)
    wait(lambda: metric(cluster, "collected_keys_total") > 0)
    return cluster


def sampled(program: str, minutes: int, keys: int) -> Iterator[Sample]:
    """Runs the load, and yields a sample for each window of at most 10 s."""
    seconds = min(10, 5 * minutes)
    windows, step = 60 * minutes // seconds, CHURN * seconds
    load = f"bench mixed --stored --keys {keys} --value-size {VALUE_BYTES} --seconds {seconds}"
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        cluster = prepare(stack, program, keys, windows * step)
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=folder_on_disk()))
        control = Cluster(program, folder, stack.enter_context(Processes()))
        control.ask("bench", "load", "--keys", CONTROL_KEYS)
        nodes, began = [Path(f"/proc/{it}") for it in pids(cluster)], time.monotonic()
        for window in range(windows):
            failures = pool.submit(churn, cluster, range(window * step, (window + 1) * step))
            told = cluster.ask(*load.split())
            beside = control.ask(*CONTROL_LOAD.split())
            pages = max(int((it / "statm").read_text().split()[1]) for it in nodes)
            yield {
                "minute": (time.monotonic() - began) / 60,
                "throughput": told["per_second"] / 1e3,
                "control": beside["per_second"] / 1e3,
                "p99": told["latency_micros"]["p99"] / 1e3,
                "errors": sum(told["errors"].values()) + failures.result(),
                "memory": pages * os.sysconf("SC_PAGE_SIZE") / 1e6,
                "descriptors": max(len(os.listdir(it / "fd")) for it in nodes),
                "disk": max(disk_bytes(Path(cluster.data, f"n{it}")) for it in (1, 2, 3)) / 1e6,
                "tombstones": metric(cluster, "tombstones") / len(nodes),
                "collected_keys": metric(cluster, "collected_keys_total"),
                "collected_segments": metric(cluster, "storage_collected_segments_total"),
            }


def report(samples: list[Sample]) -> Figures:
    """Compares the last sixth with the second one. `problems` is empty if nothing drifts."""
    sixth, last = len(samples) // 6, samples[-1]
    places = tuple(it["minute"] for it in samples)
    rows, problems, charts = [], [], []
    for name, (title, least, most) in SERIES.items():
        values = [it[name] for it in samples]
        # A stall must lower the throughput, but one outlier must not decide the p99.
        average = median if name == "p99" else fmean
        early, late = average(values[sixth : 2 * sixth]), average(values[-sixth:])
        rows.append(row(title, f"{early:,.1f}", f"{late:,.1f}", f"{late / early:.2f}"))
        if not least <= late / early <= most:
            problems.append(f"{name} drifts by a factor of {late / early:.2f}")
        charts.append((title, values, float(f"{early:.3g}")))
    if errors := sum(it["errors"] for it in samples):
        problems.append(f"{errors} requests or batches have failed")
    if last["collected_segments"] == samples[sixth]["collected_segments"]:
        problems.append("no segment was collected after the first sixth")
    verdict = "; ".join(problems) or "nothing drifts"
    tombstones = [it["tombstones"] / 1e3 for it in samples]
    charts.append(("Tombstones, thousands", tombstones, round(max(tombstones))))
    style = 'font-family="system-ui, sans-serif" font-size="13" fill="#7a828e"'
    svg = [f'<svg xmlns="http://www.w3.org/2000/svg" width="680" viewBox="0 0 680 960" {style}>']
    for number, chart in enumerate(charts):
        svg.append(f'<g transform="translate(0 {number // 2 * 240})">')
        svg += [*panel(number % 2 * 340, *chart, places, "Minutes"), "</g>"]
    return {
        "rows": rows,
        "problems": problems,
        "verdict": verdict if errors else f"{verdict}, and no request fails",
        "collected_keys": last["collected_keys"],
        "collected_segments": last["collected_segments"],
        "steady.svg": "\n".join([*svg, "</svg>\n"]),
    }


def measure(plan: Plan) -> Figures:
    """The part `steady` of `compare.py`."""
    minutes, keys = (1, 20_000) if plan.sizes == QUICK else (60, KEYS)
    samples = []
    for sample in sampled(str(plan.helper), minutes, keys):
        samples.append(sample)
        print(*(f"{name} {it:.1f}" for name, it in sample.items()), sep=", ", flush=True)
    return report(samples) | {"minutes": minutes, "keys": keys}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the binary dunlin, built with --release")
    parser.add_argument("--out", type=Path, required=True, help="folder for steady.json and .svg")
    parser.add_argument("--minutes", type=int, default=60, help="duration of the load")
    parser.add_argument("--keys", type=int, default=KEYS, help="number of keys, with 1 KB each")
    options = parser.parse_args()
    if min(options.minutes, options.keys) < 1:
        parser.error("--minutes and --keys must be at least 1")
    options.out.mkdir(parents=True, exist_ok=True)
    samples = []
    for sample in sampled(options.program, options.minutes, options.keys):
        samples.append(sample)
        (draft := options.out / "steady.tmp").write_text(json.dumps(samples, indent=2))
        draft.replace(options.out / "steady.json")
    figures = report(samples)
    (options.out / "steady.svg").write_text(figures["steady.svg"])
    print(row("", "Second sixth", "Last sixth", "Ratio"), "|---|---:|---:|---:|", sep="\n")
    print(*figures["rows"], sep="\n")
    collected = "Collected {collected_keys:,.0f} tombstones and {collected_segments:,.0f} segments"
    print(f"\n{collected.format_map(figures)}. Result: {figures['verdict']}.")
    sys.exit(1 if figures["problems"] else 0)


if __name__ == "__main__":
    main()
