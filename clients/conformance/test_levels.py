"""Consistency levels, the order of plain writes, and sessions."""

import time
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
from dunlin.testing import Cluster, Faults

from driver import CLOCK_OFFSETS, Driver, command, ok, refusal
from keyspace import Keyspace
from proxy import Proxy, Request, response
from waiting import wait_until_whole


def check_needs_a_majority(db: Driver, *writes: dict[str, Any]) -> None:
    for answer in db("parallel", items=[it | {"timeout": 700} for it in writes]):
        assert db.is_in_doubt(answer) or refusal(answer) in ("UNAVAILABLE", "READ_TIMEOUT")


def test_the_wall_clocks_are_wrong(db: Driver, other: Driver, foreign: Driver) -> None:
    for role, driver in {"db": db, "other": other, "foreign": foreign}.items():
        assert driver("clock") / 1000 - time.time() == pytest.approx(CLOCK_OFFSETS[role], abs=60)


def test_writes_at_one_succeed_in_a_minority(
    db: Driver,
    cluster: Cluster,
    http: httpx.Client,
    keyspace: Keyspace,
    proxy: Proxy,
    outages: Faults,
) -> None:
    db.connect(urls=proxy.urls[2:])
    db("incr", key="serial", by="1")
    db("put", key="put", value="old")
    db("delete", key="deleted")
    ok(*db("batch", items=[command("put", key="item", value="old")]))
    assert db("get", key="put")["value"] == b"old"
    plain, serial = ["new"], ["serial"]
    (serial if db.language.default_put_is_serial else plain).extend(["put", "deleted", "item"])

    partition = outages.partition(3)
    for key in plain:
        db("put", key=key, value="first", level="one")
        assert db("get", key=key, level="one")["value"] == b"first"
        with outages.lose_reply(only="writes", count=1):
            db("delete", key=key, level="one")
        assert db("get", key=key, level="one") is None
        with outages.lose_reply(only="writes", count=1):
            ok(*db("batch", items=[command("put", key=key, value="second")], level="one"))
        with outages.lose_reply(only="writes", count=1):
            db("put", key=key, value="last", level="one")
    assert proxy.lost_writes >= 3 * len(plain)
    check_needs_a_majority(db, *(command("put", key=it, value="x", level="one") for it in serial))

    partition.end()
    wait_until_whole(cluster, http)
    contents = keyspace.contents()
    assert {contents[key.encode()] for key in plain} == {b"last"}


def test_the_default_level_is_that_of_the_keyspace(
    db: Driver, cluster: Cluster, keyspace: Keyspace, outages: Faults
) -> None:
    keyspace.alter(read_level="one", write_level="one")
    keyspace.put("old", "v", level="all")
    db.connect(urls=cluster.urls[2:])
    outages.partition(3)
    assert db("get", key="old")["value"] == b"v"
    assert len(db("scan", prefix="old")) == 1
    if db.language.default_put_is_serial:
        check_needs_a_majority(db, command("put", key="k", value="v"))
    else:
        db("put", key="k", value="v")
        db("delete", key="old")
        ok(*db("batch", items=[command("put", key="item", value="v")]))
        assert [it["key"] for it in db("scan", prefix="")] == [b"item", b"k"]
        check_needs_a_majority(db, command("put", key="k", value="v", level="quorum"))


@pytest.mark.parametrize("level", [None, "one"], ids=["default", "one"])
def test_alternating_writers_never_lose_the_later_write(
    db: Driver, other: Driver, cluster: Cluster, keyspace: Keyspace, level: str | None
) -> None:
    db.connect(urls=cluster.urls[:1])
    other.connect(urls=cluster.urls[1:2])
    # A read between two writes would hide a lagging clock, so each pair gets its own key.
    for number in range(30):
        first, second = (db, other) if number % 2 else (other, db)
        first("put", key=str(number), value="earlier", level=level)
        second("put", key=str(number), value="later", level=level)
    assert list(keyspace.contents().values()) == [b"later"] * 30
    writers = enumerate([db, other] * 10)
    versions = [it("put", key="k", value=str(number), level=level) for number, it in writers]
    assert versions == sorted(set(versions))
    assert keyspace.contents()[b"k"] == b"19"


def test_slow_responses_do_not_backdate_writes(
    db: Driver, other: Driver, keyspace: Keyspace, proxy: Proxy
) -> None:
    def delay(request: Request) -> None:
        request.response_delay_seconds = 0.05

    proxy.intercept = delay
    for key in "abcdefgh":
        other("put", key=key, value="earlier", level="one")
        db("put", key=key, value="later", level="one")
    assert list(keyspace.contents().values()) == [b"later"] * 8


