"""Polling for a state that no command announces."""

import time
from collections.abc import Callable

import httpx
from dunlin.testing import Cluster


def wait_until(is_reached: Callable[[], object]) -> None:
    """Fails the test unless the condition holds within 30 seconds."""
    deadline = time.monotonic() + 30
    while not is_reached():
        assert time.monotonic() < deadline, "the condition did not hold within 30 s"
        time.sleep(0.05)


def wait_until_whole(cluster: Cluster, http: httpx.Client) -> None:
    """Waits until each node is ready, and reaches all others."""
    paths = ("/readyz", "/v1/kv/default?consistency=all&timeout=500ms")
    urls = [node + path for node in cluster.urls for path in paths]
    wait_until(lambda: all(http.get(url).is_success for url in urls))
