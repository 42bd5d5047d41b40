"""Batches and scans."""

import random
from typing import Any

import pytest

from driver import Driver, command, ok, refusal
from keyspace import Keyspace


def test_batch_items_succeed_or_fail_independently(db: Driver, keyspace: Keyspace) -> None:
    for key in ("read", "taken", "text", "old"):
        db("put", key=key, value=b"\xff")
    items = [
        command("get", key="read"),
        command("get", key="missing"),
        command("put", key="taken", value="v", if_absent=True),
        command("put", key="new", value=""),
        command("incr", key="text", by="1"),
        command("incr", key="sum", by="-3"),
        command("delete", key="old"),
    ]
    read, missing, taken, new, text, total, old = db("batch", items=items)
    assert (ok(read)["value"], ok(missing), ok(total), ok(old)) == (b"\xff", None, "-3", None)
    assert (refusal(taken), refusal(text)) == ("PRECONDITION_FAILED", "NOT_A_NUMBER")
    assert ok(new) == db("get", key="new")["version"]
    unchanged = dict.fromkeys([b"read", b"taken", b"text"], b"\xff")
    assert keyspace.contents() == unchanged | {b"new": b"", b"sum": b"-3"}
    assert db("batch", items=[]) == []


def test_batches_and_scans_exceed_the_items_of_a_request(db: Driver) -> None:
    keys = [b"k%04d" % number for number in range(1050)]
    answers = db("batch", items=[command("put", key=key, value=key) for key in keys], level="one")
    entries = db("scan", prefix="k", level="all")
    assert [it["key"] for it in entries] == [it["value"] for it in entries] == keys
    assert [it["version"] for it in entries] == [ok(it) for it in answers]
    entries = db("scan", prefix="k", limit=1010, reverse=True, level="all")
    assert [it["key"] for it in entries] == keys[::-1][:1010]


@pytest.mark.slow
def test_a_batch_exceeds_the_bytes_of_a_request(db: Driver, keyspace: Keyspace) -> None:
    values = {b"%d" % number: random.randbytes(200_000) for number in range(100)}
    items = [command("put", key=key, value=value) for key, value in values.items()]
    assert all(map(ok, db("batch", items=items, timeout=50_000)))
    assert keyspace.contents() == values


def test_scan_bounds(db: Driver, keyspace: Keyspace) -> None:
    for key in (b"a", b"b1", b"b2", b"b\xff", b"c"):
        keyspace.put(key, "v")

    def keys(**options: Any) -> list[bytes]:
        return [it["key"] for it in db("scan", **options)]

    assert keys(prefix="") == [b"a", b"b1", b"b2", b"b\xff", b"c"]
    assert keys(prefix="b", start="b2") == [b"b2", b"b\xff"]
    assert keys(start="b1", end=b"b\xff", reverse=True) == [b"b2", b"b1"]
    assert keys(prefix="b", limit=2, keys_only=True) == [b"b1", b"b2"]
    assert keys(prefix="d") == []
    assert not db("scan", prefix="a", keys_only=True)[0].get("value")


def test_no_key_precedes_an_empty_end(db: Driver, keyspace: Keyspace) -> None:
    keyspace.put("k", "v")
    assert db("scan", end="") == db("scan", prefix="k", end="", limit=1, reverse=True) == []


def test_a_scan_fetches_omitted_values(db: Driver, keyspace: Keyspace) -> None:
    values = {b"k1": b"", b"k2": random.randbytes(300_000), b"k3": b"small"}
    for key, value in values.items():
        db("put", key=key, value=value)
    assert keyspace.contents()[b"k2"] is None
    assert {it["key"]: it["value"] for it in db("scan", prefix="k")} == values
