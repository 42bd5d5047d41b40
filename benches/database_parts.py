"""The parts of `compare.py` that send one generator's load to Dunlin and to Cassandra or etcd."""

import json
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import cycle
from pathlib import Path
from statistics import median
from threading import Timer
from typing import Any

import growth
from cassandra import VERSION, Cassandra
from dunlin_dev import Cluster
from peers import Etcd, version
from plan import KEYS, Figures, Plan, ratio, row

CLIENTS = 128
VALUE_BYTES = 1_000
# Each run of `cas` first learns the versions of its keys, with a transaction for each.
CAS_KEYS = 10_000
# A sustained load is measured in so many runs, without a pause.
TENTHS = 10
# The stores count as idle while all their nodes together use less than this many cores.
IDLE_CORES = 0.15
# Cassandra's nodes abandon a write after this time. With a shorter timeout in the client, they
# would work on requests that nobody awaits.
WRITE_TIMEOUT_SECONDS = 2
# The limit of the load generator.
MAX_CLIENTS = 65_536
# A node is frozen this long after the load generator starts, so that it has connected.
FREEZE_AFTER_SECONDS = 2

# The name of each row, and its workload in `dunlin bench`.
WORKLOADS = {f"YCSB {it}": f"ycsb-{it.lower()}" for it in "ABCDEF"}
WORKLOADS |= {"Linearizable read": "serial", "Compare-and-set": "cas"}
SYNCED_ROWS = ["YCSB A", "YCSB C", "YCSB F", "Linearizable read", "Compare-and-set"]
# Rows that Dunlin runs again with a flag. They share the peer's runs with the plain row.
VARIANTS = {
    ("cassandra", "YCSB B"): ("YCSB B, unbatched", "--no-auto-batch"),
    ("cassandra", "Sustained overwrites"): ("Auto-batched overwrites", "--auto-batch"),
}

# What `dunlin bench --json` prints.
Report = Any
# Runs a load against the store with this index, and returns its report.
Load = Callable[..., Report]
OURS, THEIRS = 0, 1


