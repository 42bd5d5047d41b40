"""`Tls`: the TLS context of a client, which follows its certificate files."""

from __future__ import annotations

import os
import ssl
import stat
import threading
import time
from collections.abc import Callable
from pathlib import Path

from ._core.process import PerProcess
from .errors import DunlinError

Track = Callable[[Path], Path]
"""Registers a file that is about to be read, and returns it."""

# Seconds until files that failed to load are read again without a change.
_RETRY = 1.0


def _stamp(file: Path) -> tuple[int, ...] | None:
    """Follows symbolic links, because Kubernetes and certbot renew files by swapping them."""
    try:
        found = os.stat(file)
    except OSError, ValueError:
        return None
    if not stat.S_ISREG(found.st_mode):
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


class Tls:
    """Calls `load` again when a file that it has read changes."""

    def __init__(self, load: Callable[[Track], ssl.SSLContext]) -> None:
        self._load = load
        self._stamps: dict[Path, tuple[int, ...] | None] = {}
        self._guard = PerProcess(threading.Lock)
        self._retry_at = 0.0
        self.failure: str | None = None
        """Why the files on the disk are not in use."""
        self._context = load(self._track)
        if None in self._stamps.values():
            # A pipe can be read only once.
            self._stamps.clear()

    def _track(self, file: Path) -> Path:
        self._stamps[file] = _stamp(file)
        return file

    def current(self) -> ssl.SSLContext:
        """Returns the latest context that has loaded. Files may not match during a renewal."""
        if not self._stamps:
            return self._context
        with self._guard.get():
            stamps = {file: _stamp(file) for file in self._stamps}
            if stamps != self._stamps or (self.failure and time.monotonic() >= self._retry_at):
                # If a signal or a fork interrupts this, the next call tries again.
                self.failure, self._stamps = "reading them was interrupted", stamps
                try:
                    self._context, self.failure = self._load(self._track), None
                except DunlinError as error:
                    self.failure, self._retry_at = error.detail, time.monotonic() + _RETRY
            return self._context
