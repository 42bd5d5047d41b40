"""How keys, values, times and attributes are written in requests, and read from answers."""

from __future__ import annotations

import math
from binascii import a2b_base64, b2a_base64
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import quote

from ..errors import error_of, invalid
from ..results import Entry
from . import attributes

Key = str | bytes
Value = str | bytes | bytearray | memoryview
Ttl = float | timedelta | str
"""Seconds, a `timedelta`, or a text such as `"30m"` or `"never"`."""
Level = str | int
"""A consistency level, such as `"one"`, `"quorum"`, `"serial"`, `"bounded(10s)"` or `2`."""

MAX_KEY_BYTES = 4096
# A larger value is stored in chunks, and lists and watches leave it out.
WHOLE_BYTES = 256 << 10

_ESCAPES = [quote(chr(it), safe="") for it in range(128)]
_EPOCH = datetime.fromtimestamp(0, UTC)


def key_bytes(key: Key) -> bytes:
    if isinstance(key, str):
        return key.encode("utf-8", "surrogateescape")
    if isinstance(key, bytes):
        return key
    raise TypeError(f"a key must be str or bytes, not {type(key).__name__}")


def checked_key(key: Key) -> str:
    """Returns the one text that stands for a key."""
    if type(key) is str and key.isascii() and 0 < len(key) <= MAX_KEY_BYTES:
        return key
    raw = key_bytes(key)
    if not 0 < len(raw) <= MAX_KEY_BYTES:
        raise error_of("INVALID_KEY", f"a key must have 1 to 4,096 bytes, not {len(raw):,}")
    return raw.decode("utf-8", "surrogateescape")


def value_bytes(value: Value) -> bytes:
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    kind = type(value).__name__
    raise TypeError(f"a value must be str or bytes, not {kind}: convert it, e.g. with json.dumps")


def escaped(key: Key) -> str:
    """Returns a key as a part of an address. Libraries would resolve a segment of dots."""
    if type(key) is str and key.isascii():
        text = key if key.isalnum() else key.translate(_ESCAPES)
    else:
        text = quote(key_bytes(key), safe="")
    return text.replace(".", "%2E") if text in (".", "..") else text


def base64(raw: bytes) -> str:
    return b2a_base64(raw, newline=False).decode()


def seconds(name: str, time: float | timedelta, *, may_be_zero: bool = False) -> float:
    """Returns a time in seconds. Fails unless it is finite and above zero."""
    if isinstance(time, timedelta):
        time = time.total_seconds()
    if isinstance(time, bool) or not isinstance(time, int | float):
        raise TypeError(f"`{name}` must be seconds or a timedelta, not {type(time).__name__}")
    if not (0 < time < math.inf or (may_be_zero and time == 0)):
        least = "0 or more" if may_be_zero else "more than 0"
        raise invalid(f"`{name}` must be finite, and {least} seconds, not {time}")
    return time


def millis(time: float) -> str:
    return f"{max(1, round(time * 1000))}ms"


def ttl_text(name: str, ttl: Ttl) -> str:
    return ttl if isinstance(ttl, str) else millis(seconds(name, ttl))


def level_name(level: Level | None) -> str:
    if level is None:
        return ""
    return str(level).strip().lower().replace("_", "-").split("(")[0].split("=")[0]


def version_in(headers: Mapping[str, str]) -> str:
    # A proxy that compresses makes the tag weak.
    return headers.get("etag", "").removeprefix("W/").strip('"')


def key_in(fields: Mapping[str, Any]) -> str:
    key: str | None = fields.get("key")
    return key or a2b_base64(fields["key_base64"]).decode("utf-8", "surrogateescape")


def value_in(fields: Mapping[str, Any]) -> bytes | None:
    text: str | None = fields.get("value")
    if text is not None:
        return text.encode()
    return a2b_base64(fields["value_base64"]) if "value_base64" in fields else None


def expiry(at_millis: int | str | None) -> datetime | None:
    if at_millis is None:
        return None
    try:
        return _EPOCH + timedelta(milliseconds=int(at_millis))
    except OverflowError:
        return datetime.max.replace(tzinfo=UTC)


def entry_in(key: str, fields: Mapping[str, Any]) -> Entry:
    at = expiry(fields.get("expires_at_millis"))
    return Entry(key, value_in(fields) or b"", fields["version"], at, attributes.in_json(fields))
