"""Puts new keys through a host's HTTP API, at the default level, until stdin closes.

Usage: load.py HOST CA_FILE TOKEN KEYSPACE... Prints when each key was acknowledged, as JSON.
"""

import http.client
import itertools
import json
import ssl
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

PAUSE_SECONDS = 0.02


def main() -> None:
    _, host, ca, token, *keyspaces = sys.argv
    stop, tls = threading.Event(), ssl.create_default_context(cafile=ca)

    def write(keyspace: str) -> dict[str, float]:
        acknowledged, numbers = {}, itertools.count()
        node = http.client.HTTPSConnection(host, 7480, context=tls, timeout=60)
        while not stop.wait(PAUSE_SECONDS):
            key = f"{host}-{next(numbers)}"
            path = f"/v1/kv/{keyspace}/{key}?timeout=1s"
            node.request("PUT", path, key, {"Authorization": f"Bearer {token}"})
            with node.getresponse() as answer:
                answer.read()
                if answer.status == http.client.NO_CONTENT:
                    acknowledged[key] = time.monotonic()
        return acknowledged

    with ThreadPoolExecutor(len(keyspaces)) as pool:
        written = pool.map(write, keyspaces)
        sys.stdin.read()
        stop.set()
        json.dump(dict(zip(keyspaces, written, strict=True)), sys.stdout)


if __name__ == "__main__":
    main()
