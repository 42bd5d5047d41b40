"""Seeded random Lua scripts must get the same replies from Dunlin and from Valkey."""

import os
import re
from random import Random
from typing import Any

import pytest
from conftest import Connection, port_of
from dunlin.testing import Cluster

# A word in angle brackets stands for one of its choices. The first choices end the recursion.
GRAMMAR = {
    "number": """0 | 1 | -1 | 2 | 7 | 2.5 | -0.75 | 0.1 | 1e15 | 1e21 | 1.5e-7 | 2^53 | 2^63 | -2^31
        | 1/3 | 123456.789e3 | (0/1 * -1) | math.huge | #<string> | (<number> + <number>)
        | (<number> * <number>) | math.floor(<number>) | math.max(<number>, <number>)
        | bit.<binary>(<small>, <small>) | bit.bnot(<small>) | bit.bswap(<small>)
        | bit.tobit(2^40 + <small>) | math.random(100) | math.random(-5, <small>)""",
    "small": "0 | 1 | 2 | 3 | -1 | -4 | 33 | 255",
    "field": "b | B | >h | H | i3 | >I | l | L | xT | f | d | >d",
    "binary": "band | bor | bxor | lshift | rshift | arshift | rol | ror",
    "string": r"""'' | 'a' | 'x y' | '12' | 'a,b,,c' | 'f(a(b)c)d' | '\0\1\127/"\\' | '\195\188\n'
        | '2026-03-01T04:11:35.123Z' | 'key = Val_1' | ARGV[1] | (<string> .. <string>)
        | (<string>):upper() | (<string>):sub(<small>, <small>) | (<string>):rep(3)
        | tostring(<small> / 8) | string.format('%5.2f %q', <small>, <string>)
        | bit.tohex(<small>, <small>) | redis.sha1hex(<string>) | type(<value>)
        | ((<string>):gsub(<pattern>, '<%0>')) | cjson.encode(<data>)""",
    "pattern": "'<item>' | '<item><item>' | '^<item><item><item>' | '(<item>)<item>%1' | '<item>$'",
    "item": """a | . | %d+ | %a* | %s* | [^,]+ | .- | (%w+) | () | %b() | %f[%w] | [%d%-]? | %p
        | [a-c] | []] | %W | (.*) | , | [ | % | ( | )""",
    "data": """<small> | <string> | 0.1 | 1e100 | true | false | cjson.null | {} | {[20] = 1}
        | {<data>, <data>} | {k = <data>} | {[2] = <data>} | {[1.5] = <data>} | {[true] = 1}""",
    "json": r"""1 | -0.5e2 | null | true | "a\u00fc\ud83d\ude00\n" | "\ud83d" | "\q" | [] | {} | tru
        | [1,] | 0x1f | "open | [<json>, <json>] | {"k": <json>} | {"k" <json>} | <json> 1""",
    "command": """'get', KEYS[1] | 'set', KEYS[1], <number> | 'set', KEYS[1], <string>
        | 'del', KEYS[1] | 'hset', KEYS[1], 'f', <number> | 'hgetall', KEYS[1] | 'type', KEYS[1]
        | 'hmget', KEYS[1], 'z', 'f' | 'echo', <number> | 'echo', <data> | 'ping'""",
    "value": r"""nil | true | false | <number> | <string> | <data> | {<value>, <value>, <value>}
        | {ok = 'a\nb'} | {double = <number>} | {big_number = '12'} | {set = {a = true}}
        | {map = {k = <value>}} | {verbatim_string = {format = 'txt', string = <string>}}
        | redis.pcall(<command>) | redis.call(<command>) | redis.status_reply('a')
        | {(<string>):find(<pattern>, <small>)} | {(<string>):match(<pattern>)}
        | {(<string>):gmatch(<pattern>)()} | cjson.decode([=[<json> ]=])
        | cjson.encode(cjson.decode([=[<json> ]=])) | (pcall(error, <value>))
        | loadstring('return ...')(<value>) | coroutine.wrap(function() return <value> end)()
        | {unpack({<value>, <value>}, 1, 2)} | table.concat({<string>, <small>}, <string>)
        | struct.pack('<field>sc2', <small>, <string>, <string>)
        | {struct.unpack('<field>Lc0s', struct.pack('<field>Lc0s', <small>, 2, 'ab', <string>))}
        | tostring(struct.unpack('<field>', struct.pack('<field>', <small> * 1.5)))
        | select('#', <value>, <value>) | table.foreachi({<small>}, function(_, v) return v end)""",
    "step": """ | | redis.setresp(3) | redis.pcall(<command>) | redis.log(redis.LOG_DEBUG, 'a')
        | collectgarbage() | os.clock() | redis.call(<command>)""",
}


def expand(text: str, random: Random, depth: int = 0) -> str:
    def choose(name: re.Match[str]) -> str:
        choices = [it.strip() for it in GRAMMAR[name[1]].split("|")]
        return expand(random.choice(choices[: 5 if depth > 3 else None]), random, depth + 1)

    return re.sub("<([a-z]+)>", choose, text)


def normal(reply: tuple[str, Any]) -> tuple[str, Any]:
    """Removes the place of an error."""
    kind, body = reply
    if kind == "-":
        return kind, re.sub(r" script: .*|(user_script|sandbox):\d+: ", "", body)
    return kind, [normal(it) for it in body] if isinstance(body, list) else body


@pytest.mark.parametrize("seed", range(int(os.environ.get("DUNLIN_REDIS_SEEDS", "12"))))
def test_scripts_return_what_they_do_in_valkey(cluster: Cluster, valkey: int, seed: int) -> None:
    random, servers = Random(seed), [Connection(port_of(cluster)), Connection(valkey)]
    for server in servers:
        server.send([["HELLO", str(2 + seed % 2)], ["DEL", "k"]])
    differences = []
    for _ in range(300):
        script = expand("math.randomseed(<small>) <step> <step> return <value>", random)
        commands = [["EVAL", script, "1", "k", "arg"], ["TYPE", "k"]]
        ours, theirs = ([normal(it) for it in server.send(commands)] for server in servers)
        if ours != theirs:
            differences.append(f"{script}\n  {ours}\n  {theirs}")
            for server in servers:
                server.send([["DEL", "k"]])
    assert not differences, "\n".join(sorted(differences, key=len)[:5])
