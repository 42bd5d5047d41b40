"""Redis clients for Go and Java. redis-py prepares and verifies their work."""

import uuid
from contextlib import closing

import pytest
import redis
from driver import Driver


@pytest.fixture(scope="module", params=["go:go-redis", "go:rueidis", "java:jedis", "java:lettuce"])
def client(request, redis_url):
    with closing(Driver(request.param, redis_url)) as driver:
        yield driver


@pytest.fixture
def peer(redis_url):
    with redis.from_url(redis_url, decode_responses=True) as peer:
        yield peer


@pytest.fixture
def key():
    return f"{uuid.uuid4()} ü"


def test_strings(client, peer, key):
    assert client.get(key) == []
    client.set(key, "grüß dich", 600)
    assert client.get(key) == [peer.get(key)] == ["grüß dich"]
    assert 500 < peer.ttl(key) <= 600


def test_hashes(client, peer, key):
    assert client.hset(key, "name", "Zoë") == ["1"]
    assert client.hset(key, "visits", 1) == ["1"]
    assert client.hset(key, "visits", 2) == ["0"]
    assert sorted(client.hgetall(key)) == ["name=Zoë", "visits=2"]
    assert peer.hgetall(key) == {"name": "Zoë", "visits": "2"}


def test_pipeline(client, peer, key):
    keys = [f"{key}:{it}" for it in range(5)]
    assert client.incr_pipelined(*keys * 20) == [str(it) for it in range(1, 21) for _ in keys]
    assert peer.mget(keys) == ["20"] * 5


def test_transaction_commits(client, peer, key):
    peer.set(key, "old")
    assert client.append_watched(key, "+new") == ["committed"]
    assert peer.get(key) == "old+new"


def test_transaction_aborts_after_a_write_on_another_connection(client, peer, key):
    peer.set(key, "old")
    assert client.append_watched(key, "+new", "rival") == ["aborted"]
    assert peer.get(key) == "rival"


def test_scan(client, peer, key):
    # More than the 100 keys of a default page.
    keys = [f"{key}:{it:03}" for it in range(120)]
    pipeline = peer.pipeline(transaction=False)
    for it in [*keys, f"{key}-other"]:
        pipeline.set(it, 1)
    pipeline.execute()
    assert sorted(client.scan(f"{key}:*")) == keys


def test_script_is_known_on_other_connections(client, key):
    # The comment makes the script new to every node. Each EVALSHA has a new connection.
    (sha,) = client.script_load(f"return redis.call('INCR', KEYS[1]) -- {key}")
    assert [client.evalsha(sha, key) for _ in range(3)] == [["1"], ["2"], ["3"]]
