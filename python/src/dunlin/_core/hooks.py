"""`Hooks`: the functions of the application that see each request."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass

from ..results import Attempt


@dataclass(frozen=True, slots=True)
class Hooks:
    """Their errors are only logged, since they must not change the result of a write."""

    on_attempt: Callable[[Attempt], object] | None = None
    traceparent: Callable[[], str | None] | None = None

    def trace(self, headers: dict[str, str]) -> None:
        try:
            parent = self.traceparent and self.traceparent()
            if parent and parent.isascii() and parent.isprintable():
                headers["traceparent"] = parent
        except Exception:
            logging.getLogger("dunlin").exception("`traceparent` has failed")

    def report(self, attempt: Attempt) -> None:
        try:
            if self.on_attempt:
                self.on_attempt(attempt)
        except Exception:
            logging.getLogger("dunlin").exception("`on_attempt` has failed")
