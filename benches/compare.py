#!/usr/bin/env python3
"""Measures Dunlin in turns with etcd, Valkey, Kvrocks, Garage and RocksDB, and as its data grows.

Each part replaces its figures in docs/BENCHMARKS.md, which says what the peers promise. All parts
take about two hours and 25 GB below target/. They need curl, wrk, and Debian's librocksdb-dev. etcd
comes from Debian, and the other servers from conda-forge through micromamba, unless they are there.
"""

import argparse
import os
import random
import re
import subprocess
import sys
import tempfile
import textwrap
import time
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from pathlib import Path
from statistics import median

import batches
import beside_redis
import growth
import serial_puts
from dunlin_dev import Cluster, Processes, folder_on_disk
from growth import bench, url
from peers import Garage, Valkey, output
from s3_load import Bucket

ROOT = Path(__file__).resolve().parent.parent
PAGE = ROOT / "docs/BENCHMARKS.md"
KEYS = 100_000
# The words of `dunlin bench`, and the number of clients.
WORKLOADS = [
    ("put", 1),
    ("put", 64),
    ("put", 256),
    ("put --auto-batch", 64),
    ("get", 64),
    ("get --auto-batch", 64),
    ("get --level one", 64),
    ("serial", 64),
    ("serial", 256),
    ("cas", 64),
    ("cas", 256),
    ("incr --hot", 256),
]
# wrk asks for the keys of `dunlin bench`. Its arguments are the method and a seed.
WRK_SCRIPT = f"""
function init(words) method = words[1]; math.randomseed(tonumber(words[2])) end
function request()
  local path = string.format("/v1/kv/default/bench:v:%016d", math.random({KEYS}))
  return wrk.format(method, path, nil, method == "PUT" and string.rep("v", 100) or nil)
end
"""


@dataclass
class Plan:
    program: str
    is_quick: bool

    @property
    def seconds(self) -> int:
        return 1 if self.is_quick else 5

    def row(self, name: str, ours: Callable[[], float], theirs: Callable[[], float]) -> str:
        """Measures both in turns. Returns a row with their medians, and that of the ratios."""
        turns = [(ours(), theirs()) for _ in range(1 if self.is_quick else 3)]
        first, second = (median(figures) for figures in zip(*turns, strict=True))
        ratio = median(a / b for a, b in turns)
        return f"| {name} | {first:,.0f} | {second:,.0f} | {ratio:.2f} |"

    @contextmanager
    def cluster(self) -> Iterator[tuple[Cluster, Path]]:
        """Starts three nodes that hold the usual keys, and yields a folder beside them."""
        with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
            cluster = Cluster(self.program, folder, processes)
            cluster.ask("bench", "load", "--keys", KEYS)
            yield cluster, Path(folder)

    def rate(self, cluster: Cluster, work: str, *words: object) -> float:
        stored = ["--stored"] if work == "get" else []
        told = bench(cluster, work, "--seconds", self.seconds, *stored, *words)
        return float(told["per_second"])


def head(work: str, first: str, second: str) -> list[str]:
    return [f"| {work} | {first} | {second} | Ratio |", "|---|---:|---:|---:|"]


def alone(plan: Plan) -> list[str]:
    lines = [
        "| `WORKLOAD` | Clients | Per second | p50 / p99 in ms | Cluster CPU per request in µs |"
    ]
    lines.append("|---|---:|---:|---:|---:|")
    with plan.cluster() as (cluster, _):
        for work, clients in WORKLOADS:
            words = [*work.split(), "--clients", clients, "--seconds", min(plan.seconds, 3)]
            runs = sorted((bench(cluster, *words) for _ in range(3)), key=itemgetter("per_second"))
            rate, cpu = runs[1]["per_second"], runs[1]["cpu"]["nodes_micros_per_operation"]
            p50, p99 = (runs[1]["latency_micros"][it] / 1e3 for it in ["p50", "p99"])
            lines.append(
                f"| `{work}` | {clients} | {rate:,.0f} | {p50:.1f} / {p99:.1f} | {cpu:.0f} |"
            )
    return lines


def serial(plan: Plan) -> list[str]:
    return serial_puts.measure(plan.program, plan.seconds, turns=1 if plan.is_quick else 3)


