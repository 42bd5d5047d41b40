"""Watches. test_failover.py also freezes the node of a watch."""

from dunlin.testing import Faults

from driver import Driver
from keyspace import Keyspace
from proxy import Proxy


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


def test_waiting_for_a_change_can_be_cancelled(db: Driver) -> None:
    db("watch", name="w", key="k")
    assert db.refusal("next", name="w", cancel_after=100) == "CANCELLED"


def test_a_watch_of_an_unknown_keyspace_fails(db: Driver) -> None:
    assert db.refusal("watch", name="w", key="k", keyspace="missing") == "UNKNOWN_KEYSPACE"
