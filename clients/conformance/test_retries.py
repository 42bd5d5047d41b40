"""A write applies at most once, and its error says whether it is in doubt."""

from typing import Any

import pytest
from dunlin.testing import Faults

from driver import Driver, command, ok, refusal
from keyspace import Keyspace
from proxy import Proxy, Request, json_response, response

MISS = command("get", key="missing")
# Each write, with the value that it leaves in place of "1".
WRITES: dict[str, tuple[dict[str, Any], bytes | None]] = {
    "put": ({"op": "put", "key": "k", "value": "2"}, b"2"),
    "put_at_one": ({"op": "put", "key": "k", "value": "2", "level": "one"}, b"2"),
    "put_if": ({"op": "put", "key": "k", "value": "2", "if_value": "1"}, b"2"),
    "delete": ({"op": "delete", "key": "k"}, None),
    "delete_at_one": ({"op": "delete", "key": "k", "level": "one"}, None),
    "incr": ({"op": "incr", "key": "k", "by": "1"}, b"2"),
    "append": ({"op": "append", "key": "k", "value": "2"}, b"12"),
    "update": ({"op": "update", "key": "k", "value": "2"}, b"12"),
    "batch_put": ({"op": "batch", "items": [command("put", key="k", value="2")]}, b"2"),
    "batch_at_one": (
        {"op": "batch", "level": "one", "items": [command("put", key="k", value="2"), MISS]},
        b"2",
    ),
    "batch_incr": ({"op": "batch", "items": [command("incr", key="k", by="1")]}, b"2"),
}


def prepare(db: Driver, name: str) -> None:
    """Stores "1" through the client under test, whose next id is then the later one."""
    db("put", key="k", value="1", level=WRITES[name][0].get("level"))


def write(db: Driver, name: str) -> dict[str, Any]:
    """Returns the answer to one of `WRITES`. A batch may fail as a whole, or in its item."""
    answer = db.ask(**WRITES[name][0])
    return answer["ok"][0] if isinstance(answer.get("ok"), list) else answer


@pytest.mark.parametrize("name", WRITES)
def test_a_write_applies_once_after_lost_replies(
    db: Driver, keyspace: Keyspace, proxy: Proxy, faults: Faults, name: str
) -> None:
    prepare(db, name)
    with faults.lose_reply(only="writes", count=2):
        ok(write(db, name))
    assert proxy.lost_writes >= 2
    assert keyspace.contents().get(b"k") == WRITES[name][1]


def test_concurrent_increments_are_exact_under_lost_replies(
    db: Driver, keyspace: Keyspace, proxy: Proxy, faults: Faults
) -> None:
    db.connect(timeout=30_000)
    a, b = (command("incr", key=key, by="1") for key in "ab")
    items = [command("batch", items=[a, b]), a, b, command("update", key="c", value="x")] * 3
    for _ in range(3):
        with faults.lose_reply(only="writes", count=10):
            results = [ok(it) for it in db("parallel", items=items)]
        assert all("ok" in it for batch in results[::4] for it in batch), results
    assert proxy.lost_writes >= 30
    assert keyspace.contents() == {b"a": b"18", b"b": b"18", b"c": b"x" * 9}


@pytest.mark.parametrize("name", WRITES)
def test_an_invisible_resend_does_not_undo_a_later_write(
    db: Driver, keyspace: Keyspace, proxy: Proxy, name: str
) -> None:
    after_first_copy = []

    def resend(request: Request) -> None:
        if request.is_write and request.send_copy() < 300:
            after_first_copy.append(keyspace.contents().get(b"k"))
            # With the old value back, `if_value` would hold a second time.
            keyspace.put("k", "1")

    prepare(db, name)
    proxy.intercept = resend
    ok(write(db, name))
    assert after_first_copy[0] == WRITES[name][1]
    assert set(after_first_copy[1:]) <= {b"1"}
    assert keyspace.contents() == {b"k": b"1"}


