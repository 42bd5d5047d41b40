"""A call stays with one keyspace while its name is given to another one."""

import re
import time
from collections.abc import Callable, Iterator
from typing import Any

import httpx
import pytest
from dunlin.testing import Cluster, Faults

from driver import Driver, command
from keyspace import Keyspace
from proxy import Proxy, Request, problem, response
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


def swap_at_write(db: Driver, proxy: Proxy, swap: Callable[[], None], resends: bool) -> None:
    """Swaps the name before the next write, which the proxy may have delivered once already."""

    def action() -> None:
        request = proxy.writes[-1]
        if resends:
            request.send_copy()
        swap()
        # This makes the front end learn of the rename.
        name = re.split("[/:?]", request.target)[3]
        httpx.get(f"{request.node.url}/v1/kv/{name}", trust_env=False)

    db.connect(timeout=60_000)
    # A client that knows the keyspace's id has no need to ask for it.
    db("get", key="k")
    before(proxy, lambda it: it.is_write, action)


def incr(key: str, **fields: Any) -> dict[str, Any]:
    return command("incr", key=key, by="1", **fields)


@pytest.mark.parametrize(
    ("op", "fields", "applied"),
    [
        ("batch", {"items": [incr("a"), incr("b")]}, {b"a": b"1", b"b": b"1"}),
        (
            "batch",
            {"items": [command("put", key=it, value="v") for it in "ab"], "level": "one"},
            {b"a": b"v", b"b": b"v"},
        ),
        ("batch", {"items": [command("put", key="a", value=LARGE)]}, {b"a": None}),
        ("transact", {"items": [incr("a"), incr("b")]}, {b"a": b"1", b"b": b"1"}),
        ("incr", {"key": "a", "by": "1"}, {b"a": b"1"}),
        ("put", {"key": "a", "value": LARGE}, {b"a": None}),
    ],
    ids=["batch", "plain_batch", "large_item", "transact", "incr", "large_put"],
)
def test_an_unnoticed_resend_is_applied_once(
    db: Driver,
    swap: Swap,
    keyspace: Keyspace,
    restored: Keyspace,
    proxy: Proxy,
    op: str,
    fields: dict[str, Any],
    applied: dict[bytes, bytes | None],
) -> None:
    swap_at_write(db, proxy, lambda: swap(keyspace, restored), resends=True)
    answer = db.ask(op, **fields)
    assert (keyspace.contents(), restored.contents()) == (applied, {})
    assert not codes(answer), answer


@pytest.mark.parametrize("shape", ["refused_item", "split", "one_key", "mixed", "large"])
def test_the_rest_of_a_resent_batch_leaves_the_other_keyspace_alone(
    db: Driver, swap: Swap, keyspace: Keyspace, restored: Keyspace, proxy: Proxy, shape: str
) -> None:
    keyspace.put("b", "old")
    restored.put("c", "restored")
    # At this level, serial writes have their own request.
    items = {
        "refused_item": [incr("a"), incr("b", if_absent=True)],
        "split": [command("put", key="a", value="v"), command("get", key="c"), incr("n")],
        "one_key": [incr("a"), incr("a")],
        "mixed": [command("put", key="a", value=LARGE), incr("n")],
        "large": [command("put", key=it, value=LARGE) for it in "ab"],
    }[shape]
    swap_at_write(db, proxy, lambda: swap(keyspace, restored), resends=True)
    answer = db.ask("batch", items=items, level="one")
    assert restored.contents() == {b"c": b"restored"}
    assert "restored" not in str(answer)


@pytest.mark.parametrize("is_large", [False, True], ids=["small", "large"])
def test_a_batch_that_was_not_applied_follows_the_name(
    db: Driver, swap: Swap, keyspace: Keyspace, restored: Keyspace, proxy: Proxy, is_large: bool
) -> None:
    restored.put("c", "restored")
    swap_at_write(db, proxy, lambda: swap(keyspace, restored), resends=False)
    items = [*(command("put", key=it, value="1") for it in "ab"), command("get", key="c")]
    answer = db.ask("batch", items=[command("put", key="a", value=LARGE)] if is_large else items)
    assert not codes(answer), answer
    written = {b"a": None} if is_large else {b"a": b"1", b"b": b"1"}
    assert (keyspace.contents(), restored.contents()) == ({}, written | {b"c": b"restored"})


def test_a_batch_with_an_outdated_pin_follows_the_name(
    db: Driver, swap: Swap, keyspace: Keyspace, restored: Keyspace, proxy: Proxy
) -> None:
    """Its ids are later than the swap, so they are valid in the new keyspace."""

    def keep_the_old_id(request: Request) -> bytes | None:
        if "/hello/" not in request.target:
            return None
        proxy.intercept, url = lambda _: None, request.node.url + request.target
        old = httpx.get(url, trust_env=False).headers["dunlin-keyspace-id"]
        swap(keyspace, restored)
        httpx.get(f"{request.node.url}/v1/kv/{restored.name}", trust_env=False)
        headers = "Content-Type: application/json", f"Dunlin-Keyspace-Id: {old}"
        return response(200, *headers, body=httpx.get(url, trust_env=False).text)

    db.connect(timeout=60_000)
    db("get", key="k")
    restored.put("c", "restored")
    proxy.intercept = keep_the_old_id
    items = [*(command("put", key=it, value="1") for it in "ab"), command("get", key="c")]
    answer = db.ask("batch", items=items)
    assert not codes(answer), answer
    assert answer["ok"][2]["ok"]["value"] == b"restored"
    assert (keyspace.contents(), restored.contents().keys()) == ({}, {b"a", b"b", b"c"})


