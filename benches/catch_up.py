#!/usr/bin/env python3
"""Measures how soon a node that was away is level again, and how far `complete` lags under load."""

import argparse
import json
import os
import re
import signal
import tempfile
import time
import tomllib
import urllib.request
from pathlib import Path

from dunlin_dev import Cluster, Processes, folder_on_disk


def metric(cluster: Cluster, node: int, name: str) -> list[float]:
    """Returns the values of a node's metric, for all its labels."""
    config = tomllib.loads(Path(f"{cluster.data}/n{node}/config.toml").read_text())
    with urllib.request.urlopen(f"http://{config['http']['listen']}/metrics") as page:
        found = re.findall(rf"^{name}{{.*}} (\S+)$", page.read().decode(), re.MULTILINE)
    return [float(value) for value in found]


def miss(cluster: Cluster, keys: int, puts: int, rate: float) -> None:
    """Lets the third node miss about this many puts, and prints a row on its return."""
    folder = f"{cluster.data}/n3"
    cluster.ask("repair", "--timeout", "10m")
    # The node stores its cursors every 10 s.
    time.sleep(11)
    os.kill(int(Path(f"{folder}/pid").read_text()), signal.SIGKILL)
    seconds = max(1, round(puts / rate))
    load = ["--keys", keys, "--seconds", seconds, "--rate", puts // seconds, "--stored"]
    missed = cluster.ask("bench", "put", *load)["per_second"] * seconds
    config, pid = f"{folder}/config.toml", f"{folder}/pid"
    cluster.start("serve", "--stop-with-stdin", "--config", config, "--pid-file", pid)
    while cluster.start("status").wait() != 0:
        time.sleep(0.1)
    ready = time.monotonic()
    while metric(cluster, 3, "dunlin_catching_up") != [0]:
        time.sleep(0.1)
    level = time.monotonic() - ready
    cluster.ask("repair", "--timeout", "10m")
    got = [sum(metric(cluster, node, "dunlin_catch_up_keys_total")) for node in (3, 1, 2)]
    print(f"| {missed:,.0f} | {level:.1f} s | {got[0]:,.0f} | {got[1] + got[2]:,.0f} |", flush=True)


def lag(cluster: Cluster, keys: int, rate: int, seconds: int) -> None:
    """Prints how far `complete` lags at this rate of puts."""
    words = ["--keys", str(keys), "--seconds", str(seconds), "--rate", str(rate), "--stored"]
    load = cluster.start("bench", "put", *words, "--json")
    lags: list[float] = []
    while load.poll() is None:
        time.sleep(0.3)
        lags += [max(metric(cluster, node, "dunlin_lag_complete_seconds")) for node in (1, 2, 3)]
    reached = json.loads(load.stdout.read())["per_second"]
    lags.sort()
    p50, p99 = lags[len(lags) // 2], lags[len(lags) * 99 // 100]
    print(f"At {reached:,.0f} puts a second, `complete` lags {p50:.1f} s (p99: {p99:.1f} s).")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--keys", type=int, default=10_000_000, help="keys to store first")
    options = parser.parse_args()
    keys: int = options.keys
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
        cluster = Cluster(options.program, folder, processes)
        cluster.ask("bench", "get", "--keys", keys, "--seconds", 1)
        rate = cluster.ask("bench", "put", "--keys", keys, "--seconds", 5, "--stored")["per_second"]
        print(f"{keys:,} keys, {rate:,.0f} puts a second at most.")
        lag(cluster, keys, round(rate / 2), 20)
        print("\n| Puts missed | Level after `ready` | Records that it got | That the others got |")
        print("|---:|---:|---:|---:|")
        for puts in (1_000, keys // 10):
            miss(cluster, keys, puts, rate / 2)


if __name__ == "__main__":
    main()
