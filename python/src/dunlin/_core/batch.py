"""Batches of any size: cut into requests, of which a few are under way at the same time."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace

from ..errors import BatchError, DunlinError, OutcomeUnknown, Unavailable, error_in, error_of
from ..op import Item
from ..results import Entry, Written
from . import forms
from .attempts import AttemptFailed, Attempts, interrupted
from .forms import Level
from .io import Task
from .link import Request
from .scope import JSON, Scope
from .trial import Next, Trial

Result = Entry | Written | DunlinError | None

_REQUEST_ITEMS = 1000
# A node takes 8 MiB of JSON, in which a byte of a key may take six.
_REQUEST_BYTES = 1 << 20
# A node works on 16 items of each request at the same time.
_UNDER_WAY = 4
# A smaller request is not worth a thread.
_LEAST_ITEMS = 64
# Seconds before the rest of a request is repeated.
_PAUSE = 0.05
# So much of the input is in memory at once.
_GROUP_ITEMS = 32_000
_GROUP_BYTES = 32 << 20


def _size(item: Item) -> int:
    return len(item.key) + len(item.value or b"") + len(item.fields.get("if_value_base64", ""))


def _needs_own_request(item: Item) -> bool:
    return bool(item.headers) or _size(item) > forms.WHOLE_BYTES


def groups(items: Iterable[Item]) -> Iterator[list[Item]]:
    group: list[Item] = []
    size = 0
    for item in items:
        if not isinstance(item, Item):
            raise TypeError(f"the items of a batch come from dunlin.op, not {type(item).__name__}")
        if item.op == "check":
            raise TypeError("a check protects no other item of a batch: use `transact`")
        group.append(item)
        size += _size(item)
        if len(group) == _GROUP_ITEMS or size >= _GROUP_BYTES:
            yield group
            group, size = [], 0
    if group:
        yield group


def _encode(items: list[tuple[Item, Trial]]) -> bytes:
    sent = []
    for item, trial in items:
        sent.append(fields := item.json())
        fields["op"] = item.op
        if trial.write_id:
            fields["write_id"] = trial.write_id.text
    return json.dumps({"items": sent}, separators=(",", ":")).encode()


def check(results: list[Result], before: int = 0) -> None:
    """Fails if an item has failed. `before` items have succeeded earlier."""
    errors = {before + at: it for at, it in enumerate(results) if isinstance(it, DunlinError)}
    if not errors:
        return
    unknown = (at for at, error in errors.items() if isinstance(error, OutcomeUnknown))
    at, taken = next(unknown, min(errors)), before + len(results)
    detail = f"{len(errors):,} of {taken:,} items have failed. Item {at}: {errors[at].detail}"
    error = BatchError(errors[at].code, detail, errors[at].status)
    error.errors, error.taken, error.results = errors, taken, () if before else results
    error.keyspace_changed = any(it.keyspace_changed for it in errors.values())
    raise error


class Batch:
    """Carries out groups of items, one group after the other."""

    def __init__(self, scope: Scope, level: Level | None) -> None:
        self._scope, self._level = scope, scope.level_of(level)
        self._items: list[Item] = []
        self._results: list[Result] = []
        self._has_writes = False
        # Once an item has used up its time, the others would only do the same.
        self._given_up: DunlinError | None = None

    async def run(self, items: list[Item]) -> list[Result]:
        self._items, self._results = items, [None] * len(items)
        self._has_writes |= any(item.op != "get" for item in items)
        for places in self._rounds():
            requests = deque(self._cut(places))
            if self._may_split(len(requests)):
                await self._fix_keyspace()
            others: list[Task[None]] = []
            # Concurrent requests would each get a session token that lacks the others.
            workers = 1 if self._scope.session_at(self._level) else _UNDER_WAY
            try:
                # If no thread can be started, the caller's does the work.
                with suppress(RuntimeError):
                    for _ in range(1, min(workers, len(requests))):
                        others.append(self._scope.link.io.spawn(self._work(requests)))
                await self._work(requests)
                for other in others:
                    await other.wait(None)
                    other.result()
            finally:
                requests.clear()
                for other in others:
                    other.abandon()
        return self._results

    def _may_split(self, requests: int) -> bool:
        """Whether concurrent requests, or retries of some writes, could reach two keyspaces."""
        pin = self._scope.pin
        if pin.is_fixed or self._given_up is not None:
            return False
        lacks_id = pin.expected(True) is None and self._scope.link.is_current is not False
        # A write that needs its own request does not reveal where a node has found its retry.
        needs_id = lacks_id or _needs_own_request(self._items[0])
        return requests > 1 or (needs_id and self._has_writes and len(self._items) > 1)

    async def _fix_keyspace(self) -> None:
        """Learns the keyspace id with an empty batch."""
        try:
            await self._scope.read(self._request([], self._level))
        except DunlinError as error:
            self._given_up = error

    def _request(self, items: list[tuple[Item, Trial]], level: Level | None) -> Request:
        request = self._scope.request("POST", ":batch", level)
        request.headers, request.is_batch = JSON, True
        request.encode = lambda: _encode(items)
        request.is_whole = lambda answer: (
            len(answer.json()["results"]) == len(items)
            and all(
                "code" in it or answer.is_version(it["version"]) for it in answer.json()["results"]
            )
        )
        return request

    def _rounds(self) -> list[list[int]]:
        """Puts the items of a key that is written into successive rounds.

        That keeps their order. And a node numbers the writes of a key within a request to make
        their ids, so they would get others if only some were repeated.
        """
        counts = {item.key: 0 for item in self._items if item.op != "get"}
        if len(counts) in (0, len(self._items)):
            return [list(range(len(self._items)))]
        rounds: list[list[int]] = [[]]
        for at, item in enumerate(self._items):
            count = counts.get(item.key, 0)
            if item.key in counts:
                counts[item.key] += 1
            if count == len(rounds):
                rounds.append([])
            rounds[count].append(at)
        return rounds

    def _cut(self, places: list[int]) -> Iterator[list[int]]:
        """Cuts a round into requests. Serial writes have their own, to leave the level."""
        most = min(_REQUEST_ITEMS, max(_LEAST_ITEMS, -(-len(places) // _UNDER_WAY)))
        requests: list[list[int]] = [[], []]
        sizes = [0, 0]
        for at in places:
            item = self._items[at]
            kind, size = item.is_serial, _size(item)
            if _needs_own_request(item):
                yield [at]
                continue
            if len(requests[kind]) == most or sizes[kind] + size > _REQUEST_BYTES:
                yield requests[kind]
                requests[kind], sizes[kind] = [], 0
            requests[kind].append(at)
            sizes[kind] += size
        yield from filter(None, requests)

    async def _work(self, requests: deque[list[int]]) -> None:
        while True:
            try:
                places = requests.popleft()
            except IndexError:
                return
            if self._given_up is not None:
                for at in places:
                    self._results[at] = self._given_up
            elif len(places) == 1 and not self._may_need_recall(self._items[places[0]]):
                await self._alone(places[0])
            else:
                await self._together(places)

    def _may_need_recall(self, item: Item) -> bool:
        """Whether later rounds depend on the keyspace in which this write takes effect."""
        return (
            item.op != "get"
            and len(self._items) > 1
            and not self._scope.pin.is_fixed
            and not _needs_own_request(item)
        )

    async def _alone(self, at: int) -> None:
        item, scope = self._items[at], self._scope
        try:
            if item.op == "get":
                self._results[at] = await scope.entry(item.key, self._level)
            else:
                self._results[at] = await scope.write(item, self._level)
        except DunlinError as error:
            self._fail(at, error)
        except Exception as cause:
            self._fail(at, self._interrupted(cause))

    def _interrupted(self, cause: Exception) -> DunlinError:
        """Only a `BatchError` can tell the caller which writes have taken effect."""
        if not self._has_writes:
            raise cause
        return interrupted("LOCAL", cause)

    def _fail(self, at: int, error: DunlinError) -> None:
        self._results[at] = error
        if isinstance(error, Unavailable) or error.code == "TIMEOUT" or error.__cause__:
            detail = f"the item was not sent, because an earlier one has failed: {error}"
            self._given_up = error_of("UNAVAILABLE", detail)
        elif error._is_permanent:
            self._given_up = error

    async def _together(self, places: list[int]) -> None:
        scope, items = self._scope, self._items
        level = scope.level_of(self._level, items[places[0]].is_serial)
        attempts = scope.attempts()
        trials = {at: scope.trial(items[at], level) for at in places}
        # These wait for another id until all repetitions under the present one have ended.
        anew: list[int] = []
        while True:
            errors = await self._attempt({at: trials[at] for at in places}, attempts, level)
            if not scope.pin.is_fixed and any(it.keyspace_changed for it in errors.values()):
                places = await self._recall(trials, errors)
                if places and scope.pin.is_fixed:
                    # The rest goes where a write was found, or fails if that was renamed.
                    continue
                errors = {at: errors[at] for at in places}
            has_advanced, places = len(errors) < len(places), []
            for at, error in errors.items():
                step = attempts.judge(trial := trials[at], error)
                if step is not Next.FAIL:
                    (places if step is Next.REPEAT else anew).append(at)
                elif not trial.is_write and error.code == "INVALID_ARGUMENT":
                    # The value is too large for a batch.
                    await self._alone(at)
                else:
                    self._fail(at, trial.failure())
            if not places and not anew:
                return
            if has_advanced:
                # Under a quota each request gets a few items through, and would come at once again.
                await scope.link.io.sleep(_PAUSE)
                attempts.renew()
            if not await attempts.go_on():
                for at in places + anew:
                    attempts.conclude(trials[at])
                    self._fail(at, trials[at].failure())
                return
            if not places:
                places, anew = anew, []

    async def _recall(self, trials: dict[int, Trial], errors: dict[int, DunlinError]) -> list[int]:
        """Finds the writes that a proxy has delivered before a swap. Returns the items to send.

        Each is sent alone, unpinned and with its id, so that the response names its keyspace.
        """
        pin, errors = self._scope.pin, dict(errors)
        for at in [at for at in errors if trials[at].is_write]:
            (alone := self._scope.begin()).pin.fix(None)
            trial = replace(trials[at], pin=alone.pin, is_callers_id=True)
            try:
                self._results[at] = await alone.write(self._items[at], self._level, trial)
                pin.fix(alone.pin.id)
            except DunlinError as error:
                if error.code == "NOT_APPLIED":
                    trials[at].op_id = trials[at].write_id = None
                    continue
                self._fail(at, error)
                if isinstance(error, OutcomeUnknown | Unavailable):
                    # The batch may belong to either keyspace, so nothing else can be sent.
                    self._given_up = errors[at]
            except Exception as cause:
                self._fail(at, self._interrupted(cause))
            del errors[at]
            if self._given_up is not None:
                for other, refusal in errors.items():
                    self._results[other] = refusal
                return []
        return list(errors)

    async def _attempt(
        self, trials: dict[int, Trial], attempts: Attempts, level: Level | None
    ) -> dict[int, DunlinError]:
        """Sends one request. Stores the results, and returns the errors."""
        items, results, places = self._items, self._results, list(trials)
        try:
            request = self._request([(items[at], it) for at, it in trials.items()], level)
            request.is_default_write = level is None and not items[places[0]].is_serial
            answer = await attempts.send(request, [it for it in trials.values() if it.is_write])
        except AttemptFailed as failed:
            return dict.fromkeys(places, failed.error)
        except Exception as cause:
            return dict.fromkeys(places, self._interrupted(cause))
        errors = {}
        for at, fields in zip(places, answer.json()["results"], strict=True):
            if "code" in fields:
                if fields["code"] != "NOT_FOUND" or items[at].op != "get":
                    errors[at] = error_in(fields)
            elif items[at].op == "get":
                results[at] = forms.entry_in(items[at].key, fields)
            else:
                results[at] = self._scope.written(items[at], fields)
        return errors
