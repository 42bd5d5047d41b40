"""`Attempts`: sends a request to one node after the other, until its time is over."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from ..errors import DunlinError, OutcomeUnknown, error_in, error_of
from ..results import Attempt
from . import attributes, forms, queueing
from .clock import Estimate
from .io import Broken, Message, NotSent, Rejected, Untrusted, Unusable
from .link import Answer, Backoff, Link, Request, read_body
from .pin import HEADER
from .trial import WRONG_TIME, Next, Trial

# The first attempt gets this part of the time limit, and each further one twice as much.
_FIRST_SHARE = 1 / 5
# Nodes refuse a longer `timeout`.
_LONGEST_ATTEMPT = 60.0
# Maximum seconds for the first attempt of a watch or a lock.
_FIRST_URGENT = 2.0
# These errors reveal the state of a key, so they pin the call to its keyspace like a success.
_STATES_OF_KEYS = ("NOT_FOUND", "PRECONDITION_FAILED", "NOT_A_NUMBER")
# `hello` is retried after these statuses. Any other means that the route is not served.
_OUTAGES = {None, 408, 429, 499, 500, *range(502, 600)}


def interrupted(code: str, cause: Exception) -> DunlinError:
    """Wraps an exception of a transport, a file or a signal handler. No retry follows it."""
    error = error_of(code, f"the request was interrupted by {cause!r}")
    error.__cause__ = cause
    return error


class AttemptFailed(Exception):
    """Carries the error of one attempt, which is not yet the request's error."""

    def __init__(self, error: DunlinError, date: str | None = None) -> None:
        self.error, self.date = error, date


