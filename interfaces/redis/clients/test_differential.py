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
    "member": ["f", "g", "fg", "", "1", "\xff\0"],
    "index": [*["0", "0", "1", "1", "2", "5", "-1", "-1", "-2", "-9", "x"], str(2**63 - 1), str(-(2**63))],
    "score": ["0", "1", "1", "2", "2", "-3", "0.1", "0.2", "-0", "1e21", "1.5e-7", "1798291200.123", "+inf", "-inf", "nan", "1e999", "x"],
    "bound": ["", *["-inf", "-inf", "+inf", "inf", "0", "1", "(1", "2", "(2", "(-inf", "1e999", "(", "x"]],
    "edge": ["-", "-", "+", "+", "[f", "(f", "[g", "(fg", "[", "(", "f"],
    "flag": ["NX", "XX", "GT", "LT", "CH", "INCR"],
    "option": ["WITHSCORES", "WITHSCORES", "WITHSCORE", "REV", "BYSCORE", "LIMIT"],
    "side": ["LEFT", "RIGHT", "left", "right", "UP"],
    "extreme": ["MIN", "MAX", "min", "max", "SUM"],
    "script": [
        "return {redis.call('type', KEYS[1]), redis.call('exists', KEYS[1]), ARGV, 1.5, true}",
        "if redis.pcall('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
        "redis.call('set', KEYS[1], 2^40, 'NX') return redis.call('incrby', KEYS[1], ARGV[1])",
        "return {redis.pcall('hset', KEYS[1], 'f', 0.5), redis.pcall('hmget', KEYS[1], 'f', 'z')}",
    ],
}
TEMPLATES = ["GET key", " SET key value", " SET key value guard", " SET key value guard guard", "\nSET key value EX seconds", " SET key value guard PX millis", " SET key value EXAT date guard", "\nSET key value PXAT instant", " SET key value IFEQ value", " SET key value IFEQ value guard", "\nSETNX key value", " SETEX key seconds value", " PSETEX key millis value", " GETSET key value", " GETDEL key", "\nGETEX key", " GETEX key guard", " GETEX key EX 10000", " GETEX key PXAT 1", " DELIFEQ key value", " STRLEN key", "\nAPPEND key Z", " SETRANGE key integer Z", " GETRANGE key integer integer", " GETRANGE key huge huge", "\nINCR key", " DECR key", " INCRBY key integer", " DECRBY key integer", " INCRBY N huge", " DECRBY N huge", "\nINCRBYFLOAT key float", " DEL key", " DEL key", " UNLINK key key", " EXISTS key key", " TOUCH key", " TYPE key", "\nMGET key key key", " MSET key value key value", " MSET key value key", " MSETNX key value", " TTL key", " PTTL key", "\nEXPIRETIME key", " PEXPIRETIME key", " PERSIST key", " EXPIRE key seconds", " PEXPIRE key millis", "\nEXPIRE key seconds NX", " EXPIREAT key date when", " PEXPIREAT key instant when when", "\nHSET key field value", " HSET key field value field value", " HSET key field value field", "\nHMSET key field value", " HSETNX key field value", " HGET key field", " HMGET key field field", " HGETALL key", "\nHKEYS key", " HVALS key", " HLEN key", " HEXISTS key field", " HSTRLEN key field", " HDEL key field field", "\nHINCRBY key field integer", " HINCRBY H F huge", " HINCRBYFLOAT key field float", "\nHSCAN key 0 MATCH pattern", " EVAL script 1 key value", " EVAL script 1 key value", " PING", " ECHO value", "\nGET", " NOSUCH key"]
OUTSIDE_TRANSACTIONS = ["KEYS pattern", " DBSIZE", " RENAME key key", " RENAMENX key key", " EXEC"]
# For each type, what fills a key, and its other commands. A bar separates alternatives. Random
# picks take all members or none, and the members of L have one score, as lexical ranges require.
# Valkey cuts the index of LSET to 32 bits.
COLLECTIONS = {
    "list": """LPUSH|RPUSH key member member member, LPUSHX|RPUSHX key member member, LLEN key,
        LPOP|RPOP key, LPOP|RPOP|LINDEX key index, LRANGE|LTRIM|LPOP key index index,
        LRANGE key 0 -1, LREM key index member, LINSERT key BEFORE|AFTER|IN member member,
        LSET key 0|2|-1|-9|x member,
        LPOS key member, LPOS key member RANK|COUNT index COUNT|MAXLEN|RANK|NO index,
        LMOVE key other side side, RPOPLPUSH key other, LMPOP 2 key other side,
        LMPOP 1|1|1|0|9|x key side COUNT index""",
    "set": """SADD key member member member, SREM|SMISMEMBER key member member, SCARD|SMEMBERS key,
        SISMEMBER key member, SPOP key 0|99|-1|x, SRANDMEMBER key 0|99|x, SPOP|SRANDMEMBER key 1 1,
        SMOVE key other member, SUNION|SINTER|SDIFF key other, SINTERCARD 2|2|1|0|3|x key other,
        SUNIONSTORE|SINTERSTORE|SDIFFSTORE key other other, SINTERCARD 2 key other LIMIT index,
        SSCAN key 0|0|x MATCH|MATCH|COUNT pattern, ZUNION|ZINTER|ZDIFF 2 key other WITHSCORES""",
    "zset": """ZADD key score member score member score member, ZADD key flag score member,
        ZADD key flag flag score member, ZADD key flag score member score member, ZCARD key,
        ZINCRBY key score member, ZREM|ZMSCORE key member member, ZSCORE|ZRANK|ZREVRANK key member,
        ZRANK|ZREVRANK key member option, ZRANGE key 0 -1 WITHSCORES, ZPOPMIN|ZPOPMAX key,
        ZPOPMIN|ZPOPMAX key index, ZMPOP 2 key other extreme, ZMPOP 1|1|0 key extreme COUNT index,
        ZRANGE|ZREVRANGE|ZREMRANGEBYRANK key index index, ZRANGE|ZREVRANGE key index index option,
        ZCOUNT|ZRANGEBYSCORE|ZREVRANGEBYSCORE|ZREMRANGEBYSCORE key bound bound,
        ZRANGE|ZRANGEBYSCORE|ZREVRANGEBYSCORE key bound bound option LIMIT index index,
        ZRANGE key bound bound BYSCORE option, ZRANGESTORE key other index index,
        ZRANGESTORE key other bound bound BYSCORE option, ZRANDMEMBER key 0|99|x,
        ZSCAN key 0 MATCH|COUNT pattern, ZSCAN key 0 NOSCORES, ZADD L 0 member 0 member 0 member,
        ZLEXCOUNT|ZRANGEBYLEX|ZREVRANGEBYLEX|ZREMRANGEBYLEX L edge edge,
        ZRANGE L edge edge BYLEX option LIMIT index index, ZINTERCARD 2 key other LIMIT index,
        ZUNION|ZINTER|ZDIFF 2|2|2|1|0|9|x key other option,
        ZUNION|ZINTER 2 key other WEIGHTS score score AGGREGATE extreme WITHSCORES,
        ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE key 2 other other""",
}
ANY_TYPE = """TYPE|TTL|DEL|GET|INCR key, EXPIRE key 10000, DEL key,
    HSET|HDEL|ZADD|SADD|LPUSH key 1 f"""
