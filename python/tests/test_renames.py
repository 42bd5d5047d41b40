"""A call stays with the keyspace with which it began, or fails, while names are swapped."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import httpx
import pytest

import dunlin
from dunlin import Client, op
from dunlin.testing import Cluster


class Gate(httpx.HTTPTransport):
    """Holds back each request after the first one, until it is opened."""

    def __init__(self, is_open: threading.Event) -> None:
        super().__init__()
        self.is_open, self.is_reached = is_open, threading.Event()
        self.passes = threading.Semaphore()
        self.loses_answer = False

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        if "/hello/" in request.url.path:
            pass
        elif not self.passes.acquire(blocking=False):
            self.is_reached.set()
            self.is_open.wait()
        elif self.loses_answer and request.method == "POST":
            super().handle_request(request).read()
            raise httpx.ReadError("the answer is lost")
        return super().handle_request(request)


@pytest.fixture
def swap(cluster: Cluster, db: Client) -> Iterator[Callable[[], None]]:
    """Gives the name of `db` to a keyspace that has only the key `p:1`."""

    def rename() -> None:
        cluster.run("keyspace", "rename", db.keyspace, "old", "--timeout", "60s")
        cluster.run("keyspace", "rename", "new", db.keyspace, "--timeout", "60s")

    cluster.create_keyspace("new")
    db.with_options(keyspace="new").put("p:1", "new")
    yield rename
    cluster.drop_keyspace("old")


def test_no_call_continues_in_another_keyspace(
    cluster: Cluster, db: Client, swap: Callable[[], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    def download(db: Client, _: Gate) -> None:
        with db.open("large") as file:
            file.seek(5)
            file.read()

    def hold(db: Client, _: Gate) -> None:
        with db.lock("free", ttl=600):
            pass

    def retry(db: Client, gate: Gate) -> None:
        gate.loses_answer = True
        db.incr("n")

    def retry_later(db: Client, gate: Gate) -> None:
        gate.passes.release()
        db.get("n")
        retry(db, gate)

    calls: dict[str, Callable[[Client, Gate], Any]] = {
        "pages": lambda db, _: list(db.keys("p:")),
        "large value of a scan": lambda db, _: list(db.scan("large")),
        "delete by prefix": lambda db, _: db.delete_prefix("p:1"),
        "concurrent requests": lambda db, _: db.put_many({f"k{n}": "1" for n in range(70)}),
        "rounds": lambda db, _: db.batch([op.incr("m"), op.incr("m")]),
        "update": lambda db, _: db.update("none", lambda _: "1"),
        "watch": lambda db, _: list(db.watch("large", initial=True)),
        "waiter": lambda db, _: db.lock("taken").acquire(),
        "holder": hold,
        "download": download,
        "retry of the first call": retry,
        "retry": retry_later,
    }
    monkeypatch.setattr("dunlin._core.scan._PAGE_KEYS", 2)
    db.put_many({"p:1": "", "p:2": "", "p:3": "", "large": bytes(300_000), "lock:taken": ""})
    is_open, ends = threading.Event(), {}
    with ThreadPoolExecutor(len(calls)) as pool, ExitStack() as stack:
        stack.callback(is_open.set)
        for name, call in calls.items():
            client = cluster.client(db.keyspace, transport=(gate := Gate(is_open)), timeout=60)
            ends[name] = pool.submit(call, stack.enter_context(client), gate)
            assert gate.is_reached.wait(30), name
        swap()
        is_open.set()
        errors = {name: end.exception(30) for name, end in ends.items()}
    assert {entry.key: entry.value for entry in cluster.client(db.keyspace).scan()} == {
        "p:1": b"new"
    }
    assert db.with_options(keyspace="old").get("n") == b"2"
    assert "dropped or renamed" in str(errors.pop("holder"))
    for error in (errors.pop("retry of the first call"), errors.pop("retry")):
        # A retry succeeds if its node finds the write in the renamed keyspace.
        if error is not None:
            assert isinstance(error, dunlin.OutcomeUnknown)
            assert db.settle(error) is not None
    assert [name for name, error in errors.items() if not (error and error.keyspace_changed)] == []
    # A new call follows the name, although its client remembers the old id.
    assert db.incr("n") == 1
    # The holder could not release its lock, whose lease still excludes others.
    assert not db.lock("free", wait=0).acquire()
    # By this clock, the rename is yet to come.
    monkeypatch.setattr("dunlin._drivers.blocking.BlockingIo.wall", lambda _: time.time() - 60)
    with cluster.client(db.keyspace) as slow:
        assert slow.incr("n") == 2
