"""Writes take effect once, and errors tell the truth, while answers get lost and nodes fail."""

import io
import pickle
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx
import pytest

import dunlin
from dunlin import Client, op
from dunlin._core.clock import uuid7
from dunlin.testing import Cluster

LARGE = random.Random(2).randbytes(1 << 20)


def test_a_write_whose_answer_is_lost_takes_effect_once(flaky: Client, network: Any) -> None:
    def losing(times: int = 1) -> Client:
        network.faults = [network.lose_answer] * times
        return flaky

    def cut_answer(request: httpx.Request) -> httpx.Response:
        return httpx.Response(200, content=network.real.handle_request(request).read()[:20])

    assert losing(2).incr("n", 5) == 5
    assert len({request.url.port for request in network.requests}) == 3
    assert losing().put("new", "1", if_absent=True) == flaky.get_entry("new").version
    assert losing().put("large", LARGE, if_absent=True) == flaky.get_entry("large").version
    # The repetition hears only "not applied", so the write begins anew to learn why.
    with pytest.raises(dunlin.ConditionFailed):
        losing().put("new", "2", if_absent=True)
    items = [op.incr("n"), op.incr("m"), op.incr("n"), op.put("new", "3", if_absent=True)]
    assert losing().batch(items, return_errors=True)[3].code == "PRECONDITION_FAILED"
    assert losing().get_many(["n", "m", "new"]) == [b"7", b"1", b"1"]
    network.faults = [cut_answer]
    assert [it.number for it in flaky.batch([op.incr("x"), op.incr("y")])] == [1, 1]
    key = dunlin.new_idempotency_key()
    assert [flaky.incr("m", idempotency_key=key) for _ in range(2)] == [2, 2]


def test_a_late_copy_of_a_put_does_not_undo_a_later_put(flaky: Client, network: Any) -> None:
    network.faults = [network.lose_request]
    flaky.put("a", "old")
    flaky.put("a", "new")
    network.real.handle_request(network.requests[0]).read()
    assert flaky.get("a") == b"new"


def test_an_unknown_outcome_is_told_and_can_be_settled(flaky: Client, network: Any) -> None:
    def unauthorized(_: httpx.Request) -> httpx.Response:
        return httpx.Response(401)

    def bad_gateway(request: httpx.Request) -> httpx.Response:
        network.real.handle_request(request).read()
        return httpx.Response(502, text="<html>")

    for key, fault, value in [
        ("a", network.lose_answer, b"1"),
        ("b", network.lose_request, None),
        ("c", bad_gateway, b"1"),
    ]:
        # A refusal of the repetition says nothing about the first attempt.
        network.faults = [fault, unauthorized]
        with pytest.raises(dunlin.OutcomeUnknown) as raised:
            flaky.incr(key)
        late_copy = network.requests[-2]
        version = flaky.settle(pickle.loads(pickle.dumps(raised.value)))
        network.real.handle_request(late_copy).read()
        assert (flaky.get(key), version is None) == (value, value is None)

    network.faults = [network.refuse] * 1000
    with pytest.raises(dunlin.Unavailable, match="CONNECT"):
        flaky.with_options(timeout=0.1).incr("a")
    with pytest.raises(dunlin.BatchError, match="2 of 2") as failed:
        flaky.with_options(timeout=0.1).batch([op.incr("a"), op.incr("a")])
    assert [error.code for error in failed.value.errors.values()] == ["CONNECT", "UNAVAILABLE"]


def test_no_failure_after_a_write_claims_that_it_had_no_effect(flaky: Client, network: Any) -> None:
    def spoil(request: httpx.Request) -> httpx.Response:
        network.real.handle_request(request).read()
        if isinstance(spoiled, Exception):
            raise spoiled
        network.faults = [lambda _: httpx.Response(401)]
        return spoiled

    for spoiled in [
        RuntimeError("Event loop is closed"),
        httpx.Response(200, json={}),
        httpx.Response(200, json={"results": [{}, {}]}),
        httpx.Response(502, json={"code": "BAD_GATEWAY", "status": 502}),
        httpx.Response(503, json={"code": "UNAVAILABLE"}),
        httpx.Response(408),
    ]:
        for write in (lambda: flaky.incr("n"), lambda: flaky.put("a", "1")):
            network.faults = [spoil]
            with pytest.raises(dunlin.OutcomeUnknown) as raised:
                write()
            assert flaky.settle(raised.value), spoiled
        network.faults = [spoil]
        results = flaky.batch([op.incr("n"), op.incr("m")], return_errors=True)
        assert list(map(type, results)) == [dunlin.OutcomeUnknown] * 2


