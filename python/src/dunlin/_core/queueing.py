"""Waits inside the client, which count towards the time limit of a request."""

from __future__ import annotations

from dataclasses import dataclass

from ..errors import DunlinError, error_of

# A request leaves a queue with at least this part of its time limit, or is not sent. A write that
# is sent at the last moment would end with an unknown outcome.
RESERVE = 1 / 10


@dataclass(slots=True)
class Queued:
    """How long a call has waited for other calls. Its first request has that much less time."""

    seconds: float
    has_timed_out: bool

    def take(self) -> float:
        seconds, self.seconds = self.seconds, 0.0
        return seconds


def timed_out(others: str) -> DunlinError:
    """Returns the error of a request that has spent its time in a queue."""
    cause = f"the request was not sent: it has spent its `timeout` waiting for other {others}"
    way = "If the cluster is healthy, make fewer at a time, use a batch, or raise `timeout`"
    return error_of("OVERLOADED", f"{cause}. {way}")
