"""`PerProcess`: state that a forked child must not share with its parent."""

from __future__ import annotations

import os
from collections.abc import Callable

_forks = 0
_inherited: list[object] = []


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def current() -> tuple[int, int]:
    """Identifies this process. Process ids are reused, and a fork in C runs no hooks."""
    return os.getpid(), _forks


def leak(inherited: object) -> None:
    """Prevents the finalizers of an object of the parent process from running.

    They could wait for a mutex whose thread is gone, or change the parent's epoll instance.
    """
    _inherited.append(inherited)


class PerProcess[T]:
    """A value that each process creates for itself, such as a mutex or a connection pool."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[object, T] = {}

    def get(self) -> T:
        if (process := current()) not in self._values:
            for creator, value in self._values.copy().items():
                if creator != process:
                    leak(value)
            self._values.setdefault(process, self._create())
        return self._values[process]

    def set(self, value: T) -> None:
        self._values[current()] = value
