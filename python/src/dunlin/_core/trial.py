"""`Trial`: what the attempts of one read or write have shown, and what follows from that."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from ..errors import DunlinError, OutcomeUnknown, Unavailable, error_of
from ..op import Item
from .clock import WriteId
from .pin import Pin

# The cluster has decided these for the id, so they also speak of earlier attempts.
# `OP_ID_REUSED` does not: an old node says it of an applied write after the default TTL changed.
_DECIDED = ("PRECONDITION_FAILED", "NOT_A_NUMBER", "NOT_APPLIED")
# The time in the id is too far from the cluster's time, or before the key's version.
WRONG_TIME = ("CLOCK_SKEW", "OP_EXPIRED", "REDRAW")


class Next(Enum):
    """What to do after an error."""

    FAIL = auto()
    REPEAT = auto()
    BEGIN_ANEW = auto()
    """Nothing takes effect under the id any more. The write needs another one."""


@dataclass(slots=True)
class Trial:
    """One read or write."""

    pin: Pin
    key: str
    is_write: bool
    op_id: str | None = None
    is_callers_id: bool = False
    takes_op_id: bool = False
    """Whether the client generates an idempotency key."""
    takes_write_id: bool = False
    write_id: WriteId | None = None
    is_renewal: bool = False
    """Whether this renews a lock. Its condition holds at most once, whatever its id."""
    doubt: OutcomeUnknown | None = None
    """The latest error after which the write may take effect."""
    error: DunlinError | None = None
    item: Item | None = None

    @property
    def lacks_id(self) -> bool:
        """Whether this is a write that must not be sent twice, unless it gets an id."""
        return self.is_write and self.op_id is None and self.write_id is None

    def judge(self, error: DunlinError) -> Next:
        """Notes the error of an attempt, and drops an id that is of no more use."""
        if (step := self._judge(error)) is Next.BEGIN_ANEW:
            self.op_id = self.write_id = None
        return step

    def _judge(self, error: DunlinError) -> Next:
        owns_id = self.op_id is not None and not self.is_callers_id
        if owns_id and isinstance(error, OutcomeUnknown) and error.refused_with:
            # A node cannot know of the earlier attempts with an id, but this client does.
            reason = error.detail.partition(" The refusal: ")[2]
            reason = reason or error.detail.rpartition(", but an earlier attempt")[0]
            refusal = error_of(error.refused_with, reason or "the cluster has refused the write")
            refusal.keyspace_changed, error = error.keyspace_changed, refusal
        if self.is_callers_id and error.code == "OP_EXPIRED":
            # Another process may have sent the write while its id was valid.
            error = OutcomeUnknown(error.code, error.detail, error.status)
        if isinstance(error, OutcomeUnknown) and not self.is_write:
            if error.code != "TIMEOUT":
                # This is the answer to a question for an outcome.
                self.error = error
                return Next.FAIL
            error = error_of("READ_TIMEOUT", error.detail, error.status)
        # What a node has said tells more than that another one is down.
        if self.error is None or error.code != "CONNECT":
            self.error = error
        if self.write_id is not None:
            return self._judge_plain(error)
        if isinstance(error, OutcomeUnknown):
            if self.doubt is None or self.doubt.refused_with or not error.refused_with:
                self.doubt = error
            may_repeat = self.op_id is not None and error.code == "TIMEOUT"
            return Next.REPEAT if may_repeat else Next.FAIL
        if error.keyspace_changed and not self.pin.is_fixed:
            # The id stays, because a proxy may have delivered it before the name changed.
            return Next.REPEAT
        if error.code in _DECIDED or error.failed_items:
            self.doubt = None
        if owns_id and self.doubt is None and error.code in (*WRONG_TIME, "NOT_APPLIED"):
            return Next.BEGIN_ANEW
        if self.is_renewal and error.code == "UNAVAILABLE":
            # The refusal of one id may outlast the lease, as under `--fail-calls`.
            return Next.BEGIN_ANEW
        may_succeed = isinstance(error, Unavailable) or error.code == "REPLACED"
        return Next.REPEAT if may_succeed else Next.FAIL

    def _judge_plain(self, error: DunlinError) -> Next:
        """The retry table of docs/reference/clients.md, for a write with a write id."""
        problem = error._problem
        if problem.get("settled"):
            self.doubt = None
        elif problem.get("in_doubt") or isinstance(error, OutcomeUnknown):
            known = self.doubt.operation_id if self.doubt else None
            self.doubt = error if isinstance(error, OutcomeUnknown) else OutcomeUnknown(*error.args)
            self.doubt.operation_id = problem.get("operation_id", known)
        if error.keyspace_changed and not self.pin.is_fixed and self.doubt is None:
            return Next.REPEAT
        if "in_doubt" in problem:
            if problem.get("retry") == "new" and self.doubt is None and not self.is_callers_id:
                return Next.BEGIN_ANEW
            return Next.REPEAT if problem.get("retry") == "same" else Next.FAIL
        is_old_node = error.code == "INVALID_ARGUMENT"
        if is_old_node and self.doubt is None:
            self.takes_write_id = False
            return Next.BEGIN_ANEW
        may_succeed = is_old_node or isinstance(error, Unavailable) or error.code == "TIMEOUT"
        return Next.REPEAT if may_succeed else Next.FAIL

    def failure(self) -> DunlinError:
        """Returns the error for the caller."""
        assert self.error is not None
        if self.doubt is None:
            return self.error
        detail = self.doubt.detail
        if self.error is not self.doubt:
            detail = f"{detail}. A retry failed: {self.error}"
        detail = f"the write may have been applied, so a new call could apply it twice: {detail}"
        unknown = OutcomeUnknown(self.doubt.code, detail, self.doubt.status)
        unknown.keyspace, unknown.key, unknown.idempotency_key = self.pin.name, self.key, self.op_id
        unknown.keyspace_id, unknown.refused_with = self.pin.id, self.doubt.refused_with
        unknown.keyspace_changed = self.error.keyspace_changed
        unknown.operation_id, unknown._last = self.doubt.operation_id, self.error
        unknown.__cause__ = self.error.__cause__
        if (item := self.item) and item.op in ("incr", "transact"):
            unknown._request = item.op, item.json() if item.key else item.fields
        return unknown
