"""The methods that both clients have. Their signatures and descriptions stand here once."""

from __future__ import annotations

import errno
import inspect
import json
import os
from collections.abc import AsyncIterable, Callable, Iterable, Mapping, Set
from contextlib import suppress
from functools import partial
from io import RawIOBase
from itertools import compress
from pathlib import Path
from typing import IO, Any, Unpack, cast

from .. import op
from .._draft import Draft
from ..errors import ConditionFailed, DunlinError, InvalidRequest, NotFound, OutcomeUnknown, invalid
from ..op import Conditions, Item, PutConditions
from ..results import Entry, Written
from . import batch as batches
from . import forms
from .download import Download
from .forms import Key, Level, Ttl, Value
from .io import Io
from .link import Backoff
from .scan import Range, Scan, ScanOptions, ranged
from .scope import JSON, ONE_CONDITION, Scope, fits_headers
from .sources import PART_BYTES, File, Parts
from .trial import Trial

FilePath = str | os.PathLike[str]

_DELETED_TOGETHER = 4000
# These unpack into two letters, two field names, or two elements in any order.
_NO_PAIRS: tuple[type, ...] = (str, bytes, Mapping, Set)


async def get(scope: Scope, key: Key, *, level: Level | None = None) -> bytes | None:
    """Returns the value of a key, or `None` if it has none."""
    answer = await scope.find(forms.checked_key(key), level)
    return None if answer is None else answer.body


async def get_entry(scope: Scope, key: Key, *, level: Level | None = None) -> Entry | None:
    """Returns a value with its version, expiry and attributes, or `None` if the key has none."""
    return await scope.entry(forms.checked_key(key), level)


async def _write(scope: Scope, item: Item, level: Level | None, op_id: str | None) -> Written:
    return await scope.write(item, level, scope.trial(item, level, op_id))


async def put(
    scope: Scope,
    key: Key,
    value: Value,
    *,
    ttl: Ttl | None = None,
    attributes: Mapping[str, str] | None = None,
    level: Level | None = None,
    idempotency_key: str | None = None,
    **conditions: Unpack[PutConditions],
) -> str:
    """Stores a value, and returns its version. Raises `ConditionFailed` if a condition fails.

    Without a `ttl`, the keyspace's default TTL applies.
    """
    item = op.put(key, value, ttl=ttl, attributes=attributes, **conditions)
    return (await _write(scope, item, level, idempotency_key)).version


async def delete(
    scope: Scope,
    key: Key,
    *,
    level: Level | None = None,
    idempotency_key: str | None = None,
    **conditions: Unpack[Conditions],
) -> None:
    """Deletes a value. A missing key is not an error."""
    await _write(scope, op.delete(key, **conditions), level, idempotency_key)


async def incr(
    scope: Scope,
    key: Key,
    by: int = 1,
    *,
    min: int | None = None,
    max: int | None = None,
    ttl: Ttl | None = None,
    ttl_if_new: Ttl | None = None,
    idempotency_key: str | None = None,
    **conditions: Unpack[Conditions],
) -> int | None:
    """Increments a counter exactly once, and returns the sum. A missing key counts as 0.

    Raises `ConditionFailed` if the sum would be below `min` or above `max`. Returns `None` only if
    a response was lost and the key has been written since. The increment was still applied.
    """
    item = op.incr(key, by, min=min, max=max, ttl=ttl, ttl_if_new=ttl_if_new, **conditions)
    written = await _write(scope, item, None, idempotency_key)
    if written.number is None:
        # The write has taken effect, so nothing may be raised any more.
        with suppress(Exception):
            entry = await scope.entry(item.key, "serial")
            if entry is not None and entry.version == written.version:
                return int(entry.value)
    return written.number


async def append(
    scope: Scope,
    key: Key,
    value: Value,
    *,
    max_len: int | None = None,
    ttl: Ttl | None = None,
    ttl_if_new: Ttl | None = None,
    idempotency_key: str | None = None,
    **conditions: Unpack[Conditions],
) -> str:
    """Appends bytes to a value exactly once, and returns its new version."""
    item = op.append(key, value, max_len=max_len, ttl=ttl, ttl_if_new=ttl_if_new, **conditions)
    return (await _write(scope, item, None, idempotency_key)).version


