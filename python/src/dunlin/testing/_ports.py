"""Reserves a range of ports in the same way as `dunlin dev --port auto`."""

from __future__ import annotations

import errno
import random
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from ..errors import error_of

_HOST, _STEP = "127.0.0.1", 300
# Below the ports of outgoing connections, so that those of a killed node stay free.
_BASES = range(7400 + 12 * _STEP, 32_000, _STEP)
# HTTP, S3 and Redis.
_TCP_OFFSETS = (80, 215, 255)


@contextmanager
def reserve_ports(nodes: int) -> Iterator[int]:
    """Yields a cluster's first port. A socket on its range's last UDP port keeps others out."""
    for base in random.SystemRandom().sample(_BASES, len(_BASES)):
        with socket.socket(type=socket.SOCK_DGRAM) as reservation:
            try:
                reservation.bind((_HOST, base + _STEP - 1))
                for port in range(base, base + nodes):
                    _probe(port)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                continue
            yield base
            return
    raise error_of("ADDRESS_IN_USE", f"cannot find free ports for {nodes} nodes: stop a cluster")


def _probe(port: int) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind((_HOST, port))
    for offset in _TCP_OFFSETS:
        socket.create_server((_HOST, port + offset)).close()
