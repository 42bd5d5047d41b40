"""`Clock`: generates write ids from cluster time, as docs/reference/clients.md specifies."""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from .process import PerProcess

_SAMPLES = 3
_ESTIMATE_SECONDS = 1.0
# A sample lags by up to its round trip, as on a busy event loop. If a later write relied on it, it
# could lose to one that another client has completed before.
_MAX_ROUND_TRIP = 0.002
_MAX_LEAD_MICROS = 20_000_000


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


def _micros(clock: str | int | None) -> int:
    try:
        return int(clock or 0)
    except ValueError:
        return 0


class Clock:
    """Orders a client's plain writes after everything that it has written or read."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now, self._floor = now, 0
        self._estimates: dict[str, Estimate] = {}
        # Reentrant, because a signal handler may use the client.
        self._guard = PerProcess(threading.RLock)

    def observe(self, clock: str | int | None) -> None:
        if (micros := _micros(clock)) > self._floor:
            with self._guard.get():
                self._floor = max(self._floor, micros)

    def estimate(self, keyspace: str) -> Estimate | None:
        """Returns `None` if the next write needs a `hello`."""
        it = self._estimates.get(keyspace)
        return it if it and it.samples >= _SAMPLES and self._now() < it.expires_at else None

    def sample(
        self, keyspace: str, time_micros: int, basis: str, clock: str | None, asked_at: float
    ) -> Estimate:
        with self._guard.get():
            now, it = self._now(), self._estimates.get(keyspace)
            offset = time_micros - int(now * 1e6)
            if it is None or it.basis is None or now >= it.expires_at:
                it = self._estimates[keyspace] = Estimate(now + _ESTIMATE_SECONDS, offset)
            it.offset_micros, it.basis = max(it.offset_micros, offset), basis
            it.samples += now - asked_at <= _MAX_ROUND_TRIP
            if self._floor > time_micros + _MAX_LEAD_MICROS:
                self._floor = _micros(clock)
            return it

    def forget(self, keyspace: str) -> None:
        self._estimates.pop(keyspace, None)

    def suspend(self, keyspace: str) -> Estimate:
        """Turns write ids off until the next `hello` is due."""
        it = self._estimates[keyspace] = Estimate(self._now() + _ESTIMATE_SECONDS, samples=_SAMPLES)
        return it

    def generate(self, estimate: Estimate) -> WriteId | None:
        if estimate.basis is None:
            return None
        with self._guard.get():
            now = self._now()
            time = self._floor = max(int(now * 1e6) + estimate.offset_micros, self._floor + 1)
        return WriteId(f"{time}.{secrets.token_hex(8)}.{estimate.basis}", now)
