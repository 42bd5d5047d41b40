"""Watches. test_failover.py also freezes the node of a watch."""

import json
import time

import httpx
import pytest
from dunlin.testing import Cluster, Faults

from driver import Driver, command
from keyspace import Keyspace
from proxy import Proxy, Request, problem, response
from waiting import wait_until

MISSING = problem(404, "NOT_FOUND", in_doubt=False)
UNAVAILABLE = problem(503, "UNAVAILABLE", in_doubt=False, retry="same")


def test_a_watch_of_a_prefix_reports_later_changes(db: Driver, keyspace: Keyspace) -> None:
    db("watch", name="w", prefix=b"\xff&")
    keyspace.put("outside", "v")
    key, changes = b"\xff&k", []
    for value in (b"two\n\nlines", b"", b"\xff", "🐦".encode() * 50_000):
        keyspace.put(key, value)
        changes += db.changes_until("w", key, value)
    keyspace.delete(key)
    changes += db.changes_until("w", key, None)
    assert {(it["type"], it["key"]) for it in changes} == {("put", key), ("delete", key)}
    db("close", name="w")


def test_a_watch_of_a_key_can_start_with_its_value(db: Driver, keyspace: Keyspace) -> None:
    key = b"a/../b"
    keyspace.put(key, "old")
    db("watch", name="w", key=key, initial=True)
    assert db("next", name="w")["type"] == "reset"
    changes = db.changes_until("w", key, b"old")
    keyspace.put(key + b"2", "v")
    keyspace.put(key, "new")
    changes += db.changes_until("w", key, b"new")
    assert {it["key"] for it in changes} == {key}


def test_a_watch_resumes_after_a_cut(
    db: Driver, keyspace: Keyspace, proxy: Proxy, faults: Faults
) -> None:
    db.connect(urls=proxy.urls[1:])
    db("watch", name="w", prefix="k")
    proxy.requests.clear()
    with faults.cut(2, 3):
        keyspace.put("k", "missed")
    assert {it["type"] for it in db.changes_until("w", b"k", b"missed")} == {"put"}
    assert any("/watch/" in it.target for it in proxy.requests)


def ready_then(http: httpx.Client, request: Request, rest: str) -> bytes:
    """Returns a stream with the node's own `ready` event."""
    with http.stream("GET", request.node.url + request.target) as stream:
        ready = "\n".join(iter(stream.iter_lines().__next__, ""))
    return response(200, "Content-Type: text/event-stream", body=f"{ready}\n\n{rest}")


def test_a_watch_moves_on_after_a_failure_event(
    db: Driver, http: httpx.Client, keyspace: Keyspace, proxy: Proxy
) -> None:
    error = {"status": 429, "code": "TOO_MANY_REQUESTS", "detail": "slow down"}
    error |= {"in_doubt": False, "retry": "same"}
    event = f"event: failure\ndata: {json.dumps(error)}\n\n"
    keyspace.put("k", "old")
    proxy.intercept = lambda it: ready_then(http, it, event) if len(proxy.requests) == 1 else None
    db("watch", name="w", key="k", initial=True)
    assert db.changes_until("w", b"k", b"old")[0]["type"] == "reset"
    assert proxy.requests[0].node is not proxy.requests[1].node
    assert all("require_quorum=true" in it.target for it in proxy.requests)


def test_a_watch_waits_while_only_old_nodes_respond(
    db: Driver, http: httpx.Client, keyspace: Keyspace, proxy: Proxy
) -> None:
    def replace(request: Request) -> bytes | None:
        if len(proxy.requests) == 1:
            return ready_then(http, request, "")
        return problem(400, "INVALID_ARGUMENT") if len(proxy.requests) <= 4 else None

    proxy.intercept = replace
    db("watch", name="w", key="k")
    keyspace.put("k", "v")
    assert db("next", name="w")["value"] == b"v"


def test_a_watch_finds_a_large_value_that_a_quorum_lacks(
    db: Driver, other: Driver, proxy: Proxy
) -> None:
    db("watch", name="w", key="k")
    proxy.intercept = lambda it: None if "consistency=all" in it.target else MISSING
    other("put", key="k", value=bytes(300_000))
    assert len(db("next", name="w", cancel_after=10_000)["value"]) == 300_000


