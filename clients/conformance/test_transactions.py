"""A transaction applies once, as a whole or not at all."""

from typing import Any

from dunlin.testing import Faults

from driver import Driver, command, ok, refusal
from keyspace import Keyspace
from proxy import Proxy

PAY = [command("incr", key="a", by="-1", min="0"), command("incr", key="b", by="1")]


def gets(keys: str) -> list[dict[str, Any]]:
    return [command("get", key=key) for key in keys]


def test_transfers_are_exact_under_lost_replies(
    db: Driver, keyspace: Keyspace, proxy: Proxy, faults: Faults
) -> None:
    db.connect(timeout=30_000)
    db("transact", items=[command("put", key="a", value="9"), command("put", key="b", value="0")])
    update = command("update_many", items=[command("append", key=it, value="x") for it in "cd"])
    items = [command("transact", items=PAY), command("transact", items=gets("ab")), update] * 4
    with faults.lose_reply(only="writes", count=6):
        results = [ok(it) for it in db("parallel", items=items)]
    assert proxy.lost_writes >= 1
    assert sorted(ok(b) for _, b in results[::3]) == ["1", "2", "3", "4"]
    assert {sum(int(ok(it)["value"]) for it in read) for read in results[1::3]} == {9}
    assert keyspace.contents() == {b"a": b"5", b"b": b"4", b"c": b"xxxx", b"d": b"xxxx"}


def test_failed_items_are_listed_even_after_a_lost_reply(
    db: Driver, keyspace: Keyspace, faults: Faults
) -> None:
    with faults.lose_reply(only="writes", count=1):
        answer = db.ask("transact", items=[*PAY, command("check", key="c", if_present=True)])
    assert refusal(answer) == "PRECONDITION_FAILED"
    assert answer["error"]["failed_items"] == [0, 2]
    assert keyspace.contents() == {}


def test_a_failed_condition_returns_its_value(db: Driver) -> None:
    versions = [db("put", key=key, value=value) for key, value in [("a", b"0"), ("c", b"\xff")]]
    checks = [command("check", key="c", if_absent=True), command("check", key="d", if_present=True)]
    error = db.ask("transact", items=[*PAY, *checks], return_current=True)["error"]
    assert error["failed_items"] == [0, 2, 3]
    assert error["current_values"] == {
        "0": {"value": b"0", "version": versions[0]},
        "2": {"value": b"\xff", "version": versions[1]},
    }
    assert db.ask("transact", items=checks)["error"]["current_values"] == {}


def test_failed_conditions_return_the_largest_values(db: Driver) -> None:
    """JSON takes six bytes for each byte of these. Python sends a small request on another path."""
    keys, value = [f"{it:\1>1000}" for it in range(100)], bytes(5000)
    assert all(map(ok, db("batch", items=[command("put", key=it, value=value) for it in keys])))
    for count in 45, 100:
        checks = [command("check", key=it, if_absent=True) for it in keys[:count]]
        answer = db.ask("transact", items=checks, return_current=True, timeout=30_000)
        assert refusal(answer) == "PRECONDITION_FAILED"
        assert [it["value"] for it in answer["error"]["current_values"].values()] == [value] * count


def test_a_check_needs_a_condition(db: Driver, keyspace: Keyspace) -> None:
    items = [command("check", key="c", if_present=False), command("put", key="a", value="")]
    assert db.refusal("transact", items=items) == "INVALID_ARGUMENT"
    assert keyspace.contents() == {}


def test_only_the_holder_of_a_lock_commits(db: Driver, keyspace: Keyspace) -> None:
    def save(token: str) -> dict[str, Any]:
        held = command("check_lock", key="job", token=token)
        return db.ask("transact", items=[command("put", key="by", value=token), held])

    first = db("lock", name="job", lease=15_000, wait=0)
    ok(save(first))
    db("close", name="job")
    assert refusal(save(first)) == "PRECONDITION_FAILED"
    second = db("lock", name="job", lease=15_000, wait=0)
    ok(save(second))
    assert save(first)["error"]["failed_items"] == [1]
    assert keyspace.contents()[b"by"] == second.encode()


def test_a_transaction_has_limits(db: Driver, keyspace: Keyspace) -> None:
    puts = [command("put", key=str(it), value="") for it in range(101)]
    for items in ([], puts, puts[:1] * 2):
        assert db.refusal("transact", items=items) == "INVALID_ARGUMENT"
    large = [command("put", key=it, value=bytes(256 << 10)) for it in "abcd"]
    assert db.refusal("transact", items=large) == "VALUE_TOO_LARGE"
    assert keyspace.contents() == {}
    db("transact", items=large[:3], level="one")
    *found, missing = map(ok, db("transact", items=gets("abcd")))
    assert [it["value"] for it in found] == [bytes(256 << 10)] * 3 and missing is None


def test_update_many_changes_only_what_its_function_does(db: Driver, keyspace: Keyspace) -> None:
    first = command("put", key="a", value=b"\xff", ttl=600_000, attributes={"by": "é &"})
    db("transact", items=[first, *(command("put", key=it, value="") for it in "bcd")])
    before = [ok(it) for it in db("transact", items=gets("ac"))]
    appends = [command("append", key=it, value="x") for it in "abe"]
    items = [*appends, command("delete", key="d"), *gets("cf")]
    db("update_many", items=items, keep_ttl=True, ttl=900_000)
    a, b, c, e = map(ok, db("transact", items=gets("abce")))
    assert a["attributes"] == {"by": "é &"} and c == before[1]
    assert a["expires_at_millis"] == before[0]["expires_at_millis"] < e["expires_at_millis"]
    assert b["expires_at_millis"] is None
    assert keyspace.contents() == {b"a": b"\xffx", b"b": b"x", b"c": b"", b"e": b"x"}
