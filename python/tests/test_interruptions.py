"""Cancellations and forks leave no connection, lose no byte, and take no lock away."""

import asyncio
import gc
import os
import random
import signal
import socket
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx
import pytest

import dunlin
from dunlin import Client
from dunlin.testing import Cluster

LARGE = random.Random(3).randbytes(1 << 20)

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")


def in_a_fork(work: Callable[[], None]) -> None:
    if not (child := os.fork()):
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(30)
        try:
            work()
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0


def port_of(response: httpx.Response) -> int:
    return response.extensions["network_stream"].get_extra_info("client_addr")[1]


def test_a_fork_shares_no_connection_of_a_given_transport(cluster: Cluster) -> None:
    def forward(request: httpx.Request) -> httpx.Response:
        ports.append(port_of(response := real.handle_request(request)))
        return response

    def child(db: Client) -> None:
        assert [db.get("none"), db.get("none")] == [None, None]
        assert ports[0] != ports[1] == ports[2]
        db.close()

    real, ports, url = httpx.HTTPTransport(), [], cluster.urls[0]
    with real, Client(url, transport=httpx.MockTransport(forward)) as db:
        db.get("none")
        in_a_fork(lambda: child(db))
        in_a_fork(lambda: child(Client(url, transport=httpx.MockTransport(forward))))
        with real._pool._optional_thread_lock:
            in_a_fork(lambda: child(db))
        db.get("none")
        assert ports[0] == ports[1]


def test_a_fork_refuses_a_transport_with_a_socket_of_its_own(cluster: Cluster) -> None:
    def child() -> None:
        with pytest.raises(dunlin.DunlinError, match="another process"):
            db.get("a")

    transport = httpx.MockTransport(lambda _: httpx.Response(200, content=b"1"))
    db = Client(cluster.urls, transport=transport)
    in_a_fork(lambda: db.get("a"))
    transport.socket, other_end = socket.socketpair()
    with transport.socket, other_end:
        in_a_fork(child)


def test_a_fork_waits_for_no_thread_of_its_parent(db: Client) -> None:
    def parts() -> Iterator[bytes]:
        has_begun.set()
        may_end.wait()
        yield b"1"

    session, has_begun, may_end = db.session(), threading.Event(), threading.Event()
    with ThreadPoolExecutor() as pool:
        pool.submit(session.put_file, "a", parts())
        has_begun.wait()
        try:
            in_a_fork(lambda: session.incr("n"))
            with db._scope.link.clock._guard.get():
                in_a_fork(lambda: db.incr("n"))
        finally:
            may_end.set()


def test_an_async_client_serves_any_loop_thread_and_fork(cluster: Cluster, db: Client) -> None:
    async def count(aio: dunlin.AsyncClient) -> None:
        await asyncio.gather(aio.incr("n"), aio.incr("n"))

    async def next_value(watch: Any) -> bytes:
        return await anext(event.value async for event in watch if event.kind == "put")

    for transport in (httpx.AsyncHTTPTransport(), None):
        aio = cluster.async_client(db.keyspace, transport=transport).session()
        asyncio.run(count(aio))
        with asyncio.Runner() as runner:
            runner.run(count(aio))
            in_a_fork(lambda aio=aio: asyncio.run(count(aio)))
            runner.run(count(aio))
    with ThreadPoolExecutor() as pool:
        list(pool.map(asyncio.run, [count(aio), count(aio)]))
    assert db.get("n") == b"20"
    watch = asyncio.run(aio.watch("a").__aenter__())
    assert asyncio.run(watch.poll(0)) is None
    db.put("a", "1")
    assert asyncio.run(next_value(watch)) == b"1"
    asyncio.run(watch.aclose())


def test_a_fork_neither_holds_nor_releases_a_lock(db: Client) -> None:
    def child() -> None:
        is_lost = lock.is_lost
        lock.release()
        assert is_lost

    with db.lock("job") as lock:
        in_a_fork(child)
        assert not db.lock("job", wait=0).acquire()


def test_a_fork_takes_no_bytes_from_a_file(db: Client) -> None:
    def read(size: int = 500_000) -> None:
        is_right = file.read(size) == LARGE[10 : 10 + size]
        assert is_right

    db.put("large", LARGE)
    with db.open("large") as file:
        file.read(10)
        in_a_fork(read)
        read(len(LARGE))


def test_a_watch_goes_on_at_both_sides_of_a_fork(db: Client) -> None:
    def follow() -> None:
        db.put("a", "1")
        assert next(event.value for event in watch if event.kind == "put") == b"1"
        watch.close()

    with db.watch("a") as watch:
        assert watch.poll(0.05) is None
        in_a_fork(follow)
        follow()


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_call_that_is_cancelled_at_any_step_leaves_no_connection() -> None:
    def descriptors() -> int:
        gc.collect()
        return len(os.listdir("/dev/fd"))

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await reader.read(4096):
                writer.write(b'HTTP/1.1 200 OK\r\netag: "1"\r\ncontent-length: 1\r\n\r\na')
        except ConnectionError:
            pass
        finally:
            writer.close()

    async def main() -> None:
        # A server on the same loop answers after the same number of steps each time.
        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            async with dunlin.AsyncClient(url) as aio:
                before = descriptors()
                for steps in [*range(40), *reversed(range(40))]:
                    call = asyncio.create_task(aio.get("a"))
                    for _ in range(steps):
                        await asyncio.sleep(0)
                    call.cancel()
                    await asyncio.wait([call])
                assert await aio.get("a") == b"a"
                for _ in range(3):
                    await asyncio.sleep(0.02)
                    left = descriptors() - before
                # These are the two ends of the connection that is kept.
                assert left <= 2

    asyncio.run(main())


def test_a_cancelled_release_frees_the_lock(cluster: Cluster, db: Client) -> None:
    async def main() -> None:
        async with cluster.async_client(db.keyspace) as aio:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as limit, aio.lock("job", ttl=600):
                    limit.reschedule(0)
            async with aio.lock("job", wait=10):
                pass

    asyncio.run(main())


def test_a_cancelled_read_skips_no_bytes(cluster: Cluster, db: Client) -> None:
    class Stalling(httpx.AsyncHTTPTransport, httpx.AsyncByteStream):
        async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
            response = await super().handle_async_request(request)
            if "range" in request.headers:
                return response
            await response.aclose()
            return httpx.Response(200, headers=response.headers, stream=Stalling())

        async def __aiter__(self) -> AsyncIterator[bytes]:
            yield LARGE[:1000]
            await asyncio.Event().wait()

    async def main() -> None:
        aio = cluster.async_client(db.keyspace, transport=Stalling())
        async with aio, aio.open("large") as file:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(file.read(), 0.05)
            assert len(await file.read()) == len(LARGE)

    db.put("large", LARGE)
    asyncio.run(main())
