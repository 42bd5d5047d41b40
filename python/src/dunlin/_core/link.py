"""`Link`: the nodes of a cluster, and what all requests to them share."""

from __future__ import annotations

import json
import logging
import math
import random
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from ..errors import error_of
from . import forms
from .clock import Clock
from .hooks import Hooks
from .io import Broken, Io, Message, NotSent, Source, Stream
from .pin import HEADER, Pin
from .session import Session

# Seconds between the health checks of a node with idle watches, and for the answer to one.
CHECK_PERIOD = 2.0
# Only the start must match, because a compressing proxy may add a suffix to the `ETag`.
_VERSION = re.compile("[0-9A-Z]{26}")


class Backoff:
    """Random pauses that double, up to a second."""

    def __init__(self, first: float = 0.05) -> None:
        self._pause = first

    def next(self) -> float:
        pause, self._pause = self._pause, min(self._pause * 2, 1.0)
        return pause * random.uniform(0.5, 1)


class Upload(Source, Protocol):
    """A body that is read while it is sent."""

    is_sent: bool
    """Whether its end has left. Before that, no node can have stored it."""

    async def rewind(self) -> bool:
        """Goes back to the start. Returns `False` if it cannot."""


@dataclass(slots=True)
class Request:
    """A request to any node."""

    method: str
    path: str
    pin: Pin
    query: dict[str, forms.Key] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    attribute_headers: dict[str, str] = field(default_factory=dict)
    body: bytes | Upload = b""
    encode: Callable[[], bytes] | None = None
    """Returns the body of a batch, once its items have their ids."""
    session: Session | None = None
    is_batch: bool = False
    is_upload: bool = False
    """Whether the body is a value, which `PUT` and `POST` both store."""
    is_default_write: bool = False
    """Whether the caller chose no level, condition or idempotency key."""
    is_stream: bool = False
    """Whether the caller reads the body of a success."""
    max_silence: float | None = None
    """Seconds for each part of the body of a watch."""
    is_whole: Callable[[Answer], object] | None = None
    """Validates a 2xx response. One that fails is treated like a broken connection."""


@dataclass(slots=True)
class Answer:
    """A success."""

    stream: Stream
    body: bytes
    node: int
    _json: Any = None

    @property
    def headers(self) -> Mapping[str, str]:
        return self.stream.headers

    def is_version(self, text: str) -> bool:
        return bool(text and (self.stream.is_mock or _VERSION.match(text)))

    def has_version(self) -> bool:
        """A fake node may make up its `ETag`, but a web page is no value."""
        version = forms.version_in(self.headers)
        is_page = self.headers.get("content-type", "").startswith("text/html")
        return self.is_version(version) if is_page else bool(version)

    def is_value(self) -> bool:
        """Whether a read's response is a node's. A proxy may have removed its `ETag`."""
        return HEADER in self.headers or self.stream.is_mock or self.has_version()

    def json(self) -> Any:
        try:
            self._json = self._json or json.loads(self.body)
            return self._json
        except ValueError:
            detail = f"the response is not from a Dunlin node: {self.body[:80]!r}"
            raise error_of("BAD_FRAME", detail) from None


class Link:
    """The nodes of a cluster. All requests go to one of them until it fails."""

    def __init__(self, io: Io, urls: list[str], token: str | None, ordered_session: bool) -> None:
        self.io, self.urls = io, urls
        # Processes with the same list spread over its nodes.
        self.node = random.randrange(len(urls))
        self.is_closed = False
        self.headers = {"user-agent": "dunlin-python", "accept-encoding": "identity"}
        if token is not None:
            self.headers["authorization"] = f"Bearer {token}"
        self.clock, self.hooks = Clock(io.now), Hooks()
        self._overridden: dict[str, object] = {}
        self._ignored_levels: set[str] = set()
        self.is_mocked = io.is_mock
        """Whether no response so far came from a real node. A mock may expect no `hello`."""
        self.keyspace_ids: dict[str, str] = {}
        self.is_current: bool | None = None
        """Whether all successes so far came from nodes that are newer than release 0.1.0."""
        self.session = Session(io, takes_turns=ordered_session)
        """For the level `session` outside of `session()`. Unrelated threads and tasks share it, so
        by default they do not wait for each other."""
        self._healthy_at = [-math.inf] * len(urls)

    def warn_of_override(self, keyspace: str, level: str) -> None:
        if self._overridden.setdefault(keyspace, first := object()) is first:
            logging.getLogger("dunlin").warning(
                "keyspace %r has the write level %r, but this client's puts and deletes are serial "
                "and need a majority: pass plain_writes=True to follow the keyspace",
                keyspace,
                level,
            )

    def warn_of_level(self, level: str) -> None:
        if level not in self._ignored_levels:
            self._ignored_levels.add(level)
            logging.getLogger("dunlin").warning(
                "serial writes ignore the level %r, and wait for a majority", level
            )

    def avoid(self, node: int) -> None:
        if self.node == node:
            self.node = (node + 1) % len(self.urls)

    async def is_alive(self, node: int) -> bool:
        """Whether a node answers at all. All watches share a recent answer."""
        if self.is_closed or self.io.now() < self._healthy_at[node] + CHECK_PERIOD / 2:
            return True
        status = await self.probe(node, "/healthz")
        if status is None or status >= 500:
            return False
        self._healthy_at[node] = self.io.now()
        return True

    async def probe(self, node: int, path: str) -> int | None:
        """Returns the status of a health check, or `None` without an answer."""
        url, limit = self.urls[node], CHECK_PERIOD
        try:
            stream = await self.io.send(
                Message("GET", url, path, self.headers, b"", limit, limit, limit)
            )
            await read_body(stream)
        except NotSent, Broken:
            return None
        return stream.status


async def read_body(stream: Stream) -> bytes:
    parts = []
    try:
        while part := await stream.read():
            parts.append(part)
    finally:
        await stream.close()
    return b"".join(parts)
