"""Locks with leases and fencing tokens. The rules are those of `client/src/lock/`.

A lock is one serial key, `lock:NAME`, and every write of it has a condition. The holder renews its
lease by writing the key again, and counts it from before it sent the write. A waiter counts it from
after it saw the version, and then replaces exactly that version. So the holder gives up first, as
long as the monotonic clocks run at about the same rate. The watch only wakes a waiter.
"""

from __future__ import annotations

import copy
import inspect
import logging
import math
import secrets
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from .. import op
from ..errors import (
    ConditionFailed,
    DunlinError,
    LockLost,
    LockTaken,
    OutcomeUnknown,
    Unavailable,
    error_of,
    invalid,
)
from ..op import Item
from . import forms, process
from .forms import Key, Value
from .io import Task
from .link import Backoff
from .scope import Scope
from .watch import Feed

log = logging.getLogger("dunlin")

_HOLDER, _LEASE, _TOKEN = "lock-holder", "lock-lease-millis", "lock-token"
# The key lives this much longer than the lease, which covers the worst clocks of a cluster.
_MARGIN = 20.0
# The holder gives up this part of each lease, because a waiter's clock may run faster.
_DRIFT = 1 / 50
_MAX_LATE_GRANTS = 5
# Seconds without a watch after the cluster has refused one.
_WATCH_AGAIN = 10.0
# Shortest wait for the expiry of a key. A node's clock may be behind the estimate.
_LEAST_WAIT = 0.25
# Seconds for each request that withdraws an attempt. The caller is waiting for its error.
_WITHDRAWAL = 2.0


@dataclass(frozen=True, slots=True)
class Claim:
    """One version of a lock's key."""

    version: str
    attributes: dict[str, str]
    expires_at: datetime | None

    @property
    def token(self) -> str:
        """Only renewals name it: the first version is the token itself."""
        return self.attributes.get(_TOKEN, self.version)

    @property
    def lease(self) -> float:
        """A key that something else than a lock has written is never taken over."""
        text = self.attributes.get(_LEASE, "")
        return int(text) / 1000 if text.isdecimal() and len(text) <= 10 else math.inf


class Terms:
    """Which lock to take, and how its key is written."""

    def __init__(self, scope: Scope, name: Key, ttl: float | timedelta, value: Value) -> None:
        if not (raw := forms.key_bytes(name)):
            raise invalid("the lock name is empty")
        self.scope = replace(scope, level=None, session=scope.session_at(None), is_urgent=True)
        self.key = forms.checked_key(b"lock:" + raw)
        self.lease = round(forms.seconds("ttl", ttl), 3)
        self.value = forms.value_bytes(value)
        if not 0.1 <= self.lease <= 24 * 3600:
            raise invalid("a lock's lease must be from 100 ms to a day")
        if len(self.value) > 64 << 10:
            raise invalid("a lock's value must be at most 64 KiB")

    def begin(self) -> Terms:
        """Returns the terms of one acquisition, which stays with its keyspace until the release."""
        terms = copy.copy(self)
        terms.scope = self.scope.begin()
        return terms

    def write(self, holder: str, version: str | None, token: str | None = None) -> Item:
        """Returns the write that replaces a version, or no value. A renewal has a token."""
        attributes = {_HOLDER: holder, _LEASE: str(round(self.lease * 1000))}
        if token is not None:
            attributes[_TOKEN] = token
        condition: op.PutConditions = {"if_version": version} if version else {"if_absent": True}
        ttl = self.lease + _MARGIN
        return op.put(self.key, self.value, ttl=ttl, attributes=attributes, **condition)

    async def read(self, scope: Scope) -> Claim | None:
        if (fields := await scope.describe(self.key, "serial")) is None:
            return None
        expiry = forms.expiry(fields.get("expires_at_millis"))
        return Claim(fields["version"], fields["attributes"], expiry)

    async def remove(self, scope: Scope, version: str, is_own: Callable[[Claim], bool]) -> bool:
        """Deletes the key if it has the version, or a later one that `is_own` accepts."""
        io, backoff, doubt = scope.link.io, Backoff(), None
        end = io.now() + scope.timeout
        while True:
            try:
                with suppress(ConditionFailed):
                    await scope.write(op.delete(self.key, if_version=version))
                    return True
                claim = await self.read(scope)
                if claim is None or not is_own(claim):
                    # The delete in doubt may be what has removed the claim.
                    return doubt is not None
                version = claim.version
            except Unavailable as error:
                if doubt is None:
                    raise
                raise doubt from error
            except OutcomeUnknown as error:
                # The condition makes a new delete safe. An interrupted one is not repeated.
                doubt, pause = error, backoff.next()
                if not isinstance(error._last, OutcomeUnknown) or io.now() + pause >= end:
                    raise
                await io.sleep(pause)
                scope = replace(scope, timeout=max(0.001, end - io.now()))


