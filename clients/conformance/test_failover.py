"""Nodes that are down or frozen, and cancellation."""

import socket
import time
from collections.abc import Iterator

import pytest
from dunlin.testing import Cluster, Faults

from driver import Driver
from keyspace import Keyspace
from proxy import Proxy
from waiting import wait_until


@pytest.fixture
def dead_url() -> Iterator[str]:
    """A reserved port that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


def test_a_write_that_reaches_no_node_is_definite(db: Driver, dead_url: str) -> None:
    db.connect(urls=[dead_url])
    assert db.refusal("incr", key="k", by="1", timeout=300) == "CONNECT"


def test_a_dead_node_is_passed_over(db: Driver, cluster: Cluster, dead_url: str) -> None:
    # A client starts at a random node, so all of these avoid the dead one once in a million runs.
    for number in range(1, 21):
        db.connect(urls=[dead_url, cluster.urls[0]])
        assert db("incr", key="k", by="1") == str(number)


def test_a_frozen_node_costs_one_timeout(db: Driver, proxy: Proxy, outages: Faults) -> None:
    db("put", key="k", value="v")
    outages.pause(frozen := proxy.requests[-1].node)
    proxy.requests.clear()
    db("put", key="k", value="w", timeout=5000)
    for number in range(1, 4):
        db("incr", key="sum", by="1")
        assert db("get", key="sum")["value"] == b"%d" % number
        db("put", key="plain", value="v", level="one")
    assert [it.status for it in proxy.requests if it.node is frozen] == [None]


def test_a_lock_and_a_watch_survive_a_frozen_node(
    db: Driver, other: Driver, cluster: Cluster, proxy: Proxy, outages: Faults
) -> None:
    lease_seconds = 4
    db("watch", name="w", prefix="k")
    assert db("lock", name="job", lease=lease_seconds * 1000, wait=0)
    [frozen] = {it.node for it in proxy.requests}
    outages.pause(frozen)
    expiry = time.monotonic() + lease_seconds
    proxy.requests.clear()
    other.connect(urls=[it.url for it in cluster.nodes if it is not frozen])
    other("put", key="k", value="missed")

    assert {it["type"] for it in db.changes_until("w", b"k", b"missed")} == {"put"}
    time.sleep(max(0, expiry - time.monotonic()))
    assert db("held", name="job") is True
    assert other("lock", name="job", lease=15_000, wait=0) is None
    # A renewal may begin with a `hello`.
    renewals = [it for it in proxy.requests if it.is_write or "/hello/" in it.target]
    assert {it.status for it in renewals if it.node is frozen} == {None}
    assert any("/watch/" in it.target and it.node is not frozen for it in proxy.requests)


def test_a_cancelled_read_is_definite(db: Driver, proxy: Proxy, faults: Faults) -> None:
    assert db("get", key="k") is None
    with faults.lose_reply(stall=60):
        assert db.refusal("get", key="k", cancel_after=300) == "CANCELLED"
        wait_until(lambda: len(proxy.requests) > 1)
    assert [it.status for it in proxy.requests] == [404, None]
    assert db("get", key="k") is None


def test_a_write_that_is_cancelled_in_flight_is_in_doubt(
    db: Driver, keyspace: Keyspace, proxy: Proxy, faults: Faults
) -> None:
    db("incr", key="k", by="1")
    proxy.requests.clear()
    with faults.lose_reply(only="writes", stall=60):
        assert db.is_in_doubt(db.ask("incr", key="k", by="1", cancel_after=500))
        wait_until(lambda: keyspace.contents() == {b"k": b"2"})
    assert [it.status for it in proxy.writes] == [None]
    assert db("incr", key="k", by="1") == "3"