async def expire(
    scope: Scope,
    key: Key,
    ttl: Ttl,
    *,
    idempotency_key: str | None = None,
    **conditions: Unpack[Conditions],
) -> str | None:
    """Gives a value a new time to live. Returns its new version, or `None` if there is no value."""
    item = op.expire(key, ttl, **conditions)
    try:
        return (await _write(scope, item, None, idempotency_key)).version
    except NotFound:
        return None
    except ConditionFailed:
        if item.fields.keys() != {"ttl"}:
            raise
        return None


async def update(
    scope: Scope,
    key: Key,
    change: Callable[[bytes | None], Value | None],
    *,
    ttl: Ttl | None = None,
    keep_ttl: bool = False,
) -> bytes | None:
    """Atomically replaces a value with `change(value)`, and returns the new value.

    `None` means no value, as argument and as result. `change` is called again after a conflict,
    and `ConditionFailed` is raised if conflicts continue until the timeout. The value keeps its
    attributes, and expires after `ttl`, or else after the keyspace's default TTL. With `keep_ttl`,
    an existing value keeps its expiry time or its lack of one, and `ttl` applies only to a new one.
    Only then is a value that stays the same not written.
    """
    key, io, backoff = forms.checked_key(key), scope.link.io, Backoff(0.004)
    end = io.now() + scope.timeout - (scope.queued.seconds if scope.queued else 0)
    while True:
        old = await scope.entry(key, "serial")
        made = change(None if old is None else old.value)
        new = None if made is None else forms.value_bytes(made)
        if new == (None if old is None else old.value) and (keep_ttl or new is None):
            return new
        if old is None:
            item = op.put(key, new or b"", ttl=ttl, if_absent=True)
        elif new is None:
            item = op.delete(key, if_version=old.version)
        else:
            kept: dict[str, str] | None = old.attributes
            if not scope.link.is_current:
                # Release 0.1.0 alters attributes in headers without saying so. If the version is
                # replaced by now, the write fails.
                kept = await scope.attributes_of(key, "serial", old.version)
            item = op.put(key, new, ttl=ttl, attributes=kept, if_version=old.version)
            if keep_ttl and old.expires_at is None:
                item.fields["ttl"] = "never"
            elif keep_ttl and old.expires_at is not None:
                item.fields.pop("ttl", None)
                item.fields["expires_at_millis"] = str(round(old.expires_at.timestamp() * 1000))
        with suppress(ConditionFailed):
            await scope.write(item)
            return new
        if io.now() >= end:
            detail = "every attempt conflicted with another write. This update changed nothing"
            raise ConditionFailed("PRECONDITION_FAILED", detail)
        await io.sleep(min(backoff.next(), 0.2))


async def new_idempotency_key(scope: Scope) -> str:
    """Returns an idempotency key. Retries from any client within two minutes are applied once.

    It carries the cluster's time, so generate it just before the first attempt.
    """
    return await scope.attempts().new_idempotency_key(scope.request("GET", "", None))


async def settle(scope: Scope, doubt: OutcomeUnknown) -> str | None:
    """Resolves an unknown outcome: returns the write's version, or `None` if it will never apply.

    Call it within two minutes of the write. Raises `OutcomeUnknown` if the outcome stays unknown.
    For a transaction, it returns the highest version among the results.
    A session covers the write once that session has settled it.
    """
    version = await _outcome(scope, doubt)
    if version and not doubt.key and scope.session_at(None):
        # Nodes of release 0.1.2 return no session token with the outcome of a transaction.
        await _replay(scope, doubt)
    return version


async def settle_result(scope: Scope, doubt: OutcomeUnknown) -> Written | None:
    """Like `settle`, but also returns an increment's sum as `number`, if the cluster knows it."""
    if (version := await settle(scope, doubt)) is None:
        return None
    return Written(version, (await _replay(scope, doubt)).get("number") if doubt.key else None)


async def _replay(scope: Scope, doubt: OutcomeUnknown) -> dict[str, Any]:
    """Returns the response to a write that is known to be applied. Any other might apply now."""
    if doubt._request is None or doubt.idempotency_key is None:
        return {}
    (verb, fields), scope = doubt._request, scope.begin(doubt.keyspace)
    scope.pin.fix(doubt.keyspace_id)
    request = scope.request("POST", f":{verb}", None)
    request.headers, request.body = JSON, json.dumps(fields).encode()
    trial = Trial(scope.pin, doubt.key, True, doubt.idempotency_key, is_callers_id=True)
    with suppress(DunlinError):
        return dict((await scope.attempts().ask(request, trial)).json())
    return {}