class Acquisition:
    """The attempts to take a lock, and the waiting between them."""

    def __init__(self, terms: Terms) -> None:
        self._terms, self._scope, self._io = terms, terms.scope, terms.scope.link.io
        # Tells the writes of this acquisition from all others.
        self._holder = secrets.token_hex(16)
        self._claim: Claim | None = None
        self._seen_at = 0.0
        # The ids of the attempts that may have left a claim on which nobody relies.
        self._doubts: list[str] = []
        self._feed: Feed | None = None
        self._watch_again = 0.0
        self._polls = Backoff()

    async def run(self, wait: float) -> Lease | None:
        """Returns `None` if somebody else holds the lock after `wait` seconds."""
        lease = None
        try:
            try:
                granted = await self._take(self._io.now() + wait)
            finally:
                if self._feed is not None:
                    await self._feed.close()
            # Nothing is awaited from here on, so a cancellation leaves no lease that renews itself.
            lease = Lease(self._terms, self._holder, *granted) if granted else None
            return lease
        finally:
            if lease is None and self._doubts:
                await self._io.finish(self._withdraw())

    async def _take(self, end: float) -> tuple[str, float] | None:
        io, backoff, late_grants = self._io, Backoff(), 0
        misses = 0
        while True:
            try:
                if granted := await self._attempt():
                    version, sent = granted
                    if io.now() - sent <= self._terms.lease / 2:
                        return granted
                    # Its lease may end before the first renewal. The next attempt replaces it.
                    late_grants += 1
                    self._see(Claim(version, {_HOLDER: self._holder}, None))
                    detail = "taking the lock took more than half of its lease: choose a longer one"
                    raise error_of("READ_TIMEOUT", detail)
                self._see(await self._terms.read(self._scope))
            except DunlinError as error:
                if not error.is_transient or io.now() >= end or late_grants == _MAX_LATE_GRANTS:
                    raise
                await io.sleep(max(0, min(end - io.now(), backoff.next())))
                continue
            misses = misses + 1 if self._claim is None else 0
            if misses > 1:
                # The key is free, but a lease still runs in a keyspace that had the name.
                if io.now() >= end:
                    return None
                await io.sleep(max(0, min(end - io.now(), backoff.next())))
            elif self._free_at() > io.now():
                if io.now() >= end:
                    return None
                backoff, late_grants = Backoff(), 0
                await self._wait(end)

    async def _attempt(self) -> tuple[str, float] | None:
        """Returns the version of a grant, and when its write was sent."""
        claim = self._claim if self._free_at() <= self._io.now() else None
        item = self._terms.write(self._holder, claim.version if claim else None)
        trial, sent = self._scope.trial(item, None), self._io.now()
        is_refused = False
        try:
            return (await self._scope.write(item, None, trial)).version, sent
        except DunlinError as error:
            is_refused = not isinstance(error, OutcomeUnknown)
            if isinstance(error, ConditionFailed):
                return None
            if trial.error is not None and trial.error._is_permanent:
                raise trial.error from None
            raise
        finally:
            if not is_refused and trial.op_id is not None:
                # Only the latest ones can still be applied.
                self._doubts = [*self._doubts[-3:], trial.op_id]

    def _see(self, claim: Claim | None) -> None:
        """Notes what the key holds. A lease counts from the first sight of its version."""
        if (claim and claim.version) != (self._claim and self._claim.version):
            self._claim, self._seen_at = claim, self._io.now()

    def _is_own(self, claim: Claim) -> bool:
        return claim.attributes.get(_HOLDER) == self._holder

    def _free_at(self) -> float:
        """Returns from when on the sighted claim may be replaced."""
        if self._claim is None or self._is_own(self._claim):
            return -math.inf
        return self._seen_at + self._claim.lease

    async def _wait(self, end: float) -> None:
        """Waits until the lock may be free. Renewals prolong the wait, and cost no request."""
        io = self._io
        while (claim := self._claim) is not None:
            left = min(self._free_at(), end) - io.now()
            if claim.expires_at is not None:
                life = claim.expires_at.timestamp() - self._scope.link.clock.time()
                left = min(left, max(life, _LEAST_WAIT))
            if left <= 0:
                return
            if io.now() < self._watch_again:
                return await io.sleep(min(left, self._polls.next()))
            # It begins with a reset, so a release before its beginning is not missed.
            self._feed = self._feed or Feed(self._scope, self._terms.key, None, initial=True)
            try:
                event = await self._feed.next(None if left == math.inf else left)
            except DunlinError as error:
                log.debug("cannot watch %s, polling instead: %s", self._terms.key, error)
                await self._feed.close()
                self._feed, self._watch_again = None, io.now() + _WATCH_AGAIN
                return
            if event is None or event.kind == "reset":
                return
            if event.kind == "delete" and event.version >= claim.version:
                return
            if event.kind == "put" and event.version > claim.version:
                self._see(Claim(event.version, event.attributes, event.expires_at))

    async def _withdraw(self) -> None:
        """Removes the claim that an attempt may have left. Otherwise it lasts for its lease."""
        scope = replace(self._scope, timeout=min(self._scope.timeout, _WITHDRAWAL))
        try:
            for op_id in self._doubts:
                # After this question, the attempt cannot be applied any more.
                with suppress(OutcomeUnknown):
                    await scope.outcome(self._terms.key, op_id)
            claim = await self._terms.read(scope)
            if claim is not None and self._is_own(claim):
                await self._terms.remove(scope, claim.version, self._is_own)
        except DunlinError as error:
            log.debug("cannot withdraw an attempt to take %s: %s", self._terms.key, error)


