#!/usr/bin/env python3
"""Measures what many keyspaces cost three nodes: while idle, for a status, and in catch-up.

It also times `verify --cluster` from a far client, whose packets a relay delays.
"""

import argparse
import json
import os
import re
import select
import signal
import socket
import tempfile
import threading
import time
import tomllib
import urllib.request
from collections import deque
from pathlib import Path
from typing import Any

from dunlin_dev import Cluster, Processes, folder_on_disk

NODES = (1, 2, 3)


def config(cluster: Cluster, node: int) -> dict[str, Any]:
    return tomllib.loads(Path(f"{cluster.data}/n{node}/config.toml").read_text())


def pid(cluster: Cluster, node: int) -> int:
    return int(Path(f"{cluster.data}/n{node}/pid").read_text())


def usage(cluster: Cluster) -> tuple[float, float]:
    """Returns the CPU seconds of all nodes together, and the largest resident size in MB."""
    stats = [Path(f"/proc/{pid(cluster, it)}/stat").read_text().split() for it in NODES]
    seconds = sum(int(it[13]) + int(it[14]) for it in stats) / os.sysconf("SC_CLK_TCK")
    return seconds, max(int(it[23]) for it in stats) * os.sysconf("SC_PAGE_SIZE") / 1e6


def fetch(cluster: Cluster, node: int, path: str) -> str:
    with urllib.request.urlopen(f"http://{config(cluster, node)['http']['listen']}{path}") as reply:
        return str(reply.read().decode())


def metric(cluster: Cluster, node: int, name: str) -> list[float]:
    found = re.findall(rf"^{name}{{.*}} (\S+)$", fetch(cluster, node, "/metrics"), re.MULTILINE)
    return [float(value) for value in found]


def idle_cost(cluster: Cluster) -> tuple[float, float, float]:
    """Returns an idle node's share of a core, its MB, and the greatest age of `fresh`."""
    time.sleep(5)
    before, seconds = usage(cluster)[0], 15
    time.sleep(seconds)
    after, resident = usage(cluster)
    lags: list[float] = []
    for _ in range(12):
        lags += metric(cluster, 1, "dunlin_lag_fresh_seconds")
        time.sleep(0.4)
    return (after - before) / seconds / 3, resident, max(lags)


def idle(cluster: Cluster) -> None:
    share, resident, lag = idle_cost(cluster)
    print(f"An idle node takes {share:.1%} of a core, {resident:.0f} MB.")
    print(f"`fresh` is at most {lag:.1f} s old.")
    for path in ("/v1/cluster", "/v1/nodes", "/metrics"):
        before = usage(cluster)[0]
        for _ in range(10):
            fetch(cluster, 1, path)
        print(f"GET {path} takes {(usage(cluster)[0] - before) * 100:.0f} ms of CPU time.")
    began = time.monotonic()
    cluster.ask("status")
    print(f"`status` takes {time.monotonic() - began:.2f} s.")


def create(cluster: Cluster) -> None:
    """Measures further keyspaces. Each is a new topology for all nodes."""
    before, count = usage(cluster)[0], 10
    for number in range(count):
        cluster.ask("keyspace", "create", f"extra{number}", "--timeout", "60s")
    millis = (usage(cluster)[0] - before) * 1000 / count
    print(f"One more keyspace takes {millis:.0f} ms of CPU time, on all nodes together.")


