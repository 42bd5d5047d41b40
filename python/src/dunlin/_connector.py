"""`Connector`: blocking TCP connections whose time limit covers DNS and all addresses."""

from __future__ import annotations

import socket
import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

import httpcore


class Connector(httpcore.SyncBackend):
    """`getaddrinfo` has no timeout, so it runs on a thread, which concurrent callers share."""

    def __init__(self) -> None:
        self._lookups: dict[str, Future[list[str]]] = {}

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Any = None,
    ) -> httpcore.NetworkStream:
        assert timeout is not None
        end, addresses = time.monotonic() + timeout, self._resolve(host, timeout)
        while True:
            share = max(0.001, (end - time.monotonic()) / len(addresses))
            address, *addresses = addresses
            try:
                return super().connect_tcp(address, port, share, local_address, socket_options)
            except httpcore.ConnectError, httpcore.ConnectTimeout:
                if not addresses:
                    raise

    def _resolve(self, host: str, timeout: float) -> list[str]:
        with suppress(OSError):
            socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
            return [host]
        if (lookup := self._lookups.get(host)) is None or lookup.done():
            lookup = Future()
            try:
                threading.Thread(target=_look_up, args=(host, lookup), daemon=True).start()
            except RuntimeError:
                return [host]
            self._lookups[host] = lookup
        try:
            return lookup.result(timeout)
        except TimeoutError:
            raise httpcore.ConnectTimeout(f"DNS has not resolved {host} in time") from None
        except OSError as error:
            raise httpcore.ConnectError(str(error)) from None


def _look_up(host: str, lookup: Future[list[str]]) -> None:
    try:
        found: list[Any] = [it[4] for it in socket.getaddrinfo(host, 0, 0, socket.SOCK_STREAM)]
        # A link-local address needs its scope.
        lookup.set_result([f"{it[0]}%{it[3]}" if any(it[3:]) else it[0] for it in found])
    except Exception as error:
        lookup.set_exception(error)
