"""`BlockingIo`: the driver that blocks and has threads."""

from __future__ import annotations

import socket
import ssl
import threading
import time
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any

import httpx

from .._connector import Connector
from .._core import process
from .._core.io import Broken, Message, Stream, Unusable
from .._core.process import PerProcess
from .._direct import Connection, Idle
from .._tls import Tls
from .._transport import Given, Owner
from .common import LIMITS, Driver, HttpxStream, httpx_request, translated


def run[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine of the core on `BlockingIo`, where it never suspends."""
    try:
        work.send(None)
    except StopIteration as ended:
        result: T = ended.value
        return result
    work.close()
    raise TypeError("the blocking client cannot await anything: use dunlin.AsyncClient")


class _Pool:
    """The blocking connections with one TLS context. They close when their last user has ended."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self.tls, self.transport = tls, httpx.HTTPTransport(verify=tls, limits=LIMITS)
        # httpx does not pass this argument of its pool on.
        self.transport._pool._network_backend = self.connector = Connector()
        self.direct = Idle[Connection]()
        weakref.finalize(self, self.direct.close).atexit = False
        weakref.finalize(self, self._close, self.transport, process.current()).atexit = False

    @staticmethod
    def _close(transport: httpx.HTTPTransport, creator: object) -> None:
        if creator == process.current():
            transport.close()
        else:
            process.leak(transport)


class _BlockingStream(HttpxStream):
    def __init__(
        self, request: httpx.Request, response: httpx.Response, message: Message, pool: _Pool | None
    ) -> None:
        super().__init__(request, response, message)
        self._pool = pool
        assert isinstance(response.stream, httpx.SyncByteStream)
        self._parts = filter(None, response.stream)
        self._reading = threading.Lock()
        self._is_closed = False

    async def read(self) -> bytes:
        if self._process != process.current():
            raise Broken("the connection belongs to the process that was forked")
        with self._reading, translated():
            return b"" if self._is_closed else next(self._parts, b"")

    async def close(self) -> None:
        self._is_closed = True
        if self._process != process.current():
            return
        network = self._response.extensions.get("network_stream")
        if self._reading.locked() and network is not None:
            # Closing a socket does not wake the thread that reads it.
            with suppress(OSError):
                socket.socket.shutdown(network.get_extra_info("socket"), socket.SHUT_RDWR)
        with self._reading:
            self._response.close()
        self._pool = None


class _Thread[T]:
    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._error: BaseException | None = None
        self._ended = threading.Event()
        try:
            threading.Thread(target=self._run, args=(work,), name="dunlin", daemon=True).start()
        except RuntimeError:
            work.close()
            raise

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
        self._lock = PerProcess(threading.Lock)

    @asynccontextmanager
    async def hold(self, timeout: float) -> AsyncIterator[bool]:
        lock = self._lock.get()
        is_held = lock.acquire(timeout=min(timeout, threading.TIMEOUT_MAX))
        try:
            yield is_held
        finally:
            if is_held:
                lock.release()


class BlockingIo(Driver):
    """Does everything at once, on the caller's thread."""

    def __init__(self, tls: Tls, transport: httpx.BaseTransport | None) -> None:
        self._tls, self._is_direct = tls, transport is None
        self.is_mock = isinstance(transport, httpx.MockTransport)
        self._given = None if transport is None else Given(transport, httpx.HTTPTransport)
        # Two processes on one connection would read each other's answers.
        self._own = PerProcess(lambda: _Pool(tls.current()))
        # httpx imports modules for its first pool, and a fork during an import deadlocks the child.
        self._transport()

    def owner(self) -> Owner:
        return process.current(), None

    def _transport(self) -> tuple[httpx.BaseTransport, _Pool | None]:
        """The caller must keep the pool for as long as it uses the transport."""
        if self._given:
            return self._given.claim(self.owner()), None
        return (pool := self._pool()).transport, pool

    def _pool(self) -> _Pool:
        if (pool := self._own.get()).tls is not (tls := self._tls.current()):
            self._own.set(pool := _Pool(tls))
        return pool

    def _discard_idle(self) -> None:
        self._pool().direct.discard()
        self._own.set(_Pool(self._tls.current()))

    async def _send_directly(self, request: bytes, message: Message) -> Stream:
        pool, base, response = self._pool(), message.base, None
        used = pool.direct.take(base, pool.tls) or Connection(message, pool.tls, pool.connector)
        try:
            return (response := used.exchange(request, message))
        finally:
            pool.direct.give_back(base, pool.tls, used, response)

    async def _send_by_httpx(self, message: Message) -> Stream:
        body = message.body
        parts = body if isinstance(body, bytes) else iter(lambda: run(body.read()), b"")
        request = httpx_request(message, parts)
        transport, pool = self._transport()
        with translated():
            return _BlockingStream(request, transport.handle_request(request), message, pool)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def call[T](self, function: Callable[[], T]) -> T:
        return function()

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> _Thread[T]:
        return _Thread(work)

    async def finish[T](self, work: Coroutine[Any, Any, T]) -> T:
        return await work

    def signal(self) -> _BlockingSignal:
        return _BlockingSignal()

    def mutex(self) -> Callable[[float], AbstractAsyncContextManager[bool]]:
        return _BlockingMutex().hold

    def close(self) -> None:
        with suppress(Unusable):
            transport, pool = self._transport()
            transport.close()
            if pool:
                pool.direct.close()
