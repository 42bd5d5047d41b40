"""Maps and sets."""

import time
from collections.abc import Iterator
from typing import Any

import httpx
import pytest
from dunlin.testing import Cluster, Faults

from driver import Driver, command, ok
from keyspace import Keyspace
from proxy import Proxy, Request, problem

ODD = sorted([b"a", b"a/b", b"a%2Fb", b"%", b".", b"..", b"a:batch", b"a/map/", b"\0\xff +?#&"])


@pytest.fixture
def keyspace(http: httpx.Client) -> Iterator[Keyspace]:
    yield (keyspace := Keyspace(http, merging=True))
    keyspace.drop()


def items(db: Driver, **fields: Any) -> list[bytes]:
    return [it["key"] for it in db("items", **fields)]


def test_any_bytes_name_a_collection_or_an_item(
    db: Driver, cluster: Cluster, keyspace: Keyspace
) -> None:
    # nginx refuses a NUL byte in a path.
    db.connect(urls=cluster.urls)
    for it in ODD:
        db("put", map=it, key=it, value=it)
        db("add", set="a", key=it)
    assert keyspace.contents()[b"a%2Fb/map/a/b"] == b"a/b"
    assert items(db, set="a") == ODD
    for it in ODD:
        assert db("get", map=it, key=it)["value"] == it
        assert [(item["key"], item["value"]) for item in db("items", map=it)] == [(it, it)]
        assert db("delete", map=it) == 1
        assert db("get", map=it, key=it) is None
        assert db("contains", set="a", key=it) is True
        db("remove", set="a", key=it)
        assert db("contains", set="a", key=it) is False
    assert db("delete", set="a") == 0
    assert keyspace.contents() == {}


def test_each_item_has_its_own_ttl(db: Driver) -> None:
    db("put", map="m", key="a", value="v", ttl=60_000)
    db("put", map="m", key="b", value="v")
    db("add", set="s", key="a", ttl=60_000)
    assert [bool(it["expires_at_millis"]) for it in db("scan", prefix="")] == [True, False, True]


@pytest.mark.parametrize("kind", ["map", "set"])
def test_a_superseded_removal_is_reported(
    db: Driver, keyspace: Keyspace, proxy: Proxy, kind: str
) -> None:
    def overtake(request: Request) -> None:
        if request.is_write:
            time.sleep(0.1)
            keyspace.put(f"c/{kind}/k", "", level="all")
            # A node takes a more recent version for a concurrent write.
            time.sleep(0.1)

    db("superseded")
    db("remove", **{kind: "c"}, key="k", level="one")
    assert db("superseded") is False
    proxy.intercept = overtake
    db("remove", **{kind: "c"}, key="k", level="one")
    assert db("superseded") is True
    assert items(db, **{kind: "c"}) == [b"k"]


def test_a_large_map_is_listed_and_deleted_in_pages(db: Driver, keyspace: Keyspace) -> None:
    fields = [b"%04d" % it for it in range(1100)]
    puts = [command("put", key=b"m/map/" + it, value="v") for it in fields]
    assert all(map(ok, db("batch", items=puts)))
    assert items(db, map="m") == fields
    assert items(db, map="m", start="0500", limit=2) == fields[500:502]
    assert db("delete", map="m") == len(fields)
    assert keyspace.contents() == {}


def test_a_watch_names_the_fields_of_its_map(db: Driver) -> None:
    db("put", map=b"\xff/", key="old", value="1")
    db("add", set=b"\xff/", key="member")
    db("watch", map=b"\xff/", name="w", initial=True)
    changes = db.changes_until("w", b"old", b"1")
    db("remove", map=b"\xff/", key="old")
    changes += db.changes_until("w", b"old", None)
    assert {it["key"] for it in changes if it["type"] != "reset"} == {b"old"}
    db("watch", set=b"\xff/", name="members", initial=True)
    db.changes_until("members", b"member", b"")


def test_updates_are_retried_and_late_copies_change_nothing(
    db: Driver, keyspace: Keyspace, proxy: Proxy, faults: Faults
) -> None:
    for op, key in [("add", "a"), ("add", "b"), ("add", "c"), ("remove", "a"), ("delete", None)]:
        with faults.lose_reply(only="writes", count=1):
            db(op, set="s", key=key)
    assert proxy.lost_writes >= 5
    copies = proxy.writes
    db("add", set="s", key="b")
    for request in copies:
        assert request.send_copy() < 300
    assert keyspace.contents() == {b"s/set/b": b""}