def test_a_local_error_hides_no_earlier_effect(flaky: Client, network: Any) -> None:
    def close_file(request: httpx.Request) -> httpx.Response:
        with file:
            return network.lose_answer(request)

    file, network.faults = io.BytesIO(b"1"), [close_file]
    with pytest.raises(dunlin.OutcomeUnknown, match="closed file"):
        flaky.put_file("a", file)
    assert flaky.get("a") == b"1"
    network.faults = [network.real.handle_request, lambda _: 1 / 0]
    with pytest.raises(dunlin.BatchError) as raised:
        flaky.batch([op.incr("a"), op.get("a")])
    assert raised.value.results[0].number == 2
    assert isinstance(raised.value.errors[1].__cause__, ZeroDivisionError)


def test_a_refusal_is_definite_unless_another_attempt_may_apply(
    flaky: Client, network: Any
) -> None:
    def refuse(_: httpx.Request) -> httpx.Response:
        return httpx.Response(504, json={"status": 504, "code": "TIMEOUT"} | fields)

    sentence = "this attempt ended with FORBIDDEN, but an earlier one may have been applied"
    for fields in ({"refused_with": "FORBIDDEN"}, {"detail": sentence}):
        network.faults = [refuse]
        with pytest.raises(dunlin.AccessDenied):
            flaky.incr("n")
        for first, key, refused_with in [
            (network.lose_answer, None, None),
            (network.lose_answer, dunlin.new_idempotency_key(), None),
            (refuse, dunlin.new_idempotency_key(), "FORBIDDEN"),
        ]:
            network.faults = [first, refuse, lambda _: httpx.Response(401)]
            with pytest.raises(dunlin.OutcomeUnknown) as raised:
                flaky.incr("n", idempotency_key=key)
            assert raised.value.refused_with == refused_with, fields


def test_a_target_that_takes_nothing_is_an_error(db: Client) -> None:
    class Full(io.RawIOBase):
        def write(self, _: Any) -> None:
            return None

    db.put("a", "1")
    with pytest.raises(BlockingIOError):
        db.get_file("a", Full())


