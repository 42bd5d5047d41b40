#!/usr/bin/env python3
"""Cuts the power of three nodes and an operator's disk, and fails if anything reported is lost.

Each has a real file system in a loop image. Needs root, mkfs.ext4, mkfs.xfs, ip and strace.
"""

import argparse
import http.client
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from volume import Volume

FILE_SYSTEMS = {
    "ext4": ("ext4", "defaults"),
    # This one trims a replaced file before its rename is durable.
    "ext4-writeback": ("ext4", "data=writeback,discard"),
    "xfs": ("xfs", "defaults"),
}
NODES = (1, 2, 3)
PATIENCE_SECONDS = 180
# Set once this process has a network and mounts of its own.
INSIDE = "DUNLIN_POWER_CUTS"


class Failed(Exception):
    """A promise was broken."""


def expect(holds: bool, what: str) -> None:
    if not holds:
        raise Failed(what)


def wait_until(holds: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not holds():
        expect(time.monotonic() < deadline, f"waited in vain until {what}")
        time.sleep(0.05)


def request(node: int, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
    """Returns the status and the body. The status is 0 without an answer."""
    connection = http.client.HTTPConnection("127.0.0.1", 7480 + node, timeout=30)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()
    except (OSError, http.client.HTTPException):
        return 0, b""
    finally:
        connection.close()


class Site:
    """The nodes, and the volume `out` for the files that commands write."""

    def __init__(self, program: Path, home: Path, file_system: str, stack: ExitStack) -> None:
        self.program, self.home = program, home
        self.volumes: list[Volume] = []
        for name in ("out", *(f"data-{node}" for node in NODES)):
            self.volumes.append(Volume(home / name, *FILE_SYSTEMS[file_system]))
            stack.callback(self.volumes[-1].unmount)
        self.processes: list[subprocess.Popen[bytes]] = []
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        stack.callback(self.kill)
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(home),
            "DUNLIN_CONTEXT": "context.toml",
        }

    def spawn(self, *command: str) -> subprocess.Popen[bytes]:
        with (self.home / "log").open("ab") as log:
            process = subprocess.Popen(
                command, cwd=self.home, env=self.environment, stdout=log, stderr=log
            )
        self.processes.append(process)
        return process

    def run(self, line: str) -> bytes:
        ran = subprocess.run(
            [str(self.program), *line.split()],
            cwd=self.home,
            env=self.environment,
            capture_output=True,
            timeout=PATIENCE_SECONDS,
            check=False,
        )
        expect(ran.returncode == 0, f"dunlin {line}: {ran.stderr.decode()}")
        return ran.stdout

    def bootstrap(self) -> None:
        self.run("certificate authority")
        self.run("certificate client")
        addresses = {node: f"127.0.0.1:{7400 + node}" for node in NODES}
        (self.home / "context.toml").write_text(
            'ca = "ca.pem"\ncert = "client.pem"\nkey = "client-key.pem"\n'
            f"nodes = {json.dumps(list(addresses.values()))}\n"
        )
        founders = ", ".join(f'{{ id = {n}, address = "{at}" }}' for n, at in addresses.items())
        for node in NODES:
            self.run(f"certificate node {node}")
            # The small sizes keep flushes, compactions and collection busy.
            (self.home / f"node-{node}.toml").write_text(
                f'id = {node}\ndata = "data-{node}/new/data"\n'
                f'[cluster]\nname = "power"\npartition_bits = 6\nfounders = [{founders}]\n'
                f'[tls]\nca = "ca.pem"\ncert = "node-{node}.pem"\nkey = "node-{node}-key.pem"\n'
                '[storage]\nmemtable_bytes = "64KiB"\nsegment_bytes = "4MiB"\n'
                f'[http]\nlisten = "127.0.0.1:{7480 + node}"\n'
                "tls = false\nopen_to_everybody = true\n"
            )
        self.start(*NODES)

    def start(self, *nodes: int) -> None:
        for node in nodes:
            config = f"--config=node-{node}.toml"
            self.nodes[node] = self.spawn(str(self.program), "serve", config)

        def are_ready() -> bool:
            for node, process in self.nodes.items():
                expect(process.poll() is None, f"node {node} does not start")
            return all(request(node, "GET", "/readyz")[0] == 200 for node in self.nodes)

        wait_until(are_ready, "the nodes are ready")

    def kill(self) -> None:
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait(PATIENCE_SECONDS)
        self.processes, self.nodes = [], {}

    def cut(self) -> None:
        """Cuts the power of everything, and mounts the volumes again."""
        for process in self.processes:
            process.send_signal(signal.SIGSTOP)
        for volume in self.volumes:
            volume.cut()
        self.kill()
        for volume in self.volumes:
            volume.unmount()
            volume.mount()


class Load:
    """Writes keys, and knows what each may hold."""

    def __init__(self) -> None:
        self.allowed: defaultdict[str, set[bytes | None]] = defaultdict(lambda: {None})
        self.acknowledged: list[str] = []
        self.stopped = threading.Event()

    def write(self, name: str, size: int, keys: int, query: str) -> None:
        while not self.stopped.is_set():
            key = f"/v1/kv/default/{name}{random.randrange(keys)}"
            value = os.urandom(random.randint(1, size)) if random.random() < 0.85 else None
            self.allowed[key].add(value)
            method = "PUT" if value else "DELETE"
            if request(random.choice(NODES), method, key + query, value)[0] in (201, 204):
                self.allowed[key] = {value}
                self.acknowledged.append(key)

    def run_until_cut(self, site: Site, has_serial: bool) -> None:
        kinds = [("plain", 2_000, 300, ""), ("large", 1_500_000, 5, "")]
        kinds += [("serial", 2_000, 100, "?consistency=serial")] if has_serial else []
        threads = [threading.Thread(target=self.write, args=kind) for kind in kinds]
        self.stopped.clear()
        for thread in threads:
            thread.start()
        try:
            enough = len(self.acknowledged) + random.randint(100, 400)
            wait_until(lambda: len(self.acknowledged) > enough, "writes succeed")
            site.cut()
        finally:
            self.stopped.set()
            for thread in threads:
                thread.join()

    def check(self, node: int) -> None:
        for key, allowed in self.allowed.items():
            deadline = time.monotonic() + PATIENCE_SECONDS
            while (answer := request(node, "GET", key))[0] not in (200, 404):
                expect(time.monotonic() < deadline, f"{key} cannot be read: {answer}")
            value = answer[1] if answer[0] == 200 else None
            expect(value in allowed, f"an acknowledged write of {key} is lost")


def acknowledged_writes(site: Site, cuts: int) -> str:
    load = Load()
    for cut in range(cuts):
        # The syncs of serial writes could cover for plain ones.
        load.run_until_cut(site, has_serial=cut % 2 == 0)
        *quorum, last = random.sample(NODES, len(NODES))
        site.start(*quorum)
        load.check(quorum[0])
        site.start(last)
    return f"{len(load.acknowledged)} acknowledged writes in {cuts} cuts"


def replaced_topology(site: Site, _: int) -> str:
    """Cuts the power between the rename of a file and the sync of its directory."""
    file, pid = site.home / "data-2/new/data/TOPOLOGY", site.nodes[2].pid
    delay = ["-e", "trace=/^rename", "-e", "inject=/^rename:delay_exit=3s"]
    site.spawn("strace", "-qf", "-o", os.devnull, *delay, "-p", str(pid))

    def is_traced() -> bool:
        with suppress(FileNotFoundError):
            threads = Path(f"/proc/{pid}/task").glob("*/status")
            return all("TracerPid:\t0" not in it.read_text() for it in threads)
        return False

    wait_until(is_traced, "strace has attached")
    old = file.stat().st_ino
    site.spawn(str(site.program), "keyspace", "create", "meanwhile")
    wait_until(lambda: file.stat().st_ino != old, "the topology is replaced")
    site.cut()
    expect(any(file.read_bytes()), "TOPOLOGY is all zeros")
    site.start(*NODES)
    return "a topology that was being replaced"


def files_of_commands(site: Site, _: int) -> str:
    out = site.volumes[0]

    def files() -> dict[Path, tuple[int, bytes]]:
        found = (it for it in out.path.rglob("*") if it.is_file())
        return {it: (it.stat().st_mode, it.read_bytes()) for it in found}

    site.run("certificate delegate")
    site.run("put folder/file text")
    for name in ("old", "linked"):
        (out.path / name).write_text("as it was")
    (out.path / "link").hardlink_to(out.path / "linked")
    out.unmount()
    out.mount()
    invitation = json.loads(site.run("node invite --yes --json"))["token"]
    lines = [
        "certificate client --out out/new/certificates",
        *(f"get folder/file --out out/{name}" for name in ("value", "old", "linked")),
        "cp -r dunlin://default/folder out/copied/deep",
        "export out/export.jsonl",
        "put a 1 --level session --session out/session",
        "backup keygen out/identity",
        *["backup create out/backups/first --identity out/identity"] * 2,
        "backup prune out/backups/first --identity out/identity --keep-last 1",
        "manual out/man/man1",
        f"node join {invitation} --address 127.0.0.1:7404 --out out/nodes/4",
    ]
    # A cut after each one, because any sync commits the journal for all.
    for line in lines:
        site.run(line)
        before = files()
        out.cut()
        out.unmount()
        out.mount()
        after = files()
        lost = [str(it.relative_to(out.path)) for it in before if after.get(it) != before[it]]
        expect(not lost, f"after `dunlin {line[:60]}`, a power cut damages {lost[:5]}")
    return f"the files of {len(lines)} commands"


def main() -> None:
    scenarios = {it.__name__: it for it in (acknowledged_writes, replaced_topology)}
    scenarios[files_of_commands.__name__] = files_of_commands
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the program `dunlin`")
    parser.add_argument("--cuts", type=int, default=4, help="cuts under load [default: 4]")
    parser.add_argument("--file-system", choices=FILE_SYSTEMS, help="[default: each]")
    parser.add_argument("--scenario", choices=scenarios, help="[default: each]")
    args = parser.parse_args()
    if os.geteuid() != 0:
        skip = Path(__file__).resolve().parents[2] / ".ci/skip"
        os.execv(skip, [str(skip), "power cuts: they need root"])
    if os.environ.get(INSIDE) != str(os.getpid()):
        os.environ[INSIDE] = str(os.getpid())
        os.execvp("unshare", ["unshare", "--mount", "--net", sys.executable, "-B", *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for file_system in [args.file_system] if args.file_system else FILE_SYSTEMS:
        with ExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dunlin-power-")))
            site = Site(args.program.resolve(), home, file_system, stack)
            try:
                site.bootstrap()
                for name in [args.scenario] if args.scenario else scenarios:
                    print(f"{file_system} kept {scenarios[name](site, args.cuts)}", flush=True)
                expect("damaged data" not in (home / "log").read_text(), "a node found damage")
            except Failed as failure:
                log = (home / "log").read_text()[-3000:] if (home / "log").exists() else ""
                sys.exit(f"{log}\nfailed on {file_system}: {failure}")


if __name__ == "__main__":
    main()
