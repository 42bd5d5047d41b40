"""The fixtures. pytest finds them through the entry point of the package."""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from ..blocking import Client
from ..errors import InvalidRequest
from .cluster import Cluster
from .faults import Faults

_numbers = itertools.count(1)


def pytest_configure(config: pytest.Config) -> None:
    about = "dunlin_cluster(nodes=3, regions=(), ...): arguments of the fixtures' `Cluster`"
    config.addinivalue_line("markers", about)


def _start(*args: Any, **options: Any) -> Cluster:
    if options.pop("borrowed", False):
        return Cluster(chaos=Faults())
    try:
        return Cluster(*args, **dict(options, chaos=options.get("chaos", True)))
    except InvalidRequest as error:
        # Releases before 0.1.2 lack the option.
        if "--chaos" not in str(error):
            raise
    return Cluster(*args, **options)


@pytest.fixture(scope="session")
def _dunlin_clusters() -> Iterator[Callable[..., Cluster]]:
    clusters: dict[str, Cluster] = {}

    def find(*args: Any, **options: Any) -> Cluster:
        if (name := repr((args, sorted(options.items())))) not in clusters:
            clusters[name] = running.enter_context(_start(*args, **options))
        return clusters[name]

    with ExitStack() as running:
        yield find


@pytest.fixture
def dunlin_cluster(
    request: pytest.FixtureRequest, _dunlin_clusters: Callable[..., Cluster]
) -> Iterator[Cluster]:
    """A cluster that all tests with the same mark share. A test's faults end with the test."""
    mark = request.node.get_closest_marker("dunlin_cluster")
    if mark:
        cluster = _dunlin_clusters(*mark.args, **mark.kwargs)
    elif os.environ.get("DUNLIN_CHAOS_URL"):
        cluster = _dunlin_clusters(borrowed=True)
    else:
        cluster = _dunlin_clusters()
    yield cluster
    cluster._clean_up()


@pytest.fixture
def dunlin_client(dunlin_cluster: Cluster) -> Iterator[Client]:
    """A client of `dunlin_cluster`, in an empty keyspace that is dropped after the test."""
    keyspace = f"test-{next(_numbers)}"
    if dunlin_cluster._is_borrowed:
        # All workers of pytest-xdist share this cluster.
        keyspace += f"-{os.getpid()}"
    dunlin_cluster.create_keyspace(keyspace)
    with dunlin_cluster.client(keyspace) as client:
        yield client
    dunlin_cluster._clean_up()
    dunlin_cluster.drop_keyspace(keyspace)


@pytest.fixture
def dunlin_environment(dunlin_cluster: Cluster, dunlin_client: Client) -> dict[str, str]:
    """The environment for a subprocess whose clients use the keyspace of `dunlin_client`."""
    own = {"DUNLIN_URL": ",".join(dunlin_cluster.urls), "DUNLIN_KEYSPACE": dunlin_client.keyspace}
    return dunlin_cluster.environment | own
