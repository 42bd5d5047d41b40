"""Plain writes keep their level and are retried safely, and refusals are definite."""

import asyncio
import io
import time
from collections.abc import Callable
from typing import Any

import httpx
import pytest

import dunlin
from dunlin import AsyncClient, Client
from dunlin.testing import Cluster

HELLO = httpx.Response(200, json={"time_micros": 1_000_000, "basis": "0"})
DONE = httpx.Response(204, headers={"etag": '"1"'})
LOST = httpx.Response(502)


def problem(status: int, code: str, **fields: object) -> httpx.Response:
    return httpx.Response(status, json={"status": status, "code": code} | fields)


OLD = problem(400, "INVALID_ARGUMENT")
FULL = problem(409, "KEYSPACE_FULL", in_doubt=False)


def mocked(*responses: httpx.Response, hello: httpx.Response = HELLO) -> tuple[Client, list[Any]]:
    """Returns a client, and the query of each request except `hello`."""

    def node(request: httpx.Request) -> httpx.Response:
        if "/hello/" in request.url.path:
            return hello
        queries.append(request.url.params)
        return responses[len(queries) - 1]

    queries: list[Any] = []
    return Client("http://db.invalid", level="one", transport=httpx.MockTransport(node)), queries


def test_a_retry_and_a_late_copy_undo_no_later_write(
    db: Client, flaky: Client, network: Any
) -> None:
    def overtake(request: httpx.Request) -> httpx.Response:
        network.real.handle_request(request).read()
        other.get("a", level="all")
        other.put("a", "later", level="all")
        raise httpx.ReadError("the answer is lost")

    other, plain = db.with_options(plain_writes=True), flaky.with_options(plain_writes=True)
    writes: list[Callable[[], object]] = [
        lambda: flaky.put("a", "1", level="one"),
        lambda: plain.put("a", bytes(256 << 10), ttl=60),
        lambda: plain.put_file("a", io.BytesIO(b"1")),
        lambda: plain.delete("a"),
        lambda: plain.put_many({"a": "1", "b": "2"}),
        lambda: flaky.session().put("a", "1"),
    ]
    for write in writes:
        network.faults = [overtake]
        write()
        network.real.handle_request(network.requests[-1]).read()
        assert db.get("a", level="all") == b"later"
    assert not any("idempotency-key" in it.headers for it in network.requests)


