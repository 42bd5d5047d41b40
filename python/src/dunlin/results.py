"""What reads, writes and watches return."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from .errors import DunlinError


@dataclass(slots=True)
class Entry:
    """A key with its value."""

    key: str
    """Non-UTF-8 bytes are surrogate-escaped, as in file names. The key can be passed back."""
    value: bytes
    version: str
    """Versions of a key sort as text in the order of their writes."""
    expires_at: datetime | None
    attributes: dict[str, str]

    @property
    def text(self) -> str:
        """The value as UTF-8."""
        return self.value.decode()


@dataclass(slots=True)
class Current:
    """The value that has made a condition of a transaction fail."""

    value: bytes
    version: str


@dataclass
class Written:
    """A write of a batch that has succeeded."""

    version: str
    number: int | None = None
    """The sum after an `incr`, or the length after an `append`, if the cluster still knows it."""
    # Not a field, so that `==`, `astuple` and the constructor ignore it.
    superseded = False
    """Whether a plain write has met a higher version, and may have lost to an earlier write."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt:
    """One HTTP request of a call, for `on_attempt`."""

    url: str
    """The node."""
    method: str
    path: str
    """Percent-encoded. It may contain a key."""
    retries: int
    """How many attempts of the call have failed before this one."""
    status: int | None
    """`None` if no response arrived."""
    seconds: float
    error: DunlinError | None
    """Why the request failed. The call may still succeed."""


@dataclass(slots=True)
class Event:
    """The new state of a key. A `reset` says to forget all keys: the live ones follow."""

    kind: Literal["put", "delete", "reset"]
    key: str
    """Empty for a `reset`."""
    value: bytes | None
    """`None` unless this is a `put` of a watch with values."""
    version: str
    """Empty for a `reset`."""
    expires_at: datetime | None
    attributes: dict[str, str]
