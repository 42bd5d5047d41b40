#!/usr/bin/env python3
"""Compares the Python client's requests per CPU second with redis-py's, in turns.

Only this process's CPU time counts. Each client sends one request at a time, with values of 100
bytes and without TLS. It needs the packages dunlin and redis.

redis-py runs against one in-memory Valkey, and against the same Dunlin node at the same level. The
same client code takes more CPU time if it waits longer, or shares its cores with a busier server.
"""

import argparse
import asyncio
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import dunlin
import redis
import redis.asyncio
from dunlin.testing import Cluster
from dunlin_dev import Processes, folder_on_disk
from peers import free_ports, installed, output, wait_until

VALUE = b"v" * 100


async def rate(call: Callable[[str], Any], keys: list[str], is_async: bool) -> float:
    began = time.process_time()
    for key in keys:
        if not (await call(key) if is_async else call(key)):
            raise SystemExit(f"{key} is missing")
    return len(keys) / (time.process_time() - began)


async def compare(db: Any, node: str, valkey: str, requests: int, turns: int) -> None:
    is_async = isinstance(db, dunlin.AsyncClient)
    library: Any = redis.asyncio if is_async else redis
    for name, level, prefix, call in [
        ("`put`", "serial", "serial", partial(db.put, value=VALUE)),
        ("`put` at `one`", "one", "plain", partial(db.put, value=VALUE, level="one")),
        ("`get`", "quorum", "plain", db.get),
    ]:
        peers = [library.from_url(node, username=level, password="-"), library.from_url(valkey)]
        calls = [call, *(it.get if "get" in name else partial(it.set, value=VALUE) for it in peers)]
        keys = [f"{prefix}:{n}" for n in range(requests)]
        rates = [[await rate(it, keys, is_async) for it in calls] for _ in range(turns)]
        ours, *theirs = map(median, zip(*rates, strict=True))
        cells = " | ".join(f"{it:,.0f} ({ours / it:.2f})" for it in theirs)
        print(f"| {name}{', asyncio' if is_async else ''} | {ours:,.0f} | {cells} |", flush=True)
        for it in peers:
            await it.aclose() if is_async else it.close()


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="such as target/release/dunlin")
    parser.add_argument("--requests", type=int, default=1000, help="per turn [default: 1000]")
    parser.add_argument("--turns", type=int, default=7, help="[default: 7]")
    parser.add_argument("--nodes", type=int, default=3, help="[default: 3]")
    options = parser.parse_args()
    if min(options.requests, options.turns, options.nodes) < 1:
        parser.error("all numbers are at least 1")
    tempfile.tempdir = folder_on_disk()
    valkey, [port] = installed("valkey-server"), free_ports(1)
    with Cluster(options.nodes, program=options.program) as cluster, Processes() as processes:
        words = [valkey, "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
        processes.start(words, cwd=cluster.folder, stdout=subprocess.DEVNULL)
        ping = partial(output, valkey.with_name("valkey-cli"), "-p", port, "ping")
        wait_until("Valkey responds", lambda: "PONG" in ping())
        print("| Requests per CPU second | Dunlin | redis-py, same node | redis-py, Valkey |")
        print("|---|---:|---:|---:|")
        peers = str(cluster.nodes[0].redis_url), f"redis://127.0.0.1:{port}"
        with dunlin.Client(cluster.urls[0]) as db:
            await compare(db, *peers, options.requests, options.turns)
        async with dunlin.AsyncClient(cluster.urls[0]) as aio:
            await compare(aio, *peers, options.requests, options.turns)


if __name__ == "__main__":
    asyncio.run(main())
