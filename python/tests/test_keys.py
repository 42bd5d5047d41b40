"""Keys, conditions, batches, scans, files and sessions on a healthy cluster."""

import asyncio
import gzip
import io
import os
import random
import zipfile
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx
import pytest

import dunlin
from dunlin import Client, op
from dunlin.testing import Cluster

LARGE = random.Random(1).randbytes((1 << 20) + 5)
ODD_KEYS = [".", "..", "a/../b", "a//b", "50% ?#+&=", "ключ", b"\x00\xff", "k" * 4096]


def test_any_bytes_come_back_by_every_way(db: Client) -> None:
    values = {key: b"\xff\x00" + os.fsencode(key) for key in ODD_KEYS}
    for key, value in values.items():
        db.put(key, value)
    assert [db.get(key) for key in values] == db.get_many(values) == list(values.values())
    scanned = {entry.key: entry.value for entry in db.scan()}
    assert scanned == {os.fsdecode(key): value for key, value in values.items()}
    assert list(db.keys("50% ?#+")) == ["50% ?#+&="]
    db.delete("..")
    assert db.get("..") is None
    assert db.delete_many(scanned) == len(values)
    assert list(db.keys()) == []
    db.put("empty", "")
    assert db.get("empty") == b""
    assert db.get_many(["empty", "none"]) == [b"", None]


def test_a_value_keeps_its_attributes_and_expiry(db: Client) -> None:
    packed = gzip.compress(b"text")
    attributes = {"content-encoding": "gzip", "owner": "Zoë"}
    version = db.put("a", packed, ttl=timedelta(hours=1), attributes=attributes, level="all")
    entry = db.get_entry("a", level="one")
    assert entry is not None
    assert (entry.value, entry.version, entry.attributes) == (packed, version, attributes)
    assert abs(entry.expires_at - datetime.now(UTC) - timedelta(hours=1)) < timedelta(minutes=5)
    assert db.batch([op.get("a")] * 2) == [entry, entry]
    assert db.expire("a", "never") > version
    assert db.get_entry("a").expires_at is None
    assert db.expire("missing", 5) is None


def test_conditions_and_limits_are_decided_by_the_cluster(db: Client) -> None:
    # Serial writes would refuse this default level.
    db = db.with_options(level="quorum")
    first = db.put("a", "5", if_absent=True)
    second = db.put("a", "7", if_version=first)
    assert db.incr("a", 3, max=10) == 10
    db.append("log", "ab", max_len=3)
    for refused in [
        lambda: db.put("a", "1", if_absent=True),
        lambda: db.put("a", "1", if_version=second),
        lambda: db.put("a", "1", if_value="7"),
        lambda: db.put("a", "9", if_greater=True),
        lambda: db.put("b", "1", if_present=True),
        lambda: db.delete("a", if_version=first),
        lambda: db.incr("a", max=10),
        lambda: db.incr("a", -11, min=0),
        lambda: db.append("log", "cd", max_len=3),
    ]:
        with pytest.raises(dunlin.ConditionFailed, match="PRECONDITION_FAILED"):
            refused()
    assert db.get_many(["a", "b", "log"]) == [b"10", None, b"ab"]
    db.put("a", "11", if_present=True)
    db.delete("a", if_value="11")
    assert db.get("a") is None


def test_an_update_begins_again_if_somebody_was_faster(db: Client) -> None:
    seen = []

    def change(old: bytes | None) -> bytes:
        seen.append(old)
        if old is None:
            db.put("a", "other", attributes={"owner": "ada"})
        return (old or b"") + b"!"

    assert db.update("a", change) == b"other!"
    assert seen == [None, b"other"]
    assert db.get_entry("a").attributes == {"owner": "ada"}
    assert db.update("a", lambda _: None) is None
    assert db.get("a") is None


