"""A call stays with one keyspace while its name is given to another one."""

from collections.abc import Callable, Iterator
from typing import Any

import httpx
import pytest
from dunlin.testing import Cluster, Faults

from driver import Driver, command
from keyspace import Keyspace
from proxy import Proxy, Request
from waiting import wait_until

Swap = Callable[[Keyspace, Keyspace], None]
LARGE = b"x" * 300_000


@pytest.fixture
def restored(http: httpx.Client) -> Iterator[Keyspace]:
    yield (restored := Keyspace(http))
    restored.drop()


@pytest.fixture
def swap(cluster: Cluster) -> Swap:
    """Gives the name of one keyspace to another. Each object follows its keyspace."""

    def run(old: Keyspace, new: Keyspace) -> None:
        for it, name in (old, f"{old.name}-old"), (new, old.name):
            cluster.run("keyspace", "rename", it.name, name, "--timeout", "60s")
            it.name = name

    return run


def before(proxy: Proxy, is_due: Callable[[Request], bool], action: Callable[[], None]) -> None:
    """Runs an action once, before the first such request is delivered."""
    actions = [action]

    def intercept(request: Request) -> None:
        if is_due(request) and actions:
            actions.pop()()

    proxy.intercept = intercept


def codes(answer: dict[str, Any]) -> set[str]:
    answers = answer["ok"] if isinstance(answer.get("ok"), list) else [answer]
    return {it["error"]["code"] for it in answers if "error" in it}


def test_a_split_batch_leaves_the_other_keyspace_alone(
    db: Driver, swap: Swap, keyspace: Keyspace, restored: Keyspace, proxy: Proxy
) -> None:
    db.connect(timeout=60_000)
    restored.put("last", "restored")
    # Items on one key and large values may also need requests of their own.
    items = [command("put", key=f"k{it}", value="v" * 8000) for it in range(1100)]
    items += [command("delete", key="last"), command("put", key="large", value=LARGE)]
    before(
        proxy,
        lambda it: b"last" in it.raw or b"bGFzdA" in it.raw,
        lambda: swap(keyspace, restored),
    )
    assert "UNKNOWN_KEYSPACE" in codes(db.ask("batch", items=items))
    assert restored.contents() == {b"last": b"restored"}


@pytest.mark.parametrize("op", ["update", "update_many"])
def test_an_update_writes_where_it_has_read(
    db: Driver, swap: Swap, keyspace: Keyspace, restored: Keyspace, proxy: Proxy, op: str
) -> None:
    db.connect(timeout=60_000)
    fields = {"key": "k", "value": "new"}
    if op == "update_many":
        fields = {"items": [command("append", **fields)]}

    def follows_the_read(request: Request) -> bool:
        return any("/kv/" in it.target for it in proxy.requests if it is not request)

    before(proxy, follows_the_read, lambda: swap(keyspace, restored))
    assert db.refusal(op, **fields) == "UNKNOWN_KEYSPACE"
    assert keyspace.contents() == restored.contents() == {}


def test_a_scan_reads_large_values_where_it_has_listed_them(
    db: Driver, swap: Swap, keyspace: Keyspace, restored: Keyspace, proxy: Proxy
) -> None:
    db.connect(timeout=60_000)
    db("put", key="large", value=LARGE)
    restored.put("large", "restored")
    before(proxy, lambda it: "/large" in it.target, lambda: swap(keyspace, restored))
    assert db.refusal("scan", prefix="") == "UNKNOWN_KEYSPACE"


def test_deleting_a_map_leaves_the_other_keyspace_alone(
    db: Driver, swap: Swap, http: httpx.Client, proxy: Proxy
) -> None:
    old, restored = Keyspace(http, merging=True), Keyspace(http, merging=True)
    try:
        db.connect(keyspace=old.name, timeout=60_000)
        for it in restored, old:
            it.put("cart/map/field", "v")
        before(proxy, lambda _: len(proxy.requests) > 1, lambda: swap(old, restored))
        assert db.refusal("delete", map="cart") == "UNKNOWN_KEYSPACE"
        assert restored.contents() == {b"cart/map/field": b"v"}
    finally:
        old.drop()
        restored.drop()


@pytest.mark.parametrize("op", ["delete", "batch"])
def test_a_retry_leaves_the_other_keyspace_alone(
    db: Driver, swap: Swap, keyspace: Keyspace, restored: Keyspace, proxy: Proxy, op: str
) -> None:
    db.connect(timeout=60_000)
    restored.put("k", "restored")
    db("put", key="k", value="old", level="quorum")

    def lose_the_first_response(request: Request) -> bytes | None:
        if not request.is_write:
            return None
        proxy.intercept = lambda _: None
        request.send_copy()
        swap(keyspace, restored)
        # This makes a front end learn of the rename.
        restored.contents()
        return b""

    proxy.intercept = lose_the_first_response
    items = [command("delete", key="k"), command("get", key="other")]
    answer = db.ask(op, level="quorum", **({"items": items} if op == "batch" else {"key": "k"}))
    answer = answer["ok"][0] if isinstance(answer.get("ok"), list) else answer
    is_pinned = op == "batch" or db.language.name == "python"
    assert "ok" in answer or (is_pinned and db.is_in_doubt(answer)), answer
    assert (keyspace.contents(), restored.contents()) == ({}, {b"k": b"restored"})


@pytest.mark.parametrize("op", ["put", "batch"])
def test_a_new_call_follows_the_name(
    db: Driver, swap: Swap, keyspace: Keyspace, restored: Keyspace, proxy: Proxy, op: str
) -> None:
    """The client cannot tell a swap before its first request from one before the call."""
    db.connect(timeout=60_000)
    db("put", key="k", value="old")
    before(proxy, lambda it: it.is_write, lambda: swap(keyspace, restored))
    put = {"key": "k", "value": "new"}
    answer = db.ask(op, **({"items": [command("put", **put)]} if op == "batch" else put))
    assert not codes(answer), answer
    assert (keyspace.contents(), restored.contents()) == ({b"k": b"old"}, {b"k": b"new"})


def test_a_lock_is_lost(db: Driver, swap: Swap, keyspace: Keyspace, restored: Keyspace) -> None:
    assert db("lock", name="job", lease=3000, wait=0)
    swap(keyspace, restored)
    wait_until(lambda: db("held", name="job") is False)


def test_a_watch_does_not_resume_in_the_other_keyspace(
    db: Driver, swap: Swap, keyspace: Keyspace, restored: Keyspace, faults: Faults
) -> None:
    db("watch", name="w", prefix="k")
    swap(keyspace, restored)
    restored.put("k", "restored")
    with faults.cut():
        pass
    assert db.refusal("next", name="w", timeout=30_000) == "UNKNOWN_KEYSPACE"
