"""Locks. test_failover.py also freezes the node of a holder."""

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from dunlin.testing import Faults

from driver import Driver
from keyspace import Keyspace
from proxy import Proxy, Request, problem
from waiting import wait_until

UNKNOWN = problem(504, "OUTCOME_UNKNOWN", in_doubt=True)


def lock(db: Driver, lease: int = 15_000, wait: int = 0) -> Any:
    return db("lock", name="job", lease=lease, wait=wait)


def test_a_lock_excludes_other_clients(db: Driver, other: Driver, foreign: Driver) -> None:
    tokens = []
    for holder in (db, foreign, other, db):
        tokens.append(lock(holder))
        assert holder("held", name="job") is True
        assert [lock(it) for it in (db, other, foreign) if it is not holder] == [None, None]
        holder("close", name="job")
    assert tokens == sorted(set(tokens))


def test_a_waiter_gets_a_released_lock(db: Driver, other: Driver, proxy: Proxy) -> None:
    token = lock(other)
    assert lock(db, wait=100) is None
    proxy.requests.clear()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(lock, db, wait=10_000)
        wait_until(lambda: proxy.requests)
        assert not waiter.done()
        other("close", name="job")
        assert waiter.result() > token


def test_a_cancelled_waiter_leaves_the_lock_free(db: Driver, other: Driver) -> None:
    assert lock(other)
    assert (
        db.refusal("lock", name="job", lease=60_000, wait=30_000, cancel_after=200) == "CANCELLED"
    )
    other("close", name="job")
    assert lock(other, wait=5000)


def test_a_lock_is_acquired_and_released_under_lost_replies(
    db: Driver, other: Driver, proxy: Proxy, faults: Faults
) -> None:
    with faults.lose_reply(only="writes", count=1):
        assert lock(db)
    assert lock(other) is None
    with faults.lose_reply(only="writes", count=1):
        db("close", name="job")
    assert proxy.lost_writes >= 2
    assert lock(other)


def test_a_waiter_retries_an_unknown_outcome(db: Driver, other: Driver, proxy: Proxy) -> None:
    def hide_the_outcome(request: Request) -> bytes | None:
        if not request.is_write or len(proxy.writes) > 3:
            return None
        request.send_copy()
        return UNKNOWN

    proxy.intercept = hide_the_outcome
    # Another holder would have to wait for the lease.
    assert lock(db, lease=60_000, wait=10_000)
    assert lock(other) is None


def test_a_release_is_retried_after_an_unknown_outcome(
    db: Driver, other: Driver, proxy: Proxy
) -> None:
    assert lock(db, lease=60_000)
    proxy.requests.clear()
    proxy.intercept = lambda it: UNKNOWN if it.is_write and len(proxy.writes) <= 4 else None
    db("close", name="job")
    assert lock(other)


@pytest.mark.parametrize("has_successor", [False, True])
def test_a_repeated_release_succeeds_and_spares_a_successor(
    db: Driver, other: Driver, proxy: Proxy, has_successor: bool
) -> None:
    def hide_the_outcome(request: Request) -> bytes | None:
        if not request.is_write or len(proxy.writes) > 1:
            return None
        request.send_copy()
        if has_successor:
            lock(other)
        return UNKNOWN

    assert lock(db, lease=60_000)
    proxy.requests.clear()
    proxy.intercept = hide_the_outcome
    db("close", name="job")
    assert len(proxy.writes) > 1
    assert (lock(db) is None) == has_successor


def test_the_retries_of_a_release_end_with_its_deadline(db: Driver, proxy: Proxy) -> None:
    db.connect(timeout=1000)
    assert lock(db, lease=60_000)
    proxy.requests.clear()
    proxy.intercept = lambda it: UNKNOWN if it.is_write else None
    began = time.monotonic()
    db.ask("close", name="job")
    assert time.monotonic() - began < 3
    assert 1 < len(proxy.writes) < 40


def test_a_waiter_outlasts_an_outage(db: Driver, proxy: Proxy) -> None:
    refusal = problem(503, "UNAVAILABLE", in_doubt=False, retry="same")
    proxy.intercept = lambda it: refusal if it.is_write and len(proxy.writes) <= 6 else None
    assert lock(db, wait=10_000)


def test_unknown_outcomes_end_with_the_wait(db: Driver, proxy: Proxy) -> None:
    proxy.intercept = lambda it: UNKNOWN if it.is_write else None
    assert db.ask("lock", name="job", lease=60_000, wait=300)["error"]["code"] == "OUTCOME_UNKNOWN"
    assert sum(":release" not in it.target for it in proxy.writes) < 30


def test_a_broken_lock_is_lost(db: Driver, other: Driver, keyspace: Keyspace) -> None:
    token = lock(db, lease=1500)
    keyspace.delete("lock:job")
    assert lock(other) > token
    wait_until(lambda: db("held", name="job") is False)
    db.ask("close", name="job")
    assert lock(db) is None, "the former holder has released its successor's lock"


def test_an_isolated_holder_gives_up_before_its_successor_starts(
    db: Driver, other: Driver, proxy: Proxy
) -> None:
    token = lock(db, lease=1000)
    proxy.intercept = lambda _: b""
    assert lock(other, wait=30_000) > token
    assert db("held", name="job") is False
    assert any(it.status is None for it in proxy.requests)


def test_a_waiter_takes_over_from_a_crashed_holder(db: Driver, other: Driver) -> None:
    token = lock(other, lease=3500)
    other.close()
    assert lock(db) is None
    # The waiter's own lease is shorter, and the key outlasts its wait.
    successor = lock(db, lease=1000, wait=15_000)
    assert successor and len(successor) == 26 and successor > token


def test_a_renewal_is_not_stuck_with_a_refused_id(db: Driver, proxy: Proxy) -> None:
    def refuse(request: Request) -> bytes | None:
        if not request.is_write:
            return None
        first = proxy.writes[0]
        its_id = first.headers.get("idempotency-key", "none")
        is_refused = request is first or request.headers.get("idempotency-key") == its_id
        return problem(503, "UNAVAILABLE", in_doubt=False, retry="same") if is_refused else None

    assert lock(db, lease=2000)
    proxy.requests.clear()
    proxy.intercept = refuse
    time.sleep(2.1)
    assert db("held", name="job") is True
