#!/usr/bin/env python3
"""Compares three nodes of Dunlin with three of etcd on this machine.

Usage: benches/beside_etcd.py [--quick] PROGRAM, for example target/release/dunlin

Both get the same load in turns, and sync every write before they acknowledge it. Prints the
medians of three turns as a table. With --quick, there is one turn of a second for each row.
Needs cargo and Go. The data lies below target/, which must be on a disk.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from statistics import median

import peers
from dunlin_dev import Cluster, Processes, folder_on_disk

# Work, clients, whether all use one key.
ROWS = [
    ("put", 1, False),
    ("put", 64, False),
    ("put", 256, False),
    ("serial", 1, False),
    ("serial", 64, False),
    ("serial", 256, False),
    ("cas", 1, False),
    ("cas", 64, False),
    ("cas", 256, False),
    ("cas", 16, True),
    ("cas", 256, True),
    ("incr", 16, True),
    ("incr", 256, True),
]
NAMES = {"put": "put", "serial": "linearizable read", "cas": "compare-and-set", "incr": "increment"}
KEYS = 10_000
DRIVER = "--release --quiet -p dunlin-benches --features etcd --bin etcd-load".split()


def options(work, clients, hot, seconds):
    keys = ["--hot"] if hot else ["--keys", KEYS]
    return [work, "--clients", clients, "--seconds", seconds, *keys]


class Etcd(peers.Etcd):
    def measure(self, *load):
        nodes = [f"--node={address}={pid}" for address, pid in self.nodes.items()]
        words = ["--peer=etcd", *nodes, *options(*load)]
        command = ["cargo", "run", *DRIVER, "--", *map(str, words)]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


class Dunlin(Cluster):
    def measure(self, *load):
        return self.ask("bench", *options(*load))


HEAD = """\
Each cell has Dunlin first and etcd second.

| Workload | Clients | Per second | Throughput ratio | p50 in ms | p99 in ms \
| Cluster CPU per request in us | CPU ratio (etcd to Dunlin) | Client CPU in us |
|---|---|---|---|---|---|---|---|---|"""


def line(load, results):
    """Returns a line of the table. Each result is a pair, ours first."""
    work, clients, hot = load

    def both(figure, form="{:.3g}"):
        ours, theirs = (median(map(figure, store)) for store in zip(*results))
        return f"{form} / {form}".format(ours, theirs)

    def ratio(figure):
        return median(figure(ours) / max(figure(theirs), 0.001) for ours, theirs in results)

    def rate(result):
        return result["per_second"]

    def cpu(result):
        return result["cpu"]["nodes_micros_per_operation"]

    cells = [
        NAMES[work] + (", one hot key" if hot else ""),
        clients,
        both(rate, "{:,.0f}"),
        f"{ratio(rate):.3g}",
        both(lambda result: result["latency_micros"]["p50"] / 1000),
        both(lambda result: result["latency_micros"]["p99"] / 1000),
        both(cpu, "{:,.0f}"),
        f"{1 / max(ratio(cpu), 1e-6):.3g}",
        both(lambda result: result["cpu"]["client_micros_per_operation"], "{:,.0f}"),
    ]
    return "| " + " | ".join(map(str, cells)) + " |"


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", help="the program `dunlin`")
    parser.add_argument("--quick", action="store_true")
    arguments = parser.parse_args()
    turns, seconds = (1, 1) if arguments.quick else (3, 3)
    program = os.path.realpath(arguments.program)
    os.chdir(os.path.dirname(os.path.realpath(__file__)))
    subprocess.run(["cargo", "build", *DRIVER], check=True)
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
        stores = Dunlin(program, folder, processes), Etcd(folder, processes)
        print(HEAD, flush=True)
        for work, clients, hot in ROWS:
            load = (work, clients, hot)
            if not arguments.quick:
                for store in stores:
                    store.measure(*load, 1)  # warms up
            results = [[store.measure(*load, seconds) for store in stores] for _ in range(turns)]
            print(line(load, results), flush=True)
            for name, result in zip(["Dunlin", "etcd"] * turns, sum(results, [])):
                errors = {k: n for k, n in result["errors"].items() if k != "PRECONDITION_FAILED"}
                if errors:
                    print(f"{name} had errors: {errors}", file=sys.stderr)


if __name__ == "__main__":
    main()