class Attempts:
    """The time and the nodes that are left for one request."""

    def __init__(
        self, link: Link, timeout: float, queued: queueing.Queued | None, is_urgent: bool
    ) -> None:
        self._link, self._timeout, self._is_urgent = link, timeout, is_urgent
        self._node = link.node
        # The failed TLS handshakes, by node.
        self._refusals: dict[int, DunlinError] = {}
        self._has_answer = False
        self._status: int | None = None
        self.renew()
        self._lacks_place = queued is not None and queued.has_timed_out
        if queued is not None:
            self._charge(queued.take())

    async def ask(self, request: Request, trial: Trial) -> Answer:
        """Sends a request until it succeeds, fails for good, or has no time left."""
        try:
            if answer := await self._repeat(request, trial):
                return answer
            self.conclude(trial)
        except Exception as cause:
            if trial.doubt is None:
                raise
            trial.judge(interrupted("LOCAL", cause))
        raise trial.failure()

    async def _repeat(self, request: Request, trial: Trial) -> Answer | None:
        while True:
            was_current = self._link.is_current
            try:
                return await self.send(request, [trial] if trial.is_write else [])
            except AttemptFailed as failed:
                step = self.judge(trial, failed.error)
                if was_current and attributes.needs_plain_headers(failed.error):
                    self._link.is_current, step = False, Next.REPEAT
            if step is Next.FAIL or not await self.go_on():
                return None
            # So short an attempt could only turn a refusal into doubt.
            if trial.doubt is None and self._left < min(0.1, self._timeout / 20):
                return None
            if not isinstance(request.body, bytes) and not await request.body.rewind():
                return None

    async def new_idempotency_key(self, request: Request) -> str:
        """Returns an idempotency key for the keyspace and session of a request."""
        trial = Trial(request.pin, "", True, takes_op_id=True)
        while trial.op_id is None:
            try:
                await self._identify(request, [trial])
            except AttemptFailed as failed:
                if trial.judge(failed.error) is Next.FAIL or not await self.go_on():
                    raise trial.failure() from None
        return trial.op_id

    def judge(self, trial: Trial, error: DunlinError) -> Next:
        """Returns the step after an error, and drops an estimate that may have caused it."""
        step = trial.judge(error)
        if step is Next.BEGIN_ANEW or error.code in WRONG_TIME or error.keyspace_changed:
            self._link.clock.forget(trial.pin.name)
        return step

    def _charge(self, waited: float) -> None:
        """Counts a wait inside the client. The reserve stays, also if the waiter woke up late."""
        self._left -= min(waited, self._spare())

    def _spare(self) -> float:
        return max(0, self._left - self._timeout * queueing.RESERVE)

    def conclude(self, trial: Trial) -> None:
        """Blames a failure on TLS if no node has answered, and at least half of them refuse."""
        if not self._has_answer and 2 * len(self._refusals) >= len(self._link.urls):
            trial.error = next(iter(self._refusals.values()))

    def renew(self) -> None:
        """Gives the whole time again."""
        self._left, self._patience = self._timeout, self._timeout * _FIRST_SHARE
        if self._is_urgent:
            self._patience = min(self._patience, _FIRST_URGENT)
        self._failures = 0
        self._backoff = Backoff()

    async def go_on(self) -> bool:
        """Turns to the next node, and pauses after all have failed. Returns `False` at the end."""
        link = self._link
        self._node = (self._node + 1) % len(link.urls)
        self._failures += 1
        if self._failures % len(link.urls) == 0:
            pause = self._backoff.next()
            self._left -= pause
            is_refused = not self._has_answer and len(self._refusals) == len(link.urls)
            if self._left <= 0 or is_refused:
                return False
            await link.io.sleep(pause)
        return self._left > 0

    async def send(self, request: Request, writes: Sequence[Trial]) -> Answer:
        """Makes one attempt, and gives the request's writes their ids. Raises `AttemptFailed`."""
        link = self._link
        if self._lacks_place:
            self._left = 0
            raise AttemptFailed(queueing.timed_out("calls of this client"))
        if request.session is None:
            return await self._attempt(request, writes)
        arrived = link.io.now()
        async with request.session.turn(self._spare()) as has_turn:
            if not has_turn:
                self._left = 0
                raise AttemptFailed(queueing.timed_out("requests of its session"))
            self._charge(link.io.now() - arrived)
            return await self._attempt(request, writes)

    async def _identify(self, request: Request, writes: Sequence[Trial]) -> None:
        link, first, name = self._link, writes[0], request.pin.name
        if not (first.takes_op_id or first.takes_write_id or request.is_upload):
            return
        estimate = link.clock.estimate(name)
        if estimate and estimate.basis and request.session and request.session.needs_hello:
            estimate = None
        if not estimate and link.is_mocked and (request.is_batch or not first.takes_write_id):
            estimate = link.clock.guess(name, link.io.wall(), None)
            link.clock.forget(name)
        if not estimate:
            estimate = await self._hello(request)
        elif (wait := estimate.wait) > 0:
            self._charge(wait)
            await link.io.sleep(wait)
        op_id = link.clock.idempotency_key(name, estimate) if first.takes_op_id else None
        for trial in writes:
            trial.op_id = op_id
            trial.write_id = link.clock.write_id(name, estimate) if trial.takes_write_id else None
        if request.is_upload:
            # Proxies resend a `PUT`. Only nodes that serve `hello` take a `POST` in its place.
            request.method = "POST" if first.lacks_id and estimate.basis is not None else "PUT"

    async def _hello(self, write: Request) -> Estimate:
        """Samples cluster time. Old nodes, proxies and mock transports may not know the route."""
        clock, io, name, session = self._link.clock, self._link.io, write.pin.name, write.session
        path = f"/v1/hello/{forms.escaped(name)}"
        try:
            asked_at = io.now()
            answer = await self._attempt(Request("GET", path, replace(write.pin), session=session))
        except AssertionError, LookupError:
            # A fake transport has not expected the request.
            return clock.guess(name, io.wall(), None)
        except AttemptFailed as failed:
            error = failed.error
            if error.status not in _OUTAGES and error.code != "UNKNOWN_KEYSPACE":
                return clock.guess(name, io.wall(), failed.date)
            if isinstance(error, OutcomeUnknown):
                failed.error = error_of("READ_TIMEOUT", error.detail, error.status)
            raise
        if session:
            session.needs_hello = False
        if self._left <= 0:
            raise AttemptFailed(error_of("READ_TIMEOUT", "no time was left to send the write"))
        with suppress(DunlinError, LookupError, TypeError, ValueError):
            time, basis = int(answer.json()["time_micros"]), forms.escaped(answer.json()["basis"])
            return clock.sample(name, time, basis, answer.headers.get("dunlin-clock"), asked_at)
        return clock.guess(name, io.wall(), answer.headers.get("date"))

    async def _attempt(self, request: Request, writes: Sequence[Trial] = ()) -> Answer:
        link, first = self._link, writes[0] if writes else None
        if link.is_closed:
            raise AttemptFailed(error_of("LOCAL", "the client is closed"))
        # Only in the session's turn is a new id above all that the session has seen.
        if first and first.lacks_id:
            await self._identify(request, writes)
        if request.encode:
            request.body = request.encode()
        if not self._failures:
            # An earlier request may have left a silent node meanwhile.
            self._node = link.node
        if not link.hooks.on_attempt:
            return await self._try(request, first)
        began, self._status, error = link.io.now(), None, None
        try:
            return await self._try(request, first)
        except AttemptFailed as failed:
            error = failed.error
            raise
        finally:
            attempt = Attempt(
                url=link.urls[self._node],
                method=request.method,
                path=request.path,
                retries=self._failures,
                status=self._status,
                seconds=link.io.now() - began,
                error=error,
            )
            link.hooks.report(attempt)

    async def _try(self, request: Request, first: Trial | None) -> Answer:
        link, url = self._link, self._link.urls[self._node]
        began, patience = link.io.now(), min(self._patience, self._left, _LONGEST_ATTEMPT)
        # A write without an id cannot be repeated, so it waits for as long as it may.
        limit = min(self._left, _LONGEST_ATTEMPT) if first and first.lacks_id else patience
        message = self._message(request, first, patience, limit)
        try:
            return await self._exchange(request, message)
        except AttemptFailed:
            raise
        except Unusable as cause:
            raise AttemptFailed(error_of("LOCAL", str(cause))) from None
        except NotSent as cause:
            detail = f"cannot reach {url}: {cause}"
            if isinstance(cause, Untrusted):
                code = "UNAUTHENTICATED" if isinstance(cause, Rejected) else "CONNECT"
                refusal = self._refusals[self._node] = error_of(code, detail)
                refusal._is_permanent = True
            link.avoid(self._node)
            raise AttemptFailed(error_of("CONNECT", detail)) from None
        except Exception as cause:
            may_apply = first and (isinstance(request.body, bytes) or request.body.is_sent)
            if may_apply:
                request.pin.fix(message.headers.get(HEADER))
            if not isinstance(cause, Broken):
                if may_apply:
                    raise AttemptFailed(interrupted("OUTCOME_UNKNOWN", cause)) from None
                raise
            link.avoid(self._node)
            code = "TIMEOUT" if may_apply else "READ_TIMEOUT"
            raise AttemptFailed(error_of(code, f"no answer from {url}: {cause}")) from None
        finally:
            spent = link.io.now() - began
            if spent >= patience * 0.9:
                self._patience *= 2
            # A transfer takes as long as it takes. Only its stall counts.
            is_transfer = request.is_batch or not isinstance(request.body, bytes)
            self._left -= min(spent, patience) if is_transfer else spent

    def _message(
        self, request: Request, write: Trial | None, patience: float, limit: float
    ) -> Message:
        op_id, write_id = (write.op_id, write.write_id) if write else (None, None)
        query = [f"{name}={forms.escaped(it)}" for name, it in request.query.items()]
        if not request.is_batch:
            # For a batch this would be the time of all items together.
            query.append(f"timeout={forms.millis(limit)}")
        if write_id is not None:
            elapsed = int((self._link.io.now() - write_id.generated_at) * 1000)
            if not request.is_batch:
                query.append(f"write_id={write_id.text}")
            query.append(f"elapsed_millis={elapsed}")
        headers = self._link.headers | request.headers
        self._link.hooks.trace(headers)
        if plain := request.attribute_headers:
            headers |= attributes.through_proxies(plain) if self._link.is_current else plain
        if op_id is not None:
            headers["idempotency-key"] = op_id
        if keyspace_id := request.pin.expected(op_id is not None or write_id is not None):
            headers[HEADER] = keyspace_id
        if request.session is not None:
            headers["x-dunlin-session"] = request.session.token
        url, path = self._link.urls[self._node], f"{request.path}?{'&'.join(query)}"
        # The node's own report of a timeout says more than silence, so it gets time to arrive.
        head = limit + min(limit / 4, 1) + 0.1
        body = request.max_silence or head
        return Message(
            request.method,
            url,
            path,
            headers,
            request.body,
            patience + 0.1,
            head,
            body,
            request.is_stream,
        )

    async def _exchange(self, request: Request, message: Message) -> Answer:
        stream = await self._link.io.send(message)
        self._has_answer, self._status = True, stream.status
        self._link.is_mocked &= stream.is_mock and "dunlin-clock" not in stream.headers
        self._link.clock.observe(request.pin.name, stream.headers.get("dunlin-clock"))
        if request.is_default_write and (level := stream.headers.get("dunlin-write-level")):
            self._link.warn_of_override(request.pin.name, level)
        if request.session is not None:
            request.session.token = stream.headers.get("x-dunlin-session", request.session.token)
        is_success = 200 <= stream.status < 300
        pin, keyspace_id = request.pin, stream.headers.get(HEADER)
        if keyspace_id is not None:
            pin.observe(keyspace_id)
        if is_success:
            pin.fix(keyspace_id)
            self._link.is_current = keyspace_id is not None and self._link.is_current is not False
        if is_success and request.is_stream:
            return Answer(stream, b"", self._node)
        answer = Answer(stream, await read_body(stream), self._node)
        if not is_success:
            error = _error(answer)
            # A node may learn only during a write that the keyspace is gone.
            is_open = isinstance(error, OutcomeUnknown) and error.refused_with != "UNKNOWN_KEYSPACE"
            if is_open or error.code in _STATES_OF_KEYS:
                pin.fix(message.headers.get(HEADER, keyspace_id))
            if error.keyspace_changed:
                pin.observe(None if keyspace_id == message.headers.get(HEADER) else keyspace_id)
            if stream.status >= 500 and error.code not in WRONG_TIME:
                self._link.avoid(self._node)
            raise AttemptFailed(error, stream.headers.get("date"))
        if request.is_whole is None:
            return answer
        with suppress(DunlinError, LookupError, TypeError):
            if request.is_whole(answer):
                if request.is_batch:
                    self._link.clock.observe(pin.name, answer.json().get("clock"))
                if request.is_batch and request.session is not None:
                    request.session.token = answer.json()["session"]
                return answer
        # A proxy of HTTP/1.0 cannot say that an answer has broken off.
        raise Broken(f"the response is not from a Dunlin node: {answer.body[:80]!r}")


def _error(answer: Answer) -> DunlinError:
    status = answer.stream.status
    # A proxy may have passed the request on before it gave up, and may answer with JSON, too.
    may_be_sent = status >= 500 or status in (408, 499)
    is_problem = answer.headers.get("content-type") == "application/problem+json"
    if is_problem and not answer.body.rstrip().endswith(b"}"):
        # The missing part may have said that the write is in doubt.
        raise Broken(f"the response with the status {status} is truncated")
    with suppress(ValueError, KeyError, TypeError):
        error = error_in(json.loads(answer.body))
        is_known = type(error) is not DunlinError or (is_problem and status not in (502, 504))
        if not may_be_sent or (is_known and error.status == status):
            return error
    detail = f"the status {status} is not from a Dunlin node: {answer.body[:80]!r}"
    codes = {401: "UNAUTHENTICATED", 403: "FORBIDDEN", 413: "VALUE_TOO_LARGE"}
    return error_of("TIMEOUT" if may_be_sent else codes.get(status, "BAD_FRAME"), detail, status)
