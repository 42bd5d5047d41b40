"""The fixtures. pytest finds them through the entry point of the package."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import pytest

from ..blocking import Client
from .cluster import Cluster

_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def _dunlin_shared_cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def dunlin_cluster(_dunlin_shared_cluster: Cluster) -> Iterator[Cluster]:
    """A cluster of three nodes, shared by all tests. After each test, all nodes run again."""
    yield _dunlin_shared_cluster
    _dunlin_shared_cluster.heal()


@pytest.fixture
def dunlin_client(dunlin_cluster: Cluster) -> Iterator[Client]:
    """A client of `dunlin_cluster`, in an empty keyspace that is dropped after the test."""
    keyspace = f"test-{next(_numbers)}"
    dunlin_cluster.create_keyspace(keyspace)
    with dunlin_cluster.client(keyspace) as client:
        yield client
    dunlin_cluster.heal()
    dunlin_cluster.drop_keyspace(keyspace)


@pytest.fixture
def dunlin_environment(dunlin_cluster: Cluster, dunlin_client: Client) -> dict[str, str]:
    """The environment for a subprocess whose clients use the keyspace of `dunlin_client`."""
    own = {"DUNLIN_URL": ",".join(dunlin_cluster.urls), "DUNLIN_KEYSPACE": dunlin_client.keyspace}
    return dunlin_cluster.environment | own
