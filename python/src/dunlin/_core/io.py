"""`Io`: all that the core needs from the world."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any, Protocol


class NotSent(Exception):
    """No connection came about, so the node has seen nothing of the request."""


class Untrusted(NotSent):
    """The TLS handshake has failed in a way that waiting does not change."""


class Rejected(Untrusted):
    """The node has refused the certificate of the client."""


class Unusable(Exception):
    """This process or event loop cannot use the transport. Nothing was sent."""


class Broken(Exception):
    """The connection broke or stayed silent. The node may have the request."""


class Source(Protocol):
    """The body of an upload."""

    async def read(self) -> bytes:
        """Returns the next bytes, or none at the end."""


@dataclass(slots=True)
class Message:
    """One HTTP request to one node."""

    method: str
    base: str
    """The URL of the node."""
    path: str
    """The rest of the URL, percent-encoded."""
    headers: dict[str, str]
    body: bytes | Source
    send_timeout: float
    """Seconds for connecting, and for each part that is sent."""
    head_timeout: float
    """Seconds for the head of the answer."""
    body_timeout: float
    """Seconds for each part of its body."""
    is_stream: bool = False
    """Whether the body of the answer must not be buffered."""


class Stream(Protocol):
    """An answer whose body is still to come."""

    status: int
    headers: Mapping[str, str]
    is_mock: bool
    """Whether a custom transport has made it up, so that it may lack a real version or length."""

    def raw_headers(self) -> list[tuple[bytes, bytes]]:
        """Returns the header lines in their order."""

    async def read(self) -> bytes:
        """Returns the next bytes as they were sent, or none at the end. Raises `Broken`."""

    async def close(self) -> None:
        """Frees the connection. A `read` that waits meanwhile ends."""


class Task[T](Protocol):
    """A coroutine that runs beside its caller."""

    async def wait(self, timeout: float | None) -> bool:
        """Returns whether it has ended within the time."""

    def result(self) -> T:
        """Returns what it has returned, or raises what it has raised."""

    def abandon(self) -> None:
        """Cancels it, if that is possible. A thread runs on."""


class Signal(Protocol):
    """A flag that is set once."""

    def set(self) -> None: ...

    async def wait(self, timeout: float) -> bool:
        """Returns whether it was set within the time."""


class Io(Protocol):
    """Connections, time and concurrency."""

    is_mock: bool
    """Whether the transport is an `httpx.MockTransport`."""

    def now(self) -> float:
        """Returns the seconds of a monotonic clock."""

    def wall(self) -> float:
        """Returns the seconds since 1970. Only for nodes that serve no `hello`."""

    def owner(self) -> object:
        """Identifies the process and the event loop. Tasks and connections belong to one owner."""

    def credentials(self) -> object:
        """Identifies the certificates that the next request uses."""

    async def sleep(self, seconds: float) -> None: ...

    async def send(self, message: Message) -> Stream:
        """Sends a request, and waits for the head of the answer. Raises `NotSent` or `Broken`."""

    async def call[T](self, function: Callable[[], T]) -> T:
        """Calls a function that may wait for a disk."""

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> Task[T]: ...

    async def finish[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Awaits work that goes on to its end if the caller is cancelled."""

    def signal(self) -> Signal: ...

    def mutex(self) -> Callable[[float], AbstractAsyncContextManager[bool]]:
        """Returns a function that locks a new mutex, and yields `False` if that times out.

        A fork finds it unlocked.
        """
