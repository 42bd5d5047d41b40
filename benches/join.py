#!/usr/bin/env python3
"""Measures how fast a fourth node joins a cluster, with small keys and with large values.

The time runs from the first copied byte until no partition moves any more. Before that, the cluster
waits some seconds for more nodes, which is printed too. The data lies below target/.
"""

import argparse
import json
import os
import signal
import socket
import tempfile
import time
import tomllib
from collections.abc import Callable
from pathlib import Path
from urllib.request import urlopen

from dunlin_dev import Cluster, Processes, folder_on_disk

KEY_BYTES = 24
LARGE_MIB = 16


def copied_bytes(config: Path) -> float:
    """Returns how much a node has copied, or 0 while it is starting."""
    address = tomllib.loads(config.read_text())["http"]["listen"]
    try:
        with urlopen(f"http://{address}/metrics") as page:
            lines = [line for line in page if line.startswith(b"dunlin_copied_bytes_total")]
    except OSError:
        return 0
    return sum(float(line.split()[-1]) for line in lines)


def requests(cluster: Cluster, rate: int) -> Callable[[], float]:
    """Starts small requests. The function that is returned stops them and gives their p99 in ms."""
    if not rate:
        return lambda: 0
    words = f"bench mixed --rate {rate} --keys 10000 --stored --seconds 3600 --json".split()
    load = cluster.start(*words)

    def stop() -> float:
        load.send_signal(signal.SIGINT)
        return float(json.loads(load.stdout.read())["latency_micros"]["p99"]) / 1000

    return stop


def join(cluster: Cluster, rest: float, rate: int = 0) -> float:
    """Lets a node join after a rest. Returns the bytes that it copied per second."""
    time.sleep(rest)
    stop = requests(cluster, rate)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as free:
        free.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{free.getsockname()[1]}"
    token = cluster.ask("node", "invite", "--zone", "z4", "--yes")["token"]
    config = Path(cluster.ask("node", "join", token, "--address", address)["serve"].split()[-1])
    began = time.monotonic()
    cluster.start("serve", "--stop-with-stdin", "--config", config)
    waiting = cluster.start("node", "wait", "--json")
    copied, first, last = 0.0, began, began
    while waiting.poll() is None:
        time.sleep(0.2)
        if (total := copied_bytes(config)) == 0:
            first = time.monotonic()
        elif total > copied:
            if copied == 0:
                # The p99 counts from here.
                stop()
                stop = requests(cluster, rate)
            copied, last = total, time.monotonic()
    seconds = time.monotonic() - first
    if waiting.returncode != 0 or copied == 0:
        raise SystemExit(f"the join failed: {waiting.stdout.read()}")
    print(f"  {copied / 1e6:,.0f} MB in {seconds:.1f} s: {copied / seconds / 1e6:.1f} MB/s")
    print(f"  after a wait of {first - began:.1f} s; the last byte came at {last - first:.1f} s")
    if rate:
        print(f"  beside {rate} requests a second: a p99 of {stop():.1f} ms")
    return copied / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--keys", type=int, default=500_000, help="0 skips the small keys")
    parser.add_argument("--value-size", type=int, default=100, help="their values, in bytes")
    parser.add_argument("--large-mib", type=int, default=512, help="0 skips the large values")
    parser.add_argument("--rest", type=float, default=5, help="seconds between load and join")
    parser.add_argument("--beside", type=int, default=0, help="requests a second during the join")
    options = parser.parse_args()
    if options.keys:
        with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
            cluster = Cluster(options.program, folder, processes)
            sizes = ["--keys", options.keys, "--value-size", options.value_size]
            puts = cluster.ask("bench", "put", *sizes, "--clients", 64, "--seconds", 3)
            cluster.ask("bench", "load", *sizes, "--auto-batch")
            print(f"{options.keys:,} keys, {puts['per_second']:,.0f} puts a second", flush=True)
            keys = join(cluster, options.rest, options.beside) / (KEY_BYTES + options.value_size)
            print(f"  {keys:,.0f} keys a second, {keys / puts['per_second']:.1f} times the puts")
    if options.large_mib:
        with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
            cluster = Cluster(options.program, folder, processes)
            value = Path(folder, "large")
            value.write_bytes(os.urandom(LARGE_MIB << 20))
            for number in range(options.large_mib // LARGE_MIB):
                cluster.ask("put", f"large:{number}", "--file", value, "--timeout", "60s")
            print(f"{options.large_mib:,} MiB in values of {LARGE_MIB} MiB", flush=True)
            cluster.ask("bench", "load", "--keys", 10_000)
            join(cluster, options.rest, options.beside)


if __name__ == "__main__":
    main()