def feign_a_swap(db: Driver, proxy: Proxy, recalls: int, seconds: float) -> None:
    """Refuses a batch, and answers some recalls. A real swap might outlast a short timeout."""
    recalled: set[bytes] = set()

    def intercept(request: Request) -> bytes | None:
        if request.is_write and request is proxy.writes[0]:
            return problem(404, "UNKNOWN_KEYSPACE", in_doubt=False, keyspace_changed=True)
        if ":incr" not in request.target or (body := request.raw.split(b"\r\n")[-1]) in recalled:
            return None
        if len(recalled) >= recalls:
            return problem(503, "OVERLOADED", in_doubt=False, retry="same")
        recalled.add(body)
        time.sleep(seconds)
        return problem(409, "NOT_APPLIED", in_doubt=False, settled=True, retry="new")

    db("get", key="k")
    proxy.intercept = intercept


def test_a_slow_recall_outlasts_the_timeout(db: Driver, keyspace: Keyspace, proxy: Proxy) -> None:
    # Python recalls and repeats one write at a time.
    count, requests = (25, 55) if db.language.name == "python" else (400, 450)
    feign_a_swap(db, proxy, recalls=count, seconds=0.2)
    started = time.monotonic()
    answer = db.ask("batch", items=[incr(f"k{it}") for it in range(count)], timeout=4000)
    assert not codes(answer), codes(answer)
    assert time.monotonic() - started < 30
    # Items of the repeated batch that time out on a busy machine are retried alone.
    repeats = (at for at, it in enumerate(proxy.writes) if at > 0 and ":batch" in it.target)
    repeat = next(repeats, None)
    assert (repeat or len(proxy.writes)) < requests
    assert repeat is None or proxy.writes[repeat].raw.count(b'"incr"') == count
    assert [*keyspace.contents().values()] == [b"1"] * count


def test_a_stalled_recall_ends_in_time(db: Driver, proxy: Proxy) -> None:
    feign_a_swap(db, proxy, recalls=5, seconds=0)
    started = time.monotonic()
    answer = db.ask("batch", items=[incr(f"k{it}") for it in range(200)], timeout=1000)
    assert time.monotonic() - started < 8
    assert codes(answer) and "NOT_APPLIED" not in codes(answer)


IN_DOUBT: dict[str, dict[str, Any]] = {
    "incr": {"key": "a", "by": "1"},
    "batch": {"items": [incr("b"), incr("a")]},
    "update": {"key": "a", "value": "1"},
    "update_many": {"items": [command("append", key="a", value="1")]},
}


def is_change(request: Request) -> bool:
    """`update_many` also reads with a `POST`."""
    return request.is_write and b'"get"' not in request.raw


@pytest.mark.parametrize("op", IN_DOUBT)
@pytest.mark.parametrize("is_applied", [True, False], ids=["applied", "lost"])
def test_a_write_is_settled_after_a_swap(
    db: Driver,
    swap: Swap,
    keyspace: Keyspace,
    restored: Keyspace,
    proxy: Proxy,
    op: str,
    is_applied: bool,
) -> None:
    def lose(request: Request) -> bytes | None:
        if is_change(request) and is_applied:
            request.send_copy()
        return response(502) if is_change(request) else None

    db("get", key="k")
    proxy.intercept = lose
    assert codes(db.ask(op, **IN_DOUBT[op], timeout=700)) & {*db.language.in_doubt_codes}
    proxy.intercept = lambda _: None
    swap(keyspace, restored)
    # This makes the front ends learn of the rename.
    for url in proxy.urls:
        httpx.get(f"{url}/v1/kv/{restored.name}", trust_env=False)
    answer = db.ask("settle")
    assert restored.contents() == {}
    assert keyspace.contents().get(b"a") == (b"1" if is_applied else None)
    # Python's query of the outcome proves only a success after a swap.
    if is_applied or db.language.name != "python":
        assert "ok" in answer and bool(answer["ok"]) == is_applied, answer
        assert db.ask("settle") == answer


@pytest.mark.parametrize("op", ["update", "update_many"])
def test_settling_an_id_from_after_the_swap_leaves_the_other_keyspace_alone(
    db: Driver,
    swap: Swap,
    http: httpx.Client,
    keyspace: Keyspace,
    restored: Keyspace,
    proxy: Proxy,
    op: str,
) -> None:
    """Without its pin, such a write would be valid in the new keyspace."""
    # The read is recorded ahead of the call, because a swap may outlast the call's timeout.
    url, gets = f"/v1/kv/{keyspace.name}", {"items": [{"op": "get", "key": "a"}]}
    read = http.get(f"{url}/a") if op == "update" else http.post(f"{url}:transact", json=gets)
    lines = [f"{it}: {read.headers[it]}" for it in ("content-type", "dunlin-keyspace-id")]
    swap(keyspace, restored)
    # This makes the front ends learn of the rename.
    for node in proxy.urls:
        httpx.get(node + url, trust_env=False)

    def read_before_the_swap(request: Request) -> bytes | None:
        if is_change(request):
            return response(502)
        if "/hello/" in request.target:
            # Python pins this request too, and would fail before its write has an id.
            request.raw = re.sub(rb"dunlin-keyspace-id: .*\n", b"", request.raw)
        is_read = request.target.startswith((f"{url}/a", f"{url}:transact"))
        return response(read.status_code, *lines, body=read.text) if is_read else None

    proxy.intercept = read_before_the_swap
    assert db.is_in_doubt(db.ask(op, **IN_DOUBT[op], timeout=3000))
    proxy.intercept = lambda _: None
    assert not db.ask("settle").get("ok")
    assert keyspace.contents() == restored.contents() == {}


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