def test_an_update_can_keep_the_expiry(db: Client) -> None:
    db.put("lasting", "1")
    db.update("brief", lambda _: "1", ttl="1h", keep_ttl=True)
    for key in ("lasting", "brief"):
        before = db.get_entry(key).expires_at
        assert (before is None) == (key == "lasting")
        assert db.update(key, lambda _: "2", ttl="2h", keep_ttl=True) == b"2"
        assert db.get_entry(key).expires_at == before
    db.update("brief", lambda _: "3")
    assert db.get_entry("brief").expires_at is None


def test_mistakes_are_named(db: Client) -> None:
    db.put("text", "abc")
    for mistake, code in [
        (lambda: db.get(""), "INVALID_KEY"),
        (lambda: db.get("é" * 2049), "INVALID_KEY"),
        (lambda: db.get("a", level="most"), "INVALID_ARGUMENT"),
        (lambda: db.get("a", level=4), "INVALID_LEVEL"),
        (lambda: db.put("a", "1", level=4), "INVALID_LEVEL"),
        (lambda: db.put("a", "1", ttl=0), "INVALID_ARGUMENT"),
        (lambda: db.put("a", "1", ttl=float("nan")), "INVALID_ARGUMENT"),
        (lambda: db.put("a", "1", ttl="10"), "INVALID_ARGUMENT"),
        (lambda: db.put("a", "1", attributes={"x": "1\r\nif-match: *"}), "INVALID_ARGUMENT"),
        (lambda: db.put("a", "1", attributes={"x": "1"}, if_value="0"), "INVALID_ARGUMENT"),
        (lambda: db.put("a", "1", idempotency_key="order 7"), "INVALID_ARGUMENT"),
        (lambda: db.incr("text"), "NOT_A_NUMBER"),
        (lambda: db.with_options(keyspace="none").get("a"), "UNKNOWN_KEYSPACE"),
        (lambda: db.with_options(keyspace="none").put("a", "1"), "UNKNOWN_KEYSPACE"),
        (lambda: db.open("a"), "NOT_FOUND"),
        (lambda: db.delete_prefix(""), "INVALID_ARGUMENT"),
        (lambda: db.watch(), "INVALID_ARGUMENT"),
        (lambda: db.watch("a", resume="x"), "INVALID_ARGUMENT"),
        (lambda: db.lock("a", ttl=0.01), "INVALID_ARGUMENT"),
    ]:
        with pytest.raises(dunlin.DunlinError) as raised:
            mistake()
        assert raised.value.code == code, raised.value
    for mistake, words in [
        (lambda: db.put("a", {"b": 1}), "json.dumps"),
        (lambda: db.put("a", "1", if_version=None), "if_absent"),
        (lambda: db.put("a", "1", if_absnet=True), "if_absnet"),
        (lambda: db.delete_many("abc"), "in a list"),
        (lambda: db.put_file("a", io.StringIO("1")), '"rb"'),
        (lambda: db.put_many([{"key": "a", "value": "1"}]), "a dict in place of"),
        (lambda: db.put_many(("id", "42")), "a str in place of"),
        (lambda: db.put_many([{"a", "1"}]), "a set in place of"),
        (lambda: db.put_many([*[("a", "1")] * 32_000, ("b", 2)]), "not int"),
        (lambda: db.put("a", True), "not bool"),
        (lambda: db.put(7, "1"), "not int"),
        (lambda: db.put("a", "1", if_greater=5), "True or False"),
        (lambda: db.put_file("a", {b"name": b"text"}), "in their order"),
        (lambda: db.lock("a", on_lost=asyncio.sleep), "cannot await"),
        (lambda: db.scan(limt=1), "limt"),
    ]:
        with pytest.raises(TypeError, match=words):
            mistake()
    assert list(db.keys()) == ["text"]


