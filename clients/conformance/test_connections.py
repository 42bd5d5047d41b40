"""Pools of connections, and the hooks around each request."""

import time
from contextlib import closing
from threading import Event

from dunlin.testing import Cluster, Faults

from driver import Driver, command, ok, refusal
from keyspace import Keyspace
from languages import Language
from proxy import Proxy, Request, response

TRACEPARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


def burst(db: Driver, proxy: Proxy, calls: int) -> None:
    """Runs reads that are slow enough to overlap."""
    proxy.intercept = lambda _: time.sleep(0.2)
    answers = db("parallel", items=[command("get", key="k")] * calls)
    assert [ok(it) for it in answers] == [None] * calls
    proxy.intercept = lambda _: None


def test_silently_dropped_connections_cost_one_timeout(db: Driver, proxy: Proxy) -> None:
    db.connect(urls=proxy.urls[:1])
    burst(db, proxy, 16)
    assert proxy.connections > 4
    proxy.forget_connections()
    proxy.requests.clear()
    assert [db("incr", key="n", by="1") for _ in range(3)] == ["1", "2", "3"]
    assert sum(it.status is None for it in proxy.requests) == 1


def test_a_lock_and_a_watch_survive_silently_dropped_connections(
    db: Driver, keyspace: Keyspace, proxy: Proxy
) -> None:
    db.connect(urls=proxy.urls[:1])
    db("watch", name="w", key="k")
    assert db("lock", name="job", lease=5000, wait=0)
    expiry = time.monotonic() + 5
    burst(db, proxy, 16)
    proxy.forget_connections()
    keyspace.put("k", "missed")
    db.changes_until("w", b"k", b"missed")
    time.sleep(max(0, expiry - time.monotonic()))
    assert db("held", name="job") is True


def test_calls_beyond_the_limit_wait(db: Driver, proxy: Proxy) -> None:
    db.connect(urls=proxy.urls[:1], max_calls=3, timeout=30_000)
    burst(db, proxy, 15)
    # A call may begin just before another one's connection is back in the pool.
    assert proxy.connections <= 6


def test_a_lock_is_renewed_while_all_calls_wait(db: Driver, proxy: Proxy) -> None:
    db.connect(max_calls=1, timeout=30_000)
    assert db("lock", name="job", lease=3000, wait=0)
    proxy.intercept = lambda it: time.sleep(1 if it.target.partition("?")[0][-5:] == "/slow" else 0)
    assert [ok(it) for it in db("parallel", items=[command("get", key="slow")] * 5)] == [None] * 5
    assert db("held", name="job") is True


def test_a_call_that_times_out_in_the_queue_is_never_sent(db: Driver, proxy: Proxy) -> None:
    db.connect(max_calls=1, timeout=30_000)
    proxy.intercept = lambda it: time.sleep(1)
    # Either call may come first, so one of the writes waits for too long.
    items = [command("get", key="k"), *[command("incr", key="k", by="1", timeout=500)] * 2]
    answers = db("parallel", items=items)
    assert "OVERLOADED" in [refusal(it) for it in answers[1:]]
    assert proxy.writes == []


def test_a_watch_reads_a_large_value_while_all_calls_wait(
    db: Driver, other: Driver, proxy: Proxy
) -> None:
    def hold(request: Request) -> None:
        if "/slow?" in request.target:
            other("put", key="large", value=bytes(300_000))
            overtaken.append(fetched.wait(1.5))
        elif "/large" in request.target:
            fetched.set()

    fetched = Event()
    overtaken: list[bool] = []
    db.connect(max_calls=1, timeout=30_000)
    db("watch", name="w", key="large")
    proxy.intercept = hold
    slow, change = db("parallel", items=[command("get", key="slow"), command("next", name="w")])
    assert (ok(slow), len(ok(change)["value"]), overtaken) == (None, 300_000, [True])


def test_a_token_is_not_sent_to_the_proxy_of_the_environment(
    language: Language, cluster: Cluster, proxy: Proxy
) -> None:
    proxy.intercept = lambda _: response(403)
    url = proxy.urls[0]
    properties = f"proxyHost=127.0.0.1 proxyPort={url.rpartition(':')[2]} nonProxyHosts="
    environment = dict.fromkeys(["http_proxy", "HTTP_PROXY"], url) | {
        "no_proxy": "",
        "NO_PROXY": "",
    }
    environment["JAVA_TOOL_OPTIONS"] = " ".join(f"-Dhttp.{it}" for it in properties.split())
    with closing(Driver(language, environment=environment)) as db:
        db.connect(urls=cluster.urls, token="secret")
        db.ask("get", key="k")
    assert proxy.requests == []


def test_hooks_see_each_attempt(db: Driver, proxy: Proxy, faults: Faults) -> None:
    db.connect(traceparent=TRACEPARENT)
    with faults.lose_reply(only="writes", count=1):
        db("incr", key="k", by="1")
    assert {it.headers["traceparent"] for it in proxy.requests} == {TRACEPARENT}
    seen = db("attempts")
    sent = [[it.method, it.target.partition("?")[0]] for it in proxy.requests]
    assert [it[:2] for it in seen] == sent
    assert [it[2:] for it in seen if it[0] == "POST"] == [[0, 0, True], [1, 200, False]]
