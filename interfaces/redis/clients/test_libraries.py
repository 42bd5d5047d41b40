"""Unchanged libraries and tools against a cluster."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import django
import limits
import pytest
import redis
from conftest import HOST, failure, port_of, while_a_node_dies
from django.conf import settings
from dunlin.testing import Cluster

HERE = Path(__file__).parent
TOOLS = Path(os.environ["REDIS_TOOLS"])


def cli(*words: object, stdin: str = "") -> str:
    command = ["valkey-cli", "-h", HOST, *map(str, words)]
    return subprocess.check_output(command, input=stdin, text=True, timeout=120).strip()


@pytest.mark.usefixtures("urls")
def test_valkey_cli(cluster: Cluster) -> None:
    port = ["-p", port_of(cluster)]
    puts = "".join(f"SET key:{it} {it}\r\n" for it in range(300))
    assert cli(*port, "--pipe", stdin=puts).endswith("errors: 0, replies: 300")
    with failure(cluster) as kill:
        kill()
        assert cli(*port, "-3", stdin="INCR key:7\nHSET h a b\nHGETALL h") == "8\n1\na b"
        assert len(cli(*port, "--scan", "--pattern", "key:?[05]").split()) == 18


def test_tls_and_tokens() -> None:
    with Cluster(nodes=1, auth=True, tls=True) as cluster:
        token = cluster.run("token", "create", "app", "--write", "default")["token"]
        port, ca = port_of(cluster), cluster.folder / "ca.pem"
        client = redis.from_url(f"rediss://one:{token}@{HOST}:{port}?ssl_ca_certs={ca}")
        value = os.urandom(3 << 20)
        assert client.set("large", value) and client.get("large") == value
        assert client.execute_command("DUNLIN.LEVEL") == b"one"
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.flushdb()
        tls = ["-p", port, "--tls", "--cacert", ca]
        assert cli(*tls, "PING").startswith("NOAUTH")
        own = ["--cert", cluster.folder / "client.pem", "--key", cluster.folder / "client-key.pem"]
        assert cli(*tls, *own, "FLUSHDB") == "OK"
        assert "needs TLS" in cli("-p", port, "PING")


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py(cluster: Cluster, urls: list[str], protocol: int) -> None:
    clients = [redis.from_url(it, protocol=protocol) for it in urls]
    assert clients[0].info()["server_name"] == "dunlin"
    assert clients[0].command()["get"]["arity"] == 2

    def add(pipe: redis.client.Pipeline) -> None:
        seen = int(pipe.get("watched") or 0)
        pipe.multi()
        pipe.set("watched", seen + 1)

    def work(number: int) -> None:
        client = clients[number % 2]
        with client.lock("lock", timeout=60, sleep=0.02, blocking_timeout=90) as lock:
            client.set("locked", int(client.get("locked") or 0) + 1)
            lock.extend(1)
        client.transaction(add, "watched")

    while_a_node_dies(cluster, work, 40)
    assert clients[0].mget("locked", "watched", "lock") == [b"40", b"40", None]


def test_default_pipeline(cluster: Cluster, urls: list[str]) -> None:
    client = redis.from_url(urls[0])

    def transfer(_: int) -> object:
        return sum(client.pipeline().decr("ada").incr("bob").execute())

    assert while_a_node_dies(cluster, transfer, 60) == [0] * 60
    assert client.pipeline().get("ada").get("bob").execute() == [b"-60", b"60"]


def test_sliding_window_on_two_keys(cluster: Cluster, urls: list[str]) -> None:
    store = limits.storage.storage_from_string(urls[0])
    limiter = limits.strategies.STRATEGIES["sliding-window-counter"](store)
    hits = while_a_node_dies(cluster, lambda _: limiter.hit(limits.parse("50/hour"), "ada"), 80)
    assert hits.count(True) == 50


@pytest.mark.parametrize("strategy", ["fixed-window", "moving-window"])
def test_limits(cluster: Cluster, urls: list[str], strategy: str) -> None:
    stores = map(limits.storage.storage_from_string, urls)
    limiters = [limits.strategies.STRATEGIES[strategy](it) for it in stores]
    limit = limits.parse("50/hour")
    hits = while_a_node_dies(cluster, lambda it: limiters[it % 2].hit(limit, "ada"), 80)
    assert hits.count(True) == 50
    assert limiters[0].get_window_stats(limit, "ada").remaining == 0


def test_django(cluster: Cluster, urls: list[str]) -> None:
    backends = {
        "default": "django.core.cache.backends.redis.RedisCache",
        "other": "django_redis.cache.RedisCache",
    }
    config = {name: {"BACKEND": it, "LOCATION": urls[0]} for name, it in backends.items()}
    settings.configure(SECRET_KEY="test", CACHES=config)
    django.setup()
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import caches

    for cache in caches.all():
        cache.set_many({"a": 1, "b": [2]}, timeout=600)
        assert not cache.add("a", 5) and cache.incr("a") == 2 and cache.touch("a", None)
        assert cache.get_many(["a", "b", "c"]) == {"a": 2, "b": [2]}
        cache.delete_many(["a", "c"])
        assert "a" not in cache and "b" in cache
        cache.clear()
        assert "b" not in cache

    def sign_in(user: int) -> object:
        session = SessionStore()
        session["user"] = user
        session.save()
        session.cycle_key()
        return session.session_key

    keys = while_a_node_dies(cluster, sign_in, 30)
    assert [SessionStore(it)["user"] for it in keys] == list(range(30))


def run_with_failure(cluster: Cluster, *words: object) -> None:
    """Runs a program, and kills a node when it prints `kill`."""
    with (
        failure(cluster) as kill,
        subprocess.Popen(["timeout", "300", *map(str, words)], stdout=subprocess.PIPE) as program,
    ):
        assert program.stdout and b"kill\n" in program.stdout
        kill()
        sys.stdout.buffer.write(program.stdout.read())
        assert program.wait() == 0


def test_node_libraries(cluster: Cluster, urls: list[str]) -> None:
    # Node.js looks for packages beside the script.
    run_with_failure(cluster, "node", shutil.copy(HERE / "libraries.mjs", TOOLS), *urls)


@pytest.mark.usefixtures("urls")
def test_feast(cluster: Cluster, tmp_path: Path) -> None:
    address = f"{HOST}:{port_of(cluster)}"
    run_with_failure(cluster, TOOLS / "feast/bin/python", HERE / "features.py", address, tmp_path)