def test_the_floor_of_one_keyspace_moves_no_id_of_another(db: Driver, proxy: Proxy) -> None:
    ahead = time.time_ns() // 1000 + 15_000_000
    proxy.intercept = lambda _: response(403, f"Dunlin-Clock: {ahead}")
    db.refusal("get", key="k", keyspace="another")
    proxy.intercept = lambda _: None
    db("put", key="k", value="v", level="one", timeout=3000)
    assert int(proxy.writes[0].target.partition("write_id=")[2][:16]) < ahead


@pytest.mark.parametrize("op", ["put", "delete", "batch", "upload"])
def test_a_superseded_write_is_reported_and_not_retried(
    db: Driver, keyspace: Keyspace, proxy: Proxy, tmp_path: Path, op: str
) -> None:
    def overtake(request: Request) -> None:
        if request.is_write:
            time.sleep(0.1)
            keyspace.put("k", "other", level="all")
            # A node takes a more recent version for a concurrent write.
            time.sleep(0.1)

    (path := tmp_path / "value").write_text("v")
    fields: dict[str, Any] = {
        "put": {"key": "k", "value": "v"},
        "delete": {"key": "k"},
        "batch": {"items": [command("put", key=key, value="v") for key in "jk"]},
        "upload": {"key": "k", "path": str(path)},
    }
    db("superseded")
    db(op, **fields[op], level="one")
    assert db("superseded") is False
    proxy.intercept = overtake
    db(op, **fields[op], level="one")
    assert db("superseded") is True
    assert len(proxy.writes) == 2
    assert keyspace.contents()[b"k"] == b"other"


@pytest.mark.parametrize("in_batch", [False, True], ids=["put", "batch"])
def test_a_resumed_session_overwrites_a_version_from_a_fast_clock(
    db: Driver, http: httpx.Client, keyspace: Keyspace, proxy: Proxy, in_batch: bool
) -> None:
    db.connect(urls=proxy.urls[1:2])
    for _ in range(10):
        db("put", key="warm-up", value="v", level="one")
    hello = http.get(f"/v1/hello/{keyspace.name}").json()
    ahead = http.put(
        f"/v1/kv/{keyspace.name}/k",
        content="earlier",
        params={"write_id": f"{hello['time_micros'] + 300_000}.{'1' * 16}.{hello['basis']}"},
        headers={"x-dunlin-session": "new"},
    )
    db("session", name="s", token=(token := ahead.raise_for_status().headers["x-dunlin-session"]))
    proxy.requests.clear()
    if in_batch:
        items = [command("put", key=key, value="later") for key in "jk"]
        assert all(map(ok, db("batch", items=items, session="s")))
    else:
        db("put", key="k", value="later", session="s")
    assert keyspace.contents()[b"k"] == b"later"
    assert "/hello/" in proxy.requests[0].target
    assert proxy.requests[0].headers["x-dunlin-session"] == token


def test_a_session_reads_its_writes_at_a_lagging_node(
    db: Driver, other: Driver, cluster: Cluster, outages: Faults
) -> None:
    db.connect(urls=cluster.urls[:1])
    other.connect(urls=cluster.urls[2:])
    outages.lag(3, by=60)
    session = {"session": "s", "level": "session"}
    db("session", name="s")
    writes = [command("put", key=key, value="v", **session) for key in "ab"]
    assert all(map(ok, db("parallel", items=writes)))
    ok(*db("batch", items=[command("put", key="c", value="v")], **session))
    other("session", name="s", token=db("session_token", name="s"))
    for key in "cba":
        assert other("get", key=key, level="one") is None
        assert other("get", key=key, **session)["value"] == b"v"


@pytest.mark.parametrize("op", ["incr", "transact"])
def test_a_session_reads_a_write_that_it_has_settled(
    db: Driver, other: Driver, cluster: Cluster, outages: Faults, op: str
) -> None:
    db.connect(urls=cluster.urls[:1])
    other.connect(urls=cluster.urls[2:])
    fields: dict[str, Any] = {"key": "k", "by": "1"}
    fields = {"items": [command("incr", **fields)]} if op == "transact" else fields
    db("session", name="s")
    db("delete", key="warm-up", session="s")
    assert other("get", key="k", level="all") is None
    outages.lag(3, by=60)
    with outages.lose_reply(only="writes"):
        assert db.is_in_doubt(db.ask(op, **fields, session="s", timeout=2000))
    version = db("settle", session="s")
    other("session", name="s", token=db("session_token", name="s"))
    assert other("get", key="k", level="one") is None
    assert (other("get", key="k", session="s") or {}).get("version") == version is not None


