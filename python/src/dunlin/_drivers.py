"""The two kinds of `Io`: one that blocks and has threads, and one for asyncio.

What `_direct` does not send goes through the transports of httpx, not its clients. A client would
decode stored values, keep cookies, and send requests through the proxy of the environment.
"""

from __future__ import annotations

import asyncio
import re
import socket
import ssl
import threading
import time
import weakref
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any, Generic, NoReturn, TypeVar

import httpx

from ._connector import Connector
from ._core import process
from ._core.io import Broken, Message, NotSent, Rejected, Source, Stream, Untrusted, Unusable
from ._core.process import PerProcess
from ._direct import IDLE_SECONDS, MAX_IDLE, AsyncConnection, Connection, Idle, encode
from ._tls import Tls
from ._transport import Given, Owner

T = TypeVar("T")

# Each watch has a connection, so the pool must not make requests wait for one.
_LIMITS = httpx.Limits(
    max_connections=None, max_keepalive_connections=MAX_IDLE, keepalive_expiry=IDLE_SECONDS
)
# Further calls of an event loop wait. Each has a connection, and a node takes 512 from one address.
_CALLS_IN_FLIGHT = 32
# Seconds between the attempts to lock a mutex that another event loop holds.
_MUTEX_POLL = 0.002
# The alerts with which a server aborts the handshake because of the client's certificate.
_REJECTION = re.compile(r"_ALERT_(\w*CERTIFICATE\w*|UNKNOWN_CA|ACCESS_DENIED|DECRYPT_ERROR)")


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
        message.base + message.path,
        headers=headers,
        content=content,
        extensions={"timeout": timeout},
    )


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout) as error:
        raise NotSent(str(error) or "the connection timed out") from None
    except httpx.TimeoutException:
        raise Broken("the request timed out") from None
    except (httpx.TransportError, ssl.SSLError) as error:
        raise Broken(str(error) or "the connection broke") from None


def _diagnosed(error: NotSent | Broken, tls: Tls) -> Exception:
    """Recognizes a failed handshake. In TLS 1.3, the client learns of it only as it reads."""
    text = str(error)
    stale = f". The changed files are not in use: {tls.failure}" if tls.failure else ""
    if alert := _REJECTION.search(text):
        reason, way = alert[1].lower().replace("_", " "), "renew `cert` with the cluster's CA"
        return Rejected(f"it refuses the client's certificate ({reason}): {way}{stale}")
    if isinstance(error, NotSent) and "CERTIFICATE_VERIFY_FAILED" in text:
        way = "Pass the cluster's certificate authority as `ca`"
        if "expired" in text or "not yet valid" in text:
            way = "Check this machine's clock, and the dates of the node's certificate and `ca`"
        return Untrusted(f"{text}. {way}{stale}")
    if isinstance(error, NotSent) and "WRONG_VERSION_NUMBER" in text:
        return Untrusted(f"{text}. This port does not speak TLS")
    return error


class _Answer:
    def __init__(self, request: httpx.Request, response: httpx.Response, message: Message) -> None:
        # The transport looks at this again when it begins to read the body.
        request.extensions["timeout"]["read"] = message.body_timeout
        self._response = response
        self.status = response.status_code
        self.headers: Mapping[str, str] = response.headers
        self._process = process.current()

    def raw_headers(self) -> list[tuple[bytes, bytes]]:
        return self._response.headers.raw

    def __del__(self, current: Callable[[], object] = process.current) -> None:
        if self._process != current():
            process.leak(self)


class _Driver(ABC):
    _tls: Tls
    _is_direct: bool
    now = staticmethod(time.monotonic)

    def wall(self) -> float:
        return time.time()

    def credentials(self) -> object:
        return self._tls.current()

    async def send(self, message: Message) -> Stream:
        try:
            if self._is_direct and (request := encode(message)):
                return await self._send_directly(request, message)
            return await self._send_by_httpx(message)
        except (NotSent, Broken) as error:
            raise _diagnosed(error, self._tls) from None

    @abstractmethod
    async def _send_directly(self, request: bytes, message: Message) -> Stream: ...

    @abstractmethod
    async def _send_by_httpx(self, message: Message) -> Stream: ...

    def __reduce__(self) -> NoReturn:
        way = "create one in each worker, such as in the `initializer` of a process pool"
        raise TypeError(f"a client of Dunlin cannot be pickled: {way}")


