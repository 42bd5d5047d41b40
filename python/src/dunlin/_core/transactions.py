"""The methods of both clients that change several keys atomically."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

from .. import op
from ..errors import ConditionFailed
from ..op import Item
from ..results import Entry, Written
from . import attributes, forms
from .forms import Key, Ttl, Value
from .link import Backoff
from .operations import many
from .scope import JSON, Scope
from .trial import Trial


async def _send(
    scope: Scope, items: list[Item], op_id: str | None = None, return_current: bool = False
) -> list[dict[str, Any]]:
    sent = []
    for item in items:
        if not isinstance(item, Item):
            raise TypeError(f"items come from dunlin.op, not {type(item).__name__}")
        exact = {"exact_attributes": attributes.to_json(item.headers)} if item.headers else {}
        sent.append({"op": item.op, **exact, **item.json()})
        if return_current and item.op not in ("get", "check_lock"):
            sent[-1]["return_current"] = True
    request = scope.request("POST", ":transact", None)
    request.headers, request.body = JSON, json.dumps({"items": sent}).encode()
    request.is_whole = lambda answer: (
        [bool(answer.is_version(it["version"])) for it in answer.json()["results"]]
        == [True] * len(items)
    )
    if all(it.op == "get" for it in items):
        trial = Trial(scope.pin, "", False)
    else:
        # `settle` recognizes a transaction by its empty key.
        whole = Item("transact", "", None, {"items": sent}, is_serial=True)
        trial = scope.trial(whole, None, op_id)
    return list((await scope.attempts().ask(request, trial)).json()["results"])


async def transact(
    scope: Scope,
    items: Iterable[Item],
    *,
    idempotency_key: str | None = None,
    return_current: bool = False,
) -> list[Entry | Written | None]:
    """Applies up to 100 `dunlin.op` items on different keys atomically, and returns their results.

    If any item fails, nothing changes, and the error has their positions in `failed_items`. With
    `return_current`, it also has their `current_values`.
    """
    items = list(items)
    results: list[Entry | Written | None] = []
    replies = await _send(scope, items, idempotency_key, return_current)
    for item, it in zip(items, replies, strict=True):
        if item.op == "get":
            results.append(forms.entry_in(item.key, it) if it["status"] == 200 else None)
        else:
            results.append(Written(it["version"], it.get("number")))
    return results


async def update_many(
    scope: Scope,
    keys: Iterable[Key],
    change: Callable[..., Sequence[Value | None]],
    *,
    ttl: Ttl | None = None,
    keep_ttl: bool = False,
) -> list[bytes | None]:
    """Atomically replaces up to 100 values with `change(*values)`, and returns the new values.

    It works like `update`, but a value that stays the same is not written, and keeps its expiry.
    """
    gets, io, backoff = [op.get(it) for it in many(keys)], scope.link.io, Backoff(0.004)
    end = io.now() + scope.timeout - (scope.queued.seconds if scope.queued else 0)
    while True:
        read = await _send(scope, gets)
        old = [forms.value_in(it) for it in read]
        made: object = change(*old)
        if not isinstance(made, list | tuple) or len(made) != len(old):
            raise TypeError(f"`change` must return a list or tuple of {len(old)} values")
        new = [None if it is None else forms.value_bytes(it) for it in made]
        if new == old:
            return new
        rows = zip(gets, read, new, strict=True)
        with suppress(ConditionFailed):
            await _send(
                scope, [_replacement(get.key, it, value, ttl, keep_ttl) for get, it, value in rows]
            )
            return new
        if io.now() >= end:
            detail = "every attempt conflicted with another write. This update changed nothing"
            raise ConditionFailed("PRECONDITION_FAILED", detail)
        await io.sleep(min(backoff.next(), 0.2))


def _replacement(
    key: str, read: dict[str, Any], new: bytes | None, ttl: Ttl | None, keep_ttl: bool
) -> Item:
    old = forms.value_in(read)
    if new == old:
        item = op.check(key)
    elif new is None:
        item = op.delete(key)
    else:
        kept = ["attributes", "exact_attributes"]
        if keep_ttl and old is not None:
            kept.append("expires_at_millis")
            ttl = None if "expires_at_millis" in read else "never"
        item = op.put(key, new, ttl=ttl)
        item.fields |= {name: read[name] for name in kept if name in read}
    item.fields |= {"if_absent": True} if old is None else {"if_version": read["version"]}
    return item
