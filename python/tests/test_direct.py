"""Small requests bypass httpx, and cope with whatever a proxy may send."""

import asyncio
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import httpx
import pytest

import dunlin
from dunlin._core.io import Broken, Message
from dunlin._drivers.blocking import run

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n"


class Server:
    """Has a list of responses for each connection, which it closes after the last."""

    def __init__(self, *connections: list[bytes]) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}/prefix"
        self.requests: list[bytes] = []
        self.has_closed = threading.Event()
        threading.Thread(target=self.serve, args=connections, daemon=True).start()

    def serve(self, *connections: list[bytes]) -> None:
        with self.listener:
            for responses in connections:
                with self.listener.accept()[0] as peer, suppress(ConnectionError):
                    for response in responses:
                        self.requests.append(peer.recv(4096))
                        peer.sendall(response)
                self.has_closed.set()


@pytest.fixture(params=["blocking", "asyncio"])
def get(request: pytest.FixtureRequest) -> Iterator[Any]:
    async def send(server: Server, timeout: float = 10, **headers: str) -> bytes:
        message = Message("GET", server.url, "/a", headers, b"", 10, timeout, timeout)
        return await (await db._io.send(message)).read()

    is_async = request.param == "asyncio"
    db = (dunlin.AsyncClient if is_async else dunlin.Client)("http://db.invalid")
    with asyncio.Runner() as runner:
        yield lambda *args, **headers: (runner.run if is_async else run)(send(*args, **headers))


def test_small_requests_bypass_httpx(db: dunlin.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("httpx.Request")
    db.put("a", "1")
    assert asyncio.run(dunlin.AsyncClient(db.url, keyspace=db.keyspace).get("a")) == b"1"


def test_one_connection_serves_every_framing(get: Any) -> None:
    hints, unframed = b"HTTP/1.1 103 Early Hints\r\n\r\n", b"HTTP/1.0 200 OK\r\n\r\nab"
    server = Server([OK, CHUNKED, hints + OK, unframed])
    assert [get(server) for _ in range(4)] == [b"ab"] * 4
    assert server.requests[0].startswith(b"GET /prefix/a HTTP/1.1\r\nhost: 127.0.0.1:")


def test_a_value_without_a_length_is_checked_against_its_size(db: dunlin.Client) -> None:
    version, url = db.put("a", "whole"), db.url.split(",")[0]
    head = f'HTTP/1.0 200 OK\r\nETag: "{version}"\r\n\r\n'.encode()
    size = httpx.get(f"{url}/v1/kv/{db.keyspace}/a?attributes=true", trust_env=False).content
    server = Server(*([head + body] for body in (b"who", size, b"whole", size)))
    with dunlin.Client(server.url) as proxied:
        assert proxied.get("a") == b"whole"


def test_a_bad_response_is_an_error_and_nothing_is_resent(get: Any) -> None:
    endless = b"HTTP/1.1 500 Error\r\n\r\n" + bytes(5 << 20)
    for bad in (b"", OK[:20], OK[:-1], CHUNKED[:-5], OK + OK, b"-ERR\r\n", endless):
        server = Server([OK, bad], [OK])
        get(server)
        with pytest.raises(Broken):
            get(server)
        assert (get(server), len(server.requests)) == (b"ab", 3)


def test_closed_and_silent_connections_are_not_reused(get: Any) -> None:
    server = Server([OK], [OK, b"", OK.replace(b"ab", b"no")], [OK])
    get(server)
    assert server.has_closed.wait(10)
    assert get(server) == b"ab"
    with pytest.raises(Broken, match="timed out"):
        get(server, 0.05)
    assert get(server) == b"ab"


def test_a_header_cannot_break_its_line(get: Any) -> None:
    with pytest.raises(Broken, match="Illegal header"):
        get(Server([OK]), name="a\r\nother: b")
