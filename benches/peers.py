"""Three nodes each of etcd, Valkey, Kvrocks and Garage on loopback, for `compare.py`."""

import csv
import io
import json
import re
import secrets
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from urllib.request import urlopen

from dunlin_dev import Processes, folder_on_disk

NODES = 3
# Each of these servers has a package of the same name in conda-forge.
VERSIONS = {"valkey-server": "9.1", "kvrocks": "2.14", "garage": "2.2"}


def installed(program: str) -> Path:
    """Returns the path of a program. A peer that is missing is installed below target/."""
    prefix = Path(folder_on_disk()) / program
    found = shutil.which(program, path=prefix / "bin") or shutil.which(program)
    if found:
        return Path(found)
    if program not in VERSIONS:
        sys.exit(f"{program} is missing: install it")
    package = f"{program}={VERSIONS[program]}"
    if not shutil.which("micromamba"):
        sys.exit(f"{program} is missing: install it, or micromamba")
    words = ["micromamba", "create", "-y", "-q", "-p", str(prefix), "-c", "conda-forge", package]
    subprocess.run(words, check=True)
    return prefix / "bin" / program


def free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [it.getsockname()[1] for it in sockets]
    for it in sockets:
        it.close()
    return ports


def output(*words: object) -> str:
    return subprocess.run([*map(str, words)], capture_output=True, text=True, check=True).stdout


def version(server: Path) -> str:
    """Returns a server's version. Garage may print only a commit, but its package has a number."""
    told = output(server, "--version")
    packages = [it.name for it in server.resolve().parents[1].glob(f"conda-meta/{server.name}-*")]
    found = re.search(r"\d+\.\d+\.\d+", " ".join([told, *packages]))
    return found[0] if found else told.split()[1]


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    """Waits for a minute. A command that fails counts as "not yet"."""
    for _ in range(300):
        try:
            if holds():
                return
        except subprocess.CalledProcessError:
            pass
        time.sleep(0.2)
    sys.exit(f"waited in vain until {what}")


class Etcd:
    """Three nodes of the release that etcd-server/go.mod names, built below target/."""

    def __init__(self, folder: Path, processes: Processes) -> None:
        self.program = Path(folder_on_disk()) / "etcd-server"
        build = [str(installed("go")), "build", "-buildvcs=false", "-o", str(self.program)]
        subprocess.run(build, cwd=Path(__file__).with_name("etcd-server"), check=True)
        addresses = [f"127.0.0.1:{port}" for port in free_ports(2 * NODES)]
        clients, peers = addresses[:NODES], addresses[NODES:]
        # The process id for each client address.
        self.nodes: dict[str, int] = {}
        for i, (client, peer) in enumerate(zip(clients, peers, strict=True)):
            options = {
                "name": f"n{i}",
                "data-dir": f"{folder}/etcd{i}",
                "listen-client-urls": f"http://{client}",
                "advertise-client-urls": f"http://{client}",
                "listen-peer-urls": f"http://{peer}",
                "initial-advertise-peer-urls": f"http://{peer}",
                "initial-cluster": ",".join(f"n{i}=http://{peer}" for i, peer in enumerate(peers)),
                # Old revisions are never compacted here, and would exceed the default of 2 GiB.
                "quota-backend-bytes": 16 << 30,
                # Otherwise it logs each request that takes over 100 ms.
                "log-level": "error",
            }
            words = [self.program, *(f"--{name}={value}" for name, value in options.items())]
            self.nodes[client] = processes.start(words, stderr=subprocess.DEVNULL).pid
        wait_until("etcd is healthy", lambda: all(map(self.is_healthy, clients)))

    @staticmethod
    def is_healthy(address: str) -> bool:
        try:
            with urlopen(f"http://{address}/health", timeout=1) as answer:
                return bool(json.load(answer)["health"] == "true")
        except OSError:
            return False


