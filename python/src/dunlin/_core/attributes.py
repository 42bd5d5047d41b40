"""Attributes as a `dict`, which writes back exactly what was read."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import parse_qsl, urlencode

from ..errors import DunlinError, invalid
from .io import Stream

_PREFIX = "x-dunlin-attr-"
_EXACT = "x-dunlin-exact-attrs"
# These attributes are headers under their own names.
_KEPT = ("content-type", "content-encoding", "content-language", "content-disposition")
# A node names this type for a value that has none.
_NO_TYPE = ("content-type", "application/octet-stream")
_NAME = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_MAX_HEADERS = 80


class Stored(str):
    """The text of an attribute that no single header can carry, as another client stored it."""

    parts: dict[int, str]
    """The values of its name, by their position among all attributes."""


def _fits_header(text: str) -> bool:
    return not _CONTROL.search(text) and text == text.strip(" \t")


def _joined(pairs: Iterable[tuple[str, str]]) -> dict[str, str]:
    by_name: dict[str, dict[int, str]] = {}
    for at, (name, text) in enumerate(pairs):
        by_name.setdefault(name, {})[at] = text
    attributes = {}
    for name, parts in by_name.items():
        text = ", ".join(parts.values())
        if len(parts) > 1 or not (_NAME.fullmatch(name) and _fits_header(text)):
            text = Stored(text)
            text.parts = parts
        attributes[name] = text
    return attributes


def in_json(fields: Mapping[str, Any]) -> dict[str, str]:
    """Returns the attributes of an entry, an event or a description."""
    if not (found := fields.get("exact_attributes") or fields.get("attributes")):
        return {}
    if isinstance(found, dict):
        return _joined(found.items())
    return _joined((it["name"], it["value"]) for it in found)


def in_headers(answer: Stream) -> dict[str, str] | None:
    """Returns the attributes of a value, or `None` if only its description has them all."""
    if _EXACT in answer.headers:
        return _joined(parse_qsl(answer.headers[_EXACT], keep_blank_values=True))
    if "x-dunlin-attrs-omitted" in answer.headers:
        return None
    # httpx would decode all headers as Latin-1 if a proxy adds one that is not UTF-8.
    lines = ((name.decode("latin-1").lower(), raw) for name, raw in answer.raw_headers())
    pairs = (
        (name.removeprefix(_PREFIX), raw.decode())
        for name, raw in lines
        if name in _KEPT or name.startswith(_PREFIX)
    )
    return _joined(pair for pair in pairs if pair != _NO_TYPE)


def headers(attributes: Mapping[str, str]) -> dict[str, str]:
    """Returns the headers that store attributes."""
    pairs, repeated, is_plain = [], [], True
    for name, text in attributes.items():
        if isinstance(text, Stored):
            (_, text), *later = text.parts.items()
            repeated += [(at, (name, part)) for at, part in later]
            is_plain = False
        elif not _NAME.fullmatch(name):
            raise invalid(f"{name!r} is not a valid attribute name: use a-z, 0-9, `-`, `_` and `.`")
        elif not _fits_header(text):
            raise invalid(f"the attribute {name!r} has a control character, or space around it")
        pairs.append((name, text))
    for at, pair in sorted(repeated):
        # The caller may have added attributes in front, and the values of a name keep their order.
        last = max(place for place, it in enumerate(pairs) if it[0] == pair[0])
        pairs.insert(max(at, last + 1), pair)
    # This also rejects surrogates, before anything is sent.
    encoded = [(name.encode(), text.encode()) for name, text in pairs]
    if is_plain and len(pairs) <= _MAX_HEADERS:
        return {name if name in _KEPT else _PREFIX + name: text for name, text in pairs}
    return {_EXACT: urlencode(encoded)}


def to_json(sent: Mapping[str, str]) -> list[dict[str, str]]:
    """Converts the result of `headers` to the field `exact_attributes`."""
    pairs = [(name.removeprefix(_PREFIX), text) for name, text in sent.items()]
    if _EXACT in sent:
        pairs = parse_qsl(sent[_EXACT], keep_blank_values=True)
    return [{"name": name, "value": text} for name, text in pairs]


def needs_plain_headers(error: DunlinError) -> bool:
    """Whether a node of release 0.1.0 has refused the result of `through_proxies`."""
    return error.code == "INVALID_ARGUMENT" and f"has no header {_EXACT}" in error.detail


def through_proxies(plain: dict[str, str]) -> dict[str, str]:
    """Rewrites the result of `headers` if nginx would drop one, as it does for `_` in a name."""
    if all(name.replace("-", "").isalnum() for name in plain):
        return plain
    return {_EXACT: urlencode([(name.removeprefix(_PREFIX), it) for name, it in plain.items()])}