def etcd(plan: Plan) -> list[str]:
    quick = ["--quick"] if plan.is_quick else []
    table = output(ROOT / "benches/beside_etcd.py", *quick, plan.program)
    return re.sub(r"[\d.]+e\+\d+", lambda number: f"{float(number[0]):,.0f}", table).splitlines()


def valkey(plan: Plan) -> list[str]:
    with plan.cluster() as (cluster, folder):
        peer = Valkey(folder, cluster.processes)
        lines = head("Requests per second, 64 clients", "Dunlin", "Valkey")
        for work, level in [("put", "quorum"), ("get", "one"), ("get", "quorum")]:
            ours = partial(plan.rate, cluster, work, "--level", level)
            theirs = partial(peer.rate, work, 64, KEYS, 40_000 * plan.seconds)
            lines.append(plan.row(f"{work} at `{level}`", ours, theirs))
        return lines


def redis(plan: Plan) -> list[str]:
    keys, seconds, turns = (5_000, 0.2, 1) if plan.is_quick else (KEYS, 1.5, 3)
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
        cluster = Cluster(plan.program, folder, processes)
        return beside_redis.table(cluster, Path(folder), keys, seconds, turns)


def garage(plan: Plan) -> list[str]:
    mib = 32 if plan.is_quick else 512
    with plan.cluster() as (cluster, folder):
        peer, file = Garage(folder, cluster.processes), folder / "large"

        def write() -> None:
            """Makes a new value, because both stores recognize chunks that they have."""
            with file.open("wb") as value:
                value.writelines(random.randbytes(1 << 20) for _ in range(mib))
                os.fsync(value.fileno())

        def move(is_put: bool, words: list[str]) -> float:
            if is_put:
                write()
            began = time.monotonic()
            output("curl", "-fsS", "-o", "/dev/null", *(["-T", file] if is_put else []), *words)
            return (mib << 20) / 1e6 / (time.monotonic() - began)

        config = tomllib.loads(Path(f"{cluster.data}/n1/config.toml").read_text())
        token = cluster.ask("token", "create", "bench", "--write", "default", "--s3")
        keys = token["access_key"], token["secret_key"]
        s3 = Bucket(f"http://{config['s3']['listen']}/default", keys, folder)
        both = [s3, Bucket(peer.url, peer.key, folder)]
        lines = head("S3 requests to one node", "Dunlin", "Garage")
        for bucket in both:
            bucket.fill()
        # Reads come first: after wrk's PUTs, some of which it cuts off, Garage fails some GETs.
        for method in ["GET", "PUT"]:
            small_loads = (partial(it.small, method, plan.seconds) for it in both)
            lines.append(plan.row(f"{method} of 4 KiB by 64 clients, per second", *small_loads))
        for method in ["PUT", "GET"]:
            moves = (partial(move, method == "PUT", [it.signed(method, "large")]) for it in both)
            lines.append(plan.row(f"{method} of {mib} MiB, MB/s", *moves))
        uploads = (partial(it.multipart, mib) for it in both)
        lines.append(plan.row(f"Upload of {mib} MiB in parts of 8 MiB, MB/s", *uploads))
        count = KEYS if plan.is_quick else 1_000_000
        cluster.ask("bench", "load", "--keys", count)
        starts = (f"bench:v:{random.randrange(count - 1_000):016}" for _ in range(15))
        millis = median(map(s3.list_millis, starts))
        lines.append(f"| List of 1,000 keys among {count:,}, ms | {millis:.0f} | | |")
        for name, words in [("PUT", ["-T", str(file)]), ("GET", [])]:
            again = ["sh", "-c", 'while curl -fsS -o /dev/null "$@"; do :; done', "sh"]
            stream = cluster.processes.start([*again, *words, s3.signed(name, "large")])
            small = ["get", "--stored", "--rate", 1000, "--seconds", plan.seconds]
            p99 = median(bench(cluster, *small)["latency_micros"]["p99"] for _ in range(3)) / 1e3
            if stream.poll() is not None:
                sys.exit(f"a large {name} has failed")
            os.killpg(stream.pid, 15)
            lines.append(
                f"| p99 in ms of 1,000 small gets/s during a large {name} | {p99:.1f} | | |"
            )
        return lines


