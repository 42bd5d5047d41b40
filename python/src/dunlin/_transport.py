"""`Given`: a transport of the application, whose connections no two processes or loops share.

httpx can neither copy a transport nor reset it, and `close` takes a mutex that a fork may have left
locked. So a new owner finds the connection pools, also inside wrappers, and replaces each by an
empty one with the same settings.
"""

from __future__ import annotations

import asyncio
import copy
import gc
import logging
import socket
import threading
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any

import httpx

from ._core import process
from ._core.io import Unusable

Owner = tuple[object, asyncio.AbstractEventLoop | None]
"""A process, and its event loop."""

_POOLED = (httpx.HTTPTransport, httpx.AsyncHTTPTransport)
_POOL_STATE = ("_connections", "_requests", "_optional_thread_lock")
# The search for pools stops at these, because they refer to almost every object in the process.
_OPAQUE = (type, ModuleType, logging.Logger, asyncio.AbstractEventLoop)
_MAX_SEARCHED = 10_000
_INHERITED = "`transport` has connections of another process or event loop: create a new one here"

_claiming = process.PerProcess(threading.Lock)


def _referents(thing: Any) -> list[Any]:
    if issubclass(kind := type(thing), _OPAQUE) or kind in _POOLED:
        return []
    if kind is FunctionType:
        named = map(thing.__globals__.get, thing.__code__.co_names)
        return [thing.__closure__, thing.__defaults__, *named]
    methods = (getattr(kind, name, None) for name in ("handle_request", "handle_async_request"))
    return [*methods, *gc.get_referents(thing)[: _MAX_SEARCHED // 10]]


def _reachable(root: object) -> list[Any]:
    """Returns the objects that `root` refers to, breadth first."""
    found, seen = [root], {id(root)}
    for thing in found:
        if len(found) >= _MAX_SEARCHED:
            break
        new = {id(it): it for it in _referents(thing) if id(it) not in seen}
        seen.update(new)
        found += new.values()
    return found


def _take_over(transport: Any, owner: Owner) -> bool:
    """Returns `False` if another event loop is using the transport."""
    # Without this mark, the application may have used the transport anywhere.
    if (before := getattr(transport, "_dunlin_owner", None)) == owner:
        return True
    is_local = before is not None and before[0] == owner[0]
    if before is not None and is_local and before[1].is_running():
        return False
    old = transport._pool
    if all(hasattr(old, name) for name in _POOL_STATE):
        pool = copy.copy(old)
        for name in _POOL_STATE:
            setattr(pool, name, type(getattr(old, name))())
        transport._pool = pool
        if old.connections and not is_local:
            process.leak(old)
    elif before is not None:
        raise Unusable(_INHERITED)
    transport._dunlin_owner = owner
    return True


class Given[T: (httpx.BaseTransport, httpx.AsyncBaseTransport)]:
    """The argument `transport`."""

    def __init__(self, transport: T, pooled: type[T]) -> None:
        self.transport: T = transport
        self._pooled: type[T] = pooled
        self._owner: Owner = (process.current(), None)
        # The transports of httpx inside. Each knows its owner, because clients may share it.
        self._inner: list[Any] | None = None

    def claim(self, owner: Owner) -> T:
        """Returns the transport without the connections of other owners. Raises `Unusable`."""
        with _claiming.get():
            if self._inner is None or owner != self._owner:
                self._inner, self._owner = self._search(owner), owner
            for inner in self._inner:
                # A wrapper with several transports may have one for each loop.
                if not _take_over(inner, owner) and len(self._inner) == 1:
                    raise Unusable("another event loop is using `transport`: give each its own")
        return self.transport

    def _search(self, owner: Owner) -> list[Any]:
        found = _reachable(self.transport)
        inner = [it for it in found if issubclass(type(it), self._pooled) and hasattr(it, "_pool")]
        if not inner and owner[0] != self._owner[0]:
            for it in found:
                with suppress(OSError):
                    if issubclass(type(it), socket.socket) and it.getpeername() is not None:
                        raise Unusable(_INHERITED)
        return inner
