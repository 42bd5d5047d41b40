"""The parts of `compare.py` that measure only Dunlin."""

import json
import os
import random
import re
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

import backup
import batches
import far_links
import growth
import join
import serial_puts
import tail
from dunlin_dev import Cluster
from peers import output
from plan import KEYS, Figures, Plan, cells, ratio, row

# The words of `dunlin bench`, and the number of clients.
WORKLOADS = [
    ("put", 256),
    ("get", 256),
    ("get --level one", 256),
    ("cas", 256),
    ("incr --hot", 256),
    ("put --batch 100", 8),
    ("get --batch 100", 8),
]
# The same for `cost_per_key`, with the clients per node.
COST_WORKLOADS = {"put": 64, "get": 64, "get --no-auto-batch": 64, "cas": 64}
COST_WORKLOADS |= {"put --batch 100": 2, "get --batch 100": 2}
COST_KEYS = 20_000
# wrk asks for the keys of `dunlin bench`. Its arguments are the method and a seed.
WRK_SCRIPT = f"""
function init(words) method = words[1]; math.randomseed(tonumber(words[2])) end
function request()
  local path = string.format("/v1/kv/default/bench:v:%016d", math.random({KEYS}))
  return wrk.format(method, path, nil, method == "PUT" and string.rep("v", 100) or nil)
end
"""
EVENT_NAMES = {
    "burn": "Control: two lowest-priority busy loops",
    "backup": "Backup",
    "export": "Export",
    "upload": "Upload of {mib} MiB",
    "delete": "Prefix delete of {deleted:,} keys",
    "kill": "A node is killed",
    "catch_up": "It catches up",
    "join": "A fourth node joins",
}
# The rows of `dunlin-hunt --latencies` that the page shows, by the keyspace's `serial` setting.
REGION_ROWS = [
    ("global", "get local-quorum"),
    ("global", "get quorum"),
    ("global", "put quorum"),
    ("global", "compare-and-set"),
    ("eu-west-1", "compare-and-set"),
    ("off", "put local-quorum"),
]

# Keys per second, p50 and p99 in ms, and the nodes' CPU time per key in microseconds.
Run = tuple[float, float, float, float]


def wrk(plan: Plan, cluster: Cluster, method: str, path: str = "") -> Run:
    (script := Path(cluster.data).with_name("keys.lua")).write_text(WRK_SCRIPT)
    target = [growth.url(cluster) + path] if path else ["-s", str(script), growth.url(cluster)]
    load = ["-t1", "-c64", f"-d{plan.sizes.seconds}s", "--latency", *target]
    before = growth.cpu_seconds(cluster)
    told = output("wrk", *load, "--", method, random.getrandbits(30))
    cpu = (growth.cpu_seconds(cluster) - before) / int(re.findall(r"(\d+) requests in", told)[0])
    if "Non-2xx" in told:
        sys.exit(f"requests have failed:\n{told}")
    percentiles = re.findall(r"(?m)^ +(?:50|99)% +([\d.]+)(\w+)", told)
    p50, p99 = (float(it) * {"us": 1e-3, "ms": 1, "s": 1e3}[unit] for it, unit in percentiles)
    return float(re.findall(r"Requests/sec:\s+(\S+)", told)[0]), p50, p99, cpu * 1e6


def throughput(plan: Plan) -> Figures:
    with plan.cluster() as (cluster, _):

        def native(work: str, clients: int) -> Run:
            told = plan.report(cluster, *work.split(), "--clients", clients)
            p50, p99 = (told["latency_micros"][it] / 1e3 for it in ["p50", "p99"])
            return told["per_second"], p50, p99, told["cpu"]["nodes_micros_per_operation"]

        loads = [(f"`{work}`", count, partial(native, work, count)) for work, count in WORKLOADS]
        loads += [(f"HTTP {it}", 64, partial(wrk, plan, cluster, it)) for it in ["PUT", "GET"]]
        rows = []
        for name, clients, load in loads:
            runs = [load() for _ in range(plan.sizes.runs)]
            rate, p50, p99, cpu = map(median, zip(*runs, strict=True))
            rows.append(row(name, clients, f"{rate:,.0f}", f"{p50:.1f}/{p99:.1f}", f"{cpu:.0f}"))
        return {"rows": rows}


def own(plan: Plan) -> Figures:
    with plan.cluster() as (cluster, _):

        def http(method: str, path: str = "") -> float:
            return wrk(plan, cluster, method, path)[0]

        rows = []
        for work in ["put", "get"]:
            native = partial(plan.rate, cluster, work)
            name = f"{work}: HTTP to one node, and the native protocol"
            rows.append(plan.in_turns(name, partial(http, work.upper()), native))
            name = f"native {work}: with `--auto-batch`, and with `--no-auto-batch`"
            singly = partial(native, "--no-auto-batch")
            rows.append(plan.in_turns(name, partial(native, "--auto-batch"), singly))
        name = "HTTP: get, and `/healthz`, which does nothing"
        rows.append(plan.in_turns(name, partial(http, "GET"), partial(http, "GET", "/healthz")))
        cluster.ask("put", "bench:v:0000000000000000", "v" * 100)
        distinct = partial(plan.rate, cluster, "get", "--clients", 256)
        name = "get by 256 clients: of one hot key, and of distinct keys"
        rows.append(plan.in_turns(name, partial(distinct, "--hot"), distinct))
        # The part `cluster` has the page's figure for each of these workloads.
        return {"rows": [row(it[0], it[-1]) for it in map(cells, rows)], "throughputs": rows}