class Comparison:
    """Dunlin and a peer with the same keys, and the rows that have been measured."""

    def __init__(self, plan: Plan, cluster: Cluster, peer: str, nodes: dict[str, int]) -> None:
        self.sizes, self.cluster, self.pids = plan.sizes, cluster, list(nodes.values())
        self.peer = peer
        self.peer_load = [plan.helper, f"--peer={peer}"]
        self.peer_load += [f"--node={address}={pid}" for address, pid in nodes.items()]
        self.rows: list[str] = []
        self.busy_starts = 0

    def run(self, store: int, work: str, flag: str = "", **given: object) -> Report:
        """Runs a workload once. `given` replaces or adds options of `dunlin bench`."""
        keys = min(CAS_KEYS, self.sizes.peer_keys) if work == "cas" else self.sizes.peer_keys
        options = {"keys": keys, "clients": CLIENTS, "value_size": VALUE_BYTES}
        # With a new seed, workloads D and E insert new keys.
        options |= {"seconds": self.sizes.peer_seconds, "seed": random.getrandbits(32)}
        words = [work, *flag.split(), *([] if work in ("load", "put", "cas") else ["--stored"])]
        words += [f"--{name.replace('_', '-')}={it}" for name, it in (options | given).items()]
        if store == OURS:
            order = ["--unsorted"] if work == "ycsb-e" and self.peer == "cassandra" else []
            return self.cluster.ask("bench", *words, *order)
        return report_of(*self.peer_load, *words)

    def warm_up(self, workloads: list[str], seconds: int) -> None:
        """Stores the keys, and keeps the peer busy for about so long."""
        self.run(OURS, "load")
        self.run(THEIRS, "load")
        end = time.monotonic() + seconds
        for number, work in enumerate(cycle(workloads)):
            if number < len(workloads):
                self.run(OURS, work, seconds=1)
            elif time.monotonic() > end:
                return
            try:
                told = self.run(THEIRS, work, seconds=min(self.sizes.peer_seconds, max(seconds, 1)))
            except subprocess.CalledProcessError:
                # A cold JVM can be too slow to store the keys that compare-and-set needs.
                print(f"warm-up of the peer: {work} failed", flush=True)
                continue
            print(f"warm-up of the peer: {work}, {told['per_second']:,.0f}/s", flush=True)

    def fill_page_cache(self) -> None:
        """Reads both stores' files, since a VM may drop the pages that were idle for minutes."""
        files = [Path(self.cluster.program), *Path(self.cluster.data).parent.rglob("*")]
        for path in (it for it in files if it.is_file() and "commitlog" not in it.parts):
            with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
                while file.read(1 << 20):
                    pass

    def wait_until_idle(self) -> None:
        """Waits out compaction and garbage collection, which would slow the other store's run."""
        pids = [*growth.pids(self.cluster), *self.pids]
        os.sync()
        for _ in range(self.sizes.idle_seconds):
            before = growth.cpu_seconds_of(pids)
            time.sleep(1)
            if growth.cpu_seconds_of(pids) - before < IDLE_CORES:
                return
        self.busy_starts += 1
        print("warning: the stores are still busy, and the page will say so", file=sys.stderr)

    def measure(self, name: str, load: Load, by_latency: bool = False) -> list[list[Report]]:
        """Runs a load on both stores in turns, and adds its rows. Returns each store's reports."""
        loads = {name: partial(load, OURS)}
        if variant := VARIANTS.get((self.peer, name)):
            loads[variant[0]] = partial(load, OURS, flag=variant[1])
        loads[self.peer] = partial(load, THEIRS)
        reports: dict[str, list[Report]] = {it: [] for it in loads}
        for who in [*loads] * self.sizes.runs:
            self.wait_until_idle()
            self.fill_page_cache()
            reports[who].append(told := loads[who]())
            print(f"{who}: {told['per_second']:,.0f}/s, errors: {told['errors']}", flush=True)
        theirs = reports.pop(self.peer)
        for title, ours in reports.items():
            self.add_row(title, [ours, theirs], by_latency)
        return [reports[name], theirs]

    def add_row(self, name: str, reports: list[list[Report]], by_latency: bool) -> None:
        rates = [throughput(it) for it in reports]
        tails = [latency_millis(it, "p99") for it in reports]
        cpu = [median(it["cpu"]["nodes_micros_per_operation"] for it in of) for of in reports]
        lead = ratio(*reversed(tails)) if by_latency else ratio(*rates)
        pairs = "{:,.1f}/{:,.1f}".format(*tails), "{:,.0f}/{:,.0f}".format(*cpu)
        self.rows.append(row(name, *(f"{it:,.0f}" for it in rates), lead, *pairs))
        print(self.rows[-1], flush=True)

    def measure_workloads(self, names: list[str]) -> dict[str, list[list[Report]]]:
        return {it: self.measure(it, partial(self.run, work=WORKLOADS[it])) for it in names}

    def with_frozen_node(self, store: int, speculate_after_millis: float) -> Report:
        """Runs YCSB A while a node is stopped, so that its connections stay open but silent."""
        pid = (growth.pids(self.cluster) if store == OURS else self.pids)[-1]
        flag = "" if store == OURS else f"--speculate-after={speculate_after_millis:.0f}ms"
        seconds = self.sizes.peer_seconds + FREEZE_AFTER_SECONDS
        freeze = Timer(FREEZE_AFTER_SECONDS, os.kill, [pid, signal.SIGSTOP])
        freeze.start()
        try:
            return self.run(store, "ycsb-a", flag, seconds=seconds)
        finally:
            freeze.cancel()
            freeze.join()
            os.kill(pid, signal.SIGCONT)
            # Lets the node rejoin, and hinted handoff begin.
            time.sleep(self.sizes.peer_seconds)

    def overloaded(self, store: int, capacities: list[float]) -> Report:
        """Offers puts at twice a store's capacity, from enough clients to keep the loop open."""
        rate = max(int(2 * capacities[store]), 1)
        clients = min(rate * WRITE_TIMEOUT_SECONDS, MAX_CLIENTS)
        timeout = f"{WRITE_TIMEOUT_SECONDS}s"
        return self.run(store, "put", rate=rate, clients=clients, timeout=timeout)

    def figures(self, release: str) -> Figures:
        busy = f"**{self.busy_starts} runs began before both stores were idle.**"
        return {
            "rows": self.rows,
            "version": release,
            "cas_keys": min(CAS_KEYS, self.sizes.peer_keys),
            "busy_starts": busy if self.busy_starts else "",
        }


def throughput(reports: list[Report]) -> float:
    return float(median(it["per_second"] for it in reports))


def latency_millis(reports: list[Report], percentile: str) -> float:
    return float(median(it["latency_micros"][percentile] for it in reports)) / 1e3


def cassandra(plan: Plan) -> Figures:
    with plan.cluster(keys=0) as (cluster, folder):
        peer = Cassandra(folder, cluster.processes, is_synced=False)
        both = Comparison(plan, cluster, "cassandra", peer.nodes)
        with peer.compiling_first():
            both.warm_up([*WORKLOADS.values()], plan.sizes.warm_up_seconds)
        healthy = both.measure_workloads([*WORKLOADS])["YCSB A"][THEIRS]
        half = partial(both.run, work="ycsb-a", rate=max(int(throughput(healthy) / 2), 1))
        both.measure("p99 at half of Cassandra's capacity", half, by_latency=True)
        seconds = 3 * plan.sizes.peer_seconds
        puts = both.measure("Sustained overwrites", partial(both.run, work="put", seconds=seconds))
        both.measure("Overload", partial(both.overloaded, capacities=[*map(throughput, puts)]))
        delay = max(latency_millis(healthy, "p90"), 1)
        both.measure("Frozen node", partial(both.with_frozen_node, speculate_after_millis=delay))
        return both.figures(VERSION) | {"sustained_seconds": seconds, "speculation_millis": delay}


