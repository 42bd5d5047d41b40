"""The two kinds of `Io`, on httpx: one that blocks and has threads, and one for asyncio.

They use the transports of httpx, not its clients. A client would decode stored values, keep
cookies, and send requests through the proxy of the environment.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Any, Generic, TypeVar

import httpx

from ._core.io import Broken, Message, NotSent, Source, Untrusted

T = TypeVar("T")

# Each watch has a connection, so the pool must not make requests wait for one.
_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=64, keepalive_expiry=60)


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine of the core on `BlockingIo`, where it never suspends."""
    try:
        work.send(None)
    except StopIteration as ended:
        result: T = ended.value
        return result
    work.close()
    raise TypeError("the blocking client cannot await anything: use dunlin.AsyncClient")


def _request(
    message: Message, content: bytes | Iterator[bytes] | AsyncIterator[bytes]
) -> httpx.Request:
    send = message.send_timeout
    timeout = {"connect": send, "pool": send, "write": send, "read": message.head_timeout}
    headers = [(name.encode(), text.encode()) for name, text in message.headers.items()]
    return httpx.Request(
        message.method,
        message.url,
        headers=headers,
        content=content,
        extensions={"timeout": timeout},
    )


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout) as error:
        is_untrusted = "CERTIFICATE_VERIFY_FAILED" in str(error)
        if is_untrusted:
            raise Untrusted(f"{error}. Pass the cluster's authority as `ca`") from None
        raise NotSent(str(error) or "no connection in time") from None
    except httpx.TimeoutException:
        raise Broken("it stayed silent") from None
    except (httpx.TransportError, ssl.SSLError) as error:
        raise Broken(str(error) or "the connection broke") from None


class _Answer:
    def __init__(self, request: httpx.Request, response: httpx.Response, message: Message) -> None:
        # The transport looks at this again when it begins to read the body.
        request.extensions["timeout"]["read"] = message.body_timeout
        self._response = response
        self.status = response.status_code
        self.headers: Mapping[str, str] = response.headers


class _Clock:
    now = staticmethod(time.monotonic)

    def wall(self) -> float:
        return time.time()


class _BlockingStream(_Answer):
    def __init__(self, request: httpx.Request, response: httpx.Response, message: Message) -> None:
        super().__init__(request, response, message)
        assert isinstance(response.stream, httpx.SyncByteStream)
        self._parts = filter(None, response.stream)
        self._reading = threading.Lock()
        self._is_closed = False

    async def read(self) -> bytes:
        with self._reading, _translated():
            return b"" if self._is_closed else next(self._parts, b"")

    async def close(self) -> None:
        self._is_closed = True
        network = self._response.extensions.get("network_stream")
        if self._reading.locked() and network is not None:
            # Closing a socket does not wake the thread that reads it.
            with suppress(OSError):
                socket.socket.shutdown(network.get_extra_info("socket"), socket.SHUT_RDWR)
        with self._reading:
            self._response.close()


class _Thread(Generic[T]):
    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._error: BaseException | None = None
        self._ended = threading.Event()
        threading.Thread(target=self._run, args=(work,), name="dunlin", daemon=True).start()

    def _run(self, work: Coroutine[Any, Any, T]) -> None:
        try:
            self._result = run(work)
        except BaseException as error:
            self._error = error
        self._ended.set()

    async def wait(self, timeout: float | None) -> bool:
        return self._ended.wait(None if timeout is None else min(timeout, threading.TIMEOUT_MAX))

    def result(self) -> T:
        if self._error is not None:
            raise self._error
        return self._result

    def abandon(self) -> None:
        pass


class _BlockingSignal:
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, timeout: float) -> bool:
        return self._event.wait(timeout)


class _BlockingMutex:
    def __init__(self) -> None:
        self._lock = threading.Lock()

    async def __aenter__(self) -> None:
        self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


class BlockingIo(_Clock):
    """Does everything at once, on the caller's thread."""

    def __init__(self, tls: ssl.SSLContext, transport: httpx.BaseTransport | None) -> None:
        self._tls, self._given = tls, transport
        self._transport, self._process = self._make(), os.getpid()

    def _make(self) -> httpx.BaseTransport:
        return self._given or httpx.HTTPTransport(verify=self._tls, limits=_LIMITS)

    async def send(self, message: Message) -> _BlockingStream:
        if self._process != os.getpid():
            # After a fork, two processes would read each other's answers.
            self._transport, self._process = self._make(), os.getpid()
        body = message.body
        parts = body if isinstance(body, bytes) else iter(lambda: run(body.read()), b"")
        request = _request(message, parts)
        with _translated():
            return _BlockingStream(request, self._transport.handle_request(request), message)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def call(self, function: Callable[[], T]) -> T:
        return function()

    def spawn(self, work: Coroutine[Any, Any, T]) -> _Thread[T]:
        return _Thread(work)

    def signal(self) -> _BlockingSignal:
        return _BlockingSignal()

    def mutex(self) -> AbstractAsyncContextManager[Any]:
        return _BlockingMutex()

    def close(self) -> None:
        self._transport.close()


class _AsyncStream(_Answer):
    def __init__(self, request: httpx.Request, response: httpx.Response, message: Message) -> None:
        super().__init__(request, response, message)
        assert isinstance(response.stream, httpx.AsyncByteStream)
        self._parts = aiter(response.stream)

    async def read(self) -> bytes:
        with _translated():
            async for part in self._parts:
                if part:
                    return part
        return b""

    async def close(self) -> None:
        await self._response.aclose()


class _Task(Generic[T]):
    def __init__(self, task: asyncio.Task[T]) -> None:
        self._task = task

    async def wait(self, timeout: float | None) -> bool:
        await asyncio.wait([self._task], timeout=timeout)
        return self._task.done()

    def result(self) -> T:
        return self._task.result()

    def abandon(self) -> None:
        self._task.cancel()


class _AsyncSignal:
    def __init__(self) -> None:
        self._event = asyncio.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, timeout: float) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._event.wait()
        return self._event.is_set()


async def _parts(source: Source) -> AsyncIterator[bytes]:
    while part := await source.read():
        yield part


class AsyncIo(_Clock):
    """Runs on the event loop of its caller."""

    def __init__(self, tls: ssl.SSLContext, transport: httpx.AsyncBaseTransport | None) -> None:
        self._transport = transport or httpx.AsyncHTTPTransport(verify=tls, limits=_LIMITS)
        # The loop keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[Any]] = set()

    async def send(self, message: Message) -> _AsyncStream:
        body = message.body
        request = _request(message, body if isinstance(body, bytes) else _parts(body))
        with _translated():
            return _AsyncStream(
                request, await self._transport.handle_async_request(request), message
            )

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def call(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    def spawn(self, work: Coroutine[Any, Any, T]) -> _Task[T]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._forget)
        return _Task(task)

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            # Whoever needs the error asks for it. Without this, the loop would log it, too.
            task.exception()

    def signal(self) -> _AsyncSignal:
        return _AsyncSignal()

    def mutex(self) -> AbstractAsyncContextManager[Any]:
        return asyncio.Lock()

    async def close(self) -> None:
        await self._transport.aclose()
