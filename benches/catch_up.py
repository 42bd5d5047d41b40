#!/usr/bin/env python3
"""Measures what catch-up costs while all nodes are level, and how it brings one back that was away.

It counts the bytes on the loopback interface of Linux, so nothing else should use that.
"""

import argparse
import json
import math
import os
import re
import signal
import tarfile
import tempfile
import time
import tomllib
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from dunlin_dev import Cluster, Processes, folder_on_disk

KEY_BYTES, VALUE_BYTES = 24, 100
# A cluster of version 1, which has no catch-up.
FIXTURE = Path(__file__).resolve().parent.parent / "checks/compat/fixtures/2bbb64f.tar.gz"


class Loopback:
    """Counts the bytes of all packets from now on, except those of the metrics that it fetches."""

    def __init__(self) -> None:
        self.others = self.total()

    @staticmethod
    def total() -> int:
        return int(Path("/sys/class/net/lo/statistics/tx_bytes").read_text())

    def sent(self) -> int:
        return self.total() - self.others

    def metric(self, cluster: Cluster, node: int, name: str) -> list[float]:
        """Returns the values of a node's metric, for all its labels."""
        config = tomllib.loads(Path(f"{cluster.data}/n{node}/config.toml").read_text())
        with urllib.request.urlopen(f"http://{config['http']['listen']}/metrics") as reply:
            page = reply.read()
        self.others += len(page)
        found = re.findall(rf"^{name}{{.*}} (\S+)$", page.decode(), re.MULTILINE)
        return [float(value) for value in found]

    def records(self, cluster: Cluster, *nodes: int) -> float:
        """Returns how many records catch-up has brought these nodes since they started."""
        return sum(sum(self.metric(cluster, it, "dunlin_catch_up_keys_total")) for it in nodes)


