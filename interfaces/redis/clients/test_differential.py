"""Seeded random commands must get the same replies from Dunlin and from Valkey.

The generator and `normal` avoid only the differences that the manual lists.
DUNLIN_REDIS_SEEDS sets the number of seeds.
"""

import os
import re
import time
from random import Random
from typing import Any

import pytest
from conftest import Connection, port_of
from dunlin.testing import Cluster

# A word in lower case stands for one of its choices.
CHOICES = {
    "value": ["", "x", "hello\r\n", "\xff\0", "1", "12", "-3", "2.5", "y" * 200],
    "integer": ["0", "1", "-1", "7", "-20", "x", "", "01", "+1", "1.0", str(2**63)],
    "huge": [str(2**63 - 1), str(-(2**63)), str(2**62), "1"],
    "float": ["0.5", "-1.25", "3", "1e2", ".5", "x", " 1", "nan", "inf"],
    "field": ["f", "g", "fg", "", "*"],
    "seconds": ["10000", "20000", "0", "-1", "x", str(2**63 - 1)],
    "millis": ["30000000", "40000000", "0", "-1", str(2**63 - 1)],
    "date": ["5000000000", "6000000000", "1", "0"],
    "instant": ["5000000000000", "7000000000000", "1", "-1"],
    "guard": ["NX", "XX", "GET", "KEEPTTL", "nx", "EX", "PERSIST"],
    "when": ["NX", "XX", "GT", "LT", "gt", "NO"],
    "pattern": ["*", "?", "f*", "*g", "[a-f]", "[^f]*", "\\*", "[", "??", "[b-a]", "a"],
    "script": [
        "return {redis.call('type', KEYS[1]), redis.call('exists', KEYS[1]), ARGV, 1.5, true}",
        "if redis.pcall('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
        "redis.call('set', KEYS[1], 2^40, 'NX') return redis.call('incrby', KEYS[1], ARGV[1])",
        "return {redis.pcall('hset', KEYS[1], 'f', 0.5), redis.pcall('hmget', KEYS[1], 'f', 'z')}",
    ],
}
TEMPLATES = ["GET key", " SET key value", " SET key value guard", " SET key value guard guard", "\nSET key value EX seconds", " SET key value guard PX millis", " SET key value EXAT date guard", "\nSET key value PXAT instant", " SET key value IFEQ value", " SET key value IFEQ value guard", "\nSETNX key value", " SETEX key seconds value", " PSETEX key millis value", " GETSET key value", " GETDEL key", "\nGETEX key", " GETEX key guard", " GETEX key EX 10000", " GETEX key PXAT 1", " DELIFEQ key value", " STRLEN key", "\nAPPEND key Z", " SETRANGE key integer Z", " GETRANGE key integer integer", " GETRANGE key huge huge", "\nINCR key", " DECR key", " INCRBY key integer", " DECRBY key integer", " INCRBY N huge", " DECRBY N huge", "\nINCRBYFLOAT key float", " DEL key", " DEL key", " UNLINK key key", " EXISTS key key", " TOUCH key", " TYPE key", "\nMGET key key key", " MSET key value key value", " MSET key value key", " MSETNX key value", " TTL key", " PTTL key", "\nEXPIRETIME key", " PEXPIRETIME key", " PERSIST key", " EXPIRE key seconds", " PEXPIRE key millis", "\nEXPIRE key seconds NX", " EXPIREAT key date when", " PEXPIREAT key instant when when", "\nHSET key field value", " HSET key field value field value", " HSET key field value field", "\nHMSET key field value", " HSETNX key field value", " HGET key field", " HMGET key field field", " HGETALL key", "\nHKEYS key", " HVALS key", " HLEN key", " HEXISTS key field", " HSTRLEN key field", " HDEL key field field", "\nHINCRBY key field integer", " HINCRBY H F huge", " HINCRBYFLOAT key field float", "\nHSCAN key 0 MATCH pattern", " EVAL script 1 key value", " EVAL script 1 key value", " PING", " ECHO value", "\nGET", " NOSUCH key"]
OUTSIDE_TRANSACTIONS = ["KEYS pattern", " DBSIZE", " RENAME key key", " RENAMENX key key", " EXEC"]


def pipeline(random: Random) -> list[list[str]]:
    keys = random.sample(["a", "b", "fg"], random.choice([1, 1, 3]))

    def draw(templates: list[str], count: int) -> list[list[str]]:
        choices = {**CHOICES, "key": keys}
        drawn = random.choices(templates, k=count)
        return [[random.choice(choices.get(it, [it])) for it in words.split()] for words in drawn]

    if random.random() < 0.8:
        return draw(TEMPLATES + OUTSIDE_TRANSACTIONS, random.choice([1, 1, 2, 12]))
    templates, watch = TEMPLATES, []
    if len(keys) == 1 and random.random() < 0.5:
        templates = [it for it in TEMPLATES if "key" in it]
        watch = [["WATCH", *keys], *draw(templates, 1)]
    end = random.choice(["EXEC"] * 5 + ["DISCARD"])
    return [*watch, ["MULTI"], *draw(templates, random.randrange(5)), [end]]


def normal(name: str, reply: tuple[str, Any], began: float) -> tuple[str, Any]:
    """Removes the order of fields and keys, the passing of time, and the place of script errors."""
    kind, body = reply
    if kind == "-":
        return kind, re.sub(" script: .*", "", body)
    if kind == ":" and name.endswith(("TTL", "EXPIRETIME")) and int(body) > 0:
        seconds = int(body) / (1000 if name[0] == "P" else 1)
        # Times are either a fixed date, or a multiple of 10,000 s from now.
        date = seconds + began if name.endswith("TTL") else seconds
        return kind, round(date if date > 4e9 else date - began, -4)
    if not isinstance(body, list):
        return reply
    if name == "HSCAN":
        return kind, [body[0], normal("HGETALL", body[1], began)]
    if name == "HGETALL":
        return kind, sorted(zip(body[::2], body[1::2], strict=True))
    return kind, sorted(body) if name in ["KEYS", "HKEYS", "HVALS"] else body


def replies(server: Connection, commands: list[list[str]], began: float) -> list[Any]:
    found, queued = [], []
    for (name, *_), reply in zip(commands, server.send(commands), strict=True):
        if reply == ("+", "QUEUED"):
            queued.append(name)
        if name == "EXEC" and isinstance(reply[1], list):
            reply = "*", [normal(*it, began) for it in zip(queued, reply[1], strict=True)]
        found.append(normal(name, reply, began))
    return found


@pytest.mark.parametrize("seed", range(int(os.environ.get("DUNLIN_REDIS_SEEDS", "12"))))
def test_replies_are_those_of_valkey(cluster: Cluster, valkey: int, seed: int) -> None:
    random, began = Random(seed), time.time()
    ours, theirs = Connection(port_of(cluster, 1)), Connection(valkey)
    for server in [ours, theirs]:
        assert server.send([["HELLO", str(2 + seed % 2)], ["FLUSHDB"]])[1] == ("+", "OK")
    ours.send([["DUNLIN.LEVEL", "quorum" if seed % 3 == 2 else "default"]])
    for _ in range(250):
        commands = pipeline(random)
        found, expected = replies(ours, commands, began), replies(theirs, commands, began)
        print(commands, expected)
        for command, one, other in zip(commands, found, expected, strict=True):
            assert one == other, f"{command} in {commands}"
