"""Reads and writes of single keys in a healthy cluster."""

import gzip
import random
import time
from typing import Any

from dunlin.testing import Cluster

from driver import Driver, command, ok, refusal
from keyspace import Keyspace
from waiting import wait_until

HOUR = 3_600_000
ODD_KEYS = [
    *(b".", b"..", b"a/../b", b"/", b"a//b/", b"\\", b"%", b"%2F", b"a b+c", b"?a=b&c#d;"),
    *(b":batch", b'"', b"a\r\nb: c", b"\0", b"\xff\xfe", b"\xed\xa0\x80", bytes(range(256))),
    *("\ufeffbom".encode(), "Zoë🐦".encode(), b"\xff" * 4096),
]


def hours_left(db: Driver, key: str) -> int | None:
    expiry = db("get", key=key)["expires_at_millis"]
    return None if expiry is None else round((expiry - time.time() * 1000) / HOUR)


def test_put_get_and_delete(db: Driver) -> None:
    assert db("get", key="k") is None
    for value in (b"text", b"", bytes(range(256)), random.randbytes(300_000)):
        version = db("put", key="k", value=value)
        entry = db("get", key="k")
        assert (entry["key"], entry["value"], entry["version"]) == (b"k", value, version)
        assert (entry["attributes"], entry["expires_at_millis"]) == ({}, None)
    db("delete", key="k")
    assert db("get", key="k") is None
    db("delete", key="k")


def test_odd_keys_are_stored_exactly(db: Driver, cluster: Cluster, keyspace: Keyspace) -> None:
    # nginx refuses a NUL byte in a path.
    db.connect(urls=cluster.urls)
    for key in ODD_KEYS:
        db("put", key=key, value=key)
        db("append", key=key, value=key)
        assert db("get", key=key)["value"] == key * 2
        assert db("scan", prefix=key, limit=1)[0]["key"] == key
    expected = {key: key * 2 for key in ODD_KEYS}
    assert keyspace.contents() == expected
    answers = db("batch", items=[command("get", key=key) for key in ODD_KEYS])
    assert {it["key"]: it["value"] for it in map(ok, answers)} == expected
    for key in ODD_KEYS:
        db("delete", key=key)
    assert keyspace.contents() == {}


def test_invalid_keys_are_refused(db: Driver) -> None:
    for key in (b"", b"k" * 4097):
        assert db.refusal("put", key=key, value="v") == "INVALID_KEY"
        assert db.refusal("get", key=key) == "INVALID_KEY"
        assert db.refusal("delete", key=key) == "INVALID_KEY"


def test_attributes_survive_reads_and_updates(db: Driver, foreign: Driver) -> None:
    attributes = {"content-type": "text/plain", "owner": "Zoë 🐦", "a_b": "x=1&y=%20+"}
    db("put", key="k", value="a", attributes=attributes)
    assert db("get", key="k")["attributes"] == attributes
    assert db("scan", prefix="k")[0]["attributes"] == attributes
    db("update", key="k", value="b")
    assert foreign("get", key="k")["attributes"] == attributes


def test_a_line_break_in_an_attribute_is_stored_or_refused(db: Driver) -> None:
    attributes = {"note": "a\r\nx-dunlin-attr-extra: b"}
    if "ok" in (answer := db.ask("put", key="k", value="v", attributes=attributes)):
        assert db("get", key="k")["attributes"] == attributes
    else:
        assert refusal(answer) == "INVALID_ARGUMENT"


def test_a_stored_content_encoding_is_not_decoded(db: Driver) -> None:
    packed = gzip.compress(b"a" * 1000)
    db("put", key="k", value=packed, attributes={"content-encoding": "gzip"})
    assert db("get", key="k")["value"] == packed
    assert db("download", key="k")["len"] == len(packed)


def test_false_conditions_change_nothing(db: Driver, keyspace: Keyspace) -> None:
    stale = db("put", key="k", value="0")
    version = db("put", key="k", value="1")
    conditions: list[dict[str, Any]] = [
        {"key": "k", "if_version": stale},
        {"key": "k", "if_value": ""},
        {"key": "k", "if_version": version, "if_value": b"\xff"},
        {"key": "missing", "if_present": True},
    ]
    for condition in conditions:
        assert db.refusal("put", value="2", **condition) == "PRECONDITION_FAILED"
        assert db.refusal("append", value="2", **condition) == "PRECONDITION_FAILED"
        assert db.refusal("incr", by="1", **condition) == "PRECONDITION_FAILED"
        assert db.refusal("delete", **condition) == "PRECONDITION_FAILED"
    assert db.refusal("put", key="k", value="2", if_absent=True) == "PRECONDITION_FAILED"
    assert db.refusal("expire", key="k", ttl=1, if_version=stale) == "PRECONDITION_FAILED"
    assert keyspace.contents() == {b"k": b"1"}


def test_true_conditions_apply(db: Driver) -> None:
    version = db("put", key="k", value="a", if_absent=True)
    db("put", key="k", value=b"\xff", if_version=version)
    db("put", key="k", value="b", if_value=b"\xff")
    db("put", key="k", value="", if_present=True)
    db("delete", key="k", if_value="")
    assert db("get", key="k") is None


