"""`Download`: one version of a value, in parts."""

from __future__ import annotations

from contextlib import suppress

from ..errors import ConditionFailed, NotFound, error_of
from . import attributes, forms
from .forms import Level
from .io import Broken, Stream
from .scope import NO_LENGTH, Scope

# A download fails after this many connections in a row that brought nothing.
_MAX_BREAKS = 5


class Download:
    """After a break or a seek it goes on at any node, with a range of the same version."""

    def __init__(self, scope: Scope, key: str, level: Level | None) -> None:
        self._scope, self._key, self._level = scope, key, level
        self._stream: Stream | None = None
        self._node = 0
        self._rest = memoryview(b"")
        self.position = self.size = 0
        self.version = ""
        self.attributes: dict[str, str] = {}

    async def begin(self) -> None:
        try:
            while not await self._begin():
                await self.close()
        except BaseException:
            await self.close()
            raise

    async def _begin(self) -> bool:
        self.position, self.version = 0, ""
        stream = await self._connect()
        self.version = forms.version_in(stream.headers)
        if "content-length" not in stream.headers:
            raise error_of("BAD_FRAME", NO_LENGTH)
        self.size = int(stream.headers["content-length"])
        if (found := attributes.in_headers(stream)) is None:
            found = await self._scope.attributes_of(self._key, self._level, self.version)
        self.attributes = found or {}
        return found is not None

    async def _connect(self) -> Stream:
        request = self._scope.reading(self._key, self._level)
        request.is_stream = True
        if self.version:
            request.headers = {"if-match": f'"{self.version}"', "range": f"bytes={self.position}-"}
        answer = await self._scope.read(request, self._key)
        self._stream, self._node = answer.stream, answer.node
        if not answer.is_value():
            await self.close()
            raise error_of("BAD_FRAME", "the response is not from a Dunlin node: it has no version")
        if self.position and answer.stream.status != 206:
            await self.close()
            raise error_of("BAD_FRAME", "a proxy ignores `Range`, so the download cannot resume")
        return answer.stream

    async def read(self, most: int) -> bytes:
        """Returns up to `most` bytes, and none only at the end."""
        if self.position >= self.size:
            return b""
        if not self._rest:
            self._rest = memoryview(await self._receive())
        part, self._rest = bytes(self._rest[:most]), self._rest[most:]
        self.position += len(part)
        if self.position == self.size and self._stream is not None:
            # Only a connection whose answer was read to its end is used again.
            with suppress(Broken):
                await self._stream.read()
            await self.close()
        return part

    async def _receive(self) -> bytes:
        cause = "the response ended early"
        for _ in range(_MAX_BREAKS):
            try:
                if part := await (self._stream or await self._connect()).read():
                    return part
            except Broken as broken:
                cause = str(broken)
            except ConditionFailed, NotFound:
                detail = "the value was replaced or deleted while it was read: read it again"
                raise error_of("REPLACED", detail) from None
            self._scope.link.avoid(self._node)
            await self.close()
        raise error_of("READ_TIMEOUT", f"the download breaks off repeatedly: {cause}")

    async def seek(self, position: int) -> None:
        if position != self.position:
            self.position = position
            await self.close()

    async def close(self) -> None:
        stream, self._stream, self._rest = self._stream, None, memoryview(b"")
        if stream is not None:
            await stream.close()
