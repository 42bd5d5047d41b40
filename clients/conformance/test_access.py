"""Tokens, TLS and client certificates."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from dunlin.testing import Cluster

from conftest import Drivers
from driver import Driver, command
from languages import Language


@pytest.fixture(scope="module")
def secure() -> Iterator[Cluster]:
    with Cluster(1, auth=True, tls=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def untrusted(secure: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of a CA that the cluster does not know."""
    folder = tmp_path_factory.mktemp("untrusted")
    secure.run("certificate", "authority", "--out", str(folder))
    return folder


@pytest.fixture
def db(drivers: Drivers, language: Language, secure: Cluster) -> Iterator[Driver]:
    """A client that trusts the cluster, and has no credentials."""
    (db := drivers(language, "db")).connect(urls=secure.urls, ca=str(secure.ca))
    yield db
    db.reset()


def certificate(secure: Cluster, ca: Path, out: Path) -> dict[str, str]:
    secure.run("certificate", "client", "--write=default", f"--authority={ca}", f"--out={out}")
    return {"cert": str(out / "client.pem"), "cert_key": str(out / "client-key.pem")}


def check_has_access(db: Driver, key: str) -> None:
    db("watch", name="w", key=key)
    db("put", key=key, value="v")
    assert db("next", name="w")["value"] == b"v"
    assert db("download", key=key)["len"] == 1
    assert db("lock", name=key, lease=15_000, wait=0)


def test_a_token_gives_access(db: Driver, secure: Cluster) -> None:
    db.connect(token=secure.create_token(name := f"writer-{db.language.name}", write="default"))
    check_has_access(db, name)


def test_a_token_for_reads_cannot_write(db: Driver, secure: Cluster) -> None:
    db.connect(token=secure.create_token(f"reader-{db.language.name}", read="default"))
    assert db.refusal("put", key="k", value="v") == "FORBIDDEN"
    assert db("get", key="k") is None
    assert db("batch", items=[command("get", key="k")]) == [{"ok": None}]


def test_a_missing_or_unknown_token_is_refused(db: Driver) -> None:
    for token in (None, "unknown"):
        db.connect(token=token)
        assert db.refusal("get", key="k") == "UNAUTHENTICATED"
        assert db.refusal("put", key="k", value="v") == "UNAUTHENTICATED"


def test_a_certificate_gives_access(db: Driver, secure: Cluster, tmp_path: Path) -> None:
    db.connect(**certificate(secure, secure.folder, tmp_path))
    check_has_access(db, f"certified-{db.language.name}")


def test_a_certificate_of_another_ca_is_refused(
    db: Driver, secure: Cluster, untrusted: Path, tmp_path: Path
) -> None:
    db.connect(**certificate(secure, untrusted, tmp_path))
    # In TLS 1.3, the rejection follows the handshake, and can look like a lost reply.
    code = db.refusal("get", key="k", timeout=1000)
    assert code in ("UNAUTHENTICATED", "CONNECT", "READ_TIMEOUT")


def test_a_node_of_another_ca_is_not_trusted(db: Driver, secure: Cluster, untrusted: Path) -> None:
    for ca in (str(untrusted / "ca.pem"), None):
        db.connect(ca=ca, token=secure.environment["DUNLIN_TOKEN"])
        # A client that retried until its timeout would be cancelled first.
        code = db.refusal("put", key="k", value="v", timeout=50_000, cancel_after=20_000)
        assert code == "CONNECT"
