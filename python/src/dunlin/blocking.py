"""`Client`, whose methods block."""

from __future__ import annotations

import errno
import inspect
import io
import ssl
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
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
from ._core.process import PerProcess
from ._core.scan import Scan, ScanOptions
from ._core.scope import Scope
from ._core.watch import Feed
from ._drivers.blocking import BlockingIo, run
from .errors import LockLost, invalid
from .merging import Map, Set
from .results import Attempt, Entry, Event


def _method[**P, T](
    operation: Callable[Concatenate[Scope, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Client, P], T]:
    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        scope = self._scope.begin()
        if self._places is None:
            return run(operation(scope, *args, **kwargs))
        places, began = self._places.get(), self._io.now()
        wait = min(scope.timeout * (1 - queueing.RESERVE), threading.TIMEOUT_MAX)
        has_place = places.acquire(timeout=wait)
        try:
            # Without a place every request fails, which each operation reports in its own way.
            queued = queueing.Queued(self._io.now() - began, not has_place)
            return run(operation(replace(scope, queued=queued), *args, **kwargs))
        finally:
            if has_place:
                places.release()

    return described(method, operation)


def _entries(scan: Scan) -> Iterator[Entry]:
    guard = PerProcess(threading.Lock)

    def step() -> Entry | None:
        with guard.get():
            return run(scan.next())

    return iter(step, None)


class Client(BaseClient):
    """A client of a Dunlin cluster. Threads may share it, and it survives a fork.

    Args:
        urls: The HTTP addresses of some nodes. Without them and without `context`, the client takes
            DUNLIN_URL, or DUNLIN_CONTEXT, or the running `dunlin dev`.
        keyspace: The keyspace of all requests. Default: DUNLIN_KEYSPACE, or `default`.
        level: The level of reads, and of writes without a condition. Default: the keyspace's.
        timeout: Seconds for a request with all its retries, and its waits inside the client.
        plain_writes: Sends unconditional puts and deletes at their level, without Paxos.
        ordered_session: Runs calls at the level `session` one at a time, as `session()` does, so
            that the session covers the calls of all threads.
        token: What `dunlin token create` prints. Default: DUNLIN_TOKEN.
        ca: The cluster's CA certificate, as a path or as PEM, or a whole TLS context.
            Default: the context file's CA, or DUNLIN_CA, or the system's trust store.
        cert: The client's certificate and its key, in place of a token. Files of `ca`, `cert` and
            `context` are read again when they change.
        context: A context file, which names the addresses, `ca` and `cert`.
        transport: A transport of httpx, such as one with a proxy. It has TLS settings of its own.
        max_calls: How many calls run at once. Further threads wait. Default: no limit.
        on_attempt: Is called after each request, for logs and metrics. It is not awaited.
        traceparent: Returns the current W3C trace context, which is sent with each request.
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
        transport: httpx.BaseTransport | None = None,
        max_calls: int | None = None,
        on_attempt: Callable[[Attempt], object] | None = None,
        traceparent: Callable[[], str | None] | None = None,
    ) -> None:
        settings = _settings.find(urls, context, token, ca, cert)
        if max_calls is not None and max_calls < 1:
            raise invalid(f"`max_calls` must be at least 1, not {max_calls}")
        self._places = PerProcess(lambda: threading.Semaphore(max_calls)) if max_calls else None
        self._io = BlockingIo(settings.tls, transport)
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

    def map(self, name: Key) -> Map:
        """Returns the map with this name. It needs a merging keyspace."""
        return Map(self._collection("map", name))

    def set(self, name: Key) -> Set:
        """Returns the set with this name. It needs a merging keyspace."""
        return Set(self._collection("set", name))

    def scan(self, prefix: Key = "", **options: Unpack[ScanOptions]) -> Iterator[Entry]:
        """Yields the keys with a prefix, and their values. A scan is not a snapshot."""
        scan = Scan(self._scope.begin(), prefix, options, keys_only=False)
        return _entries(scan)

    def keys(self, prefix: Key = "", **options: Unpack[ScanOptions]) -> Iterator[str]:
        """Yields the keys with a prefix, without reading their values."""
        scan = Scan(self._scope.begin(), prefix, options, keys_only=True)
        return (entry.key for entry in _entries(scan))

    def open(self, key: Key, *, level: Level | None = None) -> Reader:
        """Opens a value as a seekable binary file. Raises `NotFound` if there is none."""
        download = Download(self._scope.begin(), forms.checked_key(key), level)
        run(download.begin())
        return Reader(download)

    def watch(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        initial: bool = False,
        keys_only: bool = False,
        resume: str | None = None,
        on_synced: Callable[[], object] | None = None,
    ) -> Watch:
        """Begins to watch a key, or all keys with a prefix. Every later change is seen.

        `initial` begins with a reset and the present keys. `resume` takes a `Watch.token`.
        `on_synced` is called once the loop has received all keys that follow a reset.
        """
        feed = Feed(
            self._scope.begin(),
            key,
            prefix,
            initial=initial,
            keys_only=keys_only,
            resume=resume,
            on_synced=on_synced,
        )
        run(feed.begin())
        return Watch(feed)

    def lock(
        self,
        name: Key,
        *,
        ttl: float | timedelta = 15,
        wait: float | timedelta | None = None,
        holder: Value | None = None,
        on_lost: Callable[[LockLost], object] | None = None,
    ) -> Lock:
        """Returns the lock of this name, for a `with` block.

        Args:
            ttl: Lease duration in seconds. Waiters get the lock this long after its holder crashes.
            wait: Seconds to wait for the lock. Default: for ever. To take over from a crashed
                holder, it must exceed that holder's `ttl`. Shorter waits do not add up, and
                succeed only 20 s after the lease.
            holder: The value of the key `lock:NAME`. Default: the host and the process id.
            on_lost: Is called on another thread when the lock is lost.
        """
        if inspect.iscoroutinefunction(on_lost):
            raise TypeError("the blocking client cannot await `on_lost`: use dunlin.AsyncClient")
        return Lock(self._terms(name, ttl, holder), wait, on_lost)

    def close(self) -> None:
        """Closes the connections. Close watches and release locks first."""
        if not self._is_view:
            self._scope.link.is_closed = True
            self._io.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Raw(io.RawIOBase):
    def __init__(self, download: Download) -> None:
        self._download = download

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        part = run(self._download.read(len(buffer)))
        buffer[: len(part)] = part
        return len(part)

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        position = offset + (0, self._download.position, self._download.size)[whence]
        if position < 0:
            # Readers of archives try this on short files, and expect what a file raises.
            raise OSError(errno.EINVAL, "the position lies before the start of the value")
        run(self._download.seek(position))
        return position

    def close(self) -> None:
        run(self._download.close())
        super().close()


class Reader(io.BufferedReader):
    """One version of a value, as a file. If a node fails, reading resumes on another node."""

    def __init__(self, download: Download) -> None:
        super().__init__(_Raw(download), 64 << 10)
        self.size = download.size
        self.version = download.version
        self.attributes = download.attributes


class Watch:
    """An iterator of changes. It waits through outages, and ends when it is closed."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed

    @property
    def token(self) -> str | None:
        """Pass it as `resume` to continue after the last event, even in another process."""
        return self._feed.token

    def poll(self, timeout: float) -> Event | None:
        """Returns the next event, or `None` if none arrives before the timeout."""
        return run(self._feed.next(timeout))

    def close(self) -> None:
        """Ends the watch. Another thread may call this."""
        run(self._feed.close())

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        if (event := run(self._feed.next(None))) is None:
            raise StopIteration
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Lock(Holder):
    """A cluster-wide exclusive lock. A thread renews its lease.

    `with` raises `LockTaken` if `wait` elapses first, and `LockLost` at the end of a block
    during which the lock was lost. Nothing interrupts the block: call `check` between its steps.
    """

    def acquire(self) -> bool:
        """Acquires the lock. Returns `False` if somebody else still holds it after `wait`."""
        return run(self._acquire())

    def release(self) -> None:
        """Releases the lock. Releasing a lost lock is not an error, and a later holder keeps it."""
        run(self._release())

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is lost. Returns `False` on timeout, or after a release."""
        return run(self._wait_lost(timeout))

    def __enter__(self) -> Self:
        run(self._enter())
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        run(self._leave(kind is not None))
