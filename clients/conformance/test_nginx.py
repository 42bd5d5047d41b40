"""The clients behind nginx, with the configuration of the manual."""

import hashlib
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from dunlin.testing import Cluster, Faults

from driver import Driver, command, ok
from keyspace import Keyspace
from waiting import wait_until

MANUAL = Path(__file__).resolve().parents[2] / "docs/http.md"
ODD = sorted([b"a/b", b"a//b", b"a%2Fb", b"..", b"../x", b"a:batch", b"\xff +?#&"])


@pytest.fixture(scope="module")
def nginx(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    program = shutil.which("nginx") or pytest.fail("nginx is missing: install it", pytrace=False)
    with socket.create_server(("127.0.0.1", 0)) as free:
        host, port = free.getsockname()
    [block] = re.findall(r"(?s)```nginx\n(.*?)```", MANUAL.read_text())
    addresses = {f"748{at}": it.rpartition(":")[2] for at, it in enumerate(cluster.urls)}
    block = re.sub(r"(?<=:)(748\d|8080)", lambda it: addresses.get(it[0], str(port)), block)
    folder = tmp_path_factory.mktemp("nginx")
    kinds = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
    paths = "".join(f"{it}_temp_path {it};" for it in kinds)
    head = "daemon off; master_process off; pid pid; events {}"
    (folder / "conf").write_text(f"{head} http {{ access_log off; {paths} {block} }}")

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((host, port)) == 0

    with subprocess.Popen([program, "-p", folder, "-c", "conf", "-e", "log"]) as process:
        try:
            wait_until(listens)
            yield f"http://{host}:{port}"
        finally:
            process.terminate()


@pytest.fixture(autouse=True)
def behind(db: Driver, nginx: str) -> None:
    db.connect(urls=[nginx], timeout=30_000)


def test_keys_values_and_ranges_pass_unchanged(db: Driver) -> None:
    for key in ODD:
        db("put", key=key, value=key, level="all")
    assert [db("get", key=it)["value"] for it in ODD] == ODD
    assert [it["key"] for it in db("listing", prefix="..")] in (ODD[:2], ODD[1::-1])
    db("put", key="large", value=(value := bytes(range(251)) * 8000))
    part = db("download", key="large", offset=1_000_000, length=300_000)
    assert part["sha256"] == hashlib.sha256(value[1_000_000:1_300_000]).hexdigest()


def test_writes_apply_once_after_lost_replies(
    db: Driver, keyspace: Keyspace, faults: Faults
) -> None:
    items = [command("incr", key="n", by="1"), command("update", key="log", value="x")]
    assert db("lock", name="job", lease=15_000, wait=0)
    for _ in range(3):
        with faults.lose_reply(only="writes", count=2):
            list(map(ok, db("parallel", items=items)))
    found = keyspace.contents()
    assert (found[b"n"], found[b"log"], db("held", name="job")) == (b"3", b"xxx", True)
