"""`AsyncIo`: the driver for asyncio."""

from __future__ import annotations

import asyncio
import ssl
import threading
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any

import httpx

from .._core import process
from .._core.io import Broken, Message, Source, Stream, Unusable
from .._core.process import PerProcess
from .._direct import MAX_IDLE, AsyncConnection, Idle
from .._tls import Tls
from .._transport import Given, Owner
from .common import LIMITS, Driver, HttpxStream, httpx_request, translated

# Seconds between the attempts to lock a mutex that another event loop holds.
_MUTEX_POLL = 0.002


def _async_owner() -> Owner:
    return process.current(), asyncio.get_running_loop()


class _PerLoop[T]:
    """A value that each event loop creates for itself."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values = PerProcess[dict[asyncio.AbstractEventLoop, T]](dict)

    def get(self) -> T:
        values, loop = self._values.get(), asyncio.get_running_loop()
        if loop not in values:
            for other in values.copy():
                if other.is_closed():
                    values.pop(other, None)
            values[loop] = self._create()
        return values[loop]


@asynccontextmanager
async def acquired(lock: asyncio.Lock | asyncio.Semaphore, timeout: float) -> AsyncIterator[bool]:
    """Holds the lock, or yields `False` after the timeout."""
    is_held = False
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                is_held = await lock.acquire()
        yield is_held
    finally:
        if is_held:
            lock.release()


class _AsyncMutex:
    """Tasks queue within their loop, and the first of each loop competes with other threads."""

    def __init__(self) -> None:
        self._queue, self._lock = _PerLoop(asyncio.Lock), PerProcess(threading.Lock)

    @asynccontextmanager
    async def hold(self, timeout: float) -> AsyncIterator[bool]:
        end, lock, is_held = time.monotonic() + timeout, self._lock.get(), False
        async with acquired(self._queue.get(), timeout) as is_first:
            while is_first and not (is_held := lock.acquire(False)) and time.monotonic() < end:
                await asyncio.sleep(_MUTEX_POLL)
            try:
                yield is_held
            finally:
                if is_held:
                    lock.release()


class _AsyncStream(HttpxStream):
    def __init__(
        self,
        request: httpx.Request,
        response: httpx.Response,
        message: Message,
        give_back: Callable[[bool], None],
    ) -> None:
        super().__init__(request, response, message)
        assert isinstance(response.stream, httpx.AsyncByteStream)
        self._parts = aiter(response.stream)
        self._give_back: Callable[[bool], None] | None = give_back
        self._is_sound = True
        self._owner = _async_owner()

    async def read(self) -> bytes:
        if self._owner != _async_owner():
            raise Broken("the connection belongs to another process or event loop")
        if self._give_back is None:
            return b""
        was_sound, self._is_sound, part = self._is_sound, False, b""
        with translated():
            async for part in self._parts:
                if part:
                    break
        self._is_sound = was_sound
        return part

    async def close(self) -> None:
        give_back, self._give_back = self._give_back, None
        if give_back is None or self._owner != _async_owner():
            return
        is_sound = False
        try:
            await self._response.aclose()
            is_sound = self._is_sound
        finally:
            give_back(is_sound)


class _Task[T]:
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


class _Loop:
    """The connections and tasks of a client on one event loop.

    A pool of httpx keeps a connection open and unused for ever if its request is cancelled at the
    wrong moment. So each request borrows a pool for itself, which is closed unless all goes well.
    """

    def __init__(self, max_calls: int) -> None:
        self._tls: ssl.SSLContext | None = None
        self._open: dict[httpx.AsyncBaseTransport, ssl.SSLContext] = {}
        self._idle: list[httpx.AsyncBaseTransport] = []
        self._closer: AsyncGenerator[None] | None = None
        self.direct = Idle[AsyncConnection]()
        self.places = asyncio.Semaphore(max_calls)
        # The loop keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[Any]] = set()
        self._finishing: set[asyncio.Task[Any]] = set()

    async def close_at_shutdown(self) -> None:
        if self._closer is None:
            self._closer = _close_at_shutdown(self._idle, self.direct)
            await anext(self._closer)

    async def borrow(self, tls: ssl.SSLContext) -> httpx.AsyncBaseTransport:
        if tls is not self._tls:
            self._tls = tls
            self._discard_transports()
        if self._idle:
            return self._idle.pop()
        await self.close_at_shutdown()
        transport = httpx.AsyncHTTPTransport(verify=tls, limits=LIMITS)
        self._open[transport] = tls
        return transport

    def discard_idle(self) -> None:
        self.direct.discard()
        self._discard_transports()

    def _discard_transports(self) -> None:
        while self._idle:
            self.give_back(self._idle.pop(), False)

    def give_back(self, transport: httpx.AsyncBaseTransport, is_sound: bool) -> None:
        if transport not in self._open:
            return
        if is_sound and self._open[transport] is self._tls and len(self._idle) < MAX_IDLE:
            self._idle.append(transport)
        else:
            del self._open[transport]
            self.spawn(transport.aclose(), must_finish=True)

    def spawn[T](self, work: Coroutine[Any, Any, T], *, must_finish: bool) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        (self._finishing if must_finish else self._tasks).add(task)
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        self._finishing.discard(task)
        if not task.cancelled():
            # Whoever needs the error asks for it. Without this, the loop would log it, too.
            task.exception()

    async def drain(self) -> None:
        while self._finishing:
            await asyncio.wait(self._finishing)

    async def close(self) -> None:
        self._idle.clear()
        if self._closer is not None:
            await self._closer.aclose()
        while self._open:
            self.spawn(self._open.popitem()[0].aclose(), must_finish=True)
        await self.drain()


async def _close_at_shutdown(
    idle: list[httpx.AsyncBaseTransport], direct: Idle[AsyncConnection]
) -> AsyncGenerator[None]:
    """An event loop has no hook for its end, but `asyncio.run` closes all generators."""
    creator = process.current()
    try:
        yield
    finally:
        if creator == process.current():
            direct.close()
            # The sockets close in the next iteration of the loop.
            await asyncio.sleep(0)
            while idle:
                await idle.pop().aclose()


class AsyncIo(Driver):
    """Runs on the event loop of its caller, which may be another one for each call."""

    def __init__(
        self, tls: Tls, transport: httpx.AsyncBaseTransport | None, max_calls: int
    ) -> None:
        self._tls, self._is_direct = tls, transport is None
        self.is_mock = isinstance(transport, httpx.MockTransport)
        self._given = None if transport is None else Given(transport, httpx.AsyncHTTPTransport)
        self._loop = _PerLoop(partial(_Loop, max_calls))

    def owner(self) -> Owner:
        return _async_owner()

    def places(self) -> asyncio.Semaphore:
        """Returns the semaphore that counts the calls in flight."""
        return self._loop.get().places

    def _discard_idle(self) -> None:
        self._loop.get().discard_idle()

    async def _send_directly(self, request: bytes, message: Message) -> Stream:
        loop, tls, response = self._loop.get(), self._tls.current(), None
        if (used := loop.direct.take(message.base, tls)) is None:
            await loop.close_at_shutdown()
            used = await AsyncConnection.open(message, tls)
        try:
            return (response := await used.exchange(request, message))
        finally:
            loop.direct.give_back(message.base, tls, used, response)

    async def _send_by_httpx(self, message: Message) -> Stream:
        body, loop = message.body, self._loop.get()
        request = httpx_request(message, body if isinstance(body, bytes) else _parts(body))
        if self._given:
            transport = self._given.claim(self.owner())
        else:
            transport = await loop.borrow(self._tls.current())
        try:
            with translated():
                response = await transport.handle_async_request(request)
        except BaseException:
            loop.give_back(transport, False)
            raise
        return _AsyncStream(request, response, message, partial(loop.give_back, transport))

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def call[T](self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> _Task[T]:
        return _Task(self._loop.get().spawn(work, must_finish=False))

    async def finish[T](self, work: Coroutine[Any, Any, T]) -> T:
        # Unlike `await task`, this does not pass a cancellation on.
        await asyncio.wait([task := self._loop.get().spawn(work, must_finish=True)])
        return task.result()

    def signal(self) -> _AsyncSignal:
        return _AsyncSignal()

    def mutex(self) -> Callable[[float], AbstractAsyncContextManager[bool]]:
        return _AsyncMutex().hold

    async def drain(self) -> None:
        """Waits for the work of `finish` whose callers were cancelled."""
        await self._loop.get().drain()

    async def close(self) -> None:
        """Closes the connections of this event loop. Other loops close theirs when they end."""
        loop = self._loop.get()
        with suppress(Unusable):
            if self._given:
                loop.spawn(self._given.claim(self.owner()).aclose(), must_finish=True)
        await loop.close()
