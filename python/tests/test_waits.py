"""No wait inside the client outlasts `timeout`, and no watch stays with a useless node."""

import asyncio
import socket
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx
import pytest

import dunlin
from dunlin import AsyncClient, Client
from dunlin.testing import Cluster

URLS = ["http://one.invalid", "http://two.invalid"]
READY = b"event: ready\nid: 1\ndata: {}\n\n"
HEARTBEAT = b"event: heartbeat\ndata: {}\n\n"
PUT = b'event: put\nid: 2\ndata: {"key": "a", "value": "1", "version": "2"}\n\n'


@pytest.mark.parametrize("is_session", [False, True])
def test_the_wait_for_other_tasks_counts(is_session: bool) -> None:
    async def main() -> None:
        may_answer, limits = asyncio.Event(), []

        async def node(request: httpx.Request) -> httpx.Response:
            if "/hello/" in request.url.path:
                return httpx.Response(404)
            limits.append(request.url.params.get("timeout"))
            await may_answer.wait()
            return httpx.Response(204, headers={"etag": '"1"'})

        db = AsyncClient(URLS, transport=httpx.MockTransport(node), plain_writes=True)
        db, count = (db.session(), 1) if is_session else (db, 32)
        calls = [asyncio.create_task(db.put("a", "1")) for _ in range(count + 1)]
        await asyncio.sleep(0)
        hasty = db.with_options(timeout=0.05)
        for call in (hasty.incr("a"), hasty.put_file("a", [b"1"])):
            with pytest.raises(dunlin.Unavailable, match="not sent"):
                await call
        with pytest.raises(dunlin.BatchError, match="not sent"):
            await hasty.put_many({"a": "1", "b": "2"})
        assert len(limits) == count
        may_answer.set()
        await asyncio.gather(*calls)
        assert int(limits[-1].removesuffix("ms")) < 9900

    asyncio.run(asyncio.wait_for(main(), 20))


def test_the_wait_for_another_thread_of_a_session_counts(db: Client) -> None:
    session = db.session()

    def parts() -> Iterator[bytes]:
        yield b"1"
        errors.append(pool.submit(session.with_options(timeout=0.05).get, "a").exception(10))

    with ThreadPoolExecutor() as pool:
        errors: list[Any] = []
        session.put_file("a", parts())
    assert [it.code for it in errors] == ["OVERLOADED"]
    assert session.get("a") == b"1"


def test_the_wait_for_dns_counts(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    resolve, may_answer = socket.getaddrinfo, threading.Event()

    def slowly(host: str, *rest: Any) -> Any:
        if host != "db":
            return resolve(host, *rest)
        may_answer.wait(10)
        return resolve("127.0.0.2", *rest) + resolve("127.0.0.1", *rest)

    monkeypatch.setattr(socket, "getaddrinfo", slowly)
    with Client(cluster.urls[0].replace("127.0.0.1", "db")) as db:
        with pytest.raises(dunlin.Unavailable, match="DNS"):
            db.with_options(timeout=0.05).get("nothing")
        may_answer.set()
        assert db.get("nothing") is None


def test_watches_and_locks_wait_seconds_for_a_silent_node(flaky: Client, network: Any) -> None:
    patient = flaky.with_options(timeout=600)
    with patient.watch("a"):
        assert network.requests[-1].url.params["heartbeat"] == "1s"
        assert network.requests[-1].extensions["timeout"]["read"] == 3
    assert network.requests[0].url.params["timeout"] == "2000ms"
    network.requests.clear()
    with patient.lock("job"):
        assert network.requests[0].url.params["timeout"] == "2000ms"


def test_a_watch_works_at_a_node_without_heartbeats(flaky: Client, network: Any) -> None:
    def old(request: httpx.Request) -> httpx.Response:
        request.url = request.url.copy_add_param("heartbeats", "1s")
        return network.real.handle_request(request)

    network.faults = [old]
    with flaky.watch("a"):
        assert "heartbeat" not in network.requests[-1].url.params
        assert network.requests[-1].extensions["timeout"]["read"] > 15


@pytest.mark.parametrize("other_status", [200, 503])
def test_a_watch_leaves_an_isolated_node_only_for_a_better_one(
    other_status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    watched, checked = [], set()

    async def events(host: str) -> AsyncIterator[bytes]:
        yield READY
        while host == watched[0] and len(checked) < 2:
            await asyncio.sleep(0.01)
            yield HEARTBEAT
        yield PUT

    def node(request: httpx.Request) -> httpx.Response:
        if request.url.path == "/readyz":
            checked.add(request.url.host)
            return httpx.Response(503 if request.url.host == watched[0] else other_status)
        watched.append(request.url.host)
        return httpx.Response(200, content=events(request.url.host))

    async def main() -> None:
        async with AsyncClient(URLS, transport=httpx.MockTransport(node)).watch("a") as watch:
            assert (await watch.poll(10)).value == b"1"

    monkeypatch.setattr("dunlin._core.watch._STALE", 0.05, raising=False)
    asyncio.run(main())
    assert len(watched) == len(set(watched)) == (2 if other_status == 200 else 1)


def test_threads_beyond_the_limit_wait_within_their_timeout(cluster: Cluster, db: Client) -> None:
    with cluster.client(db.keyspace, max_calls=1) as limited:

        def change(_: bytes | None) -> str:
            with pytest.raises(dunlin.Unavailable, match="OVERLOADED"):
                limited.with_options(timeout=0.2).put("never", "v")
            return "v"

        limited.update("k", change)
        assert (limited.get("k"), limited.get("never")) == (b"v", None)