@pytest.mark.parametrize("state", ["missing", "older"])
def test_a_watch_waits_until_a_quorum_has_a_large_value(
    db: Driver, other: Driver, proxy: Proxy, state: str
) -> None:
    stale = {"missing": MISSING, "older": response(200, f'ETag: "{"0" * 26}"', body="old")}

    def lag(request: Request) -> bytes | None:
        if "consistency=all" in request.target:
            return UNAVAILABLE
        has_caught_up = any("consistency=quorum" in it.target for it in proxy.requests[:-1])
        return stale[state] if "/kv/" in request.target and not has_caught_up else None

    db("watch", name="w", key="k")
    proxy.intercept = lag
    other("put", key="k", value=bytes(300_000))
    assert len(db("next", name="w", cancel_after=10_000)["value"]) == 300_000


@pytest.mark.parametrize(
    "reply",
    [
        MISSING,
        response(200, f'ETag: "{"0" * 26}"', body="old"),
        problem(507, "DISK_FULL", in_doubt=False),
        problem(409, "MISSING_CHUNKS", in_doubt=False, retry="same"),
        problem(503, "OVERLOADED", in_doubt=False, retry="same"),
    ],
    ids=["missing", "older", "disk_full", "missing_chunks", "overloaded"],
)
def test_a_watch_backs_off_until_a_large_value_is_readable(
    db: Driver, other: Driver, proxy: Proxy, reply: bytes
) -> None:
    reads: list[float] = []

    def withhold(request: Request) -> bytes | None:
        if "/kv/" not in request.target:
            return None
        reads.append(time.monotonic())
        return reply if reads[-1] < reads[0] + 3 else None

    db("watch", name="w", key="k")
    proxy.intercept = withhold
    other("put", key="k", value=bytes(300_000))
    assert len(db("next", name="w", cancel_after=15_000)["value"]) == 300_000
    assert len(reads) < 45


@pytest.mark.parametrize("is_down", [False, True], ids=["healthy", "replica_down"])
@pytest.mark.parametrize("ttl", [None, 1000], ids=["deleted", "expired"])
def test_a_vanished_large_value_does_not_stall_a_watch(
    db: Driver, other: Driver, keyspace: Keyspace, proxy: Proxy, ttl: int | None, is_down: bool
) -> None:
    def vanish(request: Request) -> bytes | None:
        if "/kv/" in request.target:
            if ttl is None:
                keyspace.delete("large")
            wait_until(lambda: b"large" not in keyspace.contents())
        return UNAVAILABLE if is_down and "consistency=all" in request.target else None

    db("watch", name="w", key="large")
    proxy.intercept = vanish
    other("put", key="large", value=bytes(300_000), ttl=ttl)
    db.changes_until("w", b"large", None)


@pytest.mark.slow
def test_a_watch_leaves_a_partitioned_node_that_still_sends_heartbeats(
    db: Driver, other: Driver, cluster: Cluster, proxy: Proxy, outages: Faults
) -> None:
    db("watch", name="w", prefix="k")
    stream = proxy.requests[-1]
    outages.partition(stream.node)
    other.connect(urls=[it.url for it in cluster.nodes if it is not stream.node])
    other("put", key="k", value="missed")
    received = stream.response_bytes
    assert db("next", name="w", cancel_after=50_000)["value"] == b"missed"
    assert stream.response_bytes > received, "the node was silent"
    assert proxy.requests[-1].node is not stream.node


def test_waiting_for_a_change_can_be_cancelled(db: Driver) -> None:
    db("watch", name="w", key="k")
    assert db.refusal("next", name="w", cancel_after=100) == "CANCELLED"


def test_a_watch_of_an_unknown_keyspace_fails(db: Driver) -> None:
    assert db.refusal("watch", name="w", key="k", keyspace="missing") == "UNKNOWN_KEYSPACE"


@pytest.mark.parametrize("count", [0, 1500])
def test_the_end_of_the_initial_listing_is_reported(db: Driver, count: int) -> None:
    keys = {b"k%d" % it for it in range(count)}
    db("batch", items=[command("put", key=it, value="v") for it in keys], level="all")
    assert {it["key"] for it in db("listing", prefix="k")} == keys


def test_another_client_resumes_from_a_token(db: Driver, other: Driver, keyspace: Keyspace) -> None:
    db("watch", name="w", prefix="k")
    keyspace.put("k1", "seen", level="all")
    db.changes_until("w", b"k1", b"seen")
    token = db("watch_token", name="w")
    db("close", name="w")
    keyspace.delete("k1")
    other("watch", name="w", prefix="k", resume=token, initial=True)
    assert "reset" not in {it["type"] for it in other.changes_until("w", b"k1", None)}


def test_a_watch_fails_if_its_keyspace_is_dropped(db: Driver, http: httpx.Client) -> None:
    db("watch", name="w", key="k", keyspace=(dropped := Keyspace(http)).name)
    dropped.drop()
    assert db.refusal("next", name="w", cancel_after=30_000) == "UNKNOWN_KEYSPACE"