def test_a_watch_leaves_a_node_that_fails_its_health_check(
    db: Client, flaky: Client, network: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def freeze(request: httpx.Request) -> httpx.Response:
        def silence() -> Iterator[bytes]:
            yield next(parts)
            for _ in parts:
                pass

        real = network.real.handle_request(request)
        parts = iter(real.stream)
        return httpx.Response(200, content=silence(), extensions=real.extensions)

    monkeypatch.setattr("dunlin._core.watch.CHECK_PERIOD", 0.05, raising=False)
    network.faults = [freeze, network.lose_request]
    with flaky.watch("a") as watch:
        db.put("a", "1")
        assert watch.poll(15).value == b"1"


def test_an_expired_key_of_the_caller_leaves_the_outcome_unknown(db: Client) -> None:
    key = uuid7(int(time.time() - 130) * 1000, 0)
    with pytest.raises(dunlin.OutcomeUnknown, match="OP_EXPIRED") as raised:
        db.incr("n", idempotency_key=key)
    assert (raised.value.key, raised.value.idempotency_key) == ("n", key)


def test_a_file_that_takes_little_at_a_time_gets_all(db: Client) -> None:
    class Unbuffered(io.BytesIO):
        def write(self, part: Any) -> int:
            return super().write(part[:1000])

    db.put("a", LARGE[:5000])
    db.get_file("a", file := Unbuffered())
    assert file.getvalue() == LARGE[:5000]


def test_a_large_plain_write_is_retried_with_its_write_id(flaky: Client, network: Any) -> None:
    for write in (
        flaky.put,
        lambda key, it, level: flaky.put_file(key, io.BytesIO(it), level=level),
    ):
        network.requests, network.faults = [], [network.refuse, network.lose_answer]
        write("a", LARGE, level="one")
        assert len({it.url.params["write_id"] for it in network.requests}) == 1
        assert flaky.get("a", level="all") == LARGE


def test_an_upload_without_an_id_is_one_post(flaky: Client, network: Any) -> None:
    for source in (iter([b"1"]), io.BytesIO(bytes(17 << 20))):
        network.requests, network.faults = [], [network.lose_answer]
        with pytest.raises(dunlin.OutcomeUnknown, match="could apply it twice"):
            flaky.put_file("a", source)
        assert [it.method for it in network.requests] == ["POST"]


def test_a_reused_id_does_not_deny_an_earlier_attempt(flaky: Client, network: Any) -> None:
    reused = httpx.Response(422, json={"status": 422, "code": "OP_ID_REUSED"})
    network.faults = [network.lose_answer, lambda _: reused]
    with pytest.raises(dunlin.OutcomeUnknown):
        flaky.incr("n")


def test_a_transfer_goes_on_after_a_break(flaky: Client, network: Any) -> None:
    class Cut(httpx.SyncByteStream):
        def __init__(self, response: httpx.Response) -> None:
            self.start = response.read()[:300_000]

        def __iter__(self) -> Iterator[bytes]:
            yield self.start
            raise httpx.ReadError("cut")

    def cut_download(request: httpx.Request) -> httpx.Response:
        response = network.real.handle_request(request)
        return httpx.Response(response.status_code, headers=response.headers, stream=Cut(response))

    def cut_upload(request: httpx.Request) -> httpx.Response:
        next(iter(request.stream))
        raise httpx.WriteError("cut")

    network.faults = [cut_upload]
    with pytest.raises(dunlin.Unavailable):
        flaky.put_file("a", iter([b"first", b"second"]))
    assert flaky.get("a") is None
    network.faults = [cut_upload]
    flaky.with_options(plain_writes=True).put_file("a", io.BytesIO(LARGE))
    network.faults = [cut_download, cut_download]
    with flaky.open("a") as file:
        assert file.read() == LARGE
    assert network.requests[-1].headers["range"] == "bytes=600000-"


def test_counts_are_exact_through_kills_and_a_pause(cluster: Cluster, db: Client) -> None:
    patient = db.with_options(timeout=20)
    ways = [
        lambda: patient.incr("incr"),
        lambda: patient.update("update", lambda old: str(int(old or 0) + 1)),
        lambda: patient.batch([op.incr("a"), op.incr("b"), op.incr("a")]),
    ]

    def count_through(*faults: Callable[[], object]) -> None:
        calls = [pool.submit(way) for way in ways * 10]
        calls[3].result()
        for fault in faults:
            fault()
        for call in calls:
            call.result()

    with ThreadPoolExecutor(6) as pool, db.watch("end") as watch:
        for _ in range(2):
            node = cluster.node_of(db)
            count_through(node.kill, node.restart)
        node = cluster.node_of(db)
        # When the node goes on, it finds a request that was repeated elsewhere.
        count_through(node.pause, lambda: db.with_options(timeout=8).incr("incr"), node.resume)
        db.put("end", "seen")
        assert next(event.value for event in watch if event.kind == "put") == b"seen"
    assert db.get_many(["incr", "update", "a", "b"], level="serial") == [b"31", b"30", b"60", b"30"]


def test_a_minority_serves_the_level_one_and_loses_a_lock(cluster: Cluster, db: Client) -> None:
    db.with_options(plain_writes=True).put("a", "1", level="all")
    lock = db.lock("job", ttl=1.5)
    assert lock.acquire()
    cluster.nodes[0].kill()
    cluster.nodes[1].stop()
    db.put("b", "2", level="one")
    assert db.get("a", level="one") == b"1"
    with pytest.raises(dunlin.Unavailable):
        db.with_options(timeout=0.5).get("a")
    assert lock.wait_lost(30)
    with pytest.raises(dunlin.LockLost, match="not renewed in time"):
        lock.check()


def test_calls_at_the_level_session_do_not_wait_for_each_other(db: Client) -> None:
    db = db.with_options(level="session")
    db.put("a", "1")
    db.put_file("b", (entry.value for entry in db.scan("a")))
    with ThreadPoolExecutor() as pool:
        db.put_file("c", (pool.submit(db.get, key).result(30) for key in "ab"))
    assert db.get("c") == b"11"


def test_an_upload_follows_a_name_that_its_node_finds_outdated(flaky: Client, network: Any) -> None:
    problem = {"code": "TIMEOUT", "status": 504, "refused_with": "UNKNOWN_KEYSPACE"}
    for key in (None, dunlin.new_idempotency_key()):
        network.faults = [
            lambda _: httpx.Response(
                404, headers={"dunlin-keyspace-id": "gone"}, json={"code": "NOT_FOUND"}
            )
        ]
        flaky.get("a")
        network.faults = [lambda _: httpx.Response(504, json=problem)]
        assert flaky.put(f"a{key}", "1", idempotency_key=key)


def test_attributes_survive_a_failover_to_an_old_node(flaky: Client, network: Any) -> None:
    flaky.put("a", "1")
    problem = {"code": "INVALID_ARGUMENT", "detail": "a request has no header x-dunlin-exact-attrs"}
    network.faults = [lambda _: httpx.Response(400, json=problem)]
    flaky.put("a", "2", attributes={"user_id": "7"})
    assert network.requests[-1].headers["x-dunlin-attr-user_id"] == "7"


def test_a_delete_by_prefix_lists_as_strongly_as_it_writes(cluster: Cluster) -> None:
    cluster.create_keyspace("strict", "--read-level", "one", "--write-level", "all")
    with cluster.client("strict", timeout=2) as db, cluster.client("strict", timeout=20) as reader:
        cluster.nodes[2].kill()
        assert list(reader.keys("a")) == []
        # The dead node may hold a key that the others lack.
        with pytest.raises(dunlin.DunlinError, match=r"UNAVAILABLE|TIMEOUT"):
            db.delete_prefix("a")
    cluster.heal()
    cluster.drop_keyspace("strict")