class _Pool:
    """The blocking connections with one TLS context. They close when their last user has ended."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self.tls, self.transport = tls, httpx.HTTPTransport(verify=tls, limits=_LIMITS)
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


class _BlockingStream(_Answer):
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
        with self._reading, _translated():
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


class _Thread(Generic[T]):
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


class BlockingIo(_Driver):
    """Does everything at once, on the caller's thread."""

    def __init__(self, tls: Tls, transport: httpx.BaseTransport | None) -> None:
        self._tls, self._is_direct = tls, transport is None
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
        request = _request(message, parts)
        transport, pool = self._transport()
        with _translated():
            return _BlockingStream(request, transport.handle_request(request), message, pool)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def call(self, function: Callable[[], T]) -> T:
        return function()

    def spawn(self, work: Coroutine[Any, Any, T]) -> _Thread[T]:
        return _Thread(work)

    async def finish(self, work: Coroutine[Any, Any, T]) -> T:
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


def _async_owner() -> Owner:
    return process.current(), asyncio.get_running_loop()


class _PerLoop(Generic[T]):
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


class _AsyncStream(_Answer):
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
        with _translated():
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


class _Loop:
    """The connections and tasks of a client on one event loop.

    A pool of httpx keeps a connection open and unused for ever if its request is cancelled at the
    wrong moment. So each request borrows a pool for itself, which is closed unless all goes well.
    """

    def __init__(self) -> None:
        self._tls: ssl.SSLContext | None = None
        self._open: dict[httpx.AsyncBaseTransport, ssl.SSLContext] = {}
        self._idle: list[httpx.AsyncBaseTransport] = []
        self._closer: AsyncGenerator[None, None] | None = None
        self.direct = Idle[AsyncConnection]()
        self.places = asyncio.Semaphore(_CALLS_IN_FLIGHT)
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
            while self._idle:
                self.give_back(self._idle.pop(), False)
        if self._idle:
            return self._idle.pop()
        await self.close_at_shutdown()
        transport = httpx.AsyncHTTPTransport(verify=tls, limits=_LIMITS)
        self._open[transport] = tls
        return transport

    def give_back(self, transport: httpx.AsyncBaseTransport, is_sound: bool) -> None:
        if transport not in self._open:
            return
        if is_sound and self._open[transport] is self._tls and len(self._idle) < MAX_IDLE:
            self._idle.append(transport)
        else:
            del self._open[transport]
            self.spawn(transport.aclose(), must_finish=True)

    def spawn(self, work: Coroutine[Any, Any, T], *, must_finish: bool) -> asyncio.Task[T]:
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
) -> AsyncGenerator[None, None]:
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


class AsyncIo(_Driver):
    """Runs on the event loop of its caller, which may be another one for each call."""

    def __init__(self, tls: Tls, transport: httpx.AsyncBaseTransport | None) -> None:
        self._tls, self._is_direct = tls, transport is None
        self._given = None if transport is None else Given(transport, httpx.AsyncHTTPTransport)
        self._loop = _PerLoop(_Loop)

    def owner(self) -> Owner:
        return _async_owner()

    def places(self) -> asyncio.Semaphore:
        """Returns the semaphore that counts the calls in flight."""
        return self._loop.get().places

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
        request = _request(message, body if isinstance(body, bytes) else _parts(body))
        if self._given:
            transport = self._given.claim(self.owner())
        else:
            transport = await loop.borrow(self._tls.current())
        try:
            with _translated():
                response = await transport.handle_async_request(request)
        except BaseException:
            loop.give_back(transport, False)
            raise
        return _AsyncStream(request, response, message, partial(loop.give_back, transport))

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def call(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    def spawn(self, work: Coroutine[Any, Any, T]) -> _Task[T]:
        return _Task(self._loop.get().spawn(work, must_finish=False))

    async def finish(self, work: Coroutine[Any, Any, T]) -> T:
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
