"""`Faults`: a client of the fault API of `dunlin dev --chaos` and `dunlin chaos run`."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, field
from datetime import timedelta
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING, Any, Literal, Self, TypedDict, Unpack
from urllib.parse import urlsplit

from ..errors import error_of

if TYPE_CHECKING:
    from .cluster import Node

type Target = Node | int | str
type Time = float | timedelta | str

# Seconds. The API's own timeouts are shorter, and their errors say more.
_TIMEOUT = 300


class _Timed(TypedDict, total=False):
    duration: Time


class _Links(_Timed, total=False):
    peers: Target | Sequence[Target]
    one_way: bool


class _Requests(_Timed, total=False):
    rate: float
    count: int
    via: Literal["http", "s3", "redis"]
    only: Literal["reads", "writes"]
    stall: Time


@dataclass(frozen=True)
class Fault:
    """A fault that is in force. As a context manager, it ends with its block."""

    id: int
    description: str
    _faults: Faults = field(repr=False)

    def end(self) -> None:
        """Ends the fault, without waiting for the cluster to recover."""
        self._faults._call("DELETE", f"faults/{self.id}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()


class Faults:
    """Injects faults. Each method returns once its fault is in force.

    A target is a `Node`, a node's id, a region, or `"all"`. Times are seconds, a `timedelta`, or
    text such as `"500ms"`. A fault lasts for its `duration`, or else until it is ended or healed.

    Args:
        url: `chaos` from `dunlin dev --chaos --json`. Default: DUNLIN_CHAOS_URL.
    """

    def __init__(self, url: str | None = None) -> None:
        self.url = url or os.environ.get("DUNLIN_CHAOS_URL", "")
        self._injected: list[Fault] = []
        if not self.url.startswith("http://"):
            raise error_of("INVALID_CONFIG", "pass the fault API's URL, or use `dunlin chaos run`")

    def kill(self, *nodes: Target, **options: Unpack[_Timed]) -> Fault:
        """Kills nodes. They restart when the fault ends."""
        return self._inject("kill", nodes, **options)

    def stop(self, *nodes: Target, **options: Unpack[_Timed]) -> Fault:
        """Shuts nodes down gracefully. They restart when the fault ends."""
        return self._inject("stop", nodes, **options)

    def pause(self, *nodes: Target, **options: Unpack[_Timed]) -> Fault:
        """Freezes nodes."""
        return self._inject("pause", nodes, **options)

    def partition(self, *nodes: Target, **options: Unpack[_Links]) -> Fault:
        """Drops all packets between nodes and their `peers`, by default all other nodes."""
        return self._inject("partition", nodes, **options)

    def delay(self, *nodes: Target, by: Time | None = None, **options: Unpack[_Links]) -> Fault:
        """Delays the packets between nodes and their `peers`."""
        return self._inject("delay", nodes, by=by, **options)

    def loss(self, *nodes: Target, rate: float | None = None, **options: Unpack[_Links]) -> Fault:
        """Drops a share of the packets between nodes and their `peers`."""
        return self._inject("loss", nodes, rate=rate, **options)

    def lag(self, *nodes: Target, by: Time | None = None, **options: Unpack[_Timed]) -> Fault:
        """Delays replication to nodes, and sends the reads at `one` there."""
        return self._inject("lag", nodes, by=by, **options)

    def disk_slow(self, *nodes: Target, by: Time | None = None, **options: Unpack[_Timed]) -> Fault:
        """Delays each sync."""
        return self._inject("disk-slow", nodes, by=by, **options)

    def disk_full(self, *nodes: Target, **options: Unpack[_Timed]) -> Fault:
        """Makes disks refuse new values."""
        return self._inject("disk-full", nodes, **options)

    def clock(self, *nodes: Target, by: Time | None = None, **options: Unpack[_Timed]) -> Fault:
        """Skews clocks. A negative time sets them back."""
        return self._inject("clock", nodes, by=by, **options)

    def lose_reply(self, *nodes: Target, **options: Unpack[_Requests]) -> Fault:
        """Runs requests, but closes their connections instead of replying."""
        return self._inject("lose-reply", nodes, **options)

    def cut(self, *nodes: Target, after: int | None = None, **options: Unpack[_Requests]) -> Fault:
        """Closes connections before their request runs, or `after` so many of its bytes."""
        return self._inject("cut", nodes, after=after, **options)

    def heal(self) -> None:
        """Ends all faults, and waits until all nodes are ready and their replicas are in sync."""
        self._call("DELETE", "faults")
        self._injected.clear()

    def _inject(self, fault: str, nodes: Sequence[Target], **options: Any) -> Fault:
        order = {"fault": fault, "nodes": nodes, **options}
        for name in order.keys() & {"nodes", "peers"}:
            targets = order[name] if isinstance(order[name], list | tuple) else [order[name]]
            order[name] = [getattr(it, "id", it) for it in targets]
        for name in order.keys() & {"by", "stall", "duration"}:
            time = order[name]
            time = time.total_seconds() if isinstance(time, timedelta) else time
            order[name] = f"{time * 1000:.0f}ms" if isinstance(time, int | float) else time
        reply = self._call("POST", "faults", json.dumps(order))
        self._injected.append(injected := Fault(reply["id"], reply["description"], self))
        return injected

    def _call(self, method: str, path: str, body: str | None = None) -> dict[str, Any]:
        # Unlike httpx, this takes no time to set up, and tests rarely mock it.
        url = urlsplit(self.url)
        try:
            with closing(HTTPConnection(url.netloc, timeout=_TIMEOUT)) as connection:
                connection.request(method, f"{url.path}/{path}", body)
                reply: dict[str, Any] = json.load(connection.getresponse())
        except (OSError, HTTPException, ValueError) as error:
            raise error_of("CONNECT", f"cannot reach the fault API: {error!r}") from None
        if reply["code"] != "OK":
            raise error_of(reply["code"], reply.get("message", ""))
        return reply