class Valkey:
    """A primary and two replicas. All sync each write, but the primary waits only for itself."""

    def __init__(self, folder: Path, processes: Processes) -> None:
        server = installed("valkey-server")
        self.tools = server.parent
        ports = free_ports(NODES)
        self.address = ["-h", "127.0.0.1", "-p", ports[0]]
        for port in ports:
            (data := folder / f"valkey-{port}").mkdir()
            words = [server, "--bind", "127.0.0.1", "--port", port, "--dir", data, "--save", ""]
            words += ["--appendonly", "yes", "--appendfsync", "always"]
            words += [] if port == ports[0] else ["--replicaof", "127.0.0.1", ports[0]]
            processes.start([*map(str, words)], stdout=subprocess.DEVNULL)
        info = [self.tools / "valkey-cli", *self.address, "info", "replication"]
        wait_until("Valkey has replicas", lambda: output(*info).count("state=online") == NODES - 1)

    def rate(self, work: str, clients: int, keys: int, requests: int) -> float:
        """Returns the requests a second of Valkey's own load generator, with keys of 24 bytes."""
        key = "bench:v:0000__rand_int__"
        command = ["SET", key, secrets.token_hex(50)] if work == "put" else ["GET", key]
        load = ["-c", clients, "-r", keys, "-n", requests, "--csv", *command]
        told = output(self.tools / "valkey-benchmark", *self.address, *load)
        return float(next(csv.DictReader(io.StringIO(told)))["rps"])


class Kvrocks:
    """A primary and two replicas. The primary syncs each write, and waits for no replica."""

    def __init__(self, folder: Path, processes: Processes) -> None:
        server, ports = installed("kvrocks"), free_ports(NODES)
        self.address = ["-h", "127.0.0.1", "-p", ports[0]]
        for port in ports:
            (data := folder / f"kvrocks-{port}").mkdir()
            lines = ["bind 127.0.0.1", f"port {port}", f"dir {data}", f"log-dir {data}"]
            lines += ["rocksdb.write_options.sync yes"]
            lines += [] if port == ports[0] else [f"slaveof 127.0.0.1 {ports[0]}"]
            (config := data / "kvrocks.conf").write_text("\n".join(lines))
            processes.start([str(server), "-c", str(config)], stdout=subprocess.DEVNULL)
        cli = installed("valkey-server").with_name("valkey-cli")
        info = [cli, *self.address, "info", "replication"]
        wait_until("Kvrocks has replicas", lambda: f"connected_slaves:{NODES - 1}" in output(*info))


class Garage:
    """Three nodes with three replicas, which sync data and metadata, and compress nothing."""

    def __init__(self, folder: Path, processes: Processes) -> None:
        program = installed("garage")
        ports, secret = free_ports(2 * NODES), secrets.token_hex(32)
        self.url = f"http://127.0.0.1:{ports[NODES]}/bench"
        self.key = f"GK{secrets.token_hex(12)}", secrets.token_hex(32)
        nodes, self.servers = [], []
        for rpc, api in zip(ports[:NODES], ports[NODES:], strict=True):
            config = folder / f"garage-{rpc}.toml"
            config.write_text(
                f"metadata_dir = '{folder}/meta-{rpc}'\ndata_dir = '{folder}/data-{rpc}'\n"
                f"replication_factor = {NODES}\nmetadata_fsync = true\ndata_fsync = true\n"
                f"compression_level = 'none'\nrpc_secret = '{secret}'\n"
                f"rpc_bind_addr = '127.0.0.1:{rpc}'\nrpc_public_addr = '127.0.0.1:{rpc}'\n"
                f"[s3_api]\ns3_region = 'garage'\napi_bind_addr = '127.0.0.1:{api}'\n"
            )
            nodes.append([str(program), "-c", str(config)])
            self.servers.append(processes.start([*nodes[-1], "server"], stderr=subprocess.DEVNULL))
        wait_until("Garage runs", lambda: all(output(*node, "status") for node in nodes))
        first = nodes[0]
        for zone, node in enumerate(nodes):
            name = output(*node, "node", "id", "--quiet").strip()
            if node != first:
                output(*first, "node", "connect", name)
            output(*first, "layout", "assign", "--zone", zone, "--capacity", "10G", name[:16])
        output(*first, "layout", "apply", "--version", 1)
        wait_until("Garage has its layout", lambda: bool(output(*first, "bucket", "list")))
        output(*first, "key", "import", "--yes", *self.key)
        output(*first, "bucket", "create", "bench")
        output(*first, "bucket", "allow", "--read", "--write", "bench", "--key", self.key[0])
