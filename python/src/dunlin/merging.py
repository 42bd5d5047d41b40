"""Maps and sets, which every region of a merging keyspace can update, even in isolation."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from typing import TYPE_CHECKING, Unpack

from ._core.forms import Key, Level, Ttl, Value
from ._core.scan import ScanOptions

if TYPE_CHECKING:
    from .aio import AsyncClient, AsyncWatch
    from .blocking import Client, Watch


class _Collection:
    def __init__(self, view: Client) -> None:
        self._view = view

    def remove(self, item: Key, /, *, level: Level | None = None) -> None:
        """Removes a field or member. A missing one is not an error."""
        self._view.delete(item, level=level)

    def delete(self, *, level: Level | None = None) -> int:
        """Removes the versions that it lists, and returns their number. Repeat it after errors."""
        return self._view._delete_listed("", level=level)

    def watch(self, *, initial: bool = False, resume: str | None = None) -> Watch:
        """Like `Client.watch`. The key of an event is the field or member."""
        return self._view.watch(prefix="", initial=initial, resume=resume)


class Map(_Collection):
    """Fields with values. Different fields never conflict, and on one the later write wins."""

    def put(
        self, field: Key, value: Value, *, ttl: Ttl | None = None, level: Level | None = None
    ) -> str:
        """Stores up to 256 KiB in a field, and returns its version."""
        return self._view.put(field, value, ttl=ttl, level=level)

    def get(self, field: Key, *, level: Level | None = None) -> bytes | None:
        """Returns the value of a field, or `None` if it has none."""
        return self._view.get(field, level=level)

    def items(
        self, prefix: Key = "", **options: Unpack[ScanOptions]
    ) -> Iterator[tuple[str, bytes]]:
        """Yields the fields in order with their values, and fetches pages as needed."""
        return ((it.key, it.value) for it in self._view.scan(prefix, **options))


class Set(_Collection):
    """Members, which merge like the fields of a `Map`."""

    def add(self, member: Key, *, ttl: Ttl | None = None, level: Level | None = None) -> str:
        """Adds a member, and returns its version."""
        return self._view.put(member, b"", ttl=ttl, level=level)

    def contains(self, member: Key, *, level: Level | None = None) -> bool:
        """Returns whether the set has a member."""
        return self._view.get(member, level=level) is not None

    def items(self, prefix: Key = "", **options: Unpack[ScanOptions]) -> Iterator[str]:
        """Yields the members in order, and fetches pages as needed."""
        return self._view.keys(prefix, **options)

    __contains__ = contains


class _AsyncCollection:
    def __init__(self, view: AsyncClient) -> None:
        self._view = view

    async def remove(self, item: Key, /, *, level: Level | None = None) -> None:
        """Removes a field or member. A missing one is not an error."""
        await self._view.delete(item, level=level)

    async def delete(self, *, level: Level | None = None) -> int:
        """Removes the versions that it lists, and returns their number. Repeat it after errors."""
        return await self._view._delete_listed("", level=level)

    def watch(self, *, initial: bool = False, resume: str | None = None) -> AsyncWatch:
        """Like `AsyncClient.watch`. The key of an event is the field or member."""
        return self._view.watch(prefix="", initial=initial, resume=resume)


class AsyncMap(_AsyncCollection):
    """`Map` for asyncio."""

    async def put(
        self, field: Key, value: Value, *, ttl: Ttl | None = None, level: Level | None = None
    ) -> str:
        """Stores up to 256 KiB in a field, and returns its version."""
        return await self._view.put(field, value, ttl=ttl, level=level)

    async def get(self, field: Key, *, level: Level | None = None) -> bytes | None:
        """Returns the value of a field, or `None` if it has none."""
        return await self._view.get(field, level=level)

    def items(
        self, prefix: Key = "", **options: Unpack[ScanOptions]
    ) -> AsyncIterator[tuple[str, bytes]]:
        """Yields the fields in order with their values, and fetches pages as needed."""
        return ((it.key, it.value) async for it in self._view.scan(prefix, **options))


class AsyncSet(_AsyncCollection):
    """`Set` for asyncio."""

    async def add(self, member: Key, *, ttl: Ttl | None = None, level: Level | None = None) -> str:
        """Adds a member, and returns its version."""
        return await self._view.put(member, b"", ttl=ttl, level=level)

    async def contains(self, member: Key, *, level: Level | None = None) -> bool:
        """Returns whether the set has a member."""
        return await self._view.get(member, level=level) is not None

    def items(self, prefix: Key = "", **options: Unpack[ScanOptions]) -> AsyncIterator[str]:
        """Yields the members in order, and fetches pages as needed."""
        return self._view.keys(prefix, **options)
