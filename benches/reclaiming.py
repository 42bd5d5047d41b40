#!/usr/bin/env python3
"""Measures whether expiry and collection keep up with writes, and the catch-up of large values.

The part `full` mounts a file system, which needs root, and `tombstones` needs a C compiler.
"""

import argparse
import http.client
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from unittest.mock import patch

from catch_up import restart
from dunlin_dev import Cluster, Processes, folder_on_disk
from expiry import mount
from plan import is_dynamic

KEYSPACE = "measured"
# Just too large for a single record.
LARGE = os.urandom(260 << 10)
TIMEOUT_SECONDS = 600


def start(program: str, stack: ExitStack, *options: str) -> Cluster:
    folder = stack.enter_context(tempfile.TemporaryDirectory(dir=folder_on_disk()))
    return Cluster(program, folder, stack.enter_context(Processes()), options)


class Node:
    """The HTTP interface of a node."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.config = Path(f"{cluster.data}/n{number}/config.toml")
        self.address = tomllib.loads(self.config.read_text())["http"]["listen"]

    def call(self, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        with closing(http.client.HTTPConnection(self.address)) as connection:
            connection.request(method, path, body)
            reply = connection.getresponse()
            return reply.status, reply.read()

    def write(self, key: object, value: bytes | None) -> int:
        """Stores or deletes a key, and returns the status."""
        return self.call("PUT" if value else "DELETE", f"/v1/kv/{KEYSPACE}/{key}", value)[0]

    def count(self, metric: str) -> float:
        page = self.call("GET", "/metrics")[1].decode()
        found = re.findall(rf'^{metric}{{.*"{KEYSPACE}".*}} (\S+)$', page, re.MULTILINE)
        return sum(map(float, found))


def wait(is_done: Callable[[], bool]) -> float:
    """Returns the seconds until a condition holds."""
    began = time.monotonic()
    while not is_done():
        if time.monotonic() - began > TIMEOUT_SECONDS:
            sys.exit(f"not done after {TIMEOUT_SECONDS} s")
        time.sleep(0.1)
    return time.monotonic() - began


def drain_rate(left: Callable[[], float], total: float) -> float:
    """Returns how fast the middle 90% of a backlog go. Grace periods thus do not count."""
    wait(lambda: left() <= total * 0.95)
    return total * 0.9 / max(0.1, wait(lambda: left() <= total * 0.05))


@dataclass
class Rates:
    """How many values are stored and removed per second."""

    what: str
    stored: float
    removed: float

    def __str__(self) -> str:
        both = f"{self.stored:,.0f} stored and {self.removed:,.0f} removed a second"
        return f"{self.what}: {both} (ratio {self.removed / self.stored:.2f})"


def expiring(options: argparse.Namespace, stack: ExitStack, what: str, *load: object) -> Rates:
    """Stops the cluster until all values have expired, or they could only go at the write rate."""
    wan = ["--regions", "a,b,c", "--wan", options.wan] if options.wan != "0" else []
    folder = stack.enter_context(tempfile.TemporaryDirectory(dir=folder_on_disk()))
    with Processes() as processes:
        cluster = Cluster(options.program, folder, processes, wan)
        cluster.ask("keyspace", "create", KEYSPACE, "--ttl", f"{options.seconds}s")
        words = f"bench put --keyspace {KEYSPACE} --keys {10**12} --seconds {options.seconds}"
        stored = cluster.ask(*words.split(), *load)["per_second"]
    time.sleep(options.seconds + 25)
    node = Node(Cluster(options.program, folder, stack.enter_context(Processes()), wan), 1)
    left = partial(node.count, "dunlin_keys")
    return Rates(what, stored, drain_rate(left, left()))


def plain(options: argparse.Namespace, stack: ExitStack) -> Rates:
    return expiring(options, stack, "Plain values", "--batch", 100, "--clients", 64)


def serial(options: argparse.Namespace, stack: ExitStack) -> Rates:
    load = ["--level", "serial", "--clients", options.clients]
    return expiring(options, stack, "Serial values", *load)


def tombstones(options: argparse.Namespace, stack: ExitStack) -> Rates:
    """Deletes what it has stored, and restarts the cluster with a clock past the grace period."""
    if not is_dynamic(options.program):
        sys.exit("a static binary ignores the shifted clock: use `cargo build --release`")
    wan = ["--regions", "a,b,c", "--wan", options.wan] if options.wan != "0" else []
    folder = stack.enter_context(tempfile.TemporaryDirectory(dir=folder_on_disk()))
    with Processes() as processes:
        cluster = Cluster(options.program, folder, processes, wan)
        cluster.ask("keyspace", "create", KEYSPACE)
        words = f"bench put --keyspace {KEYSPACE} --keys {10**12} --seconds {options.seconds}"
        stored = cluster.ask(*words.split(), "--batch", 100, "--clients", 64)["per_second"]
        cluster.ask("delete", "--prefix", "", "--yes", "--keyspace", KEYSPACE)
        cluster.ask("repair")
    source, library = Path(__file__).with_name("later_clock.c"), f"{folder}/later_clock.so"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", source, "-o", library], check=True)
    with patch.dict(os.environ, LD_PRELOAD=library):
        node = Node(Cluster(options.program, folder, stack.enter_context(Processes()), wan), 1)
    wait(lambda: node.count("dunlin_tombstones") > 0)
    total = node.count("dunlin_tombstones")
    return Rates("Tombstones", stored, drain_rate(lambda: node.count("dunlin_tombstones"), total))


def large(options: argparse.Namespace, stack: ExitStack) -> Rates:
    """Overwrites one key. A quota then makes all replaced values due together."""
    cluster = start(options.program, stack, "--nodes", "1")
    cluster.ask("keyspace", "create", KEYSPACE)
    node, began = Node(cluster, 1), time.monotonic()
    with ThreadPoolExecutor(8) as pool:
        count = sum(pool.map(lambda _: node.write("key", LARGE) < 300, range(options.values)))
    stored = count / (time.monotonic() - began)
    time.sleep(40)
    # The metric also counts the owner entry of each value.
    total = node.count("dunlin_chunks") / 2
    cluster.ask("keyspace", "alter", KEYSPACE, "--max-bytes", "1MiB")
    removed = drain_rate(lambda: node.count("dunlin_chunks") / 2, total)
    return Rates("Large values", stored, removed)


def full(options: argparse.Namespace, stack: ExitStack) -> None:
    disk = mount(stack, options.disk_mib << 20)
    processes = stack.enter_context(Processes())
    cluster = Cluster(options.program, str(disk), processes, ["--nodes", "1"])
    cluster.ask("keyspace", "create", KEYSPACE)
    node, count = Node(cluster, 1), 0
    value = os.urandom(32 << 20)
    node.write("download", value)
    while node.write(count, LARGE) != 507:
        count += 1
    # Nobody reads the pipe, so the download stalls.
    download = cluster.start("get", "download", "--keyspace", KEYSPACE).stdout
    first = download.read(1)
    node.write("download", None)
    # Every segment keeps some live values, which have to move.
    deleted = sum(node.write(key, None) < 300 for key in range(count) if key % 4) * len(LARGE)
    seconds = wait(lambda: shutil.disk_usage(disk).free > deleted / 2)
    seconds += wait(lambda: node.write("new", LARGE) < 300)
    print(f"Full disk: writable, with half of {deleted >> 20} MiB freed, after {seconds:.0f} s")
    print("The stalled download", "completed" if first + download.read() == value else "FAILED")


def chunks(options: argparse.Namespace, stack: ExitStack) -> None:
    cluster = start(options.program, stack)
    cluster.ask("keyspace", "create", KEYSPACE)
    first, third = Node(cluster, 1), Node(cluster, 3)
    os.kill(int(Path(f"{cluster.data}/n3/pid").read_text()), signal.SIGKILL)
    config = re.sub(r"^copy_rate = .*\n", "", third.config.read_text(), flags=re.MULTILINE)
    if "[network]" not in config:
        config += "\n[network]\n"
    setting = f"[network]\ncopy_rate = {options.copy_rate}"
    third.config.write_text(config.replace("[network]", setting))
    value = os.urandom(10 << 20)
    count = sum(first.write(key, value) < 300 for key in range(options.missed_mib // 10))
    restart(cluster)
    rate = count * len(value) / wait(lambda: third.count("dunlin_keys") >= count)
    print(f"Catch-up of large values: {rate:,.0f} bytes a second of {options.copy_rate:,} allowed")


PARTS = {part.__name__: part for part in (plain, serial, tombstones, large, full, chunks)}


def arguments(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--wan", default="50ms", help="round trip in the first three parts, or 0")
    parser.add_argument("--seconds", type=int, default=10, help="duration of their load")
    parser.add_argument("--clients", type=int, default=64, help="clients that store serial values")
    parser.add_argument("--values", type=int, default=4000, help="overwrites of a large value")
    parser.add_argument("--disk-mib", type=int, default=512, help="size of the full disk")
    parser.add_argument("--missed-mib", type=int, default=60, help="size of the catch-up")
    parser.add_argument("--copy-rate", type=int, default=2_000_000, help="its bytes per second")
    return parser.parse_args(words)


def main() -> None:
    options = arguments(sys.argv[1:])
    for name in options.parts:
        with ExitStack() as stack:
            if rates := PARTS[name](options, stack):
                print(rates, flush=True)


if __name__ == "__main__":
    main()
