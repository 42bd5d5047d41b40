#!/usr/bin/env python3
"""Measures how fast a large value crosses an ocean, with the delays of `dunlin dev --wan`.

Three nodes are in three regions. The value goes through node 1 to a quorum. Then node 3 misses
another value, and fetches it when it is back.
"""

import argparse
import os
import re
import signal
import sys
import tempfile
import time
import tomllib
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from dunlin_dev import Cluster, Processes, folder_on_disk

LINKS = ["200ms/0%", "200ms/0.1%", "340ms/1%"]
# How long a node may take to catch up, in seconds.
PATIENCE = 300


def config_of(cluster: Cluster, node: int) -> dict[str, Any]:
    return tomllib.loads(Path(f"{cluster.data}/n{node}/config.toml").read_text())


def metric(cluster: Cluster, node: int, name: str) -> float:
    """Returns the sum of a node's metric, or zero while the node does not serve it."""
    url = f"http://{config_of(cluster, node)['http']['listen']}/metrics"
    try:
        with urllib.request.urlopen(url) as reply:
            page = reply.read().decode()
    except OSError:
        return 0
    return sum(map(float, re.findall(rf"^{name}{{.*}} (\S+)$", page, re.MULTILINE)))


def await_keys(cluster: Cluster, node: int, keys: int) -> None:
    """Waits until a node has so many values. It stores none without all its chunks."""
    end = time.monotonic() + PATIENCE
    while metric(cluster, node, "dunlin_keys") < keys:
        if time.monotonic() > end:
            sys.exit(f"node {node} does not catch up")
        time.sleep(0.2)


def measure(program: str, link: str, size: int, stack: ExitStack) -> str:
    """Returns the row of one link."""
    round_trip, loss = link.split("/")
    folder = stack.enter_context(tempfile.TemporaryDirectory(dir=folder_on_disk()))
    options = ["--regions", "a,b,c", "--wan", round_trip, "--wan-loss", loss]
    cluster = Cluster(program, folder, stack.enter_context(Processes()), options)
    value = Path(folder, "value")
    value.write_bytes(os.urandom(size))
    put = ["--file", value, "--at", config_of(cluster, 1)["listen"]]

    began = time.monotonic()
    cluster.ask("put", "first", *put)
    stored = size / (time.monotonic() - began) / 1e6
    for node in 1, 2, 3:
        await_keys(cluster, node, 1)
    sent = sum(metric(cluster, it, "dunlin_peer_region_sent_bytes_total") for it in (1, 2, 3))

    os.kill(int(Path(f"{cluster.data}/n3/pid").read_text()), signal.SIGKILL)
    cluster.ask("put", "second", *put)
    began = time.monotonic()
    cluster.start("serve", "--config", f"{cluster.data}/n3/config.toml")
    await_keys(cluster, 3, 2)
    fetched = size / (time.monotonic() - began) / 1e6
    return f"| {round_trip} | {loss} | {stored:.1f} | {sent / size / 2:.2f} | {fetched:.1f} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program `dunlin`")
    parser.add_argument("--mib", type=int, default=256, help="size of the value")
    parser.add_argument("--links", nargs="+", default=LINKS, help="each as ROUND_TRIP/LOSS")
    arguments = parser.parse_args()
    print("| Round trip | Loss | Put, MB/s | Copies sent to each far region | Catch-up, MB/s |")
    print("|---:|---:|---:|---:|---:|")
    for link in arguments.links:
        with ExitStack() as stack:
            print(measure(arguments.program, link, arguments.mib << 20, stack), flush=True)


if __name__ == "__main__":
    main()
