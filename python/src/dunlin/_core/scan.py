"""`Scan`: the keys of a range, page by page."""

from __future__ import annotations

from collections import deque
from typing import Any, Literal, TypedDict

from ..errors import invalid
from ..results import Entry
from . import forms
from .forms import Key, Level
from .link import Request
from .scope import Scope

_PAGE_KEYS = 1000


class Range(TypedDict, total=False):
    """Which of the keys with a prefix are meant, and at which level they are read."""

    start: Key | None
    """The lowest key, in either order."""
    end: Key | None
    """The key before which the range ends."""
    level: Level | None


class ScanOptions(Range, total=False):
    """Which keys a scan brings."""

    limit: int | None
    """Maximum number of keys."""
    order: Literal["asc", "desc"] | None
    """Sorts the keys by their bytes."""


def ranged(scope: Scope, prefix: Key, options: Range, known: type) -> Request | None:
    """Returns a request for the keys of a range, or `None` if there can be none."""
    if unknown := options.keys() - known.__annotations__.keys():
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    request = scope.request("GET", "", scope.level_of(options.get("level")))
    bounds = {"prefix": prefix, "start": options.get("start"), "end": options.get("end")}
    request.query |= {name: forms.key_bytes(it) for name, it in bounds.items() if it is not None}
    # A node takes an empty `end` for none, but no key lies before it.
    return None if request.query.get("end") == b"" else request


class Scan:
    """Each page is a request of its own, so a scan goes on at any node, and may pause for long."""

    def __init__(
        self,
        scope: Scope,
        prefix: Key,
        options: ScanOptions,
        keys_only: bool,
        for_delete: bool = False,
    ) -> None:
        self._scope, self._level = scope, options.get("level")
        self._left = options.get("limit")
        if self._left is not None and self._left < 0:
            raise invalid(f"`limit` must be 0 or more, not {self._left}")
        # The request for the next page, if there is one.
        self._request = ranged(scope, prefix, options, ScanOptions)
        if self._request is not None:
            self._request.query["keys_only"] = str(keys_only)
            if for_delete:
                self._request.headers["dunlin-for-delete"] = "true"
            if (order := options.get("order")) is not None:
                self._request.query["order"] = order
        self._page: deque[dict[str, Any]] = deque()

    async def next(self) -> Entry | None:
        """Returns `None` at the end."""
        while self._left != 0 and (self._page or self._request):
            if self._request and not self._page:
                await self._fetch(self._request)
                continue
            fields = self._page[0]
            entry: Entry | None = forms.entry_in(key := forms.key_in(fields), fields)
            if fields.get("value_omitted"):
                entry = await self._scope.entry(key, self._level)
            self._page.popleft()
            if entry is not None:
                self._left = None if self._left is None else self._left - 1
                return entry
        return None

    async def _fetch(self, request: Request) -> None:
        request.query["limit"] = str(min(self._left or _PAGE_KEYS, _PAGE_KEYS))
        page = (await self._scope.read(request)).json()
        self._page.extend(page["entries"])
        if "cursor" in page:
            request.query["cursor"] = page["cursor"]
        else:
            self._request = None
