"""The parts of `compare.py` that measure Dunlin in turns with Redis and S3 servers, and RocksDB."""

import os
import random
import re
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import harmonic_mean, median

import beside_redis
from dunlin_dev import folder_on_disk
from peers import Garage, Valkey, installed, output, version
from plan import KEYS, Figures, Plan, cells, ratio, row
from s3_load import OBJECTS, Bucket

# The keys of the engine bench's row `get-10x`, rounded.
BEYOND_CACHE_KEYS = 8_000_000
# Lets the engine bench's row `large` write 4 GiB, which takes about ten seconds.
LARGE_SCALE = 8


def valkey(plan: Plan) -> Figures:
    with plan.cluster() as (cluster, folder):
        peer, rows = Valkey(folder, cluster.processes), []
        for work, level in [("put", "quorum"), ("get", "one"), ("get", "quorum")]:
            ours = partial(plan.rate, cluster, work, "--level", level)
            theirs = partial(peer.rate, work, 64, KEYS, 40_000 * plan.sizes.seconds)
            rows.append(plan.in_turns(f"{work} at `{level}`", ours, theirs))
        return {"rows": rows}


def redis(plan: Plan) -> Figures:
    keys, seconds = min(KEYS, plan.sizes.bulk_keys), plan.sizes.peer_seconds
    with plan.cluster(keys=0) as (cluster, folder):
        return {
            "rows": beside_redis.rows(cluster, folder, keys, seconds, plan.sizes.runs),
            "keys": keys,
            "run_seconds": seconds,
            "valkey": version(installed("valkey-server")),
            "kvrocks": version(installed("kvrocks")),
        }


def garage(plan: Plan) -> Figures:
    mib, count = plan.sizes.object_mib, plan.sizes.bulk_keys
    with plan.cluster(keys=0) as (cluster, folder):
        peer, file = Garage(folder, cluster.processes), folder / "large"

        def write() -> None:
            """Makes a new value, because Garage recognizes chunks that it has."""
            with file.open("wb") as value:
                value.writelines(random.randbytes(1 << 20) for _ in range(mib))
                os.fsync(value.fileno())

        def move(is_put: bool, words: list[str]) -> float:
            if is_put:
                write()
            began = time.monotonic()
            output("curl", "-fsS", "-o", "/dev/null", *(["-T", file] if is_put else []), *words)
            return (mib << 20) / 1e6 / (time.monotonic() - began)

        def sustained(transfer: Callable[[], float]) -> float:
            """Repeats a transfer for a whole run, and returns the MB/s of all."""
            rates = [transfer()]
            while sum((mib << 20) / 1e6 / it for it in rates) < plan.sizes.peer_seconds:
                rates.append(transfer())
            return float(harmonic_mean(rates))

        config = tomllib.loads(Path(f"{cluster.data}/n1/config.toml").read_text())
        token = cluster.ask("token", "create", "bench", "--write", "default", "--s3")
        keys = token["access_key"], token["secret_key"]
        s3 = Bucket(f"http://{config['s3']['listen']}/default", keys, folder)
        both = [s3, Bucket(peer.url, peer.key, folder)]
        rows = []
        for bucket in both:
            bucket.fill()
        # Reads come first: after wrk's PUTs, some of which it cuts off, Garage fails some GETs.
        small_gets = (partial(it.small, "GET", 64, plan.sizes.peer_seconds) for it in both)
        gets = plan.in_turns("4 KiB GETs/s", *small_gets)
        for method in ["PUT", "GET"]:
            moves = (partial(move, method == "PUT", [it.signed(method, "large")]) for it in both)
            runs_of = (partial(sustained, it) for it in moves)
            rows.append(plan.in_turns(f"Large {method}, MB/s", *runs_of))
        uploads = (partial(sustained, partial(it.multipart, mib)) for it in both)
        rows.append(plan.in_turns("Multipart upload, MB/s", *uploads))
        # With 64 clients, one of Garage's PUTs can outlast a run.
        small_puts = (partial(it.small, "PUT", 8, plan.sizes.peer_seconds) for it in both)
        rows += [gets, plan.in_turns("4 KiB PUTs/s, 8 clients", *small_puts)]
        figures: Figures = {"rows": rows, "objects": OBJECTS}

        # Garage's background work would disturb the rest.
        for server in peer.servers:
            server.kill()
        cluster.ask("bench", "load", "--keys", count, "--auto-batch")
        starts = (f"bench:v:{random.randrange(count - 1_000):016}" for _ in range(15))
        figures["list_millis"] = median(map(s3.list_millis, starts))
        for name, words in [("PUT", ["-T", str(file)]), ("GET", [])]:
            again = ["sh", "-c", 'while curl -fsS -o /dev/null "$@"; do :; done', "sh"]
            stream = cluster.processes.start([*again, *words, s3.signed(name, "large")])
            small = ["--keys", min(KEYS, count), "--rate", 1000]
            runs = [plan.report(cluster, "get", *small) for _ in range(plan.sizes.runs)]
            if stream.poll() is not None:
                sys.exit(f"a large {name} has failed")
            os.killpg(stream.pid, 15)
            figures[f"during_{name}"] = median(it["latency_micros"]["p99"] for it in runs) / 1e3
        return figures | {"version": version(installed("garage"))}


def engine_value(cell: str) -> float:
    number, _, unit = cell.partition(" ")
    return float(number) * {"k/s": 1e3, "M/s": 1e6}.get(unit, 1)


def engine(plan: Plan) -> Figures:
    keys, runs = plan.sizes.engine_keys, plan.sizes.runs
    few = min(keys, 1_000_000)
    # The bench's own descriptions ignore `--scale`, so its rows get new names.
    load = {
        "load-100m": "Load",
        "load-100m-p99.9": "Load, p99.9 of 1,000 puts",
        "load-100m-written": "Load, write amplification",
    }
    short = {
        "durable-64": "Synced puts, 64 threads",
        "get": "Random gets",
        "scan": "Scan",
    }
    is_long = keys >= BEYOND_CACHE_KEYS
    load_runs = 1 if is_long else runs
    groups = [
        (load, keys / 100e6, load_runs),
        ({"large": "16 KiB puts"}, LARGE_SCALE * few / 1e6, runs),
        (short, few / 1e6, runs),
        *([({"get-10x": "Gets, ten times the cache"}, 1, runs)] if is_long else []),
        ({"space": "Space amplification, five overwrites"}, few / 1e6, 1),
        ({"reopen": "Reopening after a crash", "memory": "Memory after reopening"}, few / 5e6, 1),
    ]
    rows = []
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder:
        for names, scale, count in groups:
            words = ["--rows", ",".join(names), "--scale", scale, "--runs", count, "--dir", folder]
            for line in output(plan.helper, "--stores", "ours,rocksdb", *words).splitlines()[2:]:
                name, _, *both = (it.partition(" (")[0] for it in cells(line))
                ours, theirs = map(engine_value, both)
                lead = ratio(ours, theirs) if both[0].endswith("/s") else ratio(theirs, ours)
                rows.append(row(names[name.strip("`")], *both, lead))
    return {
        "rows": rows,
        "version": re.findall(r"librocksdb\.so\.([\d.]+)", output("ldd", plan.helper))[0],
        "few_keys": few,
        "large_mib": max(LARGE_SCALE * 32_768 * few // 1_000_000, 1_000) / 64,
        "single": "The load and the" if load_runs < runs else "The",
    }
