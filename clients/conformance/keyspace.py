"""`Keyspace`: a test's own view of its data, over bare HTTP, so that no client checks itself."""

import itertools
from base64 import b64decode, b64encode
from typing import Any

import httpx

_numbers = itertools.count(1)


class Keyspace:
    """Creates an empty keyspace. Its writes are plain, and have no id."""

    def __init__(self, http: httpx.Client, **settings: Any) -> None:
        self._http, self.name = http, f"test-{next(_numbers)}"
        self._call("PUT", f"keyspaces/{self.name}", json=settings)

    def alter(self, **settings: Any) -> None:
        self._call("PATCH", f"keyspaces/{self.name}", json=settings)

    def drop(self) -> None:
        self._call("DELETE", f"keyspaces/{self.name}")

    def put(self, key: str | bytes, value: str | bytes, level: str = "quorum") -> None:
        fields = {"key_base64": _base64(key), "value_base64": _base64(value)}
        self._call("POST", f"kv/{self.name}:put", json=fields, consistency=level)

    def delete(self, key: str | bytes) -> None:
        self._call("POST", f"kv/{self.name}:delete", json={"key_base64": _base64(key)})

    def contents(self) -> dict[bytes, bytes | None]:
        """Returns all keys with their values, or `None` for a value above 256 KiB."""
        found: dict[bytes, bytes | None] = {}
        query = {"limit": "1000", "consistency": "all"}
        while True:
            page = self._call("GET", f"kv/{self.name}", **query).json()
            found |= {_bytes(it, "key") or b"": _bytes(it, "value") for it in page["entries"]}
            if "cursor" not in page:
                return found
            query["cursor"] = page["cursor"]

    def _call(self, method: str, path: str, json: object = None, **query: str) -> httpx.Response:
        query["timeout"] = "30s"
        response = self._http.request(method, f"/v1/{path}", json=json, params=query)
        assert response.is_success, response.text
        return response


def _base64(raw: str | bytes) -> str:
    return b64encode(raw.encode() if isinstance(raw, str) else raw).decode()


def _bytes(entry: dict[str, str], name: str) -> bytes | None:
    if name in entry:
        return entry[name].encode()
    return b64decode(entry[f"{name}_base64"]) if f"{name}_base64" in entry else None
