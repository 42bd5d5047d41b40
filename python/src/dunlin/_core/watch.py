"""`Feed`: the events of a watch, across connections and nodes."""

from __future__ import annotations

import json
import math
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Literal

from ..errors import DunlinError, InvalidRequest, error_in, error_of, invalid
from ..results import Entry, Event
from . import attributes, forms
from .forms import Key, Level
from .io import Broken, Stream, Task
from .link import CHECK_PERIOD, Answer, Backoff, Request
from .process import PerProcess
from .scope import Scope

# Seconds for a read of all replicas, of which one may be down.
_ASK_ALL = 1.0
# Minimum seconds for reconnecting. A node begins a watch slowly while another one is down.
_RECONNECT = 20.0
# Heartbeats reveal a dead stream also behind a load balancer, where another node may answer a
# health check. Nodes of release 0.1.0 send one only every 15 s.
_HEARTBEAT, _MAX_SILENCE, _MAX_OLD_SILENCE = "1s", 3.0, 20.0
# Seconds without fresh progress after which the node may be cut off from its peers.
_STALE = 12.0


class _Behind(Exception):
    """The value of an event is not readable yet, or is gone."""


class Feed:
    """Reads Server-Sent Events, and resumes behind the last one when a stream ends."""

    def __init__(
        self,
        scope: Scope,
        key: Key | None,
        prefix: Key | None,
        *,
        initial: bool = False,
        keys_only: bool = False,
        resume: str | None = None,
        on_synced: Callable[[], object] | None = None,
    ) -> None:
        if (key is None) == (prefix is None):
            raise invalid('a watch needs either a key or a `prefix`, which is "" for all keys')
        self._scope, self._io = replace(scope, is_urgent=True), scope.link.io
        path = f"/v1/watch/{forms.escaped(scope.keyspace)}"
        self._request = Request("GET", path, scope.pin, is_stream=True)
        if key is not None:
            self._request.path += f"/{forms.escaped(forms.checked_key(key))}"
        elif scope.collection:
            self._request.query.update([scope.collection])
        elif prefix is not None:
            self._request.query["prefix"] = forms.key_bytes(prefix)
        self._request.query |= {"initial": str(initial), "keys_only": str(keys_only)}
        self.token = resume
        """Where a watch goes on behind the last event that `next` has returned."""
        self.is_closed = self._has_tried = self._is_listing = False
        self._on_synced = on_synced
        self._stream: Stream | None = None
        self._node = self._checks = 0
        self._rest = b""
        self._events: deque[tuple[str, str | None, Any]] = deque()
        self._advancing: Task[None] | None = None
        self._checking: Task[None] | None = None
        self._check_at = self._stale_at = 0.0
        self._credentials: object = None
        self._owner: object = None
        self._guard = PerProcess(threading.Lock)
        self._backoff = Backoff()
        # The version whose value was not readable, and the backoff for it.
        self._stalled = "", Backoff()

    async def begin(self) -> None:
        """Returns once every later write is seen. Fails if the cluster does not begin in time."""
        self._credentials = self._io.credentials()
        answer = await self._open({} if self.token is None else {"resume": self.token})
        self._stream, self._node, self._rest = answer.stream, answer.node, b""
        self._stale_at = self._io.now() + _STALE
        while self._stream is not None and not self._events and not self.is_closed:
            await self._receive(self._stream)
        if self.is_closed:
            await self._disconnect()
        elif self._events and self._events[0][0] == "ready":
            self.token = self._events.popleft()[1]
        elif self.token is None:
            # Without a token, a later stream would miss the writes before it.
            await self._disconnect()
            raise error_of("READ_TIMEOUT", "the connection broke while the watch began")

    async def _open(self, query: dict[str, Key]) -> Answer:
        scope = self._scope
        if self._has_tried:
            scope = replace(scope, timeout=max(scope.timeout, _RECONNECT))
        request = replace(self._request, query=self._request.query | query)
        try:
            query = request.query | {"heartbeat": _HEARTBEAT}
            return await scope.read(replace(request, query=query, max_silence=_MAX_SILENCE))
        except InvalidRequest:
            # Older nodes refuse `heartbeat`. Any other mistake is refused again.
            return await scope.read(replace(request, max_silence=_MAX_OLD_SILENCE))

    async def next(self, timeout: float | None) -> Event | None:
        """Returns `None` if the time is over, or the watch is closed."""
        io = self._io
        end = math.inf if timeout is None else io.now() + timeout
        while not self.is_closed:
            with self._guard.get():
                if self._owner != io.owner():
                    # A fork has none of the threads, and another event loop none of the tasks.
                    self._owner, self._advancing, self._checking = io.owner(), None, None
                if self._advancing is None:
                    if self._events and not self._lacks_value():
                        if event := self._take():
                            return event
                        continue
                    # A wait that ends must not end the stream. So a task waits for the node.
                    self._advancing = io.spawn(self._advance())
                    self._check_at = io.now() + CHECK_PERIOD
                elif io.now() >= self._check_at:
                    self._checking = io.spawn(self._check_node())
                    self._check_at = io.now() + CHECK_PERIOD
                advancing = self._advancing
            if not await advancing.wait(max(0, min(end, self._check_at) - io.now())):
                if io.now() >= end:
                    break
                continue
            with self._guard.get():
                # Another consumer may have begun the next step already.
                if self._advancing is advancing:
                    self._advancing = None
            if not self.is_closed:
                advancing.result()
        return None

    async def close(self) -> None:
        self.is_closed = True
        for task in (self._advancing, self._checking):
            if task is not None and self._owner == self._io.owner():
                task.abandon()
        await self._disconnect()

    async def _check_node(self) -> None:
        """Ends the stream of a frozen node that sends no frequent heartbeats."""
        stream, node, link = self._stream, self._node, self._scope.link
        if stream is not None and not await link.is_alive(node):
            link.avoid(node)
            await stream.close()

    async def _check_quorum(self) -> None:
        """Leaves a node that has no quorum, if another one has."""
        link, self._stale_at = self._scope.link, self._io.now() + _STALE / 2
        path = f"/readyz?keyspace={forms.escaped(self._scope.keyspace)}&consistency=quorum"
        if len(link.urls) > 1 and await link.probe(self._node, path) == 503:
            # One at a time, because events wait meanwhile.
            self._checks += 1
            other = (self._node + 1 + self._checks % (len(link.urls) - 1)) % len(link.urls)
            if await link.probe(other, path) == 200:
                link.node = other
                await self._disconnect()

    def _lacks_value(self) -> bool:
        return bool(self._events[0][2].get("value_omitted"))

    def _take(self) -> Event | None:
        kind, token, fields = self._events.popleft()
        if kind == "failure":
            # The stream ends behind it.
            error = error_in(fields)
            is_renewed = self._credentials is not self._io.credentials()
            if error.is_transient or (error.code == "UNAUTHENTICATED" and is_renewed):
                return None
            raise error
        if "fresh_millis" in fields:
            fresh_at = self._io.now() - fields["fresh_millis"] / 1000
            self._stale_at = max(self._stale_at, fresh_at + _STALE)
        self.token, self._backoff = token or self.token, Backoff()
        if kind == "progress" and self._is_listing:
            self._is_listing = False
            if self._on_synced:
                self._on_synced()
        if kind == "reset":
            self._is_listing = True
            return Event("reset", "", None, "", None, {})
        if kind != "put" and kind != "delete":
            return None
        value = fields["fetched"] if "fetched" in fields else forms.value_in(fields)
        expiry = forms.expiry(fields.get("expires_at_millis"))
        found = fields["attributes"] if "fetched" in fields else attributes.in_json(fields)
        name: Literal["put", "delete"] = "put" if kind == "put" else "delete"
        return Event(name, forms.key_in(fields), value, fields["version"], expiry, found)

    async def _advance(self) -> None:
        """Does the next step that needs a node. A watch waits through outages."""
        try:
            if self._events:
                await self._fetch_value()
            elif self._stream is not None and self._io.now() >= self._stale_at:
                await self._check_quorum()
            elif self._stream is not None:
                await self._receive(self._stream)
            else:
                if self.token is not None or self._has_tried:
                    await self._io.sleep(self._backoff.next())
                self._has_tried = True
                await self.begin()
        except DunlinError as error:
            if not error.is_transient:
                raise

    async def _fetch_value(self) -> None:
        """Replaces the first event, whose value is too large for one, by the key's state."""
        fields = self._events[0][2]
        try:
            entry = await self._at_least(forms.key_in(fields), fields["version"])
        except _Behind:
            # Resuming repeats the event, unless the value is gone.
            if self._stalled[0] != fields["version"]:
                self._stalled = fields["version"], Backoff()
            self._events.clear()
            self._backoff = self._stalled[1]
            return await self._disconnect()
        at = entry.expires_at and round(entry.expires_at.timestamp() * 1000)
        fields |= {"value_omitted": False, "fetched": entry.value, "version": entry.version}
        fields |= {"attributes": entry.attributes, "expires_at_millis": at}

    async def _at_least(self, key: str, version: str) -> Entry:
        """A read may lag behind an event. On nodes up to 0.1.2, it may do so even at `all`."""
        levels: tuple[Level | None, ...] = None, "all", "quorum"
        for level in levels:
            timeout = min(self._scope.timeout, _ASK_ALL if level == "all" else math.inf)
            try:
                entry = await replace(self._scope, timeout=timeout).entry(key, level)
            except DunlinError as error:
                if level == "all" or error.is_transient or error.code == "DISK_FULL":
                    continue
                raise
            # If a proxy removes the `ETag`, waiting would never reveal the version.
            if entry and (entry.version >= version or (level == "all" and not entry.version)):
                return entry
        raise _Behind

    async def _receive(self, stream: Stream) -> None:
        try:
            part = await stream.read()
        except Broken:
            part = b""
            if not self.is_closed:
                self._scope.link.avoid(self._node)
        if not part:
            await self._disconnect()
        *blocks, self._rest = (self._rest + part).split(b"\n\n")
        for block in blocks:
            lines = dict(line.partition(b": ")[::2] for line in block.split(b"\n"))
            # The heartbeat of an older node is a comment.
            if b"event" in lines:
                token = lines[b"id"].decode() if b"id" in lines else None
                self._events.append((lines[b"event"].decode(), token, json.loads(lines[b"data"])))

    async def _disconnect(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            await stream.close()