@pytest.mark.parametrize("op", ["remove", "delete"])
def test_a_removal_overrides_listed_puts_from_a_fast_clock(
    db: Driver, http: httpx.Client, keyspace: Keyspace, proxy: Proxy, op: str
) -> None:
    db.connect(urls=proxy.urls[1:2])
    for _ in range(5):
        db("remove", map="m", key="warm-up")
    hello = http.get(f"/v1/hello/{keyspace.name}").json()
    ahead = {"write_id": f"{hello['time_micros'] + 400_000}.{'1' * 16}.{hello['basis']}"}
    for field in "ab":
        http.put(f"/v1/maps/{keyspace.name}/m/{field}", params=ahead).raise_for_status()
    for key in items(db, map="m") if op == "remove" else [None]:
        db(op, map="m", key=key)
    assert keyspace.contents() == {}


@pytest.mark.parametrize("fields", ["a", "ab"])
def test_a_delete_spares_an_update_that_it_has_not_listed(
    db: Driver, keyspace: Keyspace, proxy: Proxy, fields: str
) -> None:
    def update(request: Request) -> None:
        if "dunlin-for-delete" in request.headers:
            proxy.intercept = after_listing

    def after_listing(_: Request) -> None:
        proxy.intercept = lambda _: None
        keyspace.put("m/map/a", "unseen")

    for field in fields:
        keyspace.put(f"m/map/{field}", "seen")
    # The next request is a `hello`, so the update precedes any write id of the delete.
    proxy.intercept = update
    assert db("delete", map="m") == len(fields)
    assert keyspace.contents() == {b"m/map/a": b"unseen"}


@pytest.mark.parametrize("code", ["INVALID_ARGUMENT", "INVALID_LEVEL"])
def test_a_delete_works_without_seen_versions(
    db: Driver, keyspace: Keyspace, proxy: Proxy, code: str
) -> None:
    def refuse(request: Request) -> bytes | None:
        if b"seen_version" not in request.raw:
            return None
        return b"" if len(proxy.writes) == 1 else problem(400, code, in_doubt=False)

    for member in "ab":
        keyspace.put(f"s/set/{member}", "")
    proxy.intercept = refuse
    assert db("delete", set="s") == 2
    assert keyspace.contents() == {}


def test_a_collection_continues_its_session(db: Driver, proxy: Proxy) -> None:
    db("session", name="s")
    db("add", set="s", key="a", session="s")
    token = db("session_token", name="s")
    assert token not in (None, "", "new")
    assert db("contains", set="s", key="a", session="s")
    assert proxy.requests[-1].headers["x-dunlin-session"] == token
    db("add", set="s", key="b", session="s")
    assert items(db, set="s", session="s") == [b"a", b"b"]
    assert db("delete", set="s", session="s") == 2


def test_a_delete_lists_at_the_write_level(
    db: Driver, cluster: Cluster, keyspace: Keyspace, outages: Faults
) -> None:
    keyspace.alter(read_level="one")
    outages.lag(3, by=60)
    keyspace.put("s/set/a", "")
    db.connect(urls=cluster.urls[2:])
    assert db("delete", set="s") == 1


def test_misuse_is_refused(db: Driver, keyspace: Keyspace) -> None:
    db("add", set="s", key="a")
    for op, fields in [("add", {"key": "a"}), ("delete", {}), ("watch", {"name": "w"})]:
        assert db.refusal(op, set="", **fields) == "INVALID_ARGUMENT"
        error = db.ask(op, set="s", keyspace="default", **fields)["error"]
        assert "merging keyspace" in error["message"] and not error["in_doubt"]
    assert db.refusal("remove", set="s", key="") == "INVALID_KEY"
    assert db.refusal("put", map="m", key="a", value="v" * 300_000) == "VALUE_TOO_LARGE"
    assert db.refusal("delete", key="s/set/a", if_present=True, level="one") == "INVALID_LEVEL"
    assert "merging" in db.ask("lock", name="l", lease=5000, wait=0)["error"]["message"]
    error = db.ask("transact", items=[command("delete", key="s/set/a")])["error"]
    assert "merging" in error["message"] and not error["in_doubt"]
    assert keyspace.contents() == {b"s/set/a": b""}
