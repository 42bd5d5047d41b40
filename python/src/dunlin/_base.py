"""What the two clients have in common beside their operations."""

from __future__ import annotations

import copy
import inspect
import os
import socket
import time
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any, Self

from ._core import forms
from ._core.clock import uuid7
from ._core.forms import Key, Level, Value
from ._core.io import Io
from ._core.link import Link
from ._core.lock import Terms
from ._core.pin import Pin
from ._core.scope import Scope
from ._core.session import Session
from ._settings import Settings
from .errors import invalid


def new_idempotency_key() -> str:
    """Returns an idempotency key from this host's clock. Prefer `Client.new_idempotency_key`."""
    return uuid7(time.time_ns() // 1_000_000, 0)


def described[F: Callable[..., Any]](method: F, operation: Callable[..., Any]) -> F:
    """Gives a method the name, description and signature of its operation, for `help`."""
    method.__name__ = method.__qualname__ = operation.__name__
    method.__doc__ = operation.__doc__
    signature = inspect.signature(operation)
    first, *others = signature.parameters.values()
    parameters = [inspect.Parameter("self", first.kind), *others]
    method.__dict__["__signature__"] = signature.replace(parameters=parameters)
    return method


def _keyspace(name: str) -> str:
    if not name or ":" in name or "/" in name:
        raise invalid(f"{name!r} is not a valid keyspace name")
    return name


class BaseClient:
    """A keyspace of a cluster, with the defaults for its requests."""

    def __init__(
        self,
        io: Io,
        settings: Settings,
        keyspace: str,
        level: Level | None,
        timeout: float | timedelta,
        plain_writes: bool,
        ordered_session: bool,
    ) -> None:
        link = Link(io, settings.urls, settings.token, ordered_session)
        limit = forms.seconds("timeout", timeout)
        pin = Pin(_keyspace(keyspace), link.keyspace_ids)
        self._scope = Scope(link, pin, level, limit, plain_writes)
        self._is_view = False

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self.keyspace!r} at {', '.join(self._scope.link.urls)}>"

    @property
    def keyspace(self) -> str:
        """The name of the keyspace."""
        return self._scope.keyspace

    @property
    def url(self) -> str:
        """The node that gets the next request. It changes when that node fails."""
        return self._scope.link.urls[self._scope.link.node]

    @property
    def session_token(self) -> str | None:
        """The token that covers the session's reads and writes, or `None` if there are none yet."""
        session = self._scope.session_at(None)
        return None if session is None or session.token == "new" else session.token

    def with_options(
        self,
        *,
        keyspace: str | None = None,
        level: Level | None = None,
        timeout: float | timedelta | None = None,
        plain_writes: bool | None = None,
        on_superseded: Callable[[str], object] | None = None,
    ) -> Self:
        """Returns a client with other defaults. It shares the connections, and needs no closing.

        `on_superseded` gets the key of each write that is `Written.superseded`, before its call
        returns. It is not awaited, and a batch may call it from several threads.
        """
        old = self._scope
        return self._view(
            replace(
                old.begin(None if keyspace is None else _keyspace(keyspace)),
                level=old.level if level is None else level,
                timeout=old.timeout if timeout is None else forms.seconds("timeout", timeout),
                plain_writes=old.plain_writes if plain_writes is None else plain_writes,
                on_superseded=on_superseded or old.on_superseded,
            )
        )

    def session(self, token: str | None = None) -> Self:
        """Returns a client at the level `session`: it sees its own writes through any region.

        With the `session_token` of an earlier session, it resumes that session.
        """
        if token and not (token.isascii() and token.replace("-", "").replace("_", "").isalnum()):
            raise invalid("the session token is damaged")
        session = Session(self._scope.link.io, token or "new")
        return self._view(replace(self._scope, level="session", session=session))

    def _view(self, scope: Scope) -> Self:
        view = copy.copy(self)
        view._scope, view._is_view = scope, True
        return view

    def _collection(self, kind: str, name: Key) -> Self:
        if not forms.key_bytes(name):
            raise invalid(f"the name of a {kind} must not be empty")
        return self._view(replace(self._scope, collection=(kind, name), plain_writes=True))

    def _terms(self, name: Key, ttl: float | timedelta, holder: Value | None) -> Terms:
        value = f"{socket.gethostname()}:{os.getpid()}" if holder is None else holder
        return Terms(self._scope, name, ttl, value)
