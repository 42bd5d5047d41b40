#!/usr/bin/env python3
"""Upgrades a running cluster from an earlier release, and fails if a client notices.

The old program founds three nodes. They get the new one in turn, one of them goes back and forth,
a machine joins, and the upgrade is finished if it raises the cluster version. All the while the old
command line increments a number, puts and gets large values, and scans. No request may fail, and
the sum must be exact.
A backup that the old program took under this load must restore, and accept incremental runs.
"""

import argparse
import json
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[2]
FOUNDERS = (1, 2, 3)
LARGE_BYTES = 3 << 20
LISTED_KEYS = 20
PATIENCE_SECONDS = 120


class Failed(Exception):
    """Something is not as an upgrade promises."""


def expect(holds: bool, what: str) -> None:
    if not holds:
        raise Failed(what)


def build(source: Path, *options: str) -> Path:
    """Builds the program in a source tree, and returns its path."""
    command = ["cargo", "build", "--locked", "--bin", "dunlin", "--message-format=json", *options]
    lines = subprocess.run(command, cwd=source, check=True, stdout=subprocess.PIPE).stdout
    built = (json.loads(line).get("executable") for line in lines.splitlines())
    return Path(next(path for path in built if path))


def build_commit(commit: str) -> Path:
    """Builds a commit from the repository's history, below `target/`."""
    source = REPOSITORY / "target" / "releases" / commit
    source.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=REPOSITORY)
    subprocess.run(["tar", "-x"], cwd=source, input=archive, check=True)
    # In a shared CARGO_TARGET_DIR, cargo would take the crates of one tree for those of the other.
    return build(source, "--target-dir", str(source / "target"))


def free_addresses(count: int) -> list[str]:
    sockets = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(count)]
    for each in sockets:
        each.bind(("127.0.0.1", 0))
    addresses = [f"127.0.0.1:{each.getsockname()[1]}" for each in sockets]
    for each in sockets:
        each.close()
    return addresses


