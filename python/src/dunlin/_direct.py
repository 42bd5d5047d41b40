"""HTTP/1.1 for small requests with buffered responses, at a fraction of the CPU time of httpx.

A request is never resent. A connection is reused only after exactly one complete response.
"""

from __future__ import annotations

import asyncio
import select
import socket
import ssl
import time
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any

import httpcore
import httpx

from ._connector import Connector
from ._core.io import Broken, Message, NotSent

try:
    import httptools

    _IS_AVAILABLE = hasattr(select, "poll")
except ImportError:
    _IS_AVAILABLE = False

TIMED_OUT = "the request timed out"
MAX_IDLE = 64
IDLE_SECONDS = 60
# A body of this size fits into the socket's buffer, so sending needs no flow control.
_BUFFER_BYTES = 64 << 10
# A failed transaction returns up to 512 KiB of values, and JSON may take six bytes for one.
_MAX_HEAD_OR_ERROR_BYTES = 4 << 20


@lru_cache(1024)
def _target(base: str) -> tuple[str, str]:
    url = httpx.URL(base)
    return url.raw_path.decode().rstrip("/"), url.netloc.decode()


def _address(base: str) -> tuple[str, int, bool]:
    url = httpx.URL(base)
    has_tls = url.scheme == "https"
    return url.raw_host.decode(), url.port or (443 if has_tls else 80), has_tls


def encode(message: Message) -> bytes | None:
    """Returns the bytes of a request, or `None` if it needs httpx."""
    body, headers = message.body, message.headers
    if message.is_stream or not isinstance(body, bytes) or len(body) > _BUFFER_BYTES:
        return None
    prefix, host = _target(message.base)
    lines = [f"{message.method} {prefix}{message.path} HTTP/1.1", f"host: {host}"]
    lines += map(": ".join, headers.items())
    if body and "content-length" not in headers:
        lines.append(f"content-length: {len(body)}")
    # httpx rejects line breaks.
    if not _IS_AVAILABLE or "\n" in (text := "".join(lines)) or "\r" in text:
        return None
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


class Response:
    """A buffered `Stream`. httptools calls its `on_` methods."""

    is_mock = False

    def __init__(self) -> None:
        self.status = self._received = 0
        self.headers: Mapping[str, str] = {}
        self.is_complete = self.keeps_alive = False
        self._lines: list[tuple[bytes, bytes]] = []
        self._parts: list[bytes] = []
        self.on_body = self._parts.append
        self._parser = httptools.HttpResponseParser(self)

    def feed(self, data: bytes) -> None:
        """Parses the next bytes. No bytes mean that the connection has ended."""
        if not data:
            if self.status < 200 or self.headers.keys() & {"content-length", "transfer-encoding"}:
                raise Broken("the connection closed before the end of the response")
            self.is_complete = True
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserCallbackError as error:
            # This includes the exceptions of signal handlers, such as `KeyboardInterrupt`.
            raise error.__context__ or error from None
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise Broken(f"the response is not valid HTTP: {error}") from None
        self._received += len(data)
        if self._received > _MAX_HEAD_OR_ERROR_BYTES and not 200 <= self.status < 300:
            raise Broken("the response is not from a Dunlin node: it is too long")
        if self.is_complete:
            # Breaks the reference cycle.
            del self._parser

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise Broken("one request has got two responses")
        self._lines.clear()

    def on_header(self, name: bytes, text: bytes) -> None:
        self._lines.append((name, text.rstrip(b" \t")))

    def on_headers_complete(self) -> None:
        self.status = self._parser.get_status_code()
        self.headers = {name.decode().lower(): it.decode("latin-1") for name, it in self._lines}

    def on_message_complete(self) -> None:
        self.is_complete, self.keeps_alive = self.status >= 200, self._parser.should_keep_alive()

    def raw_headers(self) -> list[tuple[bytes, bytes]]:
        return self._lines

    async def read(self) -> bytes:
        body = b"".join(self._parts)
        self._parts.clear()
        return body

    async def close(self) -> None:
        pass


