"""Watches, and locks beside those of the Rust client."""

import json
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
import pytest

import dunlin
from dunlin import Client
from dunlin.testing import Cluster


def await_key(watch: dunlin.Watch, key: str, kind: str = "put") -> dunlin.Event:
    """A watch may repeat events."""
    return next(event for event in watch if (event.key, event.kind) == (key, kind))


def test_a_watch_brings_states_and_resumes(db: Client) -> None:
    large = b"x" * 300_000
    db.put("user:1", "Ada")
    with db.watch(prefix="user:", initial=True) as watch:
        assert next(watch).kind == "reset"
        assert await_key(watch, "user:1").value == b"Ada"
        version = db.put("user:2", large, ttl=60)
        event = await_key(watch, "user:2")
        assert (event.value, event.version, event.expires_at is None) == (large, version, False)
    db.delete("user:1")
    with db.watch(prefix="user:", resume=watch.token, keys_only=True) as watch:
        assert await_key(watch, "user:1", "delete").value is None
    with db.watch("quiet") as watch, ThreadPoolExecutor() as pool:
        assert watch.poll(0.05) is None
        events = pool.submit(list, watch)
        watch.close()
        assert events.result(10) == []


def test_a_replica_that_is_behind_hides_no_large_value(flaky: Client, network: Any) -> None:
    def behind(request: httpx.Request) -> httpx.Response:
        if request.method == "GET" and request.url.params.get("consistency") == "one":
            return httpx.Response(404, json={"status": 404, "code": "NOT_FOUND"})
        return network.real.handle_request(request)

    with flaky.with_options(level="one").watch("a") as watch:
        network.faults = [behind] * 1000
        version = flaky.put("a", bytes(300_000))
        event = watch.poll(10)
        assert event is not None
        assert (event.version, event.value) == (version, bytes(300_000))


def test_a_watch_fails_when_its_keyspace_is_dropped(cluster: Cluster, db: Client) -> None:
    with db.watch(prefix="") as watch:
        cluster.drop_keyspace(db.keyspace)
        with pytest.raises(dunlin.DunlinError, match="UNKNOWN_KEYSPACE"):
            watch.poll(30)


def command(cluster: Cluster, db: Client, *words: str) -> subprocess.Popen[str]:
    pipe = subprocess.PIPE
    words = (str(cluster.program), "lock", "job", "--keyspace", db.keyspace, *words)
    return subprocess.Popen(words, env=cluster.environment, stdin=pipe, stdout=pipe, text=True)


def test_python_and_the_command_line_take_turns(
    cluster: Cluster, db: Client, tmp_path: Path
) -> None:
    log = tmp_path / "log"
    script = f'echo "$DUNLIN_LOCK_TOKEN" >>{log}; sleep 0.03; echo "$DUNLIN_LOCK_TOKEN" >>{log}'

    def take(in_python: bool) -> None:
        for _ in range(4):
            if not in_python:
                with command(cluster, db, "--", "sh", "-c", script) as process:
                    assert process.wait() == 0
                continue
            with db.lock("job") as lock, log.open("a", buffering=1) as file:
                file.write(f"{lock.token}\n")
                time.sleep(0.03)
                file.write(f"{lock.token}\n")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(take, [True, False, True, False]))
    tokens = log.read_text().split()
    assert tokens == sorted(list(set(tokens)) * 2)
    assert len(tokens) == 32


def test_each_side_honours_renewals_and_takes_over_after_a_crash(
    cluster: Cluster, db: Client, flaky: Client, network: Any
) -> None:
    script = 'echo "$DUNLIN_LOCK_TOKEN"; read _'
    with command(cluster, db, "--ttl", "1500ms", "--", "sh", "-c", script) as process:
        first = process.stdout.readline().strip()
        with pytest.raises(dunlin.LockTaken), flaky.lock("job", wait=1.8):
            pass
        # It has waited by a watch. Each attempt takes two requests.
        assert len(network.requests) <= 10
        process.kill()
    with pytest.raises(dunlin.LockLost), flaky.lock("job", ttl=1.5, wait=15) as lock:
        assert lock.token > first
        with command(cluster, db, "--wait", "1800ms", "--json", "--", "true") as process:
            assert json.load(process.stdout)["code"] == "PRECONDITION_FAILED"
        assert not lock.is_lost
        assert db.get_entry("lock:job").attributes["lock-token"] == lock.token
        network.faults = [network.refuse] * 1000
        with command(cluster, db, "--wait", "15s", "--", "sh", "-c", script) as process:
            third = process.stdout.readline().strip()
            assert lock.is_lost
            assert third > lock.token
            network.faults = []
            lock.release()
            assert db.get("lock:job") is not None


def test_a_removed_key_is_reported(db: Client) -> None:
    told = threading.Event()
    with (
        pytest.raises(dunlin.LockLost, match="deleted"),
        db.lock("job", ttl=3, holder="me", on_lost=lambda _: told.set()),
    ):
        db.delete("lock:job", if_value="me")
        assert told.wait(30)
    # The release finds out what no renewal has.
    with pytest.raises(dunlin.LockLost, match="deleted"), db.lock("job"):
        db.put("lock:job", "no lock")
    assert not db.lock("job", wait=0).acquire()


def test_a_released_lock_fails_its_check(db: Client) -> None:
    with db.lock("job") as lock:
        lock.check()
    assert not lock.is_lost
    with pytest.raises(dunlin.LockLost, match="released"):
        lock.check()


def test_an_interrupted_attempt_is_withdrawn(db: Client, flaky: Client, network: Any) -> None:
    def interrupt(request: Any) -> None:
        assert network.real.handle_request(request).status_code == 201
        raise KeyboardInterrupt

    network.faults = [interrupt]
    with pytest.raises(KeyboardInterrupt):
        flaky.lock("job").acquire()
    assert db.get("lock:job") is None