class Cluster:
    """Nodes on this machine, each with a program of its own."""

    def __init__(self, home: Path, old: Path, timeout: str) -> None:
        self.home, self.old, self.timeout = home, old, timeout
        self.addresses = free_addresses(5)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def attempt(self, program: Path, *words: str) -> subprocess.CompletedProcess[bytes]:
        command = [str(program), "--context", "context.toml", "--timeout", self.timeout, *words]
        return subprocess.run(
            command, cwd=self.home, stdin=subprocess.DEVNULL, capture_output=True, check=False
        )

    def run(self, program: Path, *words: str) -> bytes:
        ran = self.attempt(program, *words)
        expect(ran.returncode == 0, f"dunlin {' '.join(words)}: {ran.stderr.decode()}")
        return ran.stdout

    def ask(self, program: Path, *words: str) -> Any:
        return json.loads(self.run(program, "--json", *words))

    def found(self) -> None:
        self.run(self.old, "certificate", "authority")
        self.run(self.old, "certificate", "client")
        seeds = json.dumps(self.addresses[: len(FOUNDERS)])
        context = f'ca = "ca.pem"\ncert = "client.pem"\nkey = "client-key.pem"\nnodes = {seeds}\n'
        (self.home / "context.toml").write_text(context)
        founders = ", ".join(
            f'{{ id = {n}, address = "{self.addresses[n - 1]}", zone = "z{n}" }}' for n in FOUNDERS
        )
        for node in FOUNDERS:
            self.run(self.old, "certificate", "node", str(node))
            (self.home / f"n{node}").mkdir()
            (self.home / f"n{node}/node.toml").write_text(
                f'id = {node}\ndata = "data"\n'
                f'[cluster]\nname = "upgrade"\npartition_bits = 6\nfounders = [{founders}]\n'
                f'[tls]\nca = "../ca.pem"\ncert = "../node-{node}.pem"\n'
                f'key = "../node-{node}-key.pem"\n'
            )
            self.start(node, self.old)
        self.await_ready()
        self.run(self.old, "certificate", "delegate")

    def start(self, node: int, program: Path) -> None:
        command = [str(program), "serve", "--config", f"n{node}/node.toml"]
        with (self.home / f"n{node}.log").open("ab") as log:
            self.processes[node] = subprocess.Popen(command, cwd=self.home, stderr=log)

    def stop(self, node: int) -> None:
        process = self.processes.pop(node)
        process.terminate()
        expect(process.wait() == 0, f"node {node} does not stop in order")

    def replace(self, node: int, program: Path) -> None:
        """Takes the steps of the guide for one node."""
        self.run(self.old, "node", "drain", str(node))
        self.stop(node)
        self.start(node, program)
        self.await_ready()

    def join(self, node: int, program: Path) -> None:
        """Creates the files of a new member with this program."""
        token = self.ask(self.old, "node", "invite", "--yes", "--zone", f"z{node}")["token"]
        address = self.addresses[node - 1]
        self.run(program, "node", "join", token, "--address", address, "--out", f"n{node}")

    def await_ready(self) -> None:
        def is_ready() -> bool:
            ran = self.attempt(self.old, "status", "--json")
            members = json.loads(ran.stdout).get("members", [])
            return ran.returncode == 0 and all(m["alive"] and m["ready"] for m in members)

        wait_until(is_ready, "the nodes get ready")

    def kill(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()


def wait_until(holds: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not holds():
        expect(time.monotonic() < deadline, f"waited in vain until {what}")
        time.sleep(0.2)


class Load:
    """The old command line at work, in one thread for each kind of request."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.done: Counter[str] = Counter()
        self.failures: list[str] = []
        self.hashes: set[int] = set()
        self.stopped = threading.Event()
        self.random = random.Random(0)
        self.kinds = {"increments": self.increment, "large values": self.copy, "scans": self.scan}
        self.threads = [threading.Thread(target=self.repeat, args=[kind]) for kind in self.kinds]
        for number in range(LISTED_KEYS):
            cluster.run(cluster.old, "put", f"listed/{number}", str(number))
        for thread in self.threads:
            thread.start()

    def repeat(self, kind: str) -> None:
        while not self.stopped.is_set():
            try:
                self.kinds[kind]()
                self.done[kind] += 1
            except (Failed, OSError, ValueError, KeyError) as failure:
                self.failures.append(repr(failure))
                return

    def increment(self) -> None:
        told = int(self.cluster.run(self.cluster.old, "incr", "sum"))
        expected = self.done["increments"] + 1
        expect(told == expected, f"increment {expected} gives {told}")

    def copy(self) -> None:
        value = self.random.randbytes(LARGE_BYTES)
        self.hashes.add(hash(value))
        (self.cluster.home / "large").write_bytes(value)
        self.cluster.run(self.cluster.old, "put", "large", "--file", "large")
        found = self.cluster.run(self.cluster.old, "get", "large")
        expect(found == value, "a large value comes back changed")
        self.stopped.wait(0.5)

    def scan(self) -> None:
        found = len(self.cluster.ask(self.cluster.old, "scan", "listed/")["entries"])
        expect(found == LISTED_KEYS, f"a scan finds {found} of {LISTED_KEYS} keys")

    def passed(self, step: str) -> None:
        """Waits until each kind of request has succeeded again after a step."""
        before = self.done.copy()
        wait_until(
            lambda: bool(self.failures) or all(self.done[k] > before[k] + 1 for k in self.kinds),
            "requests succeed",
        )
        expect(not self.failures, f"{step}: {'; '.join(self.failures)}")
        print(f"{step} ({sum(self.done.values())} requests so far)", flush=True)

    def stop(self) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()


def upgrade(cluster: Cluster, load: Load, old: Path, new: Path) -> None:
    def versions() -> list[int]:
        return [member["version"] for member in cluster.ask(new, "upgrade", "status")["members"]]

    status = cluster.ask(new, "upgrade", "status")
    first, newest = status["version"], status["newest"]
    load.passed(f"three nodes run at version {first}")
    for node in (1, 2):
        cluster.replace(node, new)
        load.passed(f"node {node} runs the new program")
    expect(versions() == [newest, newest, first], f"the nodes have the versions {versions()}")
    if first < newest:
        early = cluster.attempt(new, "upgrade", "finish", "--yes")
        expect(early.returncode == 4 and b"node 3" in early.stderr, "the finish ignores node 3")

    cluster.join(4, new)
    cluster.start(4, new)
    cluster.await_ready()
    load.passed("node 4 has joined with the new program")
    cluster.run(new, "keyspace", "create", "meanwhile")
    cluster.run(new, "node", "wait")
    for node in (1, 4):
        cluster.replace(node, old)
        load.passed(f"node {node} has gone back")
        cluster.replace(node, new)
    cluster.replace(3, new)
    load.passed("all nodes run the new program")
    if first < newest:
        finish(cluster, load, old, new, newest)


def finish(cluster: Cluster, load: Load, old: Path, new: Path, newest: int) -> None:
    """Raises the cluster version, which shuts the old program out."""
    cluster.run(new, "upgrade", "finish", "--yes")
    load.passed(f"the cluster has version {newest}")
    cluster.stop(2)
    cluster.start(2, old)
    code = cluster.processes[2].wait(PATIENCE_SECONDS)
    said = (cluster.home / "n2.log").read_text().splitlines()[-1]
    expect(code == 1 and "VERSION_MISMATCH" in said, f"the old program is let in: {said}")
    cluster.start(2, new)
    cluster.await_ready()
    load.passed("the old program cannot open the data of node 2")

    cluster.join(5, old)
    cluster.start(5, old)
    log = cluster.home / "n5.log"
    wait_until(lambda: "newer release" in log.read_text(), "node 5 is told what it lacks")
    told = cluster.run(new, "upgrade", "status").decode()
    expect("node 5 knows versions" in told, f"the status does not say what node 5 lacks: {told}")
    cluster.stop(5)
    cluster.start(5, new)
    cluster.await_ready()
    cluster.run(old, "node", "wait")
    load.passed("node 5, which the old program made, is let in with the new one only")
    status = cluster.ask(new, "upgrade", "status")
    formats = [member["format"] for member in status["members"]]
    expect(status["finished"] and formats == [newest] * 5, f"the version is lost: {status}")


def back_up(cluster: Cluster, load: Load) -> range:
    """Takes a backup with the old program. Returns the sums that it may hold."""
    load.passed("the load has begun")
    least = load.done["increments"]
    cluster.run(cluster.old, "backup", "create", "backup")
    return range(least, load.done["increments"] + 2)


def check_backup(cluster: Cluster, load: Load, new: Path, sums: range) -> None:
    def restore(name: str) -> None:
        cluster.run(new, "backup", "verify", "backup")
        cluster.run(new, "restore", "backup", "--keyspace", "default", "--as", name, "--yes")

    def values(name: str) -> list[bytes]:
        keys = ["sum", "large", *(f"listed/{it}" for it in range(LISTED_KEYS))]
        return [cluster.run(new, "get", it, "--keyspace", name) for it in keys]

    current = values("default")
    restore("before")
    total, large, *listed = values("before")
    expect(int(total) in sums, f"the old backup has the sum {int(total)}, outside {sums}")
    expect(hash(large) in load.hashes and listed == current[2:], "the old backup has other values")
    cluster.run(new, "backup", "create", "backup")
    restore("after")
    expect(values("after") == current, "a run on top of the old backup has other values")
    print("the old program's backup restores, and so does a run on top of it")


def check_encryption(cluster: Cluster, old: Path, new: Path) -> None:
    """The old program can neither write to an encrypted target nor prune it, even without runs."""
    target, identity = cluster.home / "encrypted", str(cluster.home / "backup.key")
    cluster.run(new, "backup", "keygen", identity)
    for _ in range(2):
        cluster.run(new, "backup", "create", str(target), "--identity", identity)

    def refuses(code: str, *words: str) -> None:
        before = sorted(target.rglob("*"))
        said = cluster.attempt(old, "--json", "backup", *words, str(target)).stdout.decode()
        is_unchanged = sorted(target.rglob("*")) == before
        expect(code in said and is_unchanged, f"the old {words} of an encrypted target: {said}")

    for of_prune in ("VERSION_MISMATCH", "NOT_FOUND"):
        refuses("VERSION_MISMATCH", "create")
        refuses("VERSION_MISMATCH", "create", "--full")
        refuses(of_prune, "prune", "--keep-last", "1")
        shutil.rmtree(target / "runs", ignore_errors=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--from", dest="commit", default="64512fbd", help="the old release")
    parser.add_argument("--old", type=Path, help="the old program [default: build that commit]")
    parser.add_argument("--new", type=Path, help="the new program [default: build this tree]")
    parser.add_argument("--timeout", default="5s", help="time limit of each request [default: 5s]")
    args = parser.parse_args()
    old = (args.old or build_commit(args.commit)).resolve()
    new = (args.new or build(REPOSITORY)).resolve()
    cluster = Cluster(Path(tempfile.mkdtemp(prefix="dunlin-upgrade-")), old, args.timeout)
    try:
        cluster.found()
        has_backups = cluster.attempt(old, "backup", "--help").returncode == 0
        load = Load(cluster)
        try:
            sums = back_up(cluster, load) if has_backups else None
            upgrade(cluster, load, old, new)
        finally:
            load.stop()
        expect(not load.failures, "; ".join(load.failures))
        total = int(cluster.run(old, "get", "sum", "--level", "serial"))
        expect(total == load.done["increments"], f"the sum is {total} after {load.done}")
        if sums is not None:
            check_backup(cluster, load, new, sums)
            if cluster.attempt(old, "backup", "keygen", "--help").returncode != 0:
                check_encryption(cluster, old, new)
    except Failed as failure:
        sys.exit(f"failed: {failure}\nThe nodes' files and logs are in {cluster.home}")
    finally:
        cluster.kill()
    shutil.rmtree(cluster.home)
    counts = ", ".join(f"{count} {kind}" for kind, count in sorted(load.done.items()))
    print(f"no request failed, and the sum is exact: {counts}")


if __name__ == "__main__":
    main()