def test_writes_with_any_kind_of_id_keep_their_order(db: Client) -> None:
    plain = db.with_options(plain_writes=True)
    ways = [plain.put, db.put, lambda key, value: plain.put_many({key: value, "other": ""})]
    for n in range(90):
        ways[n % 3](f"k{n}", "first")
        ways[n // 3 % 3](f"k{n}", "second")
    assert db.get_many(f"k{n}" for n in range(90)) == [b"second"] * 90


@pytest.mark.parametrize(
    ("responses", "ids", "code"),
    [
        ([OLD, DONE], [0, None], None),
        ([OLD, LOST], [0, None], "TIMEOUT"),
        ([LOST, OLD, DONE], [0, 0, 0], None),
        ([FULL], [0], "KEYSPACE_FULL"),
        ([LOST, FULL], [0, 0], "TIMEOUT"),
        ([problem(503, "CLOCK_SKEW", in_doubt=False, retry="same"), DONE], [0, 0], None),
        (
            [LOST, problem(409, "NOT_APPLIED", in_doubt=False, retry="new", settled=True), DONE],
            [0, 0, 2],
            None,
        ),
    ],
)
def test_the_retry_table(responses: list[Any], ids: list[int | None], code: str | None) -> None:
    db, queries = mocked(*responses)
    if code is None:
        db.put("a", "1")
    else:
        with pytest.raises(dunlin.DunlinError) as raised:
            db.put("a", "1")
        assert raised.value.code == code
    sent = [it.get("write_id") for it in queries]
    assert [it and sent.index(it) for it in sent] == ids


@pytest.mark.parametrize("status", [200, 403, 404, 501])
def test_without_hello_a_write_is_sent_once(status: int) -> None:
    db, queries = mocked(LOST, hello=httpx.Response(status))
    with pytest.raises(dunlin.OutcomeUnknown):
        db.put("a", "1")
    assert ["write_id" in it for it in queries] == [False]


def test_a_lost_hello_leaves_no_doubt() -> None:
    with pytest.raises(dunlin.Unavailable):
        mocked(hello=LOST)[0].with_options(timeout=0.05).put("a", "1")


def test_settle_asks_for_the_operation_id() -> None:
    doubt = problem(504, "TIMEOUT", in_doubt=True, retry="same", operation_id="OP")
    applied = httpx.Response(200, json={"applied": True, "version": "1"})
    db, queries = mocked(doubt, LOST, FULL, applied)
    with pytest.raises(dunlin.OutcomeUnknown) as raised:
        db.put("a", "1")
    assert raised.value.idempotency_key is None
    assert (db.settle(raised.value), queries[-1]["outcome"]) == ("1", "OP")


def test_the_default_put_reports_overrides_and_refusals(cluster: Cluster, caplog: Any) -> None:
    cluster.create_keyspace("weak", "--write-level", "one", "--max-value", "1KiB")
    with cluster.client("weak") as db:
        db.incr("n")
        db.put("a", "1", level="serial")
        db.with_options(plain_writes=True).put("b", "1")
        assert caplog.messages == []
        db.put("a", "1")
        db.with_options(timeout=20).put_many({"a": "1", "b": "2"})
        assert ["'weak' has the write level 'one'" in it for it in caplog.messages] == [True]
        for level in (None, "one"):
            with pytest.raises(dunlin.InvalidRequest, match=r"(1,?024|KiB).*VALUE_TOO_LARGE"):
                db.put("a", bytes(2000), level=level)
    cluster.drop_keyspace("weak")


def test_an_ordered_session_covers_concurrent_calls() -> None:
    async def node(request: httpx.Request) -> httpx.Response:
        await asyncio.sleep(0)
        token = request.headers["x-dunlin-session"] + request.url.path[-1]
        return httpx.Response(200, headers={"x-dunlin-session": token})

    async def main() -> None:
        await asyncio.gather(*map(db.get, "abc"))

    mock = httpx.MockTransport(node)
    db = AsyncClient("http://db.invalid", level="session", ordered_session=True, transport=mock)
    asyncio.run(main())
    assert db.session_token == "newabc"


def test_a_delayed_hello_does_not_backdate_writes(db: Client, flaky: Client, network: Any) -> None:
    def delay(request: httpx.Request) -> httpx.Response:
        response = network.real.handle_request(request)
        time.sleep(0.1 if "/hello/" in request.url.path else 0)
        return response

    network.faults, network.sees_hello = [delay] * 10, True
    for key in "abcde":
        db.with_options(plain_writes=True).put(key, "first")
        flaky.with_options(plain_writes=True).put(key, "second")
    assert db.get_many(list("abcde")) == [b"second"] * 5


def test_a_resumed_session_writes_after_a_fast_clock(cluster: Cluster, db: Client) -> None:
    ahead, behind = (Client(url, keyspace=db.keyspace) for url in cluster.urls[:2])
    with ahead, behind:
        for _ in range(5):
            behind.put("b", "1", level="one")
        ahead._scope.link.clock.observe(db.keyspace, time.time_ns() // 1000 + 300_000)
        (session := ahead.session()).put("a", "first")
        behind.session(session.session_token).put("a", "second")
    assert db.get("a", level="all") == b"second"


def test_a_serial_write_drops_the_level_of_its_call(caplog: pytest.LogCaptureFixture) -> None:
    db, queries = mocked(*[DONE] * 5)
    for level in ("one", "quorum", "all", "all", "session"):
        db.put("k", "v", if_absent=True, level=level)
    assert [it.get("consistency") for it in queries] == [None] * 4 + ["session"]
    [warning] = caplog.messages
    assert "'all'" in warning