async def _outcome(scope: Scope, doubt: OutcomeUnknown) -> str | None:
    if (op_id := doubt.idempotency_key or doubt.operation_id) is None:
        raise doubt
    try:
        scope = scope.begin(doubt.keyspace)
        scope.pin.fix(doubt.keyspace_id)
        return await scope.outcome(doubt.key, op_id)
    except DunlinError as error:
        if error.keyspace_changed:
            # Asked by name, a cluster of version 3 also searches the renamed keyspace. An older one
            # does not, so its "not applied" would prove nothing.
            with suppress(DunlinError):
                if version := await scope.begin().outcome(doubt.key, op_id):
                    return version
        raise doubt from error


async def batch(
    scope: Scope,
    items: Iterable[Item],
    *,
    level: Level | None = None,
    return_errors: bool = False,
) -> list[Entry | Written | DunlinError | None]:
    """Executes any number of `dunlin.op` items, and returns their results in order.

    Items succeed or fail independently, and items for the same key run in order. `level` is for
    reads, and for puts and deletes without a condition. If any item fails, this raises `BatchError`
    at the end. With `return_errors`, the errors are returned among the results instead.
    """
    work, results = batches.Batch(scope, level), []
    # A mistake in one item is no reason to carry out those before it.
    for group in list(batches.groups(items)):
        results += await work.run(group)
    if not return_errors:
        batches.check(results)
    return results


def many(keys: Iterable[Key]) -> Iterable[Key]:
    if isinstance(keys, str | bytes):
        raise TypeError("`keys` is one key, whose letters would count as keys: put it in a list")
    return keys


async def get_many(
    scope: Scope, keys: Iterable[Key], *, level: Level | None = None
) -> list[bytes | None]:
    """Returns the values of any number of keys in their order, with `None` for a missing one."""
    results = await batch(scope, map(op.get, many(keys)), level=level)
    return [it.value if isinstance(it, Entry) else None for it in results]


async def _write_many(
    scope: Scope, source: Iterable[Any], item_of: Callable[[Any], Item], level: Level | None
) -> int:
    work, count = batches.Batch(scope, level), 0
    for group in batches.groups(map(item_of, source)):
        if not count and isinstance(source, list | tuple | Set) and len(source) > len(group):
            # A mistake in a later group is raised before anything is written.
            for it in source:
                item_of(it)
        batches.check(await work.run(group), count)
        count += len(group)
    return count


async def put_many(
    scope: Scope,
    values: Mapping[str, Value] | Mapping[bytes, Value] | Iterable[tuple[Key, Value]],
    *,
    ttl: Ttl | None = None,
    level: Level | None = None,
) -> int:
    """Stores a mapping or any number of pairs, and returns their number.

    An iterator is consumed in batches, so it need not fit in memory. After a batch in which
    an item has failed, this raises `BatchError`.
    """
    pairs = values.items() if isinstance(values, Mapping) else values
    text = None if ttl is None else forms.ttl_text("ttl", ttl)

    def item_of(pair: tuple[Key, Value]) -> Item:
        if type(pair) is not tuple and isinstance(pair, _NO_PAIRS):
            way = "pass a mapping, `values.items()`, or a list of tuples"
            raise TypeError(f"`values` has a {type(pair).__name__} in place of (key, value): {way}")
        key, value = pair
        return op.put(key, value, ttl=text)

    return await _write_many(scope, pairs, item_of, level)


async def delete_many(scope: Scope, keys: Iterable[Key], *, level: Level | None = None) -> int:
    """Deletes any number of keys as `put_many` stores them, and returns their number."""
    return await _write_many(scope, many(keys), op.delete, level)


async def count(scope: Scope, prefix: Key = "", **options: Unpack[Range]) -> int:
    """Returns the number of keys with a prefix. The cluster counts them, and sends no key."""
    if (request := ranged(scope, prefix, options, Range)) is None:
        return 0
    request.path, total = f"/v1/count/{forms.escaped(scope.keyspace)}", 0
    while True:
        part = (await scope.read(request)).json()
        total += part["count"]
        if part["complete"]:
            return int(total)
        if "cursor" in part:
            request.query["cursor"] = part["cursor"]


async def delete_prefix(scope: Scope, prefix: Key, **options: Unpack[Range]) -> int:
    """Deletes all keys with a prefix, and returns their number.

    After any error, some of them may be gone: call it again. A key that is written meanwhile may be
    deleted or stay.
    """
    if not forms.key_bytes(prefix):
        raise invalid("the prefix is empty: to delete all keys, drop the keyspace")
    return await delete_listed(scope, prefix, **options)