def cost_per_key(plan: Plan) -> Figures:
    """Compares the nodes' CPU time per key in two sizes of cluster, less their idle CPU time."""
    keys = min(COST_KEYS, plan.sizes.bulk_keys)

    def micros(nodes: int) -> list[float]:
        with plan.cluster(keys, "--nodes", str(nodes), "--partition-bits", "12") as (cluster, _):
            time.sleep(plan.sizes.seconds)
            before = growth.cpu_seconds(cluster)
            time.sleep(plan.sizes.seconds)
            idle = (growth.cpu_seconds(cluster) - before) / plan.sizes.seconds * 1e6
            reports = (
                plan.report(cluster, *work.split(), "--keys", keys, "--clients", clients * nodes)
                for work, clients in COST_WORKLOADS.items()
            )
            return [
                it["cpu"]["nodes_micros_per_operation"] - idle / it["per_second"] for it in reports
            ]

    runs = [(micros(3), micros(12)) for _ in range(plan.sizes.runs)]
    rows = []
    for number, work in enumerate(COST_WORKLOADS):
        small, large = (median(it[size][number] for it in runs) for size in (0, 1))
        rows.append(row(f"`{work}`", f"{small:.1f}", f"{large:.1f}", ratio(large, small)))
    return {"rows": rows, "keys": keys}


def serial(plan: Plan) -> Figures:
    return {"rows": serial_puts.measure(plan.program, plan.sizes.seconds, plan.sizes.runs)}


def batched(plan: Plan) -> Figures:
    rows = list(batches.table(plan.program, plan.sizes.seconds, plan.sizes.runs))
    return {"rows": rows, "keys": batches.BULK_KEYS_PER_SECOND * plan.sizes.seconds}


def grow(plan: Plan, nodes: int, factor: int) -> Figures:
    sizes = [plan.sizes.growth_keys * factor // it for it in (100, 10, 1)]
    steps, restart = growth.measure(plan.program, nodes, sizes, plan.sizes.seconds, plan.sizes.runs)
    return {"rows": growth.table(steps).splitlines(), "restart": restart}


def failure(plan: Plan) -> Figures:
    """Kills a node halfway through each workload."""
    figures: Figures = {"errors": 0}
    for work in ["put", "get", "cas"]:
        with plan.cluster(keys=0) as (cluster, _):
            words = ["--clients", "16", "--keys", "1000", "--seconds", "4", "--json"]
            load = cluster.start("bench", work, *words)
            time.sleep(2)
            os.kill(growth.pids(cluster)[-1], signal.SIGKILL)
            told = json.load(load.stdout)
            figures[work] = told["longest_without_success_micros"] / 1e3
            figures["errors"] += sum(told["errors"].values())
    return figures


def background(plan: Plan) -> Figures:
    keys, mib = plan.sizes.background_keys, plan.sizes.object_mib // 4
    rest, events = tail.measure(plan.program, keys, mib, tail.RATE, tail.EVENTS)
    rows = []
    for event, it in events.items():
        name = EVENT_NAMES[event].format(mib=mib, deleted=keys // 5)
        rows.append(row(name, len(it.tails), f"{median(it.tails):.1f}/{max(it.tails):.1f}"))
    baseline = row("None", len(rest.tails), f"{median(rest.tails):.1f}/{max(rest.tails):.1f}")
    errors = sum(it.errors for it in [rest, *events.values()])
    return {"rows": [baseline, *rows], "rate": tail.RATE, "errors": errors}


def rebalance(plan: Plan) -> Figures:
    with plan.cluster(plan.sizes.bulk_keys) as (cluster, _):
        return {"rate": join.join(cluster, rest=5) / (join.KEY_BYTES + 100)}


def back_up(plan: Plan) -> Figures:
    keys = plan.sizes.bulk_keys
    large = max(keys // 40_000, 1)
    with plan.cluster(keys=0) as (cluster, folder):
        rows, memory = [], 0
        for name, ran, _, size in backup.tasks(cluster, folder, keys, large, 8, percent=1):
            written = "" if size is None else f"{size / 1e6:,.1f}"
            memory = max(memory, ran.memory_bytes)
            rows.append(row(name.capitalize(), f"{ran.seconds:.1f}", written))
        return {"rows": rows, "large": large, "memory": memory / 1e6}


def regions(plan: Plan) -> Figures:
    with tempfile.TemporaryDirectory() as folder:
        told = output(plan.helper, "--latencies", folder)
        plots = {it.name: it.read_text() for it in Path(folder).glob("*.svg")}
    rows = []
    for setting, work in REGION_ROWS:
        table = told.split(f"| `--serial {setting}` |")[1].split("\n\n")[0]
        line = next(it for it in table.splitlines() if it.startswith(row(work)))
        _, cold, repeated, _, contended = cells(line)
        rows.append(row(f"`{setting}`: {work}", cold, repeated, contended))
    writes = re.findall(r"\| (\d+) of (\d+) \|", told)
    return plots | {
        "rows": rows,
        "gap": max(map(int, re.findall(r"\| (\d+) ms \|", told))) / 1e3,
        "lost": sum(int(lost) for lost, _ in writes),
        "acknowledged": sum(int(count) for _, count in writes),
        "output": told,
    }


def wan(plan: Plan) -> Figures:
    mib = plan.sizes.object_mib // 2
    with ExitStack() as stack:
        line = far_links.measure(plan.program, "200ms/0.1%", mib << 20, stack)
    _, _, put, copies, catch_up = cells(line)
    return {"mib": mib, "put": put, "copies": copies, "catch_up": catch_up}