CALL = "redis.setresp(%d) return redis.pcall(unpack(ARGV))"
UNORDERED = ["KEYS", "HKEYS", "HVALS", "SMEMBERS", "SUNION", "SINTER", "SDIFF", "SPOP", "SRANDMEMBER", "ZRANDMEMBER"]


def pipeline(random: Random, family: str, is_atomic: bool) -> list[list[str]]:
    keys = random.sample(["a", "b", "fg"], random.choice([1, 1, 3]))
    is_plain, templates = random.random() < 0.8, TEMPLATES
    if family in COLLECTIONS:
        templates = f"{COLLECTIONS[family]},{ANY_TYPE}".split(",")
        templates += templates[:1] * (len(templates) // 3)
    if is_atomic:
        templates = [*templates, "RENAME|RENAMENX key key", "MSETNX key value key value"]

    def fill(template: str) -> list[str]:
        choices, key = {**CHOICES, "key": keys, "other": keys}, random.choice(keys)
        may_call = family in COLLECTIONS and template not in OUTSIDE_TRANSACTIONS
        is_script = may_call and "key" in template and random.random() < 0.15
        if not is_atomic and (is_script or "other" in template and not is_plain):
            choices |= {"key": [key], "other": [key]}
        words = [random.choice(choices.get(it, it.split("|"))) for it in template.split()]
        declared = [str(len(choices["key"])), *choices["key"]]
        return ["EVAL", CALL % random.choice([2, 3]), *declared, *words] if is_script else words

    def draw(templates: list[str], count: int) -> list[list[str]]:
        return [fill(it) for it in random.choices(templates, k=count)]

    if is_plain:
        return draw(templates + OUTSIDE_TRANSACTIONS, random.choice([1, 1, 2, 12]))
    watch = []
    if (is_atomic or len(keys) == 1) and random.random() < 0.5:
        templates = [it for it in templates if "key" in it]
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
    if name == "SSCAN":
        return kind, [body[0], normal("SMEMBERS", body[1], began)]
    if name == "HGETALL":
        return kind, sorted(zip(body[::2], body[1::2], strict=True))
    return kind, sorted(body) if name in UNORDERED else body


def replies(server: Connection, commands: list[list[str]], began: float) -> list[Any]:
    found, queued = [], []
    for words, reply in zip(commands, server.send(commands), strict=True):
        name = words[3 + int(words[2])] if words[0] == "EVAL" and "unpack" in words[1] else words[0]
        if reply == ("+", "QUEUED"):
            queued.append(name)
        if name == "EXEC" and isinstance(reply[1], list):
            reply = "*", [normal(*it, began) for it in zip(queued, reply[1], strict=True)]
        found.append(normal(name, reply, began))
    return found


@pytest.mark.parametrize("seed", range(int(os.environ.get("DUNLIN_REDIS_SEEDS", "12"))))
@pytest.mark.parametrize("family", ["string", *COLLECTIONS])
def test_replies_are_those_of_valkey(cluster: Cluster, valkey: int, family: str, seed: int) -> None:
    random, began = Random(seed), time.time()
    is_atomic = seed % 4 < 2
    ours, theirs = Connection(port_of(cluster, 0 if is_atomic else 1)), Connection(valkey)
    for server in [ours, theirs]:
        assert server.send([["HELLO", str(2 + seed % 2)], ["FLUSHDB"]])[1] == ("+", "OK")
    ours.send([["DUNLIN.LEVEL", "quorum" if seed % 3 == 2 else "default"]])
    for _ in range(250):
        commands = pipeline(random, family, is_atomic)
        found, expected = replies(ours, commands, began), replies(theirs, commands, began)
        print(commands, expected)
        for command, one, other in zip(commands, found, expected, strict=True):
            assert one == other, f"{command} in {commands}"
