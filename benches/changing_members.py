#!/usr/bin/env python3
"""Shows what clients notice while members join, are replaced, and leave.

Usage: benches/changing_members.py [--keys N] [--share S] PROGRAM, for example target/release/dunlin

Three nodes hold two million keys, or N, and some large values. Puts at `quorum` and reads at
`serial` are sent at half of the rate that the cluster can take, or at the share S of it. Then two
nodes join, one is killed and replaced, and one leaves. The script prints the p99 of each phase, all
errors, and how many bytes each change has copied. The data lies below target/.

All nodes share this machine. Five of them need more of it than three, so a machine with few cores
needs a smaller share to have time left. A virtual machine loses time to others, too. The script
prints how much, because latencies mean little then.
"""

import argparse
import json
import os
import signal
import socket
import sys
import tempfile
import threading
import tomllib
from collections import Counter
from contextlib import contextmanager
from statistics import median
from urllib.request import urlopen

from dunlin_dev import Cluster, Processes, folder_on_disk

KEY_AND_VALUE_BYTES = 24 + 100
LOADS = {
    "quorum": ["put", "--level", "quorum"],
    "serial": ["serial", "--keys", "10000", "--stored"],
}


def free_port():
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as found:
        found.bind(("127.0.0.1", 0))
        return found.getsockname()[1]


def processor_time():
    """Returns all time of the processors so far, and the part that other machines got."""
    with open("/proc/stat") as file:
        times = list(map(int, file.readline().split()[1:9]))
    return sum(times), times[7]


class Load:
    """Sends requests in windows of some seconds, and collects what they say."""

    def __init__(self, cluster, keys, seconds, share):
        self.cluster, self.keys, self.seconds = cluster, keys, seconds
        self.rates = {name: None for name in LOADS}
        for name, told in self.window().items():
            self.rates[name] = max(1, int(told["per_second"] * share))

    def window(self):
        """Runs all loads at once. Without a rate, each runs as fast as it can."""
        running = {}
        for name, words in LOADS.items():
            words = words + ["--seconds", str(self.seconds), "--json"]
            if name == "quorum":
                words += ["--keys", str(self.keys)]
            rate = self.rates[name]
            words += ["--rate", str(rate)] if rate else ["--clients", "32"]
            running[name] = self.cluster.start("bench", *words)
        return {name: json.loads(load.stdout.read()) for name, load in running.items()}

    def during(self, name, act=None, windows=3):
        """Prints the latencies while `act` runs, or for some windows."""
        acting = threading.Thread(target=act) if act else None
        if acting:
            acting.start()
        told, (total, lost) = [], processor_time()
        while len(told) < windows or (acting and acting.is_alive()):
            told.append(self.window())
        if acting:
            acting.join()
        total, lost = (now - then for now, then in zip(processor_time(), (total, lost)))
        print(f"{name} ({len(told) * self.seconds} s, {lost / total:.0%} lost to other machines)")
        for load in LOADS:
            times = [window[load]["latency_micros"]["p99"] / 1000 for window in told]
            errors, longest = Counter(), 0
            for window in told:
                errors.update(window[load]["errors"])
                longest = max(longest, window[load]["longest_without_success_micros"] / 1000)
            line = f"  {load}: p99 {median(times):.3g} ms, in the worst window {max(times):.3g} ms"
            print(f"{line}, errors: {dict(errors) or 'none'}, longest gap {longest:.0f} ms", flush=True)


class Members:
    """Changes the members. Each change returns once nothing moves any more."""

    def __init__(self, cluster, data_bytes):
        self.cluster, self.data_bytes, self.told = cluster, data_bytes, None
        self.configs = {n: os.path.join(cluster.data, f"n{n}", "config.toml") for n in (1, 2, 3)}

    def copied(self):
        """Returns how many bytes the running nodes have copied so far."""
        total = 0
        for path in self.configs.values():
            with open(path, "rb") as file:
                address = tomllib.load(file)["http"]["listen"]
            with urlopen(f"http://{address}/metrics") as page:
                lines = [line for line in page if line.startswith(b"dunlin_copied_bytes_total")]
            total += sum(float(line.split()[-1]) for line in lines)
        return total

    @contextmanager
    def counting(self, shares):
        """Notes what a change copies. Ideally that is these shares of one node among five."""
        before = self.copied()
        yield
        copied, ideal = self.copied() - before, self.data_bytes * 3 / 5 * shares
        self.told = f"  copied {copied / 1e6:.0f} MB, ideal {ideal / 1e6:.0f} MB"

    def admit(self, *invite):
        """Invites a node, lets it join, and starts it."""
        token = self.cluster.ask("node", *invite, "--yes")["token"]
        address = f"127.0.0.1:{free_port()}"
        joined = self.cluster.ask("node", "join", token, "--address", address)
        config = joined["serve"].split()[-1]
        self.cluster.start("serve", "--stop-with-stdin", "--config", config)
        self.configs[max(self.configs) + 1] = config

    def join_two(self):
        with self.counting(shares=2):
            self.admit("invite", "--zone", "z4")
            self.admit("invite", "--zone", "z5")
            self.cluster.ask("node", "wait")

    def replace(self, node):
        del self.configs[node]
        with self.counting(shares=1):
            with open(os.path.join(self.cluster.data, f"n{node}", "pid")) as pid:
                os.kill(int(pid.read()), signal.SIGKILL)
            self.admit("replace", str(node), "--force")
            self.cluster.ask("node", "wait")

    def leave(self, node):
        del self.configs[node]
        with self.counting(shares=1):
            self.cluster.ask("node", "leave", str(node), "--yes")


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", help="the program `dunlin`")
    parser.add_argument("--keys", type=int, default=2_000_000)
    parser.add_argument("--share", type=float, default=0.5)
    arguments = parser.parse_args()
    keys, large, seconds = arguments.keys, 16, 5
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
        cluster = Cluster(arguments.program, folder, processes)
        value = os.path.join(folder, "large")
        content = os.urandom(16 << 20)
        with open(value, "wb") as file:
            file.write(content)
        for number in range(large):
            cluster.ask("put", f"large:{number}", "--file", value, "--timeout", "60s")
        cluster.ask("bench", "get", "--keys", keys, "--seconds", 1)
        load = Load(cluster, keys, seconds, arguments.share)
        members = Members(cluster, keys * KEY_AND_VALUE_BYTES + large * len(content))
        print(f"{keys} keys, {large} values of 16 MiB; requests per second: {load.rates}")
        load.during("before")
        load.during("two nodes join", members.join_two)
        print(members.told)
        load.during("with five nodes")
        load.during("a node is killed and replaced", lambda: members.replace(2))
        print(members.told)
        load.during("a node leaves", lambda: members.leave(1))
        print(members.told)
        load.during("after")
        for number in range(large):
            if cluster.start("get", f"large:{number}").stdout.read() != content:
                sys.exit(f"the large value {number} has changed")


if __name__ == "__main__":
    main()