class Connection:
    """A blocking connection."""

    def __init__(self, message: Message, tls: ssl.SSLContext, connector: Connector) -> None:
        host, port, has_tls = _address(message.base)
        try:
            stream = connector.connect_tcp(host, port, message.send_timeout)
            if has_tls:
                tls.set_alpn_protocols(["http/1.1"])
                stream = stream.start_tls(tls, host, message.send_timeout)
        except (httpcore.ConnectError, httpcore.ConnectTimeout) as error:
            raise NotSent(str(error)) from None
        self._socket: socket.socket = stream.get_extra_info("socket")
        self._poll = select.poll()
        self._poll.register(self._socket, select.POLLIN)

    def is_usable(self) -> bool:
        return not self._poll.poll(0)

    def exchange(self, request: bytes, message: Message) -> Response:
        response, peer = Response(), self._socket
        try:
            if peer.gettimeout() != message.head_timeout:
                peer.settimeout(message.head_timeout)
            # The response or TLS alert says why the server has closed the connection.
            with suppress(ConnectionError, ssl.SSLEOFError):
                peer.sendall(request)
            while not response.is_complete:
                response.feed(peer.recv(_BUFFER_BYTES))
        except TimeoutError:
            raise Broken(TIMED_OUT) from None
        except OSError as error:
            raise Broken(str(error)) from None
        return response

    def close(self) -> None:
        self._socket.close()


class AsyncConnection(asyncio.Protocol):
    """A connection of an event loop."""

    def __init__(self) -> None:
        self._loop, self._poll = asyncio.get_running_loop(), select.poll()
        self._ended: asyncio.Future[None] | None = None

    @classmethod
    async def open(cls, message: Message, tls: ssl.SSLContext) -> AsyncConnection:
        host, port, has_tls = _address(message.base)
        loop = asyncio.get_running_loop()
        # uvloop lacks this option.
        is_standard = isinstance(loop, asyncio.BaseEventLoop)
        options: dict[str, Any] = {"happy_eyeballs_delay": 0.25} if is_standard else {}
        if has_tls:
            tls.set_alpn_protocols(["http/1.1"])
            options["ssl"] = tls
        try:
            async with asyncio.timeout(message.send_timeout):
                return (await loop.create_connection(cls, host, port, **options))[1]
        except OSError as error:
            raise NotSent(str(error) or "the connection timed out or was reset") from None

    def connection_made(self, transport: Any) -> None:
        self._transport: asyncio.Transport = transport
        self._poll.register(transport.get_extra_info("socket"), select.POLLIN)
        self._failure = ""

    def is_usable(self) -> bool:
        # A busy loop may not have seen the end of the connection yet.
        return not (self._failure or self._transport.is_closing() or self._poll.poll(0))

    async def exchange(self, request: bytes, message: Message) -> Response:
        if self._failure:
            raise NotSent(self._failure)
        self._response, self._ended = Response(), self._loop.create_future()
        self._timeout = message.head_timeout
        self._start_timer()
        try:
            self._transport.write(request)
            await self._ended
        finally:
            self._timer.cancel()
        return self._response

    def _start_timer(self) -> None:
        self._timer = self._loop.call_later(self._timeout, self.close, TIMED_OUT)

    def data_received(self, data: bytes) -> None:
        if self._ended is None or self._ended.done():
            return self.close()
        try:
            self._response.feed(data)
        except Broken as error:
            return self.close(str(error))
        self._timer.cancel()
        if self._response.is_complete:
            self._ended.set_result(None)
        else:
            self._start_timer()

    def connection_lost(self, error: Exception | None) -> None:
        if error is None:
            self.data_received(b"")
        self.close(str(error or ""))

    def close(self, failure: str = "") -> None:
        if not self._failure:
            self._failure = failure or "the connection closed"
            self._transport.abort()
        if self._ended is not None and not self._ended.done():
            self._ended.set_exception(Broken(self._failure))


class Idle[C: (Connection, AsyncConnection)]:
    """The idle connections to each node. List operations are atomic, so threads need no mutex."""

    def __init__(self) -> None:
        self._nodes: dict[str, list[tuple[C, ssl.SSLContext, float]]] = defaultdict(list)
        self._is_closed = False

    def take(self, base: str, tls: ssl.SSLContext) -> C | None:
        while True:
            try:
                connection, its_tls, expiry = self._nodes[base].pop()
            except IndexError:
                return None
            if its_tls is tls and time.monotonic() < expiry and connection.is_usable():
                return connection
            connection.close()

    def give_back(self, base: str, tls: ssl.SSLContext, used: C, response: Response | None) -> None:
        for idle in list(self._nodes.values()):
            with suppress(IndexError):
                while idle and idle[0][2] < time.monotonic():
                    idle.pop(0)[0].close()
        idle = self._nodes[base]
        if response and response.keeps_alive and len(idle) < MAX_IDLE and not self._is_closed:
            idle.append((used, tls, time.monotonic() + IDLE_SECONDS))
        else:
            used.close()

    def close(self) -> None:
        self._is_closed = True
        self.discard()

    def discard(self) -> None:
        for idle in list(self._nodes.values()):
            with suppress(IndexError):
                while True:
                    idle.pop()[0].close()
