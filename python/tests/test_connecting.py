"""Finding a cluster, tokens and TLS, forks, and the end of a test cluster."""

import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import dunlin
from dunlin import Client
from dunlin.testing import Cluster


@pytest.fixture(autouse=True)
def _no_cluster_is_known(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("DUNLIN_URL", "DUNLIN_CONTEXT", "DUNLIN_TOKEN", "DUNLIN_CA", "XDG_RUNTIME_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))


def test_the_environment_names_the_cluster(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with pytest.raises(dunlin.Unavailable, match="start one with `dunlin dev`"):
        Client()
    monkeypatch.setenv("DUNLIN_CONTEXT", str(cluster.context))
    assert Client().url in cluster.urls
    monkeypatch.setenv("DUNLIN_URL", f"{cluster.urls[0]}/, {cluster.urls[0]}")
    assert Client().url == cluster.urls[0]
    (tmp_path / "no-http").write_text('nodes = ["db1:7400"]')
    for options, words in [
        ({"urls": "db1:7480"}, "no address such as"),
        ({"urls": f"{cluster.urls[0]}/v1/kv/default"}, "is a route"),
        ({"urls": []}, "empty"),
        ({"urls": "https://me:secret@db1"}, "pass a `token`"),
        ({"urls": "https://db1", "ca": tmp_path / "none"}, "authority"),
        ({"token": "a\nb"}, "damaged"),
        ({"context": tmp_path / "no-http"}, "no HTTP address"),
        ({"context": cluster.ca}, "cannot use the context file"),
    ]:
        with pytest.raises(dunlin.InvalidRequest, match=words):
            Client(**options)


def test_tls_needs_the_authority_and_a_token_or_certificate() -> None:
    with Cluster(1, auth=True, tls=True) as cluster:
        with Client(context=cluster.context) as db, db.watch("a") as watch:
            db.put("a", "1")
            assert watch.poll(30).value == b"1"
            while watch.poll(0.05):
                pass
        token = cluster.create_token("reader", read="default")
        with Client(context=cluster.context, token=token) as db:
            assert db.get("a") == b"1"
            with pytest.raises(dunlin.AccessDenied, match="FORBIDDEN"):
                db.put("a", "2")
            with pytest.raises(dunlin.AccessDenied, match="FORBIDDEN"):
                db.lock("job").acquire()
        with Client(cluster.urls, ca=cluster.ca.read_text()) as db:  # noqa: SIM117
            with pytest.raises(dunlin.AccessDenied, match="UNAUTHENTICATED"):
                db.get("a")
        with Client(cluster.urls, token=token, timeout=1000) as db:  # noqa: SIM117
            with pytest.raises(dunlin.Unavailable, match="as `ca`"):
                db.get("a")
    assert not cluster.nodes[0].is_running
    assert not cluster.folder.exists()


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_fork_has_connections_of_its_own(db: Client) -> None:
    db.put_many({"parent": "parent", "child": "child"})
    name, is_right = "parent" if (child := os.fork()) else "child", False
    try:
        is_right = all(db.get(name) == name.encode() for _ in range(50))
    finally:
        if not child:
            os._exit(not is_right)
    assert (os.waitpid(child, 0)[1], is_right) == (0, True)


def test_a_cluster_keeps_its_ports_reserved_while_no_node_runs() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as rival:
        with Cluster(1) as cluster:
            cluster.nodes[0].kill()
            base = int(cluster.nodes[0].address.rpartition(":")[2])
            with pytest.raises(OSError):
                rival.bind(("127.0.0.1", base + 299))
        # These are the ranges of `dunlin dev --port auto`.
        assert (base - 7400) % 300 == 0


def test_no_node_outlives_tests_that_are_killed(tmp_path: Path) -> None:
    script = """if True:
        from dunlin.testing import Cluster
        cluster = Cluster(1)
        cluster.nodes[0].pause()
        print(cluster.urls[0], flush=True)
        input()
    """
    pipe, environment = subprocess.PIPE, os.environ | {"TMPDIR": str(tmp_path)}
    words = [sys.executable, "-c", script]
    with subprocess.Popen(words, env=environment, stdin=pipe, stdout=pipe, text=True) as tests:
        url = urlsplit(tests.stdout.readline())
        socket.create_connection((url.hostname, url.port)).close()
        tests.send_signal(signal.SIGKILL)
    with pytest.raises(ConnectionError):
        for _ in range(600):
            socket.create_connection((url.hostname, url.port)).close()
            time.sleep(0.05)
