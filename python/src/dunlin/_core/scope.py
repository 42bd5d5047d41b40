"""`Scope`: a keyspace with the defaults for its requests, and the requests for one key."""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ..errors import NotFound, error_of, invalid
from ..op import Item
from ..results import Entry, Written
from . import attributes, forms
from .attempts import Attempts
from .forms import Key, Level
from .link import Answer, Link, Request, Upload
from .pin import Pin
from .queueing import Queued
from .session import Session
from .sources import Bytes
from .trial import Trial

JSON = {"content-type": "application/json"}
NO_LENGTH = "the value may be truncated: make the proxy pass on `Content-Length`"
# Levels that need no majority or cross-region round trip. An idempotency key would need both.
_NEAR_LEVELS = ("one", "1", "local-one", "local-quorum", "session", "bounded")
# An id lasts two minutes, which a larger upload may outlast.
_MAX_BYTES_WITH_ID = 16 << 20


# Never modified, but `frozen` and `replace` would slow every call down.
@dataclass(slots=True)
class Scope:
    """Where requests go, and how."""

    link: Link
    pin: Pin
    level: Level | None
    timeout: float
    plain_writes: bool
    session: Session | None = None
    queued: Queued | None = None
    is_urgent: bool = False
    """Whether to leave a silent node within seconds, however long `timeout` is."""
    collection: tuple[str, Key] | None = None
    """The kind and name of the map or set whose items are the keys."""
    on_superseded: Callable[[str], object] | None = None

    @property
    def keyspace(self) -> str:
        return self.pin.name

    def begin(self, keyspace: str | None = None) -> Scope:
        """Returns the scope of a new call, which stays with the keyspace that now has the name."""
        link, pin = self.link, Pin(keyspace or self.pin.name, self.link.keyspace_ids)
        rest = self.level, self.timeout, self.plain_writes, self.session, self.queued
        return Scope(link, pin, *rest, self.is_urgent, self.collection, self.on_superseded)

    def session_at(self, level: Level | None) -> Session | None:
        """Returns the explicit session, or else the client's own if the level is `session`."""
        is_wanted = "session" in (forms.level_name(level), forms.level_name(self.level))
        return self.session or (self.link.session if is_wanted else None)

    def request(self, method: str, rest: str, level: Level | None) -> Request:
        path = f"/v1/kv/{forms.escaped(self.keyspace)}{rest}"
        if self.collection:
            kind, name = self.collection
            path = f"/v1/{kind}s/{forms.escaped(self.keyspace)}/{forms.escaped(name)}{rest}"
        query: dict[str, Key] = {} if level is None else {"consistency": str(level)}
        return Request(method, path, self.pin, query, session=self.session_at(level))

    def level_of(self, level: Level | None, is_serial: bool = False) -> Level | None:
        """Returns the level of a request. A serial write drops one that a node would refuse."""
        chosen = self.level if level is None else level
        if not is_serial:
            return chosen
        if (name := forms.level_name(chosen)).startswith(("serial", "session", "bounded")):
            return level
        if name not in ("", "one", "1", "local-one", "quorum"):
            self.link.warn_of_level(name)
        return None

    def is_plain(self, level: Level | None, is_serial: bool) -> bool:
        name = forms.level_name(level)
        return not is_serial and name != "serial" and (self.plain_writes or name in _NEAR_LEVELS)

    def attempts(self) -> Attempts:
        return Attempts(self.link, self.timeout, self.queued, self.is_urgent)

    async def read(self, request: Request, key: str = "") -> Answer:
        return await self.attempts().ask(request, Trial(self.pin, key, False))

    def reading(self, key: str, level: Level | None) -> Request:
        return self.request("GET", f"/{forms.escaped(key)}", self.level_of(level))

    async def find(self, key: str, level: Level | None) -> Answer | None:
        request, end = self.reading(key, level), self.link.io.now() + self.timeout
        request.is_whole = Answer.is_value
        while True:
            try:
                answer = await self.read(request, key)
            except NotFound:
                return None
            is_framed = "content-length" in answer.headers or "transfer-encoding" in answer.headers
            if is_framed or answer.stream.is_mock:
                return answer
            # An HTTP/1.0 proxy has dropped the length, so only a node can rule out truncation.
            if (stored := await self.describe(key, level)) is None:
                return None
            is_same = forms.version_in(answer.headers) in (stored.get("version"), "")
            if is_same and stored.get("value_len") == len(answer.body):
                return answer
            if self.link.io.now() >= end:
                raise error_of("READ_TIMEOUT", NO_LENGTH)

    async def describe(self, key: str, level: Level | None) -> dict[str, Any] | None:
        """Returns the fields of a value but its bytes, as a list has them."""
        request = self.reading(key, level)
        request.query["attributes"] = "true"
        try:
            fields: dict[str, Any] = (await self.read(request, key)).json()
        except NotFound:
            return None
        return fields | {"attributes": attributes.in_json(fields)}

    async def entry(self, key: str, level: Level | None) -> Entry | None:
        while (answer := await self.find(key, level)) is not None:
            version, found = forms.version_in(answer.headers), attributes.in_headers(answer.stream)
            if found is None and (found := await self.attributes_of(key, level, version)) is None:
                continue
            expiry = forms.expiry(answer.headers.get("x-dunlin-expires-at-millis"))
            return Entry(key, answer.body, version, expiry, found)
        return None

    async def attributes_of(
        self, key: str, level: Level | None, version: str
    ) -> dict[str, str] | None:
        """Returns the attributes as they are stored, or `None` if the version is replaced."""
        if not version:
            raise error_of("BAD_FRAME", "the response is not from a Dunlin node: it has no ETag")
        fields = await self.describe(key, level)
        return fields["attributes"] if fields and fields["version"] == version else None

    async def outcome(self, key: str, op_id: str) -> str | None:
        """Returns the version that a write has made. After `None`, it is never applied."""
        request = self.request("GET", f"/{forms.escaped(key)}", None)
        if not key:
            request.path = f"/v1/transactions/{forms.escaped(self.keyspace)}"
        request.query["outcome"] = op_id
        request.is_whole = lambda answer: "applied" in answer.json()
        told = (await self.read(request, key)).json()
        return max((it.get("version") for it in told.get("results", [told])), default=None)

    def trial(
        self, item: Item, level: Level | None, op_id: str | None = None, size: int | None = 0
    ) -> Trial:
        """Begins an item. `size` is the upload's length, or `None` if it is not known."""
        if item.op == "get":
            return Trial(self.pin, item.key, False)
        if op_id is not None:
            if not (op_id.isascii() and op_id.isprintable() and op_id == op_id.strip()):
                raise invalid("`idempotency_key` must be a UUID of version 7")
            return Trial(self.pin, item.key, True, op_id, is_callers_id=True, item=item)
        total = math.inf if size is None else size + len(item.value or b"")
        if total > _MAX_BYTES_WITH_ID:
            return Trial(self.pin, item.key, True)
        is_plain = self.is_plain(self.level_of(level, item.is_serial), item.is_serial)
        return Trial(
            self.pin, item.key, True, takes_op_id=not is_plain, takes_write_id=is_plain, item=item
        )

    async def _send(self, request: Request, item: Item, trial: Trial) -> Answer:
        is_chosen = item.is_serial or trial.is_callers_id or "consistency" in request.query
        request.is_default_write = not is_chosen
        return await self.attempts().ask(request, trial)

    async def write(
        self, item: Item, level: Level | None = None, trial: Trial | None = None
    ) -> Written:
        trial = trial or self.trial(item, level)
        if item.value is not None and item.op == "put" and fits_headers(item):
            is_whole = len(item.value) <= forms.WHOLE_BYTES
            body = item.value if is_whole else Bytes(item.value)
            return await self.upload(item, body, len(item.value), level, trial)
        if item.headers:
            raise invalid(f"a value with attributes {ONE_CONDITION}")
        request = self.request("POST", f":{item.op}", self.level_of(level, item.is_serial))
        request.headers, request.body = JSON, json.dumps(item.json()).encode()
        request.is_whole = lambda answer: answer.is_version(answer.json()["version"])
        return self.written(item, (await self._send(request, item, trial)).json())

    def written(self, item: Item, fields: dict[str, Any]) -> Written:
        """Returns the result of a write, and reports a superseded one."""
        written = Written(fields["version"], fields.get("number"))
        if fields.get("superseded"):
            written.superseded = True
            try:
                if self.on_superseded:
                    self.on_superseded(item.key)
            except Exception:
                # An exception from a write would say that it had no effect.
                logging.getLogger("dunlin").exception("`on_superseded` has failed")
        return written

    async def upload(
        self, item: Item, body: bytes | Upload, size: int | None, level: Level | None, trial: Trial
    ) -> Written:
        level = self.level_of(level, item.is_serial)
        request = self.request("PUT", f"/{forms.escaped(item.key)}", level)
        request.attribute_headers, request.body = dict(item.headers or {}), body
        request.is_upload = True
        if size is not None:
            request.headers["content-length"] = str(size)
        for name, wanted in item.fields.items():
            match name:
                case "ttl" | "expires_at_millis":
                    request.query[name] = wanted
                case "if_version":
                    request.headers["if-match"] = f'"{wanted}"'
                case "if_present":
                    request.headers["if-match"] = "*"
                case "if_absent":
                    request.headers["if-none-match"] = "*"
        request.is_whole = Answer.has_version
        headers = (await self._send(request, item, trial)).headers
        version, superseded = forms.version_in(headers), headers.get("dunlin-superseded") == "true"
        return self.written(item, {"version": version, "superseded": superseded})


ONE_CONDITION = "takes at most one condition: `if_version`, `if_absent` or `if_present`"


def fits_headers(item: Item) -> bool:
    """Whether the headers of a `PUT` can say the conditions."""
    conditions = item.fields.keys() - {"ttl", "expires_at_millis"}
    return len(conditions) <= 1 and conditions <= {"if_version", "if_absent", "if_present"}
