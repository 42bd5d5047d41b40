#!/usr/bin/env python3
"""Measures how cost, memory and the time of a restart grow with the number of keys.

One cluster with the usual settings is loaded up to each size in turn. Each run draws new keys.
Three nodes take about 10 GB of disk for 20 million keys, and one node 17 GB for 100 million.
"""

import argparse
import json
import math
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any
from urllib.request import urlopen

from dunlin_dev import Cluster, Processes, folder_on_disk

COLD_RATE = 3_000
# A Linux guest returns freed memory to its host in 16 passes, 2 s apart (free page reporting).
# After gigabytes were freed, each pass stalls all disk reads for up to a third of a second.
PAGE_REPORTING_SECONDS = 40


@dataclass
class Step:
    """The figures of one size. CPU times are those of all nodes, in microseconds."""

    keys: int
    loaded: dict[str, Any]
    gets: float
    get_cpu: float
    put_cpu: float
    memory_bytes: int
    disk_bytes: int
    sorted_page_seconds: float


def pids(cluster: Cluster) -> list[int]:
    return [int(file.read_text()) for file in sorted(Path(cluster.data).glob("n*/pid"))]


def cpu_seconds(cluster: Cluster) -> float:
    """Returns the CPU time of all nodes."""
    return cpu_seconds_of(pids(cluster))


def cpu_seconds_of(processes: list[int]) -> float:
    stats = (Path(f"/proc/{pid}/stat").read_text() for pid in processes)
    ticks = sum(int(it) for stat in stats for it in stat.rpartition(")")[2].split()[11:13])
    return ticks / os.sysconf("SC_CLK_TCK")


def peak_memory(pid: int) -> int:
    """Returns the most bytes that a process has ever had."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) << 10


def tables(cluster: Cluster) -> list[Path]:
    return sorted(Path(cluster.data).rglob("*.tbl"))


def disk_bytes(folder: Path) -> int:
    counted = subprocess.run(["du", "-sB1", folder], capture_output=True, check=False)
    return int(counted.stdout.split()[0])


def empty_page_cache(cluster: Cluster) -> None:
    """Has the system forget what it has cached of the cluster's files."""
    os.sync()
    for file in [*tables(cluster), *Path(cluster.data).rglob("*.seg")]:
        try:
            with file.open("rb") as opened:
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        except FileNotFoundError:
            continue  # A compaction has removed it.


def url(cluster: Cluster) -> str:
    config = tomllib.loads(Path(f"{cluster.data}/n1/config.toml").read_text())
    return f"http://{config['http']['listen']}"


def bench(cluster: Cluster, *words: object) -> Any:
    """Runs `dunlin bench`. Its latencies are those of successes, so a failure is reported."""
    told = cluster.ask("bench", *words)
    if told["errors"] or told["not_started"]:
        failed = f"{told['errors']}, and {told['not_started']} were not started"
        print(f"warning: requests of {words} have failed: {failed}", file=sys.stderr)
    return told


def sorted_page(cluster: Cluster, keys: int) -> float:
    """Returns the seconds for a first sorted page of 100 keys, over HTTP."""

    def seconds() -> float:
        # A node remembers where a page has found no keys, so each one begins elsewhere.
        query = f"order=asc&limit=100&start=bench:v:{random.randrange(keys):016}"
        began = time.monotonic()
        with urlopen(f"{url(cluster)}/v1/kv/default?{query}") as answer:
            answer.read()
        return time.monotonic() - began

    return median(seconds() for _ in range(9))


def step(cluster: Cluster, stored: int, keys: int, seconds: int, turns: int) -> Step:
    """Loads the keys that are missing, and measures."""
    loaded = cluster.ask("bench", "load", "--keys", keys, "--skip", stored)

    def run(work: str) -> Any:
        known = ["--stored"] if work == "get" else []
        return bench(cluster, work, "--keys", keys, "--seconds", seconds, *known)

    def cpu(runs: tuple[Any, ...]) -> float:
        return float(median(it["cpu"]["nodes_micros_per_operation"] for it in runs))

    gets, puts = zip(*[(run("get"), run("put")) for _ in range(turns)], strict=True)
    return Step(
        keys,
        loaded,
        median(it["per_second"] for it in gets),
        cpu(gets),
        cpu(puts),
        max(map(peak_memory, pids(cluster))),
        disk_bytes(Path(cluster.data) / "n1"),
        sorted_page(cluster, keys),
    )