def test_writes_whose_replies_are_all_lost_are_in_doubt(
    db: Driver, keyspace: Keyspace, faults: Faults
) -> None:
    items = [
        command("put", key="put", value="1"),
        command("put", key="plain", value="1", level="one"),
        command("incr", key="incr", by="1"),
        command("update", key="update", value="1"),
        command("batch", items=[command("incr", key="item", by="1")]),
    ]
    with faults.lose_reply(only="writes"):
        *answers, batch = db("parallel", items=[it | {"timeout": 1200} for it in items])
    for answer in answers + batch.get("ok", [batch]):
        assert db.is_in_doubt(answer), answer
        assert "could apply it twice" in answer["error"]["message"]
    assert list(keyspace.contents().values()) == [b"1"] * len(items)


@pytest.mark.parametrize("level", [None, "one"], ids=["default", "one"])
def test_a_batch_that_was_never_sent_is_not_in_doubt(
    db: Driver, proxy: Proxy, level: str | None
) -> None:
    items = [command("put", key=key, value="v") for key in "ab"]
    for fail in (lambda: setattr(proxy, "intercept", lambda _: response(502)), proxy.close):
        fail()
        answer = db.ask("batch", items=items, level=level, timeout=500)
        assert all(map(refusal, answer.get("ok", [answer])))
    assert proxy.writes == []


def test_a_large_put_at_one_applies_once_after_a_lost_reply(
    db: Driver, keyspace: Keyspace, proxy: Proxy
) -> None:
    def overtake(request: Request) -> bytes | None:
        if not (request.is_write and len(proxy.writes) == 1 and request.send_copy() < 300):
            return None
        keyspace.put("k", "later")
        return b""

    proxy.intercept = overtake
    db("put", key="k", value=bytes(300_000), level="one")
    assert keyspace.contents() == {b"k": b"later"}


def test_a_read_is_retried_and_never_in_doubt(
    db: Driver, keyspace: Keyspace, proxy: Proxy, faults: Faults
) -> None:
    keyspace.put("k", "v")
    with faults.lose_reply(count=2):
        assert db("get", key="k")["value"] == b"v"
    assert [it.status for it in proxy.requests[:2]] == [None, None]
    with faults.lose_reply():
        assert db.refusal("get", key="k", timeout=300) != "OUTCOME_UNKNOWN"


def test_a_failed_condition_settles_a_lost_reply(db: Driver, proxy: Proxy, faults: Faults) -> None:
    with faults.lose_reply(only="writes", count=1):
        assert db.refusal("put", key="k", value="v", if_present=True) == "PRECONDITION_FAILED"
    assert proxy.lost_writes >= 1


def test_a_gateway_error_is_retried_safely(db: Driver, keyspace: Keyspace, proxy: Proxy) -> None:
    statuses = [502, 408]

    def fail(request: Request) -> bytes | None:
        is_hit = request.is_write and statuses and request.send_copy() == 200
        return response(statuses.pop(0)) if is_hit else None

    proxy.intercept = fail
    db("incr", key="k", by="1")
    assert not statuses
    assert keyspace.contents() == {b"k": b"1"}


def test_a_later_rejection_leaves_a_write_in_doubt(
    db: Driver, keyspace: Keyspace, proxy: Proxy, faults: Faults
) -> None:
    proxy.intercept = lambda _: response(403) if len(proxy.writes) > 1 else None
    with faults.lose_reply(only="writes", count=1):
        assert db.is_in_doubt(write(db, "incr"))
    assert len(proxy.writes) == 2
    assert keyspace.contents() == {b"k": b"1"}


def test_an_item_in_doubt_is_retried_with_its_id(
    db: Driver, keyspace: Keyspace, proxy: Proxy
) -> None:
    plain = [command("put", key="a", value="1"), command("delete", key="none")]
    serial = [
        command("put", key="b", value="1", if_absent=True),
        command("put", key="c", value="1", if_version=db("put", key="c", value="0"), ttl=60_000),
        command("incr", key="d", by="1"),
    ]
    error = {"status": 504, "code": "TIMEOUT", "detail": "late", "in_doubt": True, "retry": "same"}

    def time_out(request: Request) -> bytes | None:
        if not (request.is_write and len(proxy.writes) == 1 and request.send_copy() == 200):
            return None
        keyspace.put("a", "later")
        return json_response({"results": [error] * len(items)})

    proxy.intercept = time_out
    for items in (serial, plain):
        proxy.requests.clear()
        for answer in db("batch", items=items):
            ok(answer)
        assert len(proxy.writes) > 1
    assert keyspace.contents() == {b"a": b"later", b"b": b"1", b"c": b"1", b"d": b"1"}