def test_sums_and_bounds_have_64_bits(db: Driver) -> None:
    top, bottom = 2**63 - 1, -(2**63)
    assert db("incr", key="up", by=str(top - 1)) == str(top - 1)
    assert db("incr", key="up", by="0") == str(top - 1)
    assert db.refusal("incr", key="up", by="1", max=str(top - 1)) == "PRECONDITION_FAILED"
    assert db("batch", items=[command("incr", key="up", by="1")]) == [{"ok": str(top)}]
    assert db.refusal("incr", key="up", by="1") == "NOT_A_NUMBER"
    assert db("incr", key="up", by=str(-top)) == "0"
    assert db.refusal("incr", key="down", by="-1", min="0") == "PRECONDITION_FAILED"
    assert db("incr", key="down", by=str(bottom), min=str(bottom)) == str(bottom)


def test_ttls(db: Driver) -> None:
    db("put", key="k", value="1", ttl=HOUR)
    db("append", key="k", value="1")
    assert hours_left(db, "k") == 1
    db("incr", key="k", by="1", ttl=2 * HOUR)
    assert hours_left(db, "k") == 2
    db("expire", key="k", ttl=0)
    assert hours_left(db, "k") is None
    db("expire", key="k", ttl=20)
    wait_until(lambda: db("get", key="k") is None)


def test_the_default_ttl_applies_unless_overridden(db: Driver, keyspace: Keyspace) -> None:
    keyspace.alter(ttl="5h")
    for ttl, hours in ((None, 5), (HOUR, 1), (0, None)):
        db("put", key="put", value="v", ttl=ttl)
        db("put", key="plain", value="v", ttl=ttl, level="one")
        assert db("get", key="plain", level="all")
        db("incr", key=f"incr{ttl}", by="1", ttl=ttl)
        db("batch", items=[command("put", key="item", value="v", ttl=ttl)])
        assert {hours_left(db, key) for key in ("put", "plain", f"incr{ttl}", "item")} == {hours}


def test_update_keeps_the_ttl_on_request(db: Driver, keyspace: Keyspace) -> None:
    keyspace.alter(ttl="5h")
    for ttl in (HOUR, 0):
        db("put", key="k", value="a", ttl=ttl)
        expiry = db("get", key="k")["expires_at_millis"]
        db("update", key="k", value="b", keep_ttl=True)
        assert db("get", key="k")["expires_at_millis"] == expiry
        db("update", key="k", value="c")
        assert (db("get", key="k")["value"], hours_left(db, "k")) == (b"abc", 5)


def test_an_update_to_the_same_value_sets_the_ttl(db: Driver, keyspace: Keyspace) -> None:
    keyspace.alter(ttl="5h")
    for ttl in (HOUR, 0):
        db("put", key="k", value="a", ttl=ttl)
        expiry = db("get", key="k")["expires_at_millis"]
        db("update", key="k", value="", keep_ttl=True)
        db("update_many", items=[command("get", key="k"), command("append", key="j", value="x")])
        assert db("get", key="k")["expires_at_millis"] == expiry
        db("update", key="k", value="")
        assert db("get", key="k")["expires_at_millis"] != expiry
        assert hours_left(db, "k") == 5


def test_a_call_can_name_another_keyspace(db: Driver, keyspace: Keyspace) -> None:
    db.connect(keyspace="missing")
    assert db.refusal("get", key="k") == "UNKNOWN_KEYSPACE"
    assert db.refusal("put", key="k", value="v") == "UNKNOWN_KEYSPACE"
    db("put", key="k", value="v", keyspace=keyspace.name)
    assert keyspace.contents() == {b"k": b"v"}


def test_concurrent_calls_each_apply_once(db: Driver) -> None:
    items = [command("incr", key="sum", by="1")] * 20
    items += [command("update", key="log", value=letter) for letter in "abcde"]
    sums = [it for it in map(ok, db("parallel", items=items)) if it is not None]
    assert len(set(sums)) == len(sums) > 0
    assert db("get", key="sum")["value"] == b"20"
    assert bytes(sorted(db("get", key="log")["value"])) == b"abcde"


def test_a_fenced_put_must_sort_after_the_value(db: Driver, keyspace: Keyspace) -> None:
    db("put", key="k", value="b", if_after=True)
    assert db.refusal("put", key="k", value="a", if_after=True) == "PRECONDITION_FAILED"
    db("put", key="k", value="c", if_after=True)
    assert keyspace.contents() == {b"k": b"c"}


def test_a_ttl_can_apply_to_new_values_only(db: Driver) -> None:
    for hours in (1, 2):
        db("incr", key="sum", by="1", ttl_if_new=hours * HOUR)
        db("append", key="log", value="x", ttl_if_new=hours * HOUR)
        assert (hours_left(db, "sum"), hours_left(db, "log")) == (1, 1)


def test_a_changed_default_ttl_reaches_a_busy_client(db: Driver, keyspace: Keyspace) -> None:
    for _ in range(10):
        db("put", key="k", value="v", level="one")
    keyspace.alter(ttl="5h")
    end = time.monotonic() + 1.1
    while time.monotonic() < end:
        db("put", key="k", value="v", level="one")
    db("put", key="last", value="v", level="all")
    assert hours_left(db, "last") == 5