def test_batches_and_scans_have_any_size(
    flaky: Client, network: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    values = {f"k{n:04}": str(n).encode() for n in range(1010)}
    db = flaky.with_options(plain_writes=True)
    with monkeypatch.context() as patch:
        patch.setattr("dunlin._core.batch._GROUP_ITEMS", 1000)
        patch.setattr("dunlin._core.batch._REQUEST_BYTES", 1000)
        assert db.put_many(iter(values.items())) == 1010
    # Each has about 125 items, where their number alone would allow 250.
    assert max(request.content.count(b'"op"') for request in network.requests) < 150
    assert {entry.key: entry.value for entry in db.scan("k")} == values
    assert list(db.keys(limit=1001, order="desc")) == sorted(values, reverse=True)[:1001]
    assert [db.count(), db.count("k1", end="k1005"), db.count(end="")] == [1010, 5, 0]
    assert sorted(db.keys(start="k0007", end="k0009")) == ["k0007", "k0008"]
    # With one request at a time, the first is as large as a node allows.
    monkeypatch.setattr("dunlin._core.batch._UNDER_WAY", 1)
    assert db.get_many(values) == list(values.values())
    assert db.delete_prefix("k10", start="k1002") == 8
    assert list(db.keys("k1", order="asc")) == ["k1000", "k1001"]


def test_items_of_a_batch_keep_the_order_of_their_key_and_fail_alone(db: Client) -> None:
    items = [op.put("a", "1"), op.incr("a"), op.get("a"), op.put("a", "9", if_absent=True)]
    items += [op.put("large", LARGE), op.get("large"), op.get("none"), op.incr("b", 4)]
    items += [op.put("c", "1", attributes={"x": "y"}), op.get("c")]
    with pytest.raises(dunlin.BatchError, match="1 of 10 items") as raised:
        db.batch(items, level="all")
    results = raised.value.results
    assert (raised.value.code, list(raised.value.errors)) == ("PRECONDITION_FAILED", [3])
    assert (results[1].number, results[2].value, results[7].number) == (2, b"2", 4)
    assert (results[5].value, results[6], results[9].attributes) == (LARGE, None, {"x": "y"})
    assert [entry.value for entry in db.scan("large")] == [LARGE]
    [error] = db.batch([op.delete("a", if_value="0")], return_errors=True)
    assert isinstance(error, dunlin.ConditionFailed)


def test_files_stream_in_and_out(db: Client, tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "in.zip", "w") as archive:
        archive.writestr("large", LARGE)
        archive.writestr("small", "text")
    version = db.put_file("zip", tmp_path / "in.zip", if_absent=True)
    with pytest.raises(dunlin.ConditionFailed):
        db.put_file("zip", iter([LARGE]), if_absent=True)
    assert db.get_file("zip", tmp_path / "out.zip") == version
    assert (tmp_path / "out.zip").read_bytes() == (tmp_path / "in.zip").read_bytes()
    with db.open("zip") as file:
        assert (file.version, file.size) == (version, (tmp_path / "in.zip").stat().st_size)
        assert zipfile.ZipFile(file).read("small") == b"text"
        db.put_file("zip", (part for part in [b"one\n", b"", b"two\n"]))
        file.seek(0)
        with pytest.raises(dunlin.DunlinError, match="REPLACED"):
            file.read(1)
    with db.open("zip") as file:
        assert list(file) == [b"one\n", b"two\n"]
    db.put_file("empty", io.BytesIO())
    db.get_file("empty", tmp_path / "out.zip")
    assert (tmp_path / "out.zip").read_bytes() == b""
    assert sorted(os.listdir(tmp_path)) == ["in.zip", "out.zip"]


def test_a_download_is_synced_before_and_after_its_rename(
    db: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    db.put("a", "new")
    file = tmp_path / "file"
    file.write_text("old")
    file.chmod(0o640)
    syncs: list[tuple[int, str]] = []
    monkeypatch.setattr(os, "fsync", lambda it: syncs.append((os.stat(it)[1], file.read_text())))
    db.get_file("a", file)
    assert syncs == [(file.stat().st_ino, "old"), (tmp_path.stat().st_ino, "new")]
    assert file.stat().st_mode & 0o777 == 0o640


def test_a_session_goes_on_in_another_client(cluster: Cluster, flaky: Client, network: Any) -> None:
    session = flaky.session()
    tokens = [session.session_token]
    session.put("a", "1")
    tokens.append(session.session_token)
    session.put_many({"b": "2", "c": "3"})
    tokens.append(session.session_token)
    assert len(set(tokens)) == 3
    assert network.requests[-1].headers["x-dunlin-session"] == tokens[1]
    assert network.requests[-1].url.params["consistency"] == "session"
    with cluster.client(flaky.keyspace) as other:
        assert other.session(tokens[2]).get_many(["a", "c"]) == [b"1", b"3"]
        assert other.session(tokens[2]).count() == 3
        with pytest.raises(dunlin.InvalidRequest):
            other.session("damaged").get("a")


def test_every_write_sends_and_advances_the_session(flaky: Client, network: Any) -> None:
    db = flaky.session()
    lock = db.lock("job", ttl=600)
    for write, *arguments in [
        (db.put, "a", "1"),
        (db.incr, "a"),
        (db.append, "a", "0"),
        (db.expire, "a", 60),
        (db.update, "a", lambda _: "5"),
        (db.put_file, "a", iter([b"1"])),
        (db.batch, [op.incr("a"), op.incr("b"), op.put("c", "1")]),
        (db.delete, "b"),
        (db.delete_prefix, "a"),
        (lock.acquire,),
        (lock.release,),
    ]:
        before, network.requests = db.session_token, []
        write(*arguments)
        sent = [request.headers.get("x-dunlin-session") for request in network.requests]
        assert all(sent) and sent[0] == (before or "new"), write
        assert db.session_token != before, write
    # The level alone begins a session, too.
    flaky.put("a", "1", level="session")
    flaky.with_options(level="session").get("a")
    assert network.requests[-1].headers["x-dunlin-session"] != "new"
    with pytest.raises(dunlin.InvalidRequest, match="own session"):
        db.put_file("a", (entry.value for entry in db.scan()))


def test_attributes_are_written_back_as_they_are_stored(cluster: Cluster, db: Client) -> None:
    def stored(key: str) -> list[str]:
        fields = http.get(f"/v1/kv/{db.keyspace}/{key}?attributes=true").json()
        return [f"{it['name']}={it['value']}" for it in fields["attributes"]]

    with httpx.Client(base_url=db.url, trust_env=False) as http, db.watch("a") as watch:
        for pairs in [
            ["content-type=application/octet-stream"],
            ["Owner=Zoë", "owner= a+b&c=%\t"],
            ["a b=1\n2", "empty="],
            ["tag=x", "tag=y, z"],
            ["tag=x", "other=1", "tag=y"],
            ["Long=" + "é" * 2000],
            [f"a{n:02}=1" for n in range(90)],
        ]:
            options = [f"--attr={pair}" for pair in pairs]
            version = cluster.run("put", "a", " 1\r\n", "--keyspace", db.keyspace, *options)[
                "version"
            ]
            event = next(event for event in watch if event.version == version)
            with db.open("a") as file:
                batch = db.batch([op.get("a"), op.get("none")])
                for read in (db.get_entry("a"), batch[0], next(db.scan("a")), event, file):
                    db.put("copy", "1", attributes=dict(read.attributes))
                    assert stored("copy") == pairs, read
            assert db.update("a", lambda old: old + b"\xff") == b" 1\r\n\xff"
            assert stored("a") == pairs


def test_a_proxy_alters_no_attribute(db: Client, flaky: Client, network: Any) -> None:
    def proxy(request: httpx.Request) -> httpx.Response:
        request.headers = httpx.Headers([it for it in request.headers.raw if b"_" not in it[0]])
        response = network.real.handle_request(request)
        response.headers = httpx.Headers([*response.headers.raw, (b"via", b"\xff")])
        return response

    db.put("a", "1", attributes={"first_name": "Zoë"})
    network.faults = [proxy] * 10
    flaky.update("a", lambda _: "2")
    assert db.get_entry("a").attributes == {"first_name": "Zoë"}


def test_threads_that_share_a_scan_get_each_key_once(db: Client) -> None:
    db.put_many({"a": bytes(300_000), "b": bytes(300_000)})
    with ThreadPoolExecutor() as pool:
        parts = pool.map(list, [db.scan()] * 4)
        assert sorted(entry.key for part in parts for entry in part) == ["a", "b"]
