"""The fixtures. Tests share the cluster and the drivers, but get new clients and a new keyspace."""

from collections.abc import Callable, Iterator
from contextlib import closing

import httpx
import pytest
from dunlin.testing import Cluster, Faults

from driver import CLOCK_OFFSETS, Driver
from keyspace import Keyspace
from languages import LANGUAGES, PYTHON, Language
from nginx import run_nginx
from proxy import Proxy
from waiting import wait_until_whole

Drivers = Callable[[Language, str], Driver]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--stream-mib", type=int, default=1024, help="size of the largest value")


def pytest_itemcollected(item: pytest.Item) -> None:
    if sum(it.name in f"{item.path.name} {item.name}".lower() for it in LANGUAGES) != 1:
        raise pytest.UsageError(f"rename {item.nodeid}: `-k` must match it for one language")


@pytest.fixture(params=LANGUAGES, ids=lambda it: it.name)
def language(request: pytest.FixtureRequest) -> Language:
    assert isinstance(request.param, Language)
    if any(it in request.node.name for it in request.param.skips):
        pytest.skip("the client differs by design: see languages.py")
    return request.param


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    with Cluster(chaos=True) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def http(cluster: Cluster) -> Iterator[httpx.Client]:
    # Faults close idle connections.
    limits = httpx.Limits(max_keepalive_connections=0)
    with httpx.Client(base_url=cluster.urls[0], timeout=60, limits=limits, trust_env=False) as http:
        yield http


@pytest.fixture(scope="session")
def drivers() -> Iterator[Drivers]:
    running: dict[tuple[Language, str], Driver] = {}

    def find(language: Language, role: str) -> Driver:
        if (language, role) not in running or not running[language, role].is_running:
            running[language, role] = Driver(language, CLOCK_OFFSETS[role])
        return running[language, role]

    yield find
    for driver in running.values():
        driver.close()


@pytest.fixture
def keyspace(http: httpx.Client) -> Iterator[Keyspace]:
    yield (keyspace := Keyspace(http))
    keyspace.drop()


@pytest.fixture(scope="session")
def nginx(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with run_nginx(cluster.urls, tmp_path_factory.mktemp("nginx")) as url:
        yield url


@pytest.fixture
def urls(request: pytest.FixtureRequest, cluster: Cluster, nginx: str) -> list[str]:
    """Where clients connect. nginx would hide a fault, or avoid its node in the next test."""
    return cluster.urls if {"faults", "outages"} & {*request.fixturenames} else [nginx]


def _connected(driver: Driver, urls: list[str], keyspace: Keyspace) -> Iterator[Driver]:
    driver.connect(urls=urls, keyspace=keyspace.name)
    yield driver
    driver.reset()


@pytest.fixture
def db(
    drivers: Drivers, language: Language, urls: list[str], keyspace: Keyspace
) -> Iterator[Driver]:
    """The client under test."""
    yield from _connected(drivers(language, "db"), urls, keyspace)


@pytest.fixture
def other(
    drivers: Drivers, language: Language, urls: list[str], keyspace: Keyspace
) -> Iterator[Driver]:
    """A second client of the same language, in its own process."""
    yield from _connected(drivers(language, "other"), urls, keyspace)


@pytest.fixture
def foreign(drivers: Drivers, urls: list[str], keyspace: Keyspace) -> Iterator[Driver]:
    """A Python client, whatever the language under test."""
    yield from _connected(drivers(PYTHON, "foreign"), urls, keyspace)


@pytest.fixture
def proxy(cluster: Cluster, db: Driver) -> Iterator[Proxy]:
    """Puts a proxy between `db` and the nodes."""
    with closing(Proxy(cluster.nodes)) as proxy:
        db.connect(urls=proxy.urls)
        yield proxy
        proxy.intercept = lambda _: None
        db.reset()


@pytest.fixture
def faults(cluster: Cluster) -> Faults:
    """For faults that need no recovery. Use each in a `with` block."""
    return cluster.faults


@pytest.fixture
def outages(cluster: Cluster, http: httpx.Client, keyspace: Keyspace) -> Iterator[Faults]:
    """For faults that last until the test ends. They end before its keyspace is dropped."""
    yield cluster.faults
    # `heal` would also wait for anti-entropy, which the next test's new keyspace does not need.
    url = f"{cluster.faults.url}/faults"
    for fault in http.get(url).json()["faults"]:
        http.delete(f"{url}/{fault['id']}").raise_for_status()
    wait_until_whole(cluster, http)
