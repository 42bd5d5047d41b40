"""Gives an instrumented binary the work that profile-guided optimization learns from.

The compiler optimizes code for size if this never runs it. So it covers all four interfaces, and
the background work that has to be fast. The benchmarks have their own load generators and keys.
"""

import argparse
import json
import os
import random
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from io import BufferedReader
from itertools import cycle
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import urlopen

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "benches"))

from dunlin_dev import Cluster, Processes, folder_on_disk
from s3_load import Bucket

KEYS = 2_000
LOADED = 300_000
CONNECTIONS = 32
NATIVE = [
    "put --clients 256",
    "put --clients 128 --value-size 1000 --keys 20000 --seconds 8",
    "put --clients 4",
    "put --batch 100 --clients 8",
    f"get --no-auto-batch --clients 128 --stored --keys {LOADED}",
    f"get --stored --keys {LOADED}",
    f"get --level one --no-auto-batch --stored --keys {LOADED}",
    f"serial --no-auto-batch --stored --keys {LOADED}",
    f"ycsb-e --stored --keys {LOADED}",
    f"ycsb-e --unsorted --stored --keys {LOADED}",
    "mixed --keys 20000 --value-size 700",
    "cas --clients 128 --keys 3000 --seconds 4",
    "put --level serial --keys 10000000",
    "incr --hot",
]


def read_http(source: BufferedReader) -> bool:
    """Reads a response, and returns whether it is a success."""
    status, length = source.readline(), None
    while (line := source.readline().lower()).strip():
        if line.startswith(b"content-length:"):
            length = int(line[15:])
    if length is not None:
        source.read(length)
    elif status[9:12] != b"204":
        while chunk := int(source.readline(), 16):
            source.read(chunk + 2)
        source.readline()
    return status[9:10] == b"2"


def read_redis(source: BufferedReader) -> bool:
    line = source.readline()
    if line.startswith(b"$") and int(line[1:]) >= 0:
        source.read(int(line[1:]) + 2)
    elif line.startswith(b"*"):
        return read_replies(source, int(line[1:]))
    return line[:1] not in b"-"


def read_replies(source: BufferedReader, count: int) -> bool:
    """Reads all the replies, even after an error."""
    return sum(read_redis(source) for _ in range(count)) == count


def drive(
    addresses: list[str],
    requests: list[bytes],
    read: Callable[[BufferedReader], bool],
    seconds: float = 2,
    connections: int = CONNECTIONS,
) -> None:
    """Keeps a request in flight on each connection. Fails unless most of them succeed."""
    places = [address.rsplit(":", 1) for address in addresses]
    sockets = [
        socket.create_connection((host, int(port)), timeout=60)
        for _, (host, port) in zip(range(connections), cycle(places))
    ]
    sources = [it.makefile("rb") for it in sockets]
    following, results, end = cycle(requests), list[bool](), time.monotonic() + seconds
    while time.monotonic() < end or len(results) < len(requests):
        for it in sockets:
            it.sendall(next(following))
        results += map(read, sources)
    for it, source in zip(sockets, sources):
        source.close()
        it.close()
    if 2 * sum(results) < len(results):
        sys.exit(f"most requests like this one fail: {requests[0][:200]!r}")


def http(method: str, url: str, body: object = b"") -> bytes:
    address = urlsplit(url)
    head = f"{method} {address.path}?{address.query} HTTP/1.1\r\nHost: {address.netloc}\r\n"
    if not isinstance(body, bytes):
        head, body = f"{head}Content-Type: application/json\r\n", json.dumps(body).encode()
    return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body


def command(*words: object) -> bytes:
    parts = "".join(f"${len(str(it))}\r\n{it}\r\n" for it in words)
    return f"*{len(words)}\r\n{parts}".encode()


def keys(prefix: str, count: int = KEYS) -> list[str]:
    return random.sample([f"{prefix}:{it:07}" for it in range(KEYS)], count)


def write_ids(address: str) -> Iterator[str]:
    with urlopen(f"http://{address}/v1/hello/default") as answer:
        hello = json.load(answer)
    while True:
        yield f"{hello['time_micros']}.{random.getrandbits(64):016x}.{hello['basis']}"


