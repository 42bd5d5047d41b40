"""`Scan`: the keys of a range, page by page."""

from __future__ import annotations

from collections import deque
from typing import Any, TypedDict

from ..errors import invalid
from ..results import Entry
from . import forms
from .forms import Key, Level
from .scope import Scope

_PAGE_KEYS = 1000


class ScanOptions(TypedDict, total=False):
    """Which keys a scan brings."""

    start: Key | None
    """The lowest key."""
    end: Key | None
    """The key before which the range ends."""
    limit: int | None
    """Maximum number of keys."""
    level: Level | None


class Scan:
    """Each page is a request of its own, so a scan goes on at any node, and may pause for long."""

    def __init__(self, scope: Scope, prefix: Key, options: ScanOptions, keys_only: bool) -> None:
        if unknown := options.keys() - ScanOptions.__annotations__.keys():
            raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
        self._scope, self._level = scope, scope.level_of(options.get("level"))
        self._left = options.get("limit")
        if self._left is not None and self._left < 0:
            raise invalid(f"`limit` is 0 or more, not {self._left}")
        self._request = scope.request("GET", "", self._level)
        bounds = {"prefix": prefix, "start": options.get("start"), "end": options.get("end")}
        self._request.query |= {
            n: forms.key_bytes(it) for n, it in bounds.items() if it is not None
        }
        if keys_only:
            self._request.query["keys_only"] = "true"
        self._page: deque[dict[str, Any]] = deque()
        # A node takes an empty `end` for none, but no key lies before it.
        self._has_more = self._request.query.get("end") != b""

    async def next(self) -> Entry | None:
        """Returns `None` at the end."""
        while self._left != 0 and (self._page or self._has_more):
            if not self._page:
                await self._fetch()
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

    async def _fetch(self) -> None:
        query = self._request.query
        query["limit"] = str(min(self._left or _PAGE_KEYS, _PAGE_KEYS))
        page = (await self._scope.read(self._request)).json()
        self._page.extend(page["entries"])
        self._has_more = "cursor" in page
        query["cursor"] = page.get("cursor", "")
