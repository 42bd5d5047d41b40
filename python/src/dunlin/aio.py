"""`AsyncClient`, for asyncio."""

from __future__ import annotations

import asyncio
import math
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any, Concatenate, Self, Unpack

import httpx

from . import _settings
from ._base import BaseClient, described
from ._core import forms, operations, queueing, transactions
from ._core.download import Download
from ._core.forms import Key, Level, Value
from ._core.hooks import Hooks
from ._core.lock import Holder
from ._core.operations import FilePath
from ._core.scan import Scan, ScanOptions
from ._core.scope import Scope
from ._core.sources import PART_BYTES
from ._core.watch import Feed
from ._drivers.aio import AsyncIo, acquired
from .errors import LockLost, invalid
from .merging import AsyncMap, AsyncSet
from .results import Attempt, Entry, Event


def _method[**P, T](
    operation: Callable[Concatenate[Scope, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    async def method(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        scope, io = self._scope.begin(), self._io
        if not (places := io.places()).locked():
            async with places:
                return await operation(scope, *args, **kwargs)
        began = io.now()
        async with acquired(places, scope.timeout * (1 - queueing.RESERVE)) as has_place:
            # Without a place every request fails, which each operation reports in its own way. But
            # uploads would first open their files, all at once.
            if not has_place and operation.__name__ == "put_file":
                raise queueing.timed_out("calls of this client")
            queued = queueing.Queued(io.now() - began, not has_place)
            return await operation(replace(scope, queued=queued), *args, **kwargs)

    return described(method, operation)


class AsyncClient(BaseClient):
    """`Client` for asyncio, with the same arguments and methods.

    Each event loop has its own connections. A cancelled write may still take effect, once.

    Args:
        max_calls: Further calls of an event loop wait. Each call has a connection, and a node takes
            512 from one address.
    """

    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        keyspace: str = _settings.DEFAULT_KEYSPACE,
        level: Level | None = None,
        timeout: float | timedelta = 10,
        plain_writes: bool = False,
        ordered_session: bool = False,
        token: str | None = None,
        ca: FilePath | ssl.SSLContext | None = None,
        cert: tuple[FilePath, FilePath] | None = None,
        context: FilePath | None = None,
        transport: httpx.AsyncBaseTransport | None = None,
        max_calls: int = 32,
        on_attempt: Callable[[Attempt], object] | None = None,
        traceparent: Callable[[], str | None] | None = None,
    ) -> None:
        settings = _settings.find(urls, context, token, ca, cert)
        if max_calls < 1:
            raise invalid(f"`max_calls` must be at least 1, not {max_calls}")
        self._io = AsyncIo(settings.tls, transport, max_calls)
        keyspace = _settings.keyspace(keyspace)
        super().__init__(
            self._io, settings, keyspace, level, timeout, plain_writes, ordered_session
        )
        self._scope.link.hooks = Hooks(on_attempt, traceparent)

    get = _method(operations.get)
    get_entry = _method(operations.get_entry)
    put = _method(operations.put)
    delete = _method(operations.delete)
    incr = _method(operations.incr)
    append = _method(operations.append)
    expire = _method(operations.expire)
    update = _method(operations.update)
    new_idempotency_key = _method(operations.new_idempotency_key)
    settle = _method(operations.settle)
    settle_result = _method(operations.settle_result)
    batch = _method(operations.batch)
    transact = _method(transactions.transact)
    update_many = _method(transactions.update_many)
    get_many = _method(operations.get_many)
    put_many = _method(operations.put_many)
    delete_many = _method(operations.delete_many)
    count = _method(operations.count)
    delete_prefix = _method(operations.delete_prefix)
    put_file = _method(operations.put_file)
    get_file = _method(operations.get_file)
    _delete_listed = _method(operations.delete_listed)

    def map(self, name: Key) -> AsyncMap:
        """Returns the map with this name. It needs a merging keyspace."""
        return AsyncMap(self._collection("map", name))

    def set(self, name: Key) -> AsyncSet:
        """Returns the set with this name. It needs a merging keyspace."""
        return AsyncSet(self._collection("set", name))

    async def scan(self, prefix: Key = "", **options: Unpack[ScanOptions]) -> AsyncIterator[Entry]:
        """Yields the keys with a prefix, and their values. A scan is not a snapshot."""
        scan = Scan(self._scope.begin(), prefix, options, keys_only=False)
        while (entry := await scan.next()) is not None:
            yield entry

    async def keys(self, prefix: Key = "", **options: Unpack[ScanOptions]) -> AsyncIterator[str]:
        """Yields the keys with a prefix, without reading their values."""
        scan = Scan(self._scope.begin(), prefix, options, keys_only=True)
        while (entry := await scan.next()) is not None:
            yield entry.key

    def open(self, key: Key, *, level: Level | None = None) -> AsyncReader:
        """Returns a value as a file for `async with`, which raises `NotFound` if there is none."""
        return AsyncReader(Download(self._scope.begin(), forms.checked_key(key), level))

    def watch(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        initial: bool = False,
        keys_only: bool = False,
        resume: str | None = None,
        on_synced: Callable[[], object] | None = None,
    ) -> AsyncWatch:
        """Returns a watch as `Client.watch` does. It begins with its `async with` block."""
        return AsyncWatch(
            Feed(
                self._scope.begin(),
                key,
                prefix,
                initial=initial,
                keys_only=keys_only,
                resume=resume,
                on_synced=on_synced,
            )
        )

    def lock(
        self,
        name: Key,
        *,
        ttl: float | timedelta = 15,
        wait: float | timedelta | None = None,
        holder: Value | None = None,
        on_lost: Callable[[LockLost], object] | None = None,
    ) -> AsyncLock:
        """Returns a lock as `Client.lock` does, for `async with`. The loop calls `on_lost`."""
        return AsyncLock(self._terms(name, ttl, holder), wait, on_lost)

    async def aclose(self) -> None:
        """Closes the connections. Close watches and release locks first."""
        if not self._is_view:
            try:
                await self._io.drain()
            finally:
                self._scope.link.is_closed = True
                await self._io.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class AsyncReader:
    """One version of a value. `async for` yields it in parts."""

    size: int
    version: str
    attributes: dict[str, str]

    def __init__(self, download: Download) -> None:
        self._download = download
        self._is_open = False

    async def read(self, size: int = -1) -> bytes:
        """Returns `size` bytes, or all that remain. An interrupted read consumes nothing."""
        if not self._is_open:
            raise RuntimeError("the file is not open: use it in `async with`")
        parts, left = [], self.size if size < 0 else size
        start = self._download.position
        try:
            while left and (part := await self._download.read(left)):
                parts.append(part)
                left -= len(part)
        except BaseException:
            await self._download.seek(start)
            raise
        return b"".join(parts)

    async def seek(self, position: int) -> None:
        """Seeks to a position, counted from the start."""
        if position < 0:
            raise ValueError("the position lies before the start of the value")
        await self._download.seek(position)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while part := await self.read(PART_BYTES):
            yield part

    async def __aenter__(self) -> Self:
        download = self._download
        await download.begin()
        self.size, self.version = download.size, download.version
        self.attributes, self._is_open = download.attributes, True
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_open = False
        await self._download.close()


class AsyncWatch:
    """An iterator of changes. It waits through outages, and ends when it is closed."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed

    @property
    def token(self) -> str | None:
        """Pass it as `resume` to continue after the last event, even in another process."""
        return self._feed.token

    async def poll(self, timeout: float) -> Event | None:
        """Returns the next event, or `None` if none arrives before the timeout."""
        return await self._feed.next(timeout)

    async def aclose(self) -> None:
        """Ends the watch. Another task may call this."""
        await self._feed.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        if (event := await self._feed.next(None)) is None:
            raise StopAsyncIteration
        return event

    async def __aenter__(self) -> Self:
        try:
            await self._feed.begin()
        except BaseException:
            await self._feed.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class AsyncLock(Holder):
    """A cluster-wide exclusive lock. A task renews its lease.

    `async with` raises `LockTaken` if `wait` elapses first. If the lock is lost, it cancels its
    block and raises `LockLost`.
    """

    async def acquire(self) -> bool:
        """Acquires the lock. Returns `False` if somebody else still holds it after `wait`."""
        return await self._acquire()

    async def release(self) -> None:
        """Releases the lock. Releasing a lost lock is not an error, and a later holder keeps it."""
        await self._release()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is lost. Returns `False` on timeout, or after a release."""
        return await self._wait_lost(timeout)

    async def __aenter__(self) -> Self:
        await self._enter()
        # A timeout can tell its own cancellation from any other.
        self._block = await asyncio.timeout(None).__aenter__()
        self._stopper = asyncio.create_task(self._stop_block())
        return self

    async def _stop_block(self) -> None:
        if await self._held().wait_lost(math.inf):
            self._block.reschedule(0)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: Any
    ) -> None:
        self._stopper.cancel()
        try:
            await self._block.__aexit__(kind, error, trace)
        except TimeoutError:
            kind = None
        await self._leave(kind is not None)
