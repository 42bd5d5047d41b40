"""A network that loses what a test tells it to, between a client and the real cluster."""

from collections.abc import Callable, Iterator

import httpx
import pytest

import dunlin
from dunlin.testing import Cluster


class Network(httpx.BaseTransport):
    """Each of `faults` handles one request, in place of passing it on.

    `hello` bypasses `faults` and `requests` unless `sees_hello` is set.
    """

    def __init__(self) -> None:
        self.real = httpx.HTTPTransport()
        self.faults: list[Callable[[httpx.Request], httpx.Response]] = []
        self.requests: list[httpx.Request] = []
        self.sees_hello = False

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        if "/hello/" in request.url.path and not self.sees_hello:
            return self.real.handle_request(request)
        self.requests.append(request)
        return (self.faults.pop(0) if self.faults else self.real.handle_request)(request)

    def lose_answer(self, request: httpx.Request) -> httpx.Response:
        self.real.handle_request(request).read()
        raise httpx.ReadError("the answer is lost")

    def lose_request(self, _: httpx.Request) -> httpx.Response:
        raise httpx.ReadError("the request is lost")

    def refuse(self, _: httpx.Request) -> httpx.Response:
        raise httpx.ConnectError("the connection is refused")

    def close(self) -> None:
        self.real.close()


@pytest.fixture
def db(dunlin_client: dunlin.Client) -> dunlin.Client:
    return dunlin_client


@pytest.fixture
def cluster(dunlin_cluster: Cluster) -> Cluster:
    return dunlin_cluster


@pytest.fixture
def network() -> Network:
    return Network()


@pytest.fixture
def flaky(cluster: Cluster, db: dunlin.Client, network: Network) -> Iterator[dunlin.Client]:
    """A client of the keyspace of `db`, behind `network`."""
    with cluster.client(db.keyspace, transport=network) as client:
        yield client
