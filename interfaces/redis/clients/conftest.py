"""Starts the clusters for the tests of real Redis clients. `.ci/redis` runs them."""

import socket
import subprocess
import threading
import tomllib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest
import redis
from dunlin.testing import Cluster

HOST = "127.0.0.1"


def port_of(cluster: Cluster, node: int = 0) -> int:
    listen = tomllib.loads(cluster.nodes[node].config.read_text())["redis"]["listen"]
    return int(listen.removeprefix(f"{HOST}:"))


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    """Node 0 has the defaults, node 1 splits commands on several keys, and node 2 gets killed."""
    with Cluster(nodes=3) as cluster:
        node = cluster.nodes[1]
        text = node.config.read_text().replace("[redis]", '[redis]\ncross_key = "split"')
        node.config.write_text(text)
        node.restart()
        cluster.heal()
        yield cluster


@pytest.fixture
def urls(cluster: Cluster) -> list[str]:
    urls = [f"redis://{HOST}:{port_of(cluster, node)}" for node in range(2)]
    redis.from_url(urls[0]).flushdb()
    return urls


class Connection:
    def __init__(self, port: int) -> None:
        self.file = socket.create_connection((HOST, port), timeout=60).makefile("rwb")

    def send(self, commands: list[list[str]]) -> list[Any]:
        for words in commands:
            bulks = "".join(f"${len(it)}\r\n{it}\r\n" for it in words)
            self.file.write(f"*{len(words)}\r\n{bulks}".encode("latin-1"))
        self.file.flush()
        return [self.reply() for _ in commands]

    def reply(self) -> tuple[str, Any]:
        line = self.file.readline().decode("latin-1")
        kind, rest = line[0], line[1:-2]
        if kind in "$=" and rest != "-1":
            return kind, self.file.read(int(rest) + 2)[:-2]
        if kind in "*%~" and rest != "-1":
            return kind, [self.reply() for _ in range(int(rest) * (2 if kind == "%" else 1))]
        return kind, rest


@pytest.fixture(scope="session")
def valkey(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with socket.create_server((HOST, 0)) as probe:
        port = probe.getsockname()[1]
    words = ["valkey-server", "--bind", HOST, "--port", str(port), "--save", ""]
    with subprocess.Popen(words, cwd=tmp_path_factory.mktemp("v"), stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout and any(b"Ready to accept" in it for it in server.stdout)
            yield port
        finally:
            server.terminate()


@contextmanager
def failure(cluster: Cluster) -> Iterator[Callable[[], None]]:
    """Yields a function that kills a node, and restarts the node afterwards."""
    try:
        yield cluster.nodes[2].kill
    finally:
        cluster.heal()


def while_a_node_dies(cluster: Cluster, work: Callable[[int], object], times: int) -> list[object]:
    """Calls `work` from four threads, and kills a node after a third of the calls."""
    due = threading.Event()

    def call(number: int) -> object:
        if number == times // 3:
            due.set()
        return work(number)

    with failure(cluster) as kill, ThreadPoolExecutor(4) as pool:
        results = pool.map(call, range(times))
        due.wait()
        kill()
        return list(results)
