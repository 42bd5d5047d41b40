"""`dunlin import redis://` against Valkey, and against Dunlin for TLS."""

import json
import os
import socket
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
import redis
from conftest import HOST, port_of
from dunlin.testing import Cluster


def run(cluster: Cluster, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
    command, env = [cluster.program, "import", *words], {**cluster.environment, **variables}
    return subprocess.run(command, env=env, capture_output=True, text=True, check=False)


def contents(server: redis.Redis) -> dict[bytes, Any]:
    read = {
        b"string": server.get,
        b"hash": server.hgetall,
        b"set": server.smembers,
        b"list": lambda it: server.lrange(it, 0, -1),
        b"zset": lambda it: server.zrange(it, 0, -1, withscores=True),
    }
    keys = server.keys()
    return {it: (read[server.type(it)](it), round(server.ttl(it), -4)) for it in keys}


@pytest.fixture
def source(valkey: int) -> Iterator[redis.Redis]:
    source = redis.Redis(HOST, valkey, db=3)
    source.execute_command("ACL SETUSER reader on >se/cret ~* +@read +select")
    yield source
    source.flushdb()


@pytest.mark.parametrize("user", ["", "reader:se%2Fcret@"])
def test_keys_are_copied_or_listed(
    cluster: Cluster, urls: list[str], valkey: int, source: redis.Redis, user: str
) -> None:
    source.mset({f"empty:{it}": "" for it in range(600)})
    source.set(b"\xff\r\n", os.urandom(5 << 20), ex=20_000)
    source.hset("hash", mapping={"b": "", b"\0": 1})
    source.rpush("list", "b", "", "a", "b")
    source.sadd("set", *range(5_000))
    source.zadd("zset", {"nx": 0.1, "1": float("-inf"), "c": 1e300})
    source.expire("zset", 30_000)
    expected = contents(source)
    source.set("", "no key")
    source.xadd("stream", {"a": 1})
    source.rpush("long", *range(140_000))
    source.sadd("large", "x" * 300_000)
    source.hset("huge", "a", "x" * 3_000_000)
    source.hset("fields", "a", "b")
    source.hexpire("fields", 10_000, "a")
    skipped = {"", "stream", "long", "large", "huge", "fields"}

    url, ours = f"redis://{user}{HOST}:{valkey}/3", redis.from_url(urls[0])
    assert "would import 605 keys" in run(cluster, url, "--dry-run").stderr
    assert ours.dbsize() == 0
    ran = run(cluster, url, "--json")
    report = json.loads(ran.stdout or ran.stderr.splitlines()[-1])
    assert (ran.returncode, report["count"]) == (2, len(expected))
    assert {it["key"] for it in report["errors"]} == skipped
    assert all(f"key `{it}`" in ran.stderr for it in skipped) and "cret" not in ran.stderr
    assert contents(ours) == expected


def test_mistakes_are_explained_without_the_password(cluster: Cluster, valkey: int) -> None:
    for words, expected in [
        (f"redis://reader:secret@{HOST}:{valkey}", "WRONGPASS"),
        (f"redis://:secret@{HOST}:{valkey}/x", "the URL must look like"),
        (f"redis://:secret@{HOST}:{valkey} --key id", "leave out the options for files"),
        (f"redis://{HOST}:{valkey}/99", "DB index is out of range"),
    ]:
        ran = run(cluster, *words.split())
        assert ran.returncode and expected in ran.stderr and "secret" not in ran.stderr


def test_a_replica_without_its_primary_is_named(
    cluster: Cluster, valkey: int, source: redis.Redis
) -> None:
    url = f"redis://{HOST}:{valkey}/3"
    assert "replica" not in run(cluster, url, "--dry-run").stderr
    with socket.create_server((HOST, 0)) as silent:
        source.replicaof(*silent.getsockname()[:2])
        told = run(cluster, url, "--dry-run").stderr
        source.replicaof("NO", "ONE")
    assert "link to its primary is down" in told


def test_import_over_tls(cluster: Cluster, urls: list[str]) -> None:
    with Cluster(nodes=1, auth=True, tls=True) as other:
        token = other.run("token", "create", "app", "--write", "default")["token"]
        url, ca = f"rediss://{HOST}:{port_of(other)}", str(other.folder / "ca.pem")
        redis.from_url(url, password=token, ssl_ca_certs=ca).hset("k", "a", "b")
        assert "UnknownIssuer" in run(cluster, url, REDISCLI_AUTH=token).stderr
        assert "NOAUTH" in run(cluster, url, SSL_CERT_FILE=ca).stderr
        ran = run(cluster, url, "--ttl", "10000s", SSL_CERT_FILE=ca, REDISCLI_AUTH=token)
        assert ran.returncode == 0, ran.stderr
    assert contents(redis.from_url(urls[0])) == {b"k": ({b"a": b"b"}, 10_000)}