def catch_up(cluster: Cluster, keyspaces: range, keys: int) -> float:
    """Lets the third node miss keys, and times it until its watermarks cover them."""
    cluster.ask("repair", "--timeout", "10m")
    # The node stores its cursors every 10 s.
    time.sleep(11)
    os.kill(pid(cluster, 3), signal.SIGKILL)
    rows = Path(cluster.data).with_name("rows.jsonl")
    for keyspace in keyspaces:
        names = (f"{keyspace}:{it}" for it in range(keys // len(keyspaces)))
        rows.write_text("".join(json.dumps({"key": it, "value": "x"}) + "\n" for it in names))
        cluster.ask("import", rows, "--keyspace", f"k{keyspace}")
    time.sleep(3)
    folder, began = f"{cluster.data}/n3", time.monotonic()
    files = ["--config", f"{folder}/config.toml", "--pid-file", f"{folder}/pid"]
    cluster.start("serve", "--stop-with-stdin", *files)
    while True:
        time.sleep(0.3)
        try:
            lags = metric(cluster, 3, "dunlin_lag_fresh_seconds")
        except OSError:
            continue
        if lags and max(lags) < (took := time.monotonic() - began):
            print(f"Catch-up of {keys:,} keys in {len(keyspaces)} of them takes {took:.1f} s.")
            return took


def relay(front: socket.socket, node: tuple[str, int], round_trip: float) -> None:
    """Passes packets between the callers of `front` and a node, and delays the callers'."""
    backs: dict[Any, socket.socket] = {}
    delayed: deque[tuple[float, socket.socket, bytes]] = deque()
    while True:
        wait = max(delayed[0][0] - time.monotonic(), 0) if delayed else None
        for ready in select.select([front, *backs.values()], [], [], wait)[0]:
            packet, sender = ready.recvfrom(65_536)
            if ready is not front:
                front.sendto(packet, next(it for it, back in backs.items() if back is ready))
                continue
            if sender not in backs:
                backs[sender] = socket.socket(type=socket.SOCK_DGRAM)
                backs[sender].bind((node[0], 0))
            delayed.append((time.monotonic() + round_trip, backs[sender], packet))
        while delayed and delayed[0][0] <= time.monotonic():
            _, back, packet = delayed.popleft()
            back.sendto(packet, node)


def verify(cluster: Cluster, millis: int) -> float:
    """Moves each node behind a relay that takes its address, and compares an empty keyspace."""
    for node in NODES:
        host, port = config(cluster, node)["listen"].rsplit(":", 1)
        os.kill(pid(cluster, node), signal.SIGKILL)
        time.sleep(1)
        front = socket.socket(type=socket.SOCK_DGRAM)
        front.bind((host, int(port)))
        with socket.socket(type=socket.SOCK_DGRAM) as free:
            free.bind((host, 0))
            address = free.getsockname()
        threading.Thread(target=relay, args=(front, address, millis / 1000), daemon=True).start()
        file, listen = f"{cluster.data}/n{node}/config.toml", f"{host}:{address[1]}"
        cluster.start("serve", "--stop-with-stdin", "--config", file, "--listen", listen)
    time.sleep(10)
    began, context = time.monotonic(), f"{cluster.data}/context.toml"
    cluster.ask("verify", "--cluster", "--keyspace", "default", "--context", context)
    took = time.monotonic() - began
    print(f"At {millis} ms, verifying an empty keyspace takes {took:.1f} s.")
    return took


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--keyspaces", type=int, default=40, help="keyspaces to create")
    parser.add_argument("--partition-bits", default="12")
    parser.add_argument("--keys", type=int, default=48_000, help="keys that a node misses")
    parser.add_argument("--spread", type=int, default=12, help="keyspaces that they spread over")
    parser.add_argument("--millis", type=int, default=140, help="round trip of the far client")
    parser.add_argument("--only", choices=("idle", "away", "verify"), help="run only this part")
    options = parser.parse_args()
    if not 0 < options.spread < options.keyspaces:
        parser.error("--spread must be positive, and less than --keyspaces")
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
        bits = ["--partition-bits", options.partition_bits]
        cluster, began = Cluster(options.program, folder, processes, bits), time.monotonic()
        for number in range(options.keyspaces):
            cluster.ask("keyspace", "create", f"k{number}", "--timeout", "60s")
        print(f"Creating {options.keyspaces:,} keyspaces takes {time.monotonic() - began:.0f} s.")
        if options.only in (None, "idle"):
            create(cluster)
            idle(cluster)
        if options.only in (None, "away"):
            catch_up(cluster, range(1), options.keys)
            catch_up(cluster, range(1, options.spread + 1), options.keys)
        if options.only in (None, "verify"):
            verify(cluster, options.millis)


if __name__ == "__main__":
    main()
