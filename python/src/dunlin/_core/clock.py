"""`Clock`: generates all ids from cluster time, as docs/reference/clients.md specifies."""

from __future__ import annotations

import math
import secrets
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import NamedTuple

from .process import PerProcess

_SAMPLES = 3
_ESTIMATE_SECONDS = 1.0
# A sample lags by up to its round trip, as on a busy event loop. If a later write relied on it, it
# could lose to one that another client has completed before.
_MAX_LAG = 0.002
# A write waits out any greater lag, which costs no request. Beyond this, a `hello` may be faster.
_MAX_ROUND_TRIP = 0.025
_MAX_LEAD_MICROS = 20_000_000
# A node reads the 16 bits after an id's milliseconds as a count of 1/32 microseconds. A UUID has
# its version there, which puts it at least this far into its millisecond.
_UUID_MICROS = 0x7000 // 32


def uuid7(at_millis: int, counter: int) -> str:
    bits = at_millis << 80 | 7 << 76 | counter << 64 | 2 << 62 | secrets.randbits(62)
    text = f"{bits:032x}"
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


class WriteId(NamedTuple):
    text: str
    generated_at: float


@dataclass(slots=True)
class Estimate:
    """Cluster time minus monotonic time. Without a `basis`, the node knows no write ids."""

    expires_at: float
    offset_micros: int = 0
    basis: str | None = None
    samples: int = 0
    round_trip: float = math.inf
    """The shortest of all samples, which bounds the lag of `offset_micros`."""

    @property
    def wait(self) -> float:
        """Seconds after which an id is not older than the call that began now, less `_MAX_LAG`."""
        return self.round_trip - _MAX_LAG


def _micros(clock: str | int | None) -> int:
    try:
        return int(clock or 0)
    except ValueError:
        return 0


class Clock:
    """Orders a client's writes after everything that it has written or read in their keyspace."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now, self._offset_micros = now, 0
        self._floors: dict[str, int] = {}
        self._estimates: dict[str, Estimate] = {}
        # Reentrant, because a signal handler may use the client.
        self._guard = PerProcess(threading.RLock)

    def time(self) -> float:
        """Returns cluster time in seconds, by the latest sample of any keyspace."""
        return self._now() + self._offset_micros / 1e6

    def observe(self, keyspace: str, clock: str | int | None) -> None:
        if (micros := _micros(clock)) > self._floors.get(keyspace, 0):
            with self._guard.get():
                self._floors[keyspace] = max(self._floors.get(keyspace, 0), micros)

    def estimate(self, keyspace: str) -> Estimate | None:
        """Returns `None` if the next write needs a `hello`."""
        it = self._estimates.get(keyspace)
        return it if it and it.samples >= _SAMPLES and self._now() < it.expires_at else None

    def sample(
        self, keyspace: str, time_micros: int, basis: str | None, clock: str | None, asked_at: float
    ) -> Estimate:
        with self._guard.get():
            now, it = self._now(), self._estimates.get(keyspace)
            offset = self._offset_micros = time_micros - int(now * 1e6)
            if it is None or None in (it.basis, basis) or now >= it.expires_at:
                it = self._estimates[keyspace] = Estimate(now + _ESTIMATE_SECONDS, offset)
            it.offset_micros, it.basis = max(it.offset_micros, offset), basis
            it.round_trip = min(it.round_trip, now - asked_at)
            it.samples += _SAMPLES if basis is None else now - asked_at <= _MAX_ROUND_TRIP
            if self._floors.get(keyspace, 0) > time_micros + _MAX_LEAD_MICROS:
                self._floors[keyspace] = _micros(clock)
            return it

    def guess(self, keyspace: str, wall: float, date: str | None) -> Estimate:
        """Replaces a `hello` that is not served, and turns write ids off until the next is due.

        `Date` has whole seconds, so the wall clock is more precise wherever the two agree.
        """
        with suppress(ValueError):
            told = parsedate_to_datetime(date or "").timestamp()
            wall = wall if 0 <= wall - told < 2 else told
        return self.sample(keyspace, int(wall * 1e6), None, None, self._now())

    def forget(self, keyspace: str) -> None:
        self._estimates.pop(keyspace, None)

    def write_id(self, keyspace: str, estimate: Estimate) -> WriteId | None:
        if estimate.basis is None:
            return None
        text = f"{self._next(keyspace, estimate, 0)}.{secrets.token_hex(8)}.{estimate.basis}"
        return WriteId(text, self._now())

    def idempotency_key(self, keyspace: str, estimate: Estimate) -> str:
        millis, micros = divmod(self._next(keyspace, estimate, _UUID_MICROS), 1000)
        return uuid7(millis, (micros - _UUID_MICROS) * 32)

    def _next(self, keyspace: str, estimate: Estimate, least_micros: int) -> int:
        """Returns the time of a new id, at least `least_micros` into its millisecond."""
        with self._guard.get():
            time = int(self._now() * 1e6) + estimate.offset_micros
            time = max(time, self._floors.get(keyspace, 0) + 1)
            time = self._floors[keyspace] = max(time, time // 1000 * 1000 + least_micros)
        return time