def test_a_session_passes_on_its_latest_token(db: Driver, proxy: Proxy) -> None:
    session = {"session": "s", "level": "session"}
    db("session", name="s")
    db("put", key="a", value="v", **session)
    first = db("session_token", name="s")
    db("batch", items=[command("put", key="b", value="v")], **session)
    assert proxy.writes[-1].headers["x-dunlin-session"] == first
    second = db("session_token", name="s")
    assert second != first
    db("session", name="resumed", token=second)
    db("get", key="b", session="resumed", level="session")
    assert proxy.requests[-1].headers["x-dunlin-session"] == second


def test_a_session_defaults_to_its_own_level(db: Driver, proxy: Proxy) -> None:
    db("session", name="s")
    db("put", key="k", value="1", session="s")
    db("get", key="k", session="s")
    assert all("consistency=session" in it.target for it in proxy.requests if "/kv/" in it.target)


def test_a_session_takes_serial_writes(db: Driver) -> None:
    db("session", name="s")
    db("put", key="k", value="1", if_absent=True, session="s")
    db("incr", key="k", by="1", session="s")
    items = [command("incr", key="k", by="1"), command("put", key="plain", value="v")]
    assert all(map(ok, db("batch", items=items, session="s")))
    db("append", key="k", value="4", session="s")
    db("update", key="k", value="5", session="s")
    db("expire", key="k", ttl=60_000, session="s")
    assert db("get", key="k", session="s")["value"] == b"345"
    db("delete", key="k", if_value="345", session="s")


def test_an_update_is_serial_at_any_level(db: Driver, keyspace: Keyspace) -> None:
    db("update", key="k", value="v", level="one")
    assert keyspace.contents() == {b"k": b"v"}


@pytest.mark.parametrize(
    "level",
    ["one", "2", "quorum", "all", "local-one", "local-quorum", "each-quorum", "bounded(9s)"],
)
def test_serial_writes_take_any_level(
    db: Driver, keyspace: Keyspace, tmp_path: Path, level: str
) -> None:
    run = partial(db, level=level)
    version = run("put", key="k", value="0", if_absent=True)
    assert (
        db.refusal("put", key="k", value="", if_absent=True, level=level) == "PRECONDITION_FAILED"
    )
    run("put", key="k", value="1", if_version=version)
    run("put", key="k", value="2", if_value="1")
    run("put", key="k", value="3", if_after=True)
    run("incr", key="k", by="1")
    run("append", key="k", value="0")
    run("expire", key="k", ttl=60_000)
    run("update", key="k", value="0")
    run("update_many", items=[command("append", key="k", value="0")])
    run("transact", items=[command("incr", key="k", by="1")])
    (path := tmp_path / "value").write_bytes(bytes(300_000))
    run("upload", key="large", path=str(path), if_absent=True)
    run("delete", key="large", if_present=True)
    items = [
        command("incr", key="k", by="1"),
        command("put", key="plain", value="v"),
        command("put", key="new", value="v", if_absent=True),
        command("get", key="missing"),
        command("put", key="tagged", value="v", if_absent=True, attributes={"a": "b"}),
    ]
    total, plain, new, missing, _ = map(ok, run("batch", items=items))
    assert (total, missing) == ("4002", None)
    assert [plain, new] == [db("get", key=it, level="all")["version"] for it in ("plain", "new")]
    assert keyspace.contents() == {b"k": b"4002", b"plain": b"v", b"new": b"v", b"tagged": b"v"}


def test_only_the_serial_writes_of_a_call_leave_its_level(
    db: Driver, cluster: Cluster, outages: Faults
) -> None:
    db.connect(urls=cluster.urls[:1])
    outages.partition(3)
    plain = command("put", key="plain", value="v", if_absent=False)
    items = [command("incr", key="n", by="1"), plain, command("get", key="missing")]
    total, *others = db("batch", items=items, level="all", timeout=2000)
    assert ok(total) == "1"
    assert all("error" in it for it in others), others
    db.connect(urls=cluster.urls[2:])
    check_needs_a_majority(
        db,
        command("put", key="k", value="v", if_absent=True, level="one"),
        command("incr", key="n", by="1", level="one"),
    )