def own(plan: Plan) -> list[str]:
    with plan.cluster() as (cluster, folder):
        (script := folder / "keys.lua").write_text(WRK_SCRIPT)

        def wrk(method: str, path: str = "") -> float:
            target = [url(cluster) + path] if path else ["-s", str(script), url(cluster)]
            load = ["-t1", "-c64", f"-d{plan.seconds}s", *target]
            told = output("wrk", *load, "--", method, random.getrandbits(30))
            if "Non-2xx" in told:
                sys.exit(f"requests have failed:\n{told}")
            return float(re.findall(r"Requests/sec:\s+(\S+)", told)[0])

        lines = head("Requests per second", "First", "Second")
        for work in ["put", "get"]:
            name = f"{work} by 64 clients: HTTP to one node, and the native protocol"
            lines.append(
                plan.row(name, partial(wrk, work.upper()), partial(plan.rate, cluster, work))
            )
        nothing = partial(wrk, "GET", "/healthz")
        name = "HTTP by 64 clients: get, and `/healthz`, which does nothing"
        lines.append(plan.row(name, partial(wrk, "GET"), nothing))
        cluster.ask("put", "bench:v:0000000000000000", "v" * 100)
        distinct = partial(plan.rate, cluster, "get", "--clients", 256)
        name = "quorum get by 256 clients: of one hot key, and of distinct keys"
        return [*lines, plan.row(name, partial(distinct, "--hot"), distinct)]


def batched(plan: Plan) -> list[str]:
    return list(batches.table(plan.program, plan.seconds, 1 if plan.is_quick else 3))


def engine(plan: Plan) -> list[str]:
    cargo = ["cargo", "bench", "-q", "--manifest-path", ROOT / "benches/Cargo.toml"]
    cargo += ["--bench", "engine", "--features", "rocksdb", "--"]
    cargo += ["--scale", 0.01 if plan.is_quick else 1, "--rows"]
    gets = output(*cargo, "get-10x").splitlines()
    # One load takes RocksDB half an hour.
    rows = "load-100m,load-100m-slowest,load-100m-p99.9,load-100m-written"
    load = output(*cargo, rows, "--runs", 1)
    return gets + [line for line in load.splitlines() if line.startswith("| `load")]


def grow(plan: Plan, nodes: int, sizes: list[int]) -> list[str]:
    sizes = [keys // 100 for keys in sizes] if plan.is_quick else sizes
    steps, restarted = growth.measure(plan.program, nodes, sizes, plan.seconds)
    if nodes > 1 and not plan.is_quick:
        PAGE.with_name("growth.svg").write_text(growth.plot(steps))
    return [growth.table(steps), "", textwrap.fill(restarted, 100)]


PARTS: dict[str, Callable[[Plan], list[str]]] = {
    "cluster": alone,
    "serial": serial,
    "etcd": etcd,
    "valkey": valkey,
    "redis": redis,
    "garage": garage,
    "own": own,
    "batches": batched,
    "engine": engine,
    "growth": partial(grow, nodes=3, sizes=[200_000, 2_000_000, 20_000_000]),
    "one-node": partial(grow, nodes=1, sizes=[1_000_000, 10_000_000, 100_000_000]),
}


def write_part(name: str, text: str) -> None:
    """Replaces what stands between the two comments of a part."""
    begin, end = f"<!-- {name}: written by benches/compare.py -->", f"<!-- end of {name} -->"
    before, _, rest = PAGE.read_text().partition(begin)
    if end not in rest:
        sys.exit(f"{PAGE} lacks the lines {begin} and {end}")
    PAGE.write_text(f"{before}{begin}\n{text}\n{rest[rest.index(end) :]}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="parts to measure")
    parser.add_argument(
        "--quick", action="store_true", help="only try the parts, and write no page"
    )
    options = parser.parse_args()
    plan = Plan(os.path.realpath(options.program), options.quick)
    for name in options.only:
        print(f"\n{name}:", flush=True)
        try:
            text = "\n".join(PARTS[name](plan)).strip()
        except subprocess.CalledProcessError as error:
            sys.exit(f"{error}\n{error.stderr or ''}")
        except FileNotFoundError as error:
            sys.exit(f"{error.filename} is missing: see --help")
        print(text, flush=True)
        if not plan.is_quick:
            write_part(name, text)


if __name__ == "__main__":
    main()