def start(program: str, stack: ExitStack, *, catches_up: bool) -> Cluster:
    """Starts a cluster with the usual settings, which ends with the stack."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=folder_on_disk())))
    if not catches_up:
        with tarfile.open(FIXTURE) as archive:
            archive.extractall(folder)
        for config in (folder / "d").rename(folder / "nodes").glob("n*/config.toml"):
            small = r"^(segment|memtable|disk_reserve)_bytes = .*\n"
            config.write_text(re.sub(small, "", config.read_text(), flags=re.MULTILINE))
    return Cluster(program, str(folder), stack.enter_context(Processes()))


def traffic_at_rest(program: str, *, catches_up: bool) -> float:
    """Returns the bytes that a node sends to each of its peers in a second."""
    with ExitStack() as stack:
        start(program, stack, catches_up=catches_up)
        time.sleep(8)
        loopback, seconds = Loopback(), 30
        time.sleep(seconds)
        return loopback.sent() / seconds / 6


def cost(program: str, turns: int) -> None:
    """Compares level clusters with and without catch-up."""
    on, off = (traffic_at_rest(program, catches_up=it) for it in (True, False))
    print(f"At rest a node sends each peer {on:.0f} bytes a second, {on - off:.0f} for catch-up.")
    with ExitStack() as stack:
        clusters = [start(program, stack, catches_up=it) for it in (True, False)]
        ratios: list[float] = []
        for turn in range(turns + 1):
            order = clusters[:: 1 if turn % 2 else -1]
            rates = {it: it.ask("bench", "put", "--seconds", 3)["per_second"] for it in order}
            ratios.append(rates[clusters[0]] / rates[clusters[1]])
        # The first turn warms both up.
        ratios = ratios[1:]
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
        print(f"Puts reach {median(ratios):.3f} of their rate without catch-up ({spread}).")


def puts(keys: int, seconds: int, rate: float | None = None) -> list[str]:
    """Returns the arguments of a load."""
    words = f"bench put --stored --keys {keys} --seconds {seconds}"
    return (f"{words} --rate {round(rate)}" if rate else words).split()


def lag(cluster: Cluster, keys: int, rate: float) -> None:
    """Prints how far `complete` lags at this rate of puts."""
    loopback = Loopback()
    before = loopback.records(cluster, 1, 2, 3)
    load = cluster.start(*puts(keys, 30, rate), "--json")
    lags: list[float] = []
    while load.poll() is None:
        time.sleep(0.3)
        for node in (1, 2, 3):
            lags.append(max(loopback.metric(cluster, node, "dunlin_lag_complete_seconds")))
    reached = json.loads(load.stdout.read())["per_second"]
    lags.sort()
    p50, p99 = lags[len(lags) // 2], lags[len(lags) * 99 // 100]
    listed = loopback.records(cluster, 1, 2, 3) - before
    print(f"At {reached:,.0f} puts a second, `complete` lags {p50:.1f} s (p99: {p99:.1f} s).")
    print(f"Meanwhile catch-up has sent {listed:,.0f} records.")


def store(cluster: Cluster, keys: int, wanted: int) -> float:
    """Makes about this many puts to random keys, and returns their number."""
    if wanted < 1_000:
        return float(cluster.ask(*puts(keys, 1, wanted))["per_second"])

    def count() -> float:
        return sum(Loopback().metric(cluster, 1, "dunlin_storage_writes_total"))

    before = count()
    load = cluster.start(*puts(keys, 3600), "--clients", "256", "--json")
    while count() - before < wanted:
        time.sleep(0.2)
    load.send_signal(signal.SIGINT)
    load.wait()
    return count() - before


def miss(cluster: Cluster, keys: int, writes: int) -> tuple[float, float]:
    """Kills the third node, and lets it miss about this many writes. A tenth of them delete.

    Returns the number of keys that differ then, and the size of these and their values.
    """
    cluster.ask("repair", "--timeout", "10m")
    # The node stores its cursors every 10 s.
    time.sleep(11)
    os.kill(int(Path(f"{cluster.data}/n3/pid").read_text()), signal.SIGKILL)
    stored = store(cluster, keys, writes * 9 // 10)
    # The keys end in their number, which has 16 digits.
    digits = round(math.log10(writes / 10))
    cluster.ask("delete", "--prefix", f"bench:v:{1:0{16 - digits}}", "--yes", "--timeout", "60s")
    deleted = 10**digits
    # Some puts go to the same key, or to one that is then deleted.
    changed = (keys - deleted) * -math.expm1(-stored / keys)
    return changed + deleted, changed * (KEY_BYTES + VALUE_BYTES) + deleted * KEY_BYTES


def restart(cluster: Cluster) -> None:
    """Starts the third node, and waits until it is ready."""
    config, pid = f"{cluster.data}/n3/config.toml", f"{cluster.data}/n3/pid"
    cluster.start("serve", "--stop-with-stdin", "--config", config, "--pid-file", pid)
    while cluster.start("status").wait() != 0:
        time.sleep(0.1)


def is_level(cluster: Cluster, loopback: Loopback) -> bool:
    return loopback.metric(cluster, 3, "dunlin_catching_up") == [0]


def come_back(cluster: Cluster, keys: int, writes: int, rate: float) -> None:
    """Prints a row on the return of a node that has missed about this many writes."""
    differ, differing_bytes = miss(cluster, keys, writes)
    loopback = Loopback()
    others = loopback.records(cluster, 1, 2)
    restart(cluster)
    ready = time.monotonic()
    while not is_level(cluster, loopback):
        time.sleep(0.1 if writes < 100_000 else 0.5)
    seconds = time.monotonic() - ready
    # The comparisons with the second peer belong to the cost.
    cluster.ask("repair", "--timeout", "10m")
    # Handshakes and the commands of this script would outweigh a few keys.
    sent = f"{loopback.sent() / differing_bytes:.2f}" if writes >= 100_000 else ""
    got, others = loopback.records(cluster, 3), loopback.records(cluster, 1, 2) - others
    speed = f"{differ / seconds / rate:.1f}" if writes >= 100_000 else ""
    cells = [f"{differ:,.0f}", f"{seconds:.1f} s", speed, sent, f"{got + others:,.0f}"]
    print(f"| {' | '.join(cells)} |")


def disturb(cluster: Cluster, keys: int, writes: int, rate: float) -> None:
    """Prints the p99 of puts at this rate, before and while a node catches up."""

    def p99(report: Any) -> float:
        return float(report["latency_micros"]["p99"]) / 1000

    usual = median(p99(cluster.ask(*puts(keys, 4, rate))) for _ in range(5))
    miss(cluster, keys, writes)
    restart(cluster)
    load, ready = cluster.start(*puts(keys, 3600, rate), "--json"), time.monotonic()
    while not is_level(cluster, Loopback()):
        time.sleep(0.5)
    load.send_signal(signal.SIGINT)
    during, seconds = p99(json.loads(load.stdout.read())), time.monotonic() - ready
    print(f"\nAt {rate:,.0f} puts a second, p99 is {usual:.1f} ms. It is {during:.1f} ms in the")
    print(f"{seconds:.1f} s in which a node catches up on {writes:,} writes.")


def catch_up(program: str, keys: int) -> None:
    """Stores the keys, and lets a node miss writes three times."""
    with ExitStack() as stack:
        cluster = start(program, stack, catches_up=True)
        cluster.ask("bench", "get", "--keys", keys, "--seconds", 1, "--timeout", "60s")
        rate = cluster.ask(*puts(keys, 15))["per_second"]
        print(f"{keys:,} keys, {rate:,.0f} puts a second at most.")
        lag(cluster, keys, rate / 2)
        print("\n| Keys that differ | Level after | Times the put rate | Bytes | Records sent |")
        print("|---:|---:|---:|---:|---:|")
        for writes in (1_000, keys // 10):
            come_back(cluster, keys, writes, rate)
        disturb(cluster, keys, keys // 40, rate / 10)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--keys", type=int, default=10_000_000, help="keys to store first")
    parser.add_argument("--turns", type=int, default=15, help="turns that compare the put rates")
    parser.add_argument("--only", choices=("cost", "away"), help="run only this part")
    options = parser.parse_args()
    if options.keys < 100_000 or options.turns < 1:
        parser.error("it needs at least 100,000 keys and one turn")
    if options.only != "away":
        cost(options.program, options.turns)
    if options.only != "cost":
        catch_up(options.program, options.keys)


if __name__ == "__main__":
    main()