def test_a_write_stays_in_doubt_when_its_node_dies(db: Driver, proxy: Proxy) -> None:
    # An HTTP library that resends on its own reports only the refused connection.
    proxy.intercept = lambda it: proxy.close() if it.is_write else None
    assert db.is_in_doubt(answer := db.ask("incr", key="k", by="1", timeout=1000)), answer


def test_redirects_are_not_followed(db: Driver, proxy: Proxy) -> None:
    proxy.intercept = lambda _: response(307, f"Location: {proxy.urls[0]}/elsewhere")
    db.refusal("get", key="k")
    assert len(proxy.requests) == 1


@pytest.mark.parametrize("op", ["incr", "transact", "put"])
@pytest.mark.parametrize("fault", ["lose_reply", "cut"])
def test_a_write_in_doubt_is_settled(
    db: Driver, keyspace: Keyspace, faults: Faults, op: str, fault: str
) -> None:
    fields = {"key": "k", **({"value": "1"} if op == "put" else {"by": "1"})}
    fields = {"items": [command("incr", **fields)]} if op == "transact" else fields
    with getattr(faults, fault)(only="writes"):
        assert db.is_in_doubt(db.ask(op, **fields, timeout=1000))
    with faults.cut():
        assert db.is_in_doubt(db.ask("settle", timeout=500))
    version = db("settle")
    assert version or fault == "cut"
    assert db("settle") == version
    assert keyspace.contents() == ({b"k": b"1"} if version else {})


@pytest.mark.parametrize("op", ["incr", "batch"])
def test_settling_reports_the_sum(db: Driver, keyspace: Keyspace, faults: Faults, op: str) -> None:
    fields = {"key": "k", "by": "2"}
    db("incr", **fields)
    with faults.lose_reply(only="writes"):
        if op == "batch":
            items = [command("incr", key="j", by="1"), command("incr", **fields)]
            assert all(map(db.is_in_doubt, db("batch", items=items, timeout=1000)))
        else:
            assert db.is_in_doubt(db.ask("incr", **fields, timeout=1000))
    version = db("get", key="k")["version"]
    db("incr", **fields)
    assert db("settle") == version
    assert db("settle_result") == {"version": version, "sum": "4"}
    assert keyspace.contents()[b"k"] == b"6"


def test_a_write_whose_condition_has_failed_is_settled(
    db: Driver, keyspace: Keyspace, faults: Faults
) -> None:
    db("put", key="k", value="taken")
    with faults.lose_reply(only="writes"):
        assert db.is_in_doubt(db.ask("put", key="k", value="v", if_absent=True, timeout=1000))
    assert db("settle") is None
    assert keyspace.contents() == {b"k": b"taken"}


@pytest.mark.parametrize("fault", ["lose_reply", "cut"])
def test_an_item_of_a_batch_is_settled(
    db: Driver, keyspace: Keyspace, faults: Faults, fault: str
) -> None:
    items = [command("incr", key=key, by="1") for key in "ab"]
    db("delete", key="warm-up")
    with getattr(faults, fault)(only="writes"):
        assert all(map(db.is_in_doubt, db("batch", items=items, timeout=1000)))
    with faults.cut():
        assert db.is_in_doubt(db.ask("settle", timeout=500))
    version = db("settle")
    assert version or fault == "cut"
    assert db("settle") == version
    entry = db("get", key="b")
    assert (entry and (entry["version"], entry["value"])) == (version and (version, b"1"))
    assert keyspace.contents().get(b"a") == (None if fault == "cut" else b"1")


@pytest.mark.parametrize("name", ["put", "put_at_one", "put_if", "batch_put", "batch_at_one"])
def test_a_retry_succeeds_after_the_default_ttl_has_changed(
    db: Driver, keyspace: Keyspace, proxy: Proxy, name: str
) -> None:
    def alter(request: Request) -> bytes | None:
        if not (request.is_write and len(proxy.writes) == 2 and request.send_copy() < 300):
            return None
        keyspace.alter(ttl="5h")
        return b""

    prepare(db, name)
    proxy.intercept = alter
    ok(write(db, name))
    entry = db("get", key="k", level="all")
    assert (entry["value"], entry["expires_at_millis"]) == (b"2", None)
