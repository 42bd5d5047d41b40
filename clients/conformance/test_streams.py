"""Streamed uploads and downloads."""

import hashlib
import os
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from dunlin.testing import Cluster, Faults

from driver import Driver
from keyspace import Keyspace
from languages import Language
from proxy import Proxy, Request, response

MIB = 1 << 20


@pytest.fixture
def path(tmp_path: Path) -> Iterator[str]:
    yield str(file := tmp_path / "value")
    file.unlink(missing_ok=True)


def fill(path: str, size: int) -> dict[str, Any]:
    """Writes a random file, and returns what its download must report."""
    digest = hashlib.sha256()
    with open(path, "wb") as file:
        for start in range(0, size, MIB):
            file.write(part := random.randbytes(min(MIB, size - start)))
            digest.update(part)
    return {"len": size, "sha256": digest.hexdigest()}


def test_values_stream_up_and_down(db: Driver, path: str) -> None:
    key = b"a/../\xff:put"
    assert db("download", key=key) is None
    for size in (0, MIB // 4, MIB // 4 + 1, 2 * MIB + 1):
        expected = fill(path, size)
        assert db("upload", key=key, path=path)
        assert db("download", key=key) == expected


def test_an_upload_takes_a_condition_and_a_ttl(db: Driver, path: str) -> None:
    fill(path, 300_000)
    version = db("upload", key="k", path=path, if_absent=True, ttl=3_600_000)
    assert db.refusal("upload", key="k", path=path, if_absent=True) == "PRECONDITION_FAILED"
    entry = db("get", key="k")
    assert entry["version"] == version
    assert entry["expires_at_millis"] is not None


def test_a_truncated_download_is_an_error(
    db: Driver, proxy: Proxy, faults: Faults, path: str
) -> None:
    fill(path, MIB)
    db("upload", key="k", path=path)
    proxy.requests.clear()
    # A client may try to resume, so later requests are rejected.
    proxy.intercept = lambda _: response(403) if len(proxy.requests) > 1 else None
    with faults.cut(after=MIB // 2, count=1):
        db.refusal("download", key="k")
    assert proxy.requests[0].status == 200
    assert 0 < proxy.requests[0].response_bytes < MIB


def test_an_upload_without_a_reply_is_in_doubt(
    db: Driver, proxy: Proxy, faults: Faults, path: str
) -> None:
    expected = fill(path, 300_000)
    proxy.intercept = lambda it: response(403) if it.is_write and len(proxy.writes) > 1 else None
    with faults.lose_reply(only="writes", count=1):
        assert db.is_in_doubt(db.ask("upload", key="k", path=path))
    assert db("download", key="k") == expected


@pytest.mark.parametrize("level", [None, "one"], ids=["default", "one"])
def test_an_upload_is_safe_behind_a_proxy_that_resends_puts(
    db: Driver, keyspace: Keyspace, proxy: Proxy, path: str, level: str | None
) -> None:
    def resend(request: Request) -> None:
        if request.method == "PUT" and request.send_copy() < 300:
            keyspace.put("k", "later")

    fill(path, 300_000)
    proxy.intercept = resend
    db("upload", key="k", path=path, level=level)
    is_one_post = [it.method for it in proxy.writes] == ["POST"]
    assert is_one_post or keyspace.contents() == {b"k": b"later"}


def test_an_upload_with_a_foreign_success_is_in_doubt(db: Driver, proxy: Proxy, path: str) -> None:
    fill(path, 300_000)
    proxy.intercept = lambda it: response(200) if it.is_write else None
    assert db.is_in_doubt(db.ask("upload", key="k", path=path, timeout=2000))


def test_closing_cancels_a_stalled_upload(db: Driver, keyspace: Keyspace, path: str) -> None:
    os.mkfifo(path)
    with open(path, "r+b", buffering=0) as pipe:
        pipe.write(b"start")
        db.refusal("upload", key="k", path=path, close_after=200)
    assert keyspace.contents() == {}


def test_a_put_of_over_16_mib_is_sent_once_without_an_id(db: Driver, proxy: Proxy) -> None:
    proxy.intercept = lambda it: response(502) if it.is_write else None
    assert db.is_in_doubt(db.ask("put", key="k", value=bytes(16 * MIB + 1), timeout=3000))
    [request] = proxy.writes
    assert request.method == "POST"
    assert "write_id" not in request.target
    assert request.raw.count(0) == 16 * MIB + 1


@pytest.mark.slow
def test_a_huge_value_streams_in_bounded_memory(
    language: Language, pytestconfig: pytest.Config, path: str
) -> None:
    # A new driver has no earlier peak. A new node stores one copy, and frees it with the test.
    with closing(Driver(language, timeout_seconds=900)) as db, Cluster(1) as cluster:
        expected = fill(path, pytestconfig.getoption("stream_mib") * MIB)
        db.connect(urls=cluster.urls)
        db("upload", key="k", path=path)
        assert db("download", key="k") == expected
        assert db.peak_rss_bytes() < 200_000_000


def test_a_range_is_read_alone(db: Driver) -> None:
    value = bytes(range(251)) * 2000
    db("put", key="k", value=value)
    for offset, length in (0, 1), (262_000, 1000), (len(value) - 5, 100), (7, None):
        part = value[offset:][:length]
        expected = {"len": len(part), "sha256": hashlib.sha256(part).hexdigest()}
        assert db("download", key="k", offset=offset, length=length) == expected
    assert db("download", key="missing", offset=1, length=1) is None