class Lease:
    """A lock that was taken. A task renews it until it is released or lost."""

    def __init__(self, terms: Terms, holder: str, version: str, sent: float) -> None:
        self._terms, self._holder, self._io = terms, holder, terms.scope.link.io
        self.token = self._version = version
        # When the latest write was sent that is known to have succeeded.
        self._began = sent
        self._failure: DunlinError | None = None
        self._loss: str | None = None
        self.is_released = False
        self._guard = threading.Lock()
        self._process = process.current()
        # Set when the key turns out to be removed, and at the release.
        self._ended = self._io.signal()
        self._renewal = self._io.spawn(self._renew())

    def left(self) -> float:
        return self._began + self._terms.lease * (1 - _DRIFT) - self._io.now()

    def loss(self) -> LockLost | None:
        """Whoever looks first after the end of the lease notes the loss: no renewal revives it."""
        if self._is_inherited():
            detail = "it belongs to the process that took it, and this one is a fork"
            return LockLost("LOCK_LOST", f"{self._terms.key!r} is not held: {detail}")
        with self._guard:
            if self._loss is None and not self.is_released and self.left() <= 0:
                cause = f". The last renewal failed: {self._failure}" if self._failure else ""
                self._loss = f"its lease was not renewed in time{cause}"
        if self._loss is None:
            return None
        return LockLost("LOCK_LOST", f"{self._terms.key!r} is lost: {self._loss}")

    def _is_inherited(self) -> bool:
        return process.current() != self._process

    async def wait_lost(self, timeout: float) -> LockLost | None:
        """Returns `None` after the time, or after the release."""
        end = self._io.now() + timeout
        while (loss := self.loss()) is None and not self.is_released and self._io.now() < end:
            await self._ended.wait(max(0, min(self.left(), end - self._io.now())))
        return loss

    def _is_own(self, claim: Claim) -> bool:
        # The holder's id does not tell: an earlier attempt may be applied late, after others.
        return claim.token == self.token

    def _note_loss(self, reason: str) -> None:
        with self._guard:
            if self._loss is None and not self.is_released:
                self._loss = reason
        self._ended.set()

    async def _renew(self) -> None:
        terms, io, backoff = self._terms, self._io, Backoff()
        due = self._began + terms.lease / 3
        while not await self._ended.wait(max(0, due - io.now())) and self.loss() is None:
            # A session would let renewals wait behind its other requests.
            timeout = max(0.001, min(terms.scope.timeout, self.left()))
            scope = replace(terms.scope, timeout=timeout, session=None)
            sent = io.now()
            try:
                if await self._prolong(scope, sent):
                    due, backoff = sent + terms.lease / 3, Backoff()
            except DunlinError as error:
                if error.code == "UNKNOWN_KEYSPACE":
                    return self._note_loss(_NO_KEYSPACE)
                self._failure = error
                due = io.now() + min(backoff.next(), terms.lease / 20)

    async def _prolong(self, scope: Scope, sent: float) -> bool:
        item = self._terms.write(self._holder, self._version, self.token)
        trial = replace(scope.trial(item, None), is_renewal=True)
        try:
            written = await scope.write(item, None, trial)
        except ConditionFailed:
            claim = await self._terms.read(scope)
            if claim is not None and self._is_own(claim):
                # A renewal in doubt was applied. The next one follows at once.
                self._version = claim.version
            else:
                self.loss()
                self._note_loss(_REMOVED)
            return False
        with self._guard:
            self._version = written.version
            if self.left() > 0 and self._loss is None:
                self._began, self._failure = sent, None
        return True

    async def release(self) -> None:
        """Deletes the key if it is still this lock's."""
        self.loss()
        self.is_released = True
        if self._is_inherited():
            return
        self._ended.set()
        self._renewal.abandon()
        try:
            removal = self._terms.remove(self._terms.scope, self._version, self._is_own)
            loss = None if await self._io.finish(removal) else _REMOVED
        except DunlinError as error:
            if error.code != "UNKNOWN_KEYSPACE":
                raise
            loss = _NO_KEYSPACE
        # Within the lease, no other holder can have replaced it.
        if self._loss is None and self.left() > 0:
            self._loss = loss


