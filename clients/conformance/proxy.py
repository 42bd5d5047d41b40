"""`Proxy`: records the requests between a client and each node, and can tamper with them.

Each connection has its own connection to the node, and responses pass byte by byte. So a client
sees keep-alive, lost replies and truncation as it would without the proxy.
"""

import json
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from http.client import HTTPResponse
from io import BufferedReader
from threading import Thread
from typing import Any
from urllib.parse import urlsplit

from dunlin.testing import Node

_READS = ("GET", "HEAD")


@dataclass
class Request:
    """An HTTP/1.1 request, and what became of it."""

    node: Node
    method: str
    target: str
    headers: dict[str, str] = field(repr=False)
    raw: bytes = field(repr=False)
    status: int | None = None
    """The status from the node, or `None` without a reply."""
    response_bytes: int = 0
    response_delay_seconds: float = 0

    @property
    def is_write(self) -> bool:
        """Python sends an empty batch to learn the keyspace's id. That is no write."""
        return self.method not in _READS and not self.raw.endswith(b'{"items":[]}')

    def send_copy(self) -> int:
        """Delivers the request without the client's knowledge, and returns the status."""
        with _connect(self.node) as connection, HTTPResponse(connection) as response:
            connection.sendall(self.raw)
            response.begin()
            response.read()
            return response.status


class Proxy:
    """Listens on one loopback port for each node."""

    def __init__(self, nodes: list[Node]) -> None:
        self.requests: list[Request] = []
        self.intercept: Callable[[Request], bytes | None] = lambda _: None
        """Sees each request first. Any bytes that it returns are sent in place of a response."""
        self.connections = 0
        self._forgotten = 0
        self._sockets = [socket.create_server(("127.0.0.1", 0)) for _ in nodes]
        self.urls = [f"http://127.0.0.1:{it.getsockname()[1]}" for it in self._sockets]
        for node, listener in zip(nodes, self._sockets, strict=True):
            _spawn(self._accept, node, listener)

    @property
    def writes(self) -> list[Request]:
        return [it for it in self.requests if it.is_write]

    @property
    def lost_writes(self) -> int:
        """Number of writes and empty batches without a reply from the node."""
        return sum(it.status is None and it.method not in _READS for it in self.requests)

    def forget_connections(self) -> None:
        """Drops all later traffic on the open connections, like a balancer that lost its table."""
        self._forgotten = self.connections

    def close(self) -> None:
        _shut_down(*self._sockets)

    def _accept(self, node: Node, listener: socket.socket) -> None:
        with suppress(OSError), listener:
            while True:
                client, _ = listener.accept()
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._sockets.append(client)
                self.connections += 1
                _spawn(self._forward, node, client, self.connections)

    def _forward(self, node: Node, client: socket.socket, number: int) -> None:
        sent: list[Request] = []
        with suppress(OSError), client, client.makefile("rb") as source, _connect(node) as upstream:
            relay = _spawn(_relay, upstream, client, sent, lambda: number <= self._forgotten)
            try:
                while True:
                    self.requests.append(request := _read(node, source, client))
                    if number <= self._forgotten:
                        continue
                    if (response := self.intercept(request)) is not None:
                        return client.sendall(response)
                    sent.append(request)
                    upstream.sendall(request.raw)
            finally:
                _shut_down(upstream)
                relay.join()


def response(status: int, *headers: str, body: str = "<html>") -> bytes:
    """Returns a response, by default one that is not Dunlin's."""
    lines = [f"HTTP/1.1 {status} Proxy", "Connection: close", f"Content-Length: {len(body)}"]
    return "\r\n".join([*lines, *headers, "", body]).encode()


def json_response(fields: object) -> bytes:
    return response(200, "Content-Type: application/json", body=json.dumps(fields))


def problem(status: int, code: str, **fields: object) -> bytes:
    """Returns an error. Only with `in_doubt` does it look like a current node's error."""
    body = json.dumps({"status": status, "code": code, "detail": code, **fields})
    return response(status, "Content-Type: application/problem+json", body=body)


def _relay(
    upstream: socket.socket,
    client: socket.socket,
    sent: list[Request],
    is_forgotten: Callable[[], bool],
) -> None:
    with suppress(OSError):
        while (part := upstream.recv(1 << 16)) and sent:
            if is_forgotten():
                continue
            sent[-1].status = sent[-1].status or int(part.split(maxsplit=2)[1])
            sent[-1].response_bytes += len(part)
            time.sleep(sent[-1].response_delay_seconds)
            client.sendall(part)
    _shut_down(client)


def _read(node: Node, source: BufferedReader, client: socket.socket) -> Request:
    parts: list[bytes] = []

    def line() -> str:
        parts.append(source.readline())
        if not parts[-1].endswith(b"\n"):
            raise ConnectionError("the client has closed the connection")
        return parts[-1].decode("latin-1").strip()

    method, target, _ = line().split(" ")
    headers = {}
    while header := line():
        name, _, text = header.partition(":")
        headers[name.lower()] = text.strip()
        if name.lower() == "expect":
            parts.pop()
            client.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
    if "transfer-encoding" in headers:
        while size := int(line(), 16):
            parts.append(source.read(size + 2))
        line()
    else:
        parts.append(source.read(int(headers.get("content-length", 0))))
    return Request(node, method, target, headers, b"".join(parts))


def _connect(node: Node) -> socket.socket:
    url = urlsplit(node.url)
    assert url.port
    return socket.create_connection((url.hostname, url.port))


def _spawn(work: Callable[..., None], *args: Any) -> Thread:
    (thread := Thread(target=work, args=args, daemon=True)).start()
    return thread


def _shut_down(*sockets: socket.socket) -> None:
    """Wakes the threads that own these sockets, which then close them."""
    for it in sockets:
        with suppress(OSError):
            it.shutdown(socket.SHUT_RDWR)