def train_http(addresses: list[str]) -> None:
    url, value = f"http://{addresses[0]}/v1/kv/default", "v" * 200

    def run(requests: list[bytes], seconds: float = 2, connections: int = CONNECTIONS) -> None:
        drive(addresses, requests, read_http, seconds, connections)

    def batch(op: str, fields: Callable[[], dict[str, str]]) -> bytes:
        items = [{"op": op, "key": key, **fields()} for key in keys("http", 50)]
        return http("POST", f"{url}:batch", {"items": items})

    def transaction() -> bytes:
        items = [{"op": "incr", "key": key, "by": 1} for key in keys("sum", random.choice([2, 3]))]
        return http("POST", f"{url}:transact", {"items": items})

    ids = write_ids(addresses[0])
    run([http("PUT", f"{url}/{it}?write_id={next(ids)}", value.encode()) for it in keys("http")])
    run([batch("put", lambda: {"value": value, "write_id": next(ids)}) for _ in range(200)], 1, 8)
    run([batch("put", lambda: {"value": value}) for _ in range(200)], 1, 8)
    run([batch("get", dict) for _ in range(200)], 1, 8)
    run([http("PUT", f"{url}/{it}", value.encode()) for it in keys("http")], 3)
    run([http("GET", f"{url}/{it}") for it in keys("http")], 3)
    run([http("PUT", f"{url}/{it}?ttl=2s", value.encode()) for it in keys("brief")], 1)
    run([http("GET", f"{url}?prefix={it[:-1]}&order=asc") for it in keys("http", 200)], 1)
    run([http("DELETE", f"{url}/{it}") for it in keys("http")], 1)
    run([transaction() for _ in range(KEYS)], 12, 96)
    large = random.randbytes(6 << 20)
    run([http("PUT", f"{url}/{it}", large) for it in "abcd"], 2, 1)
    run([http("GET", f"{url}/{it}") for it in "abcd"], 1, 1)


def train_s3(address: str, bucket: Bucket) -> None:
    for names, size, connections in [(keys("s3", 500), 3_000, CONNECTIONS), (["e"], 6 << 20, 1)]:
        for method, body in [("PUT", random.randbytes(size)), ("GET", b"")]:
            urls = [bucket.signed(method, it.replace(":", "/")) for it in names]
            drive([address], [http(method, it, body) for it in urls], read_http, 2, connections)
    listing = bucket.signed("GET", "", {"list-type": "2", "prefix": "s3/", "max-keys": "100"})
    drive([address], [http("GET", listing)], read_http, 1, 4)


def train_redis(addresses: list[str]) -> None:
    value = "v" * 50
    singles: list[tuple[str, tuple[object, ...]]] = [
        ("string", ("SET", value)),
        ("string", ("GET",)),
        ("number", ("INCR",)),
        ("hash", ("HSET", "field", value)),
        ("hash", ("HGETALL",)),
    ]
    for prefix, (name, *rest) in singles:
        requests = [command(name, key, *rest) for key in keys(prefix)]
        drive(addresses, requests, read_redis, 3 if prefix == "string" else 1)
        pipelines = [b"".join(requests[at : at + 20]) for at in range(0, KEYS, 20)]
        drive(addresses, pipelines, lambda it: read_replies(it, 20), 1, 8)


def train_background(cluster: Cluster, folder: Path, pid: int) -> None:
    """Runs catch-up, rebalancing and the bulk commands."""
    load = cluster.start("bench", "put", "--seconds", "8", "--rate", "8000", "--keys", "1000000")
    os.kill(pid, signal.SIGSTOP)
    try:
        load.wait()
    finally:
        os.kill(pid, signal.SIGCONT)
    cluster.ask("repair", "--timeout", "10m")
    cluster.ask("verify", "--cluster", "--timeout", "10m")
    cluster.ask("backup", "create", folder / "backup", "--keyspace", "bulk", "--rate", 0)
    cluster.ask("restore", folder / "backup", "--keyspace", "bulk", "--as", "copy", "--yes")
    cluster.ask("export", folder / "rows.jsonl", "--keyspace", "bulk")
    cluster.ask("import", folder / "rows.jsonl", "--keyspace", "copy")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as free:
        free.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{free.getsockname()[1]}"
    token = cluster.ask("node", "invite", "--zone", "z4", "--yes")["token"]
    config = cluster.ask("node", "join", token, "--address", address)["serve"].split()[-1]
    cluster.start("serve", "--stop-with-stdin", "--config", config)
    cluster.ask("node", "wait")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with -Cprofile-generate")
    program = parser.parse_args().program
    random.seed(1)
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as name:
        # The processes write their profiles when they stop.
        with Processes() as processes:
            cluster = Cluster(program, name, processes)
            nodes, s3 = cluster.told["nodes"], cluster.told["s3"]
            cluster.ask("bench", "load", "--keys", LOADED, "--auto-batch")
            cluster.ask("keyspace", "create", "bulk")
            cluster.ask("bench", "load", "--keys", 50_000, "--keyspace", "bulk")
            for work in NATIVE:
                print("bench", work, flush=True)
                length = [] if "--seconds" in work else ["--seconds", 2]
                cluster.ask("bench", *work.split(), *length)
            print("HTTP, S3 and Redis", flush=True)
            train_http([it["http"] for it in nodes])
            address, secrets = nodes[0]["s3"], (s3["access_key"], s3["secret_key"])
            train_s3(address, Bucket(f"http://{address}/default", secrets, Path(name)))
            train_redis([it["redis"] for it in nodes])
            print("catch-up, backups and rebalancing", flush=True)
            train_background(cluster, Path(name), nodes[2]["pid"])
        # A restart replays the log.
        with Processes() as processes:
            Cluster(program, name, processes).ask("bench", "get", "--stored", "--seconds", 2)


if __name__ == "__main__":
    main()
