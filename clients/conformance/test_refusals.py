"""Refusals are definite. Only transient ones are retried."""

import itertools
from collections.abc import Iterator
from typing import Any

import httpx
import pytest
from dunlin.testing import Cluster

from driver import Driver, command, refusal
from keyspace import Keyspace
from proxy import Proxy, problem
from waiting import wait_until


@pytest.fixture(scope="module")
def full(cluster: Cluster, http: httpx.Client) -> Iterator[Keyspace]:
    """A keyspace that every node knows to be full."""
    (keyspace := Keyspace(http)).alter(max_keys=1)
    numbers = itertools.count()

    def is_full(url: str) -> bool:
        return "KEYSPACE_FULL" in http.put(f"{url}/v1/kv/{keyspace.name}/{next(numbers)}").text

    wait_until(lambda: all(map(is_full, cluster.urls)))
    yield keyspace
    keyspace.drop()


def check_refused_at_once(db: Driver, proxy: Proxy, code: str, value: bytes) -> None:
    writes: list[dict[str, Any]] = [
        {"op": "put"},
        {"op": "put", "level": "one"},
        {"op": "put", "if_absent": True},
        {"op": "update"},
    ]
    for write in writes:
        assert db.refusal(key="k", value=value, **write) == code, write
        assert len(proxy.writes) == 1, write
        proxy.requests.clear()
    [answer] = db("batch", items=[command("put", key="k", value=value)])
    assert (refusal(answer), len(proxy.writes)) == (code, 1)


def test_a_value_that_is_too_large_takes_one_attempt(
    db: Driver, keyspace: Keyspace, proxy: Proxy
) -> None:
    keyspace.alter(max_value_bytes=1024)
    check_refused_at_once(db, proxy, "VALUE_TOO_LARGE", b"v" * 1025)
    assert keyspace.contents() == {}


def test_a_full_keyspace_takes_one_attempt(db: Driver, proxy: Proxy, full: Keyspace) -> None:
    db.connect(keyspace=full.name)
    check_refused_at_once(db, proxy, "KEYSPACE_FULL", b"v")
    assert b"k" not in full.contents()


@pytest.mark.parametrize("level", [None, "one"], ids=["default", "one"])
def test_a_throttled_write_backs_off(
    db: Driver, keyspace: Keyspace, proxy: Proxy, level: str | None
) -> None:
    throttled = problem(429, "TOO_MANY_REQUESTS", in_doubt=False, retry="same")
    proxy.intercept = lambda it: throttled if it.is_write else None
    assert db.refusal("put", key="k", value="v", level=level, timeout=1500) == "TOO_MANY_REQUESTS"
    assert len({it.node for it in proxy.writes}) == 3 and len(proxy.writes) < 100
    proxy.requests.clear()
    proxy.intercept = lambda it: throttled if it.is_write and len(proxy.writes) < 5 else None
    db("put", key="k", value="v", level=level)
    assert keyspace.contents() == {b"k": b"v"}
