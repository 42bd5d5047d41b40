"""The items of `batch` and `transact`. Each has the arguments of the method with its name."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from operator import index
from typing import Any, TypedDict, Unpack

from ._core import forms
from ._core.attributes import headers as _attribute_headers
from ._core.forms import Key, Ttl, Value
from .errors import invalid


class Conditions(TypedDict, total=False):
    """What the key must hold when a write is applied. All of them must hold."""

    if_version: str
    if_value: Value
    if_absent: bool
    if_present: bool


class PutConditions(Conditions, total=False):
    """These also compare the new value with the present one: as numbers, or byte by byte."""

    if_greater: bool
    if_less: bool
    if_after: bool
    if_before: bool


@dataclass(slots=True)
class Item:
    """A checked read or write of one key. The functions of this module make them."""

    op: str
    key: str
    value: bytes | None
    fields: dict[str, Any]
    """The conditions, limits and times, as JSON has them."""
    is_serial: bool = False
    headers: dict[str, str] | None = None
    """The attributes."""

    def json(self) -> dict[str, Any]:
        """Returns all fields but `op`."""
        fields = self.fields.copy()
        if self.key.isascii():
            fields["key"] = self.key
        else:
            fields["key_base64"] = forms.base64(forms.key_bytes(self.key))
        if self.value is not None:
            fields["value_base64"] = forms.base64(self.value)
        return fields


def get(key: Key) -> Item:
    """Reads a key. The result is an `Entry`, or `None`."""
    return Item("get", forms.checked_key(key), None, {})


def check(key: Key, **conditions: Unpack[Conditions]) -> Item:
    """Has conditions on a key that a transaction does not change. The result has its version."""
    return Item("check", forms.checked_key(key), None, _conditions(conditions, Conditions), True)


def check_lock(name: Key, token: str) -> Item:
    """Lets a transaction commit only if a lock is still held under this fencing token."""
    return Item("check_lock", forms.checked_key(name), None, {"token": token}, True)


def put(
    key: Key,
    value: Value,
    *,
    ttl: Ttl | None = None,
    attributes: Mapping[str, str] | None = None,
    **conditions: Unpack[PutConditions],
) -> Item:
    """Stores a value."""
    fields = _conditions(conditions, PutConditions) if conditions else {}
    item = Item("put", forms.checked_key(key), forms.value_bytes(value), fields, bool(fields))
    if ttl is not None:
        fields["ttl"] = forms.ttl_text("ttl", ttl)
    if attributes:
        item.headers = _attribute_headers(attributes)
    return item


def delete(key: Key, **conditions: Unpack[Conditions]) -> Item:
    """Deletes a value."""
    fields = _conditions(conditions, Conditions)
    return Item("delete", forms.checked_key(key), None, fields, bool(fields))


def incr(
    key: Key,
    by: int = 1,
    *,
    min: int | None = None,
    max: int | None = None,
    ttl: Ttl | None = None,
    ttl_if_new: Ttl | None = None,
    **conditions: Unpack[Conditions],
) -> Item:
    """Increments a counter."""
    fields = _conditions(conditions, Conditions) | _times(ttl=ttl, ttl_if_new=ttl_if_new)
    fields |= _integers(by=by, min=min, max=max)
    return Item("incr", forms.checked_key(key), None, fields, True)


def append(
    key: Key,
    value: Value,
    *,
    max_len: int | None = None,
    ttl: Ttl | None = None,
    ttl_if_new: Ttl | None = None,
    **conditions: Unpack[Conditions],
) -> Item:
    """Appends bytes to a value."""
    fields = _conditions(conditions, Conditions) | _times(ttl=ttl, ttl_if_new=ttl_if_new)
    fields |= _integers(max_len=max_len)
    return Item("append", forms.checked_key(key), forms.value_bytes(value), fields, True)


def expire(key: Key, ttl: Ttl, **conditions: Unpack[Conditions]) -> Item:
    """Gives a value a new time to live."""
    fields = _conditions(conditions, Conditions) | {"ttl": forms.ttl_text("ttl", ttl)}
    return Item("expire", forms.checked_key(key), None, fields, True)


def _conditions(given: Mapping[str, Any], known: type) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for name, wanted in given.items():
        if name not in known.__annotations__:
            raise TypeError(f"unexpected keyword argument {name!r}")
        if wanted is None:
            # Without this, the write would silently have no condition.
            raise TypeError(f"`{name}` is None: use if_absent=True for a key without a value")
        if name == "if_value":
            fields["if_value_base64"] = forms.base64(forms.value_bytes(wanted))
        elif name == "if_version":
            if not (isinstance(wanted, str) and wanted.isascii() and wanted.isalnum()):
                raise invalid(f"`if_version` must be the version of a value, not {wanted!r}")
            fields[name] = wanted
        elif name not in Conditions.__annotations__ and wanted not in (True, False):
            raise TypeError(f"`{name}` must be True or False: it compares the new and old values")
        elif wanted:
            fields[name] = True
    return fields


def _times(**times: Ttl | None) -> dict[str, str]:
    return {name: forms.ttl_text(name, ttl) for name, ttl in times.items() if ttl is not None}


def _integers(**numbers: int | None) -> dict[str, int]:
    # `index` also takes the integers of NumPy, and refuses floats.
    return {name: index(number) for name, number in numbers.items() if number is not None}
