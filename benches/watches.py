#!/usr/bin/env python3
"""Measures how soon a change reaches a watcher, and what idle watches cost.

A latency begins before a put at `quorum` is sent over HTTP, and ends when its event is read. The
CPU time is that of the three node processes together. Their HTTP interfaces hold the idle
watches, so the time of those threads is what the watches cost their clients.
"""

import argparse
import http.client
import os
import resource
import socket
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import quantiles

from dunlin_dev import Cluster, Processes, folder_on_disk

NODES = (1, 2, 3)
# Seconds between two puts, so that each finds the watch idle.
PAUSE = 0.01
# Seconds after which a missing event ends the run.
PATIENCE = 30


def address_of(cluster: Cluster, node: int) -> tuple[str, int]:
    config = tomllib.loads(Path(f"{cluster.data}/n{node}/config.toml").read_text())
    host, port = config["http"]["listen"].rsplit(":", 1)
    return host, int(port)


def await_line(lines: Iterable[bytes], part: str) -> None:
    if not any(part.encode() in line for line in lines):
        sys.exit(f"the watch has ended before `{part}`")


def over_http(cluster: Cluster, node: int, path: str, stack: ExitStack) -> Iterable[bytes]:
    """Begins a watch that lasts until the stack ends, and returns its lines."""
    stream = stack.enter_context(socket.create_connection(address_of(cluster, node), PATIENCE))
    stream.sendall(f"GET /v1/watch/default{path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    lines = stack.enter_context(stream.makefile("rb"))
    if b" 200 " not in (status := lines.readline()):
        sys.exit(f"the watch is refused: {status!r}")
    await_line(lines, "event: ready")
    return lines


def by_command(cluster: Cluster, words: list[str], stack: ExitStack) -> Iterable[bytes]:
    """Like `over_http`, with `dunlin watch`."""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    command = [cluster.program, "watch", "--json", *words]
    watch = cluster.processes.start(command, env=cluster.environment, **pipes)
    stack.callback(watch.terminate)
    lines: Iterable[bytes] = watch.stdout
    await_line(lines, "watching")
    return lines


def latencies(cluster: Cluster, lines: Iterable[bytes] | None, keys: int, puts: int) -> str:
    """Returns p50 and p99 up to the event in `lines`, or without them up to the put's answer."""
    writer = http.client.HTTPConnection(*address_of(cluster, 1), timeout=PATIENCE)
    millis = []
    for number in range(puts):
        value = f"value-{number}-{time.monotonic_ns()}"
        began = time.perf_counter()
        writer.request("PUT", f"/v1/kv/default/hot:{number % keys}", value)
        if lines is not None:
            await_line(lines, value)
        seen = time.perf_counter()
        with writer.getresponse() as answer:
            if answer.status != 204:
                sys.exit(f"a put fails: {answer.read()!r}")
        millis.append(((time.perf_counter() if lines is None else seen) - began) * 1000)
        time.sleep(PAUSE)
    writer.close()
    cuts = quantiles(millis, n=100, method="inclusive")
    return f"{cuts[49]:.2f} | {cuts[98]:.2f}"


def latency_table(cluster: Cluster, puts: int) -> Iterator[str]:
    yield "| From a put to | p50 in ms | p99 in ms |\n|---|---:|---:|"
    yield f"| its answer | {latencies(cluster, None, 100, puts)} |"
    for what, keys, words, path in [
        ("a key", 1, ["hot:0"], "/hot:0"),
        ("a prefix", 100, ["--prefix", "hot:"], "?prefix=hot:"),
    ]:
        with ExitStack() as stack:
            row = latencies(cluster, by_command(cluster, words, stack), keys, puts)
            yield f"| `dunlin watch` of {what} | {row} |"
        with ExitStack() as stack:
            row = latencies(cluster, over_http(cluster, 2, path, stack), keys, puts)
            yield f"| Server-Sent Events of {what} | {row} |"


def cpu_seconds(process_or_thread: Path) -> float:
    fields = (process_or_thread / "stat").read_text().rsplit(") ", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def load(cluster: Cluster, seconds: float) -> tuple[float, float]:
    """Returns how many percent of a core the nodes take at rest, and their HTTP interfaces."""
    time.sleep(seconds / 6)
    pids = [int(Path(f"{cluster.data}/n{node}/pid").read_text()) for node in NODES]
    processes = [Path(f"/proc/{pid}") for pid in pids]
    threads = [thread for process in processes for thread in process.glob("task/*")]
    interfaces = [it for it in threads if (it / "comm").read_text() == "dunlin-http\n"]

    def used() -> list[float]:
        return [sum(map(cpu_seconds, group)) for group in (processes, interfaces)]

    before = used()
    time.sleep(seconds)
    whole, of_http = ((end - start) / seconds * 100 for start, end in zip(before, used()))
    return whole - of_http, of_http


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--puts", type=int, default=1000, help="puts for each row of latencies")
    parser.add_argument("--watches", type=int, default=1000, help="idle watches")
    parser.add_argument("--seconds", type=float, default=30, help="time for each figure of CPU")
    options = parser.parse_args()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
        cluster = Cluster(options.program, folder, processes)
        for line in latency_table(cluster, options.puts):
            print(line, flush=True)

        nodes, interfaces = load(cluster, options.seconds)
        print(f"\nWithout watches, the nodes take {nodes:.2f} % of a core. Idle watches add:\n")
        print("| Watches | Nodes in % | HTTP interfaces in % |\n|---|---:|---:|", flush=True)
        for what, path in [("keys", "/idle:{}"), ("prefixes", "?prefix=idle:{}:")]:
            with ExitStack() as stack:
                for number in range(options.watches):
                    over_http(cluster, NODES[number % len(NODES)], path.format(number), stack)
                more = load(cluster, options.seconds)
                row = f"{more[0] - nodes:.2f} | {more[1] - interfaces:.2f}"
                print(f"| {options.watches:,} of {what} | {row} |", flush=True)


if __name__ == "__main__":
    main()
