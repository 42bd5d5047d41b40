"""`Session`: the token that gives a caller read-your-writes consistency."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar

from ..errors import invalid
from .io import Io

# The session mutexes that the current call stack holds. An upload reads its source while it holds
# one, so a source that used the same session would deadlock.
_turns: ContextVar[tuple[object, ...]] = ContextVar("dunlin_turns", default=())


class Session:
    """The token of a session. Its requests take turns, or each token would lack the others."""

    def __init__(self, io: Io, token: str = "new", *, takes_turns: bool = True) -> None:
        self.token, self._takes_turns = token, takes_turns
        self.needs_hello = token != "new"
        """Whether the token may have versions that the client's clock has not observed."""
        self._mutex = io.mutex()
        self._turn: object = None

    @asynccontextmanager
    async def turn(self, timeout: float) -> AsyncIterator[bool]:
        """Yields `False` if other requests keep the session until the timeout."""
        if not self._takes_turns:
            yield True
            return
        if self._turn in (outer := _turns.get()):
            raise invalid(
                "the source of an upload would wait for the upload's own session: "
                "read it through `db.session(session.session_token)`"
            )
        async with self._mutex(timeout) as is_held:
            if not is_held:
                yield False
                return
            self._turn = object()
            _turns.set((*outer, self._turn))
            try:
                yield True
            finally:
                self._turn = None
                _turns.set(outer)