async def delete_listed(scope: Scope, prefix: Key, **options: Unpack[Range]) -> int:
    # The node's route for this takes no idempotency key. If it were repeated at another node, the
    # first copy could delete what is written after this call has returned.
    bounds = ScanOptions(**options, limit=None, order=None)
    scan, total = Scan(scope, prefix, bounds, keys_only=True, for_delete=True), 0
    while True:
        listed: list[Entry] = []
        while len(listed) < _DELETED_TOGETHER and (entry := await scan.next()) is not None:
            listed.append(entry)
        if not listed:
            return total
        level, keys = options.get("level"), [it.key for it in listed]
        if scope.collection:
            seen = [Item("delete", it.key, None, {"seen_version": it.version}) for it in listed]
            results = await batches.Batch(scope, level).run(seen)
            # Before cluster version 5, a delete cannot name the version that it has seen.
            is_old = [isinstance(getattr(it, "_last", it), InvalidRequest) for it in results]
            batches.check([None if old else it for it, old in zip(results, is_old, strict=True)])
            keys = list(compress(keys, is_old))
        await delete_many(scope, keys, level=level)
        total += len(listed)


async def put_file(
    scope: Scope,
    key: Key,
    source: FilePath | IO[bytes] | Iterable[bytes] | AsyncIterable[bytes],
    *,
    ttl: Ttl | None = None,
    attributes: Mapping[str, str] | None = None,
    level: Level | None = None,
    **conditions: Unpack[Conditions],
) -> str:
    """Streams a path, an open file or an iterator of bytes into a value, and returns its version.

    The value appears when all of it is stored, or not at all. If a node fails, a file upload
    restarts on another node. A pipe or an iterator cannot be rewound, so `Unavailable` is raised.
    """
    item, io = op.put(key, b"", ttl=ttl, attributes=attributes, **conditions), scope.link.io
    if not fits_headers(item):
        raise invalid(f"a file {ONE_CONDITION}")
    if isinstance(source, bytes | bytearray | memoryview):
        raise TypeError("`source` is bytes: store them with `put`")
    if isinstance(source, Mapping | Set):
        raise TypeError(f"`source` is a {type(source).__name__}: pass the parts in their order")

    async def upload(body: File | Parts) -> str:
        if isinstance(body, File):
            await io.call(body.measure)
        trial = scope.trial(item, level, size=body.size)
        if trial.takes_write_id:
            # All attempts must carry the same value, even if the file changes.
            parts = []
            while part := await body.read():
                parts.append(part)
            item.value = b"".join(parts)
            return (await scope.write(item, level, trial)).version
        return (await scope.upload(item, body, body.size, level, trial)).version

    if isinstance(source, str | os.PathLike):
        path = Path(source)
        with await io.call(lambda: path.open("rb")) as file:
            return await upload(File(io, file))
    if hasattr(source, "read") and not isinstance(source, AsyncIterable):
        return await upload(File(io, cast(IO[bytes], source)))
    return await upload(Parts(io, source))


async def _write_all(io: Io, file: IO[bytes], part: bytes) -> None:
    """A file without a buffer may take only some bytes. Objects like files may return no number."""
    while part:
        taken: object = await io.call(partial(file.write, part))
        if inspect.isawaitable(taken):
            taken = await taken
        if not taken and isinstance(file, RawIOBase):
            raise BlockingIOError(errno.EAGAIN, "`target` takes no more bytes: make it blocking")
        part = part[taken:] if type(taken) is int and taken > 0 else b""


async def get_file(
    scope: Scope, key: Key, target: FilePath | IO[bytes], *, level: Level | None = None
) -> str:
    """Streams a value to a path or into an open file, and returns its version.

    A path gets the whole value or stays as it was. Raises `NotFound` if the key has no value.
    """
    download, io = Download(scope, forms.checked_key(key), level), scope.link.io

    async def copy(file: IO[bytes]) -> None:
        while part := await download.read(PART_BYTES):
            await _write_all(io, file, part)

    try:
        await download.begin()
        if not isinstance(target, str | os.PathLike):
            await copy(target)
            return download.version
        draft = await io.call(partial(Draft, target))
        try:
            await copy(draft.file)
            await io.call(draft.commit)
        finally:
            draft.close()
        return download.version
    finally:
        await download.close()
