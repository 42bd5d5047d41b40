"""Ids carry the cluster's time, whatever the host's clock shows."""

import time
import uuid
from collections.abc import Iterator
from typing import Any

import httpx
import pytest

import dunlin
from dunlin import Client, Written, op
from dunlin._core.clock import Clock
from dunlin.testing import Cluster

DONE = httpx.Response(204, headers={"etag": '"1"'})


@pytest.fixture(params=[-3600, -0.5, 2, 3600])
def wrong_clock(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    wall = "dunlin._drivers.blocking.BlockingIo.wall"
    monkeypatch.setattr(wall, lambda _: time.time() + request.param)


@pytest.fixture
def unserial(cluster: Cluster) -> Iterator[str]:
    cluster.create_keyspace("unserial", "--serial", "off")
    yield "unserial"
    cluster.drop_keyspace("unserial")


def seconds(key: str) -> float:
    return (uuid.UUID(key).int >> 80) / 1000


@pytest.mark.usefixtures("wrong_clock")
def test_every_key_has_the_time_of_its_call(flaky: Client, network: Any) -> None:
    def lock() -> None:
        with flaky.lock("job"):
            pass

    for call in [
        lambda: flaky.put("a", "1"),
        lambda: flaky.delete("a"),
        lambda: flaky.incr("n"),
        lambda: flaky.batch([op.incr("n"), op.incr("m")]),
        lambda: flaky.transact([op.incr("n"), op.incr("m")]),
        lambda: flaky.incr("n", idempotency_key=flaky.new_idempotency_key()),
        lock,
    ]:
        network.requests, began = [], time.time()
        call()
        times = [seconds(it.headers["idempotency-key"]) for it in network.requests]
        # A key has whole milliseconds.
        assert began - 0.003 <= min(times) <= max(times) <= time.time() + 0.001


@pytest.mark.usefixtures("wrong_clock")
def test_a_write_follows_a_finished_plain_put(cluster: Cluster, db: Client, unserial: str) -> None:
    for keyspace in (db.keyspace, unserial):
        with cluster.client(keyspace) as late:
            for n in range(20):
                url = f"{cluster.urls[n % 3]}/v1/kv/{keyspace}/k{n}"
                httpx.put(url, content="1", trust_env=False).raise_for_status()
                if n % 2 and keyspace != unserial:
                    assert late.incr(f"k{n}") == 2
                else:
                    late.put(f"k{n}", "2")
            assert late.get_many(f"k{n}" for n in range(20)) == [b"2"] * 20


@pytest.mark.usefixtures("wrong_clock")
@pytest.mark.parametrize("status", [403, 404])
def test_without_hello_keys_follow_the_date(flaky: Client, network: Any, status: int) -> None:
    def refuse(request: httpx.Request) -> httpx.Response:
        date = network.real.handle_request(request).headers["date"]
        return httpx.Response(status, headers={"date": date})

    network.faults, network.sees_hello, began = [refuse], True, time.time()
    assert flaky.incr("n") == 1
    _, write = network.requests
    assert began - 1 <= seconds(write.headers["idempotency-key"]) <= time.time() + 0.001
    flaky.put_file("a", iter([b"1"]))


def test_a_distant_client_waits_instead_of_asking_for_each_id() -> None:
    def node(request: httpx.Request) -> httpx.Response:
        if "/hello/" not in request.url.path:
            times.append(int(request.url.params["write_id"].split(".")[0]) / 1e6)
            return DONE
        hellos.append(time.time_ns() // 1000)
        time.sleep(0.006)
        return httpx.Response(200, json={"time_micros": hellos[-1], "basis": "0"})

    hellos, times = [], []
    db = Client("http://db.invalid", level="one", transport=httpx.MockTransport(node))
    for _ in range(40):
        began = time.time()
        db.put("a", "1")
        assert began - 0.0021 <= times[-1] <= time.time()
    assert len(hellos) < 30


def test_a_mock_need_not_serve_hello() -> None:
    class Fake(httpx.BaseTransport):
        def handle_request(self, request: httpx.Request) -> httpx.Response:
            return {"PUT": DONE}[request.method]

    responses = [DONE, DONE]
    for transport in (httpx.MockTransport(lambda _: responses.pop()), Fake()):
        db = Client("http://db.invalid", transport=transport)
        assert db.put("a", "1") == db.put_file("a", iter([b"1"])) == "1"


def test_a_superseded_key_is_never_replaced(
    cluster: Cluster, flaky: Client, network: Any, unserial: str
) -> None:
    def overtake(request: httpx.Request) -> httpx.Response:
        made = seconds(request.headers["idempotency-key"])
        while seconds(other.new_idempotency_key()) < made + 0.5:
            time.sleep(0.1)
        other.put("a", "other", level="all")
        # A node takes a more recent version for a concurrent write.
        time.sleep(0.1)
        return network.real.handle_request(request)

    db = flaky.with_options(keyspace=unserial)
    with cluster.client(unserial, plain_writes=True) as other:
        network.faults = [overtake]
        with pytest.raises(dunlin.OutcomeUnknown, match="superseded"):
            db.put("a", "1")
        assert len({it.headers["idempotency-key"] for it in network.requests}) == 1
        assert db.get("a") == b"other"


def test_superseded_is_no_field(flaky: Client, network: Any, caplog: Any) -> None:
    fields = {"version": "1", "superseded": True}
    network.faults = [lambda _: httpx.Response(200, json=fields)]
    [result] = flaky.with_options(on_superseded=lambda _: 1 / 0).batch([op.delete("a")])
    assert result.superseded and not Written("1").superseded
    assert result == Written("1")
    assert caplog.messages == ["`on_superseded` has failed"]


def test_ids_follow_the_best_sample_and_a_plausible_floor() -> None:
    now, clock = 0.0, Clock(lambda: now)
    for micros in (100, 300, 200):
        assert clock.estimate("a") is None
        clock.sample("a", micros, "0", None, now)
    clock.observe("b", "7000")
    assert clock.write_id("a", clock.estimate("a")).text.startswith("300.")
    clock.observe("a", "90000000")
    assert clock.write_id("a", clock.estimate("a")).text.startswith("90000001.")
    now = 1.0
    assert clock.estimate("a") is None
    assert clock.write_id("a", clock.sample("a", 400, "0", "500", now)).text.startswith("501.")


def test_keys_and_write_ids_rise_as_a_node_compares_them() -> None:
    clock, stamps = Clock(lambda: 0.0), []
    estimate = clock.sample("a", 5000, "0", None, 0.0)
    for _ in range(200):
        millis, micros = divmod(int(clock.write_id("a", estimate).text.split(".")[0]), 1000)
        stamps.append(millis << 16 | micros * 32)
        stamps.append(uuid.UUID(clock.idempotency_key("a", estimate)).int >> 64)
    assert stamps == sorted(set(stamps))
