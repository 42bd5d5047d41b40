"""The exceptions. Each has one of the codes that all interfaces of Dunlin share."""

from __future__ import annotations

import re
from binascii import a2b_base64
from collections.abc import Mapping, Sequence
from typing import Any

from .results import Current


class DunlinError(Exception):
    """An error with a stable `code`.

    A write that fails with anything but `OutcomeUnknown` did not take effect, and never will.
    """

    keyspace_changed: bool = False
    """Whether the name no longer refers to the keyspace with which the call began."""
    failed_items: Sequence[int] = ()
    """The positions of the items that have kept a transaction from committing."""
    current_values: Mapping[int, Current] = {}
    """With `return_current`, the value of each of those whose condition has failed."""
    _is_permanent: bool = False
    """Whether TLS handshakes have failed, so that waiting is of no use."""
    _problem: Mapping[str, Any] = {}
    """The JSON in which a node has reported it."""

    def __init__(self, code: str, detail: str, status: int | None = None) -> None:
        super().__init__(code, detail, status)
        self.code = code
        """The code, such as `UNKNOWN_KEYSPACE`."""
        self.detail = detail
        """What happened, and what to do about it."""
        self.status = status
        """The HTTP status, or `None` if the error did not come from a node."""

    def __str__(self) -> str:
        return f"{self.detail} ({self.code})"

    @property
    def is_retryable(self) -> bool:
        """Whether the request had no effect, and the same request may succeed later.

        Such a retry is safe even for an increment. For a batch, ask the error of each item.
        """
        return isinstance(self, Unavailable) and not self._is_permanent

    @property
    def is_transient(self) -> bool:
        """Whether an idempotent request is worth a retry, with a new idempotency key.

        Unlike `is_retryable`, this includes writes that may have been applied.
        """
        if isinstance(self, BatchError):
            return bool(self.errors) and all(error.is_transient for error in self.errors.values())
        is_outage = isinstance(self, Unavailable | OutcomeUnknown) and not self._is_permanent
        return is_outage or self.code in ("NOT_APPLIED", "OP_EXPIRED", "REDRAW")


class InvalidRequest(DunlinError, ValueError):
    """An argument or a setting is wrong."""


class AccessDenied(DunlinError):
    """The token or certificate is unknown to the cluster, or lacks a permission."""


class NotFound(DunlinError, LookupError):
    """The key has no value. Only reads of files raise this: the others return `None`."""


class ConditionFailed(DunlinError):
    """A condition or a limit of a write does not hold."""


class Unavailable(DunlinError):
    """The cluster could not serve the request in time. Nothing was changed."""


class OutcomeUnknown(DunlinError):
    """A write may have taken effect, or may still do so, once. `Client.settle` can find out."""

    keyspace: str = ""
    key: str = ""
    """Empty for a transaction."""
    idempotency_key: str | None = None
    """The idempotency key of the write, or `None` if it had none."""
    operation_id: str | None = None
    """The id by which `settle` finds a write without an idempotency key, if a node has named it."""
    keyspace_id: str | None = None
    """The id of the keyspace that the write was sent to, if the client knows it."""
    refused_with: str | None = None
    """The code, if this call was refused. Another with its idempotency key may have succeeded."""
    _last: DunlinError | None = None
    """The error of the last attempt."""
    _request: tuple[str, Mapping[str, Any]] | None = None
    """The verb and JSON of an increment or a transaction, whose outcome lacks some results."""


class LockTaken(DunlinError):
    """Somebody else held the lock for as long as the caller would wait."""


class LockLost(DunlinError):
    """A lock's lease has expired, or its key was removed. Somebody else may hold it."""


class BatchError(DunlinError):
    """Some items of a batch have failed. The others took effect.

    The code comes from an item whose outcome is unknown, or else from the first failure.
    """

    errors: Mapping[int, DunlinError] = {}
    """The error of each item that has failed, by its position."""
    taken: int = 0
    """Number of items that were taken from the input. Later ones were not sent."""
    results: Sequence[object] = ()
    """After `Client.batch`, the result or the error of each item."""


_CLASSES: dict[str, type[DunlinError]] = {
    "NOT_FOUND": NotFound,
    "PRECONDITION_FAILED": ConditionFailed,
    **dict.fromkeys(["FORBIDDEN", "UNAUTHENTICATED"], AccessDenied),
    **dict.fromkeys(["OUTCOME_UNKNOWN", "TIMEOUT"], OutcomeUnknown),
    **dict.fromkeys(
        ["INVALID_ARGUMENT", "INVALID_CONFIG", "INVALID_KEY", "INVALID_LEVEL", "VALUE_TOO_LARGE"],
        InvalidRequest,
    ),
    # The retryable codes. A test compares them with the error reference.
    **dict.fromkeys(
        [
            "CLOCK_SKEW",
            "CONNECT",
            "MISSING_CHUNKS",
            "NOT_READY",
            "NOT_REPLICA",
            "OVERLOADED",
            "READ_TIMEOUT",
            "SHUTTING_DOWN",
            "STALE_EPOCH",
            "STORAGE_FAILED",
            "SUSPECT",
            "TOO_MANY_REQUESTS",
            "UNAVAILABLE",
        ],
        Unavailable,
    ),
}
# Nodes of release 0.1.0 have no field `refused_with`, and name the refusal in these words.
_REFUSED = re.compile(r"this attempt ended with ([A-Z_]+), but an earlier one")


def error_of(code: str, detail: str, status: int | None = None) -> DunlinError:
    """Returns an exception of the class that belongs to a code."""
    return _CLASSES.get(code, DunlinError)(code, detail, status)


def error_in(problem: Mapping[str, Any]) -> DunlinError:
    """Returns the exception for an error in the JSON of a node."""
    error = error_of(problem["code"], problem.get("detail", ""), problem.get("status"))
    error._problem = problem
    error.failed_items = [it["index"] for it in problem.get("failed", ())]
    error.current_values = {
        it["index"]: _current(it["current"]) for it in problem.get("failed", ()) if "current" in it
    }
    error.keyspace_changed = problem.get("keyspace_changed") is True
    if isinstance(error, OutcomeUnknown):
        error.operation_id = problem.get("operation_id")
        sentence = _REFUSED.search(error.detail) if error.code == "TIMEOUT" else None
        error.refused_with = problem.get("refused_with", sentence and sentence[1])
        error.keyspace_changed |= error.refused_with == "UNKNOWN_KEYSPACE"
    return error


def _current(fields: Mapping[str, str]) -> Current:
    value = fields["value"].encode() if "value" in fields else a2b_base64(fields["value_base64"])
    return Current(value, fields["version"])


def invalid(detail: str) -> DunlinError:
    """Returns the exception for a wrong argument."""
    return error_of("INVALID_ARGUMENT", detail)