def bare_reads(cluster: Cluster, rate: int, seconds: int, seed: int) -> float:
    """Returns the p99 in ms of random reads of 4 KiB of the tables.

    Like `dunlin bench --rate`, it counts from when a read was due, so a stall of the disk shows.
    """
    # With few keys, all of them are still in the log.
    paths = tables(cluster) or Path(cluster.data).rglob("*.seg")
    draw, files = random.Random(seed), []
    for path in paths:
        with suppress(FileNotFoundError):  # A compaction has removed it.
            files.append(os.open(path, os.O_RDONLY))
    sizes = [os.fstat(it).st_size for it in files]
    chosen = draw.choices(list(zip(files, sizes, strict=True)), sizes, k=rate * seconds)
    began = time.monotonic()

    def read(file: int, offset: int, due: float) -> float:
        os.pread(file, 4096, offset)
        return time.monotonic() - due

    with ThreadPoolExecutor(32) as threads:
        reads = []
        for number, (file, size) in enumerate(chosen):
            due = began + number / rate
            time.sleep(max(0, due - time.monotonic()))
            reads.append(threads.submit(read, file, draw.randrange(size), due))
    for file in files:
        os.close(file)
    return sorted(it.result() for it in reads)[len(reads) * 99 // 100] * 1e3


def restart(cluster: Cluster, keys: int, seconds: int, is_cold: bool) -> float:
    """Kills all nodes under load. Returns the seconds from their next start until they serve."""
    cluster.start("bench", "put", "--keys", str(keys), "--seconds", "60")
    time.sleep(seconds)
    for pid in pids(cluster):
        os.kill(pid, signal.SIGKILL)
    for process in reversed(cluster.processes.started):
        process.terminate()
        process.wait()
    if is_cold:
        empty_page_cache(cluster)
    began = time.monotonic()
    told = cluster.start("dev", "--json", "--data", cluster.data).stdout.readline()
    if json.loads(told or "{}").get("code") != "OK":
        sys.exit(f"the cluster does not start again: {told}")
    return time.monotonic() - began


def after_kills(cluster: Cluster, keys: int, seconds: int, turns: int) -> str:
    """Measures restarts, and then gets that find no cache. Returns a paragraph."""
    # The time depends on how much of the log is not flushed, so each load lasts longer.
    warm, cold = (
        [restart(cluster, keys, seconds + 2 * turn, is_cold) for turn in range(turns)]
        for is_cold in (False, True)
    )
    empty_page_cache(cluster)
    if disk_bytes(Path(cluster.data)) > 1 << 30:
        time.sleep(PAGE_REPORTING_SECONDS)
    # A quorum read of three replicas asks two.
    asked = COLD_RATE * (len(pids(cluster)) // 2 + 1)

    def gets(seed: int) -> float:
        words = ["--keys", keys, "--stored", "--rate", COLD_RATE, "--seconds", seconds]
        return float(bench(cluster, "get", *words, "--seed", seed)["latency_micros"]["p99"]) / 1e3

    def first_and_third(p99: Callable[[int], float]) -> tuple[float, float]:
        seed = random.getrandbits(30)
        empty_page_cache(cluster)
        first, _, third = (p99(seed) for _ in range(3))
        return first, third

    bare = partial(bare_reads, cluster, asked, seconds)
    tails = [(*first_and_third(gets), *first_and_third(bare)) for _ in range(turns)]
    uncached, cached, bare_uncached, bare_cached = map(median, zip(*tails, strict=True))
    return (
        f"After `kill -9` of all nodes under load, with {keys:,} keys, the cluster accepts writes "
        f"again {median(warm):.1f} s after startup (at most {max(warm):.1f}), or "
        f"{median(cold):.1f} s ({max(cold):.1f}) if the page cache is empty. Then {COLD_RATE:,} "
        f"uncached gets per second take {uncached:.1f} ms at p99, and {cached:.1f} ms when "
        f"they are repeated. {asked:,} raw reads per second from the same files take "
        f"{bare_uncached:.1f} and {bare_cached:.1f} ms."
    )


def table(steps: list[Step]) -> str:
    head = "| Keys | Load, keys/s | Slowest second | Gets/s | CPU per get, µs "
    head += "| CPU per put, µs | Node memory, MB | Node disk, MB | Sorted page, ms |"
    lines = [head, "|---:" * 9 + "|"]
    for it in steps:
        figures = [it.keys, it.loaded["per_second"], it.loaded["slowest_second"], it.gets]
        figures += [it.get_cpu, it.put_cpu, it.memory_bytes / 1e6, it.disk_bytes / 1e6]
        figures += [it.sorted_page_seconds * 1e3]
        cells = ["" if figure is None else f"{figure:,.0f}" for figure in figures]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def plot(steps: list[Step]) -> str:
    """Returns an SVG of the CPU times against the keys. Its colours suit white and black."""
    left, top, width, height, grey = 60, 44, 560, 240, "#7a828e"
    most = 20 * math.ceil(max(max(it.get_cpu, it.put_cpu) for it in steps) * 1.15 / 20)
    span = math.log(steps[-1].keys / steps[0].keys) or 1

    def x(keys: int) -> float:
        return left + 30 + (width - 60) * math.log(keys / steps[0].keys) / span

    def y(micros: float) -> float:
        return top + height * (1 - micros / most)

    def text(at: tuple[float, float], words: str, anchor: str, colour: str = grey) -> str:
        place = f'x="{at[0]:.0f}" y="{at[1]:.0f}" text-anchor="{anchor}"'
        return f'<text {place} fill="{colour}">{words}</text>'

    def line(points: list[tuple[float, float]], colour: str, thickness: float) -> str:
        path = " ".join(f"{px:.1f},{py:.1f}" for px, py in points)
        return (
            f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="{thickness}"/>'
        )

    parts = [text((left, 22), "CPU of all nodes for one operation, in µs", "start")]
    for micros in range(0, most + 1, most // 4):
        parts.append(line([(left, y(micros)), (left + width, y(micros))], grey, 0.4))
        parts.append(text((left - 8, y(micros) + 5), str(micros), "end"))
    parts += [text((x(it.keys), top + height + 20), f"{it.keys:,}", "middle") for it in steps]
    parts.append(text((left + width / 2, top + height + 42), "Keys", "middle"))
    for name, colour, times in [
        ("get", "#2f81f7", [it.get_cpu for it in steps]),
        ("put", "#d9730d", [it.put_cpu for it in steps]),
    ]:
        points = [(x(it.keys), y(micros)) for it, micros in zip(steps, times, strict=True)]
        parts.append(line(points, colour, 2.5))
        parts += [
            f'<circle cx="{px:.1f}" cy="{py:.1f}" r="4" fill="{colour}"/>' for px, py in points
        ]
        parts.append(text((points[-1][0] + 10, points[-1][1] - 6), name, "start", colour))
    box = f'viewBox="0 0 {left + width + 30} {top + height + 52}"'
    font = 'font-family="system-ui, sans-serif" font-size="14"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {box} {font}>', *parts, "</svg>\n"])


def measure(
    program: str, nodes: int, sizes: list[int], seconds: int, turns: int = 3
) -> tuple[list[Step], str]:
    """Returns the figures of each size, and a paragraph on restarts at the last one."""
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
        # A cluster in production has 4,096 partitions, and `dunlin dev` has fewer.
        options = ["--nodes", str(nodes), "--partition-bits", "12"]
        cluster = Cluster(program, folder, processes, options)
        steps: list[Step] = []
        for stored, keys in zip([0, *sizes], sizes, strict=False):
            steps.append(step(cluster, stored, keys, seconds, turns))
            print(*table(steps).splitlines()[-1 if stored else 0 :], sep="\n", flush=True)
        return steps, after_kills(cluster, sizes[-1], seconds, turns)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--keys", type=int, nargs="+", default=[200_000, 2_000_000, 20_000_000])
    parser.add_argument("--seconds", type=int, default=5, help="time of each run")
    parser.add_argument("--plot", type=Path, help="SVG file to write")
    options = parser.parse_args()
    steps, restarted = measure(options.program, options.nodes, options.keys, options.seconds)
    print(restarted)
    if options.plot:
        options.plot.write_text(plot(steps))


if __name__ == "__main__":
    main()
