"""Faults and odd keys behind nginx. Other tests use nginx only while they inject no fault."""

import hashlib

import pytest
from dunlin.testing import Faults

from driver import Driver, command, ok
from keyspace import Keyspace
from test_keys import ODD_KEYS

ODD = sorted([b"a/b", b"a//b", b"a%2Fb", b"..", b"../x", b"a:batch", b"\xff +?#&"])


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


def test_only_nul_and_paths_above_the_root_need_a_batch(db: Driver, keyspace: Keyspace) -> None:
    refused = [b"../../../../x", *(it for it in ODD_KEYS if 0 in it)]
    for key in {*ODD_KEYS} - {*refused}:
        db("put", key=key, value=key)
        assert db("get", key=key)["value"] == key
        assert db("scan", prefix=key, start=key, limit=1)[0]["key"] == key
    assert {db.refusal("get", key=it) for it in refused} == {"BAD_FRAME"}
    assert all(map(ok, db("batch", items=[command("put", key=it, value=it) for it in refused])))
    assert keyspace.contents() == {it: it for it in ODD_KEYS + refused}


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