_REMOVED = "somebody has deleted or overwritten its key"
_NO_KEYSPACE = "its keyspace was dropped or renamed"


class Holder:
    """What the blocking lock and that of asyncio have in common."""

    def __init__(
        self,
        terms: Terms,
        wait: float | timedelta | None,
        on_lost: Callable[[LockLost], object] | None,
    ) -> None:
        self._terms, self._on_lost = terms, on_lost
        self._wait = math.inf if wait is None else forms.seconds("wait", wait, may_be_zero=True)
        self._lease: Lease | None = None
        self._alarm: Task[None] | None = None
        self._in_use = threading.Lock()

    @property
    def token(self) -> str:
        """The fencing token. It sorts above every earlier holder's token, and never changes."""
        return self._held().token

    @property
    def is_lost(self) -> bool:
        """Whether somebody else may hold the lock. A lost lock stays lost. Sends no request."""
        return self._held().loss() is not None

    @property
    def seconds_left(self) -> float:
        """The time after which the lock is lost unless it is renewed."""
        lease = self._held()
        return 0 if lease.loss() or lease.is_released else max(0, lease.left())

    def check(self) -> None:
        """Raises `LockLost` if the lock is lost or released. Sends no request."""
        if loss := self._held().loss():
            raise loss
        if self._held().is_released:
            raise LockLost("LOCK_LOST", f"{self._terms.key!r} is not held: it was released")

    def _held(self) -> Lease:
        if self._lease is None:
            raise RuntimeError("the lock was not taken: use it in `with`, or call `acquire`")
        return self._lease

    async def _acquire(self) -> bool:
        if not self._in_use.acquire(blocking=False):
            raise RuntimeError("this lock is in use: call `lock` once for each thread or task")
        self._lease = None
        try:
            self._lease = await Acquisition(self._terms.begin()).run(self._wait)
        finally:
            if self._lease is None:
                self._in_use.release()
        if self._lease is not None and self._on_lost is not None:
            self._alarm = self._terms.scope.link.io.spawn(_report(self._lease, self._on_lost))
        return self._lease is not None

    async def _release(self) -> None:
        if not (lease := self._held()).is_released:
            try:
                await lease.release()
            finally:
                self._in_use.release()

    async def _wait_lost(self, timeout: float | None) -> bool:
        return await self._held().wait_lost(math.inf if timeout is None else timeout) is not None

    async def _enter(self) -> None:
        if not await self._acquire():
            raise LockTaken("PRECONDITION_FAILED", f"somebody else holds {self._terms.key!r}")

    async def _leave(self, has_failed: bool) -> None:
        try:
            await self._release()
        except DunlinError as error:
            # The work is done, so this is no reason to fail it.
            log.warning("%r stays locked until its lease expires: %s", self._terms.key, error)
        if not has_failed and (loss := self._held().loss()):
            raise loss


async def _report(lease: Lease, on_lost: Callable[[LockLost], object]) -> None:
    if loss := await lease.wait_lost(math.inf):
        try:
            if inspect.isawaitable(told := on_lost(loss)):
                await told
        except Exception:
            log.exception("`on_lost` has failed")