def cassandra_synced(plan: Plan) -> Figures:
    with plan.cluster(keys=0) as (cluster, folder):
        peer = Cassandra(folder, cluster.processes, is_synced=True)
        both = Comparison(plan, cluster, "cassandra", peer.nodes)
        with peer.compiling_first():
            both.warm_up([WORKLOADS[it] for it in SYNCED_ROWS], plan.sizes.warm_up_seconds)
        both.measure_workloads(SYNCED_ROWS)
        return both.figures(VERSION)


def etcd(plan: Plan) -> Figures:
    with plan.cluster(keys=0) as (cluster, folder):
        peer = Etcd(folder, cluster.processes)
        both = Comparison(plan, cluster, "etcd", peer.nodes)
        both.warm_up(["ycsb-a"], seconds=0)
        both.measure_workloads([*WORKLOADS])
        both.measure("Put", partial(both.run, work="put"))
        both.measure("Put, 1 client", partial(both.run, work="put", clients=1))
        name = "Compare-and-set, 16 clients, one key"
        both.measure(name, lambda store: both.run(store, "cas", "--hot", clients=16))
        return both.figures(version(peer.program))


def dunlin_load(plan: Plan, cluster: Cluster) -> list[object]:
    """Returns the command that sends the helper's load to Dunlin."""
    nodes = [f"--node={cluster.data}/context.toml={it}" for it in growth.pids(cluster)]
    return [plan.helper, "--peer=dunlin", *nodes]


def report_of(*words: object) -> Report:
    return json.loads(subprocess.check_output([*map(str, words)], text=True))


def transactions(plan: Plan) -> Figures:
    with plan.cluster(keys=0) as (cluster, folder):
        peer = Etcd(folder, cluster.processes)
        both = Comparison(plan, cluster, "etcd", peer.nodes)
        commands: list[list[object]] = [dunlin_load(plan, cluster), [*both.peer_load]]

        def run(keys: int, clients: int, seconds: int, store: int, *flags: str) -> Report:
            sizes = ["--keys", keys, "--clients", clients, "--seconds", seconds]
            return report_of(*commands[store], "transfer", *sizes, *flags)

        def open_accounts(keys: int, clients: int) -> None:
            for store in (OURS, THEIRS):
                run(keys, clients, 1, store)

        def sustain(store: int) -> list[Report]:
            both.wait_until_idle()
            seconds, reports = plan.sizes.sustained_seconds // TENTHS, []
            for _ in range(TENTHS):
                reports.append(told := run(keys, CLIENTS, seconds, store, "--stored"))
                print(f"{told['per_second']:,.0f}/s, errors: {told['errors']}", flush=True)
            return reports

        open_accounts(2, 16)
        contend = partial(run, 2, 16, plan.sizes.peer_seconds)
        both.measure("2 keys, 16 clients", lambda store: contend(store, "--stored"))
        keys = min(CAS_KEYS, plan.sizes.peer_keys)
        open_accounts(keys, CLIENTS)
        # Dunlin comes last, or it would collect its decisions during etcd's run.
        theirs, ours = sustain(THEIRS), sustain(OURS)
        both.add_row(f"{keys:,} keys, {CLIENTS} clients", [ours, theirs], False)
        both.add_row("Its first tenth", [ours[:1], theirs[:1]], False)
        both.add_row("Its last tenth", [ours[-1:], theirs[-1:]], False)
        return both.figures(version(peer.program))


def maps(plan: Plan) -> Figures:
    keys = min(KEYS, plan.sizes.peer_keys) // 10 * 10
    with plan.cluster(keys=0) as (cluster, _):
        command = [*dunlin_load(plan, cluster), "--keys", keys, "--seconds", plan.sizes.seconds]
        report_of(*command, "load")
        report_of(*command, "load", "--maps")

        def rate(*words: str) -> float:
            told = report_of(*command, *words, "--stored", "--seed", random.getrandbits(32))
            if told["errors"]:
                sys.exit(f"requests of {words} have failed: {told['errors']}")
            return float(told["per_second"])

        def measure(name: str, *words: str) -> str:
            return plan.in_turns(name, partial(rate, *words, "--maps"), partial(rate, *words))

        rows = [
            measure("Update a field, or put", "put"),
            measure("Read ten fields, or get", "get"),
            measure("The same, with unbatched gets", "get", "--no-auto-batch"),
        ]
        return {"rows": rows, "keys": keys}
