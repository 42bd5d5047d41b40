#!/usr/bin/env python3
"""Measures the p99 of a steady load during each kind of background work, against the p99 without.

Half gets and half puts at `quorum` are due at even intervals, and latency counts from then. Each
event's median window of 3 s is compared with the median window at rest. `burn` is the control: two
processes that only use CPU time, at the lowest priority. The data lies below target/.
"""

import argparse
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from urllib.request import urlopen

from dunlin_dev import Cluster, Processes, folder_on_disk

EVENTS = ("burn", "backup", "export", "upload", "delete", "kill", "catch_up", "join")
RATE = 2000


@dataclass
class Windows:
    """The p99 in ms of each window, and the number of failed requests in all of them."""

    tails: list[float]
    errors: int


class Events:
    """A loaded cluster, with one method for each event."""

    def __init__(self, cluster: Cluster, folder: Path, keys: int, mib: int) -> None:
        self.cluster, self.folder = cluster, folder
        self.third = Path(cluster.data, "n3", "config.toml")
        cluster.ask("keyspace", "create", "old")
        cluster.ask("bench", "load", "--keys", keys, "--auto-batch")
        cluster.ask("bench", "load", "--keyspace", "old", "--keys", keys // 5, "--auto-batch")
        (folder / "film").write_bytes(os.urandom(mib << 20))
        os.sync()

    def burn(self) -> None:
        code = "import os, time\nos.nice(19)\nend = time.time() + 8\nwhile time.time() < end: pass"
        for process in [subprocess.Popen([sys.executable, "-c", code]) for _ in range(2)]:
            process.wait()

    def backup(self) -> None:
        self.cluster.ask("backup", "create", self.folder / "backup")

    def export(self) -> None:
        command, null = [self.cluster.program, "export"], subprocess.DEVNULL
        subprocess.run(command, env=self.cluster.environment, stdout=null, stderr=null, check=True)

    def upload(self) -> None:
        self.cluster.ask("put", "film", "--file", self.folder / "film")

    def delete(self) -> None:
        self.cluster.ask("delete", "--keyspace", "old", "--prefix", "bench:", "--yes")

    def kill(self) -> None:
        dev = self.cluster.processes.started[0].pid
        for children in Path(f"/proc/{dev}/task").glob("*/children"):
            for pid in children.read_text().split():
                if str(self.third) in Path(f"/proc/{pid}/cmdline").read_text():
                    os.kill(int(pid), signal.SIGKILL)
                    return
        raise SystemExit("the third node is not running")

    def catch_up(self) -> None:
        self.cluster.start("serve", "--stop-with-stdin", "--config", self.third)
        time.sleep(2)
        self.cluster.ask("repair", "--timeout", "600s")

    def join(self) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as free:
            free.bind(("127.0.0.1", 0))
            address = f"127.0.0.1:{free.getsockname()[1]}"
        token = self.cluster.ask("node", "invite", "--zone", "z4", "--yes")["token"]
        config = self.cluster.ask("node", "join", token, "--address", address)["serve"].split()[-1]
        self.cluster.start("serve", "--stop-with-stdin", "--config", config)
        self.cluster.ask("node", "wait")


def slow_steps(cluster: Cluster) -> float:
    """Returns how many steps of the first node have taken more than a millisecond."""
    config = tomllib.loads(Path(cluster.data, "n1", "config.toml").read_text())
    with urlopen(f"http://{config['http']['listen']}/metrics") as page:
        return sum(float(it.split()[-1]) for it in page if it.startswith(b"dunlin_slow_steps"))


def during(cluster: Cluster, load: list[object], name: str, act: Callable[[], None]) -> Windows:
    """Measures from shortly before an event until its end."""
    began, steps, tails, errors = time.monotonic(), slow_steps(cluster), list[float](), 0
    with ThreadPoolExecutor(1) as pool:
        pool.submit(time.sleep, 0.7)
        event = pool.submit(act)
        while not event.done():
            window = cluster.ask("bench", "mixed", "--stored", "--seconds", 3, *load)
            tails.append(window["latency_micros"]["p99"] / 1000)
            errors += sum(window["errors"].values())
        event.result()
    seconds, steps = time.monotonic() - began, slow_steps(cluster) - steps
    shown = " ".join(f"{tail:.1f}" for tail in tails)
    print(f"{name}: {seconds:.0f} s, {errors} errors, {steps:.0f} slow steps, p99 {shown}")
    return Windows(tails, errors)


def measure(
    program: str, keys: int, mib: int, rate: int, names: Sequence[str]
) -> tuple[Windows, dict[str, Windows]]:
    """Returns the windows for the baseline and for each event."""
    load = ["--keys", keys, "--rate", rate]
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
        cluster = Cluster(program, folder, processes)
        events = Events(cluster, Path(folder), keys, mib)
        time.sleep(5)
        rest, measured = during(cluster, load, "rest", lambda: time.sleep(10)), {}
        for name in (it for it in EVENTS if it in names):
            if name == "catch_up":
                cluster.ask("bench", "put", "--keys", keys, "--seconds", 3)
            measured[name] = during(cluster, load, name, getattr(events, name))
            if name != "kill":
                more = during(cluster, load, "rest", lambda: time.sleep(4))
                rest = Windows(rest.tails + more.tails, rest.errors + more.errors)
    return rest, measured


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--keys", type=int, default=300_000)
    parser.add_argument("--mib", type=int, default=128, help="size of the upload")
    parser.add_argument("--rate", type=int, default=RATE, help="requests per second")
    parser.add_argument("--events", nargs="+", choices=EVENTS, default=EVENTS)
    options = parser.parse_args()
    if "catch_up" in options.events and "kill" not in options.events:
        parser.error("catch_up needs kill")
    rest, events = measure(options.program, options.keys, options.mib, options.rate, options.events)
    usual = median(rest.tails)
    ratios = ", ".join(f"{name} {median(it.tails) / usual:.1f}" for name, it in events.items())
    print(f"baseline p99 is {usual:.1f} ms; ratios: {ratios}")


if __name__ == "__main__":
    main()
