"""Responses that a proxy has replaced or damaged, and old nodes."""

import pytest

from driver import Driver, ok
from keyspace import Keyspace
from proxy import Proxy, Request, json_response, problem, response
from test_retries import WRITES, prepare, write

AMBIGUOUS = {
    "page": response(200),
    "json": json_response({"version": "1.2.3", "results": [{}]}),
    "problem": problem(504, "UPSTREAM_TIMEOUT"),
    "cut_problem": b'HTTP/1.0 410 X\r\nContent-Type: application/problem+json\r\n\r\n{"status":4',
}


@pytest.mark.parametrize("kind", AMBIGUOUS)
def test_an_ambiguous_response_puts_a_write_in_doubt(db: Driver, proxy: Proxy, kind: str) -> None:
    def replace(request: Request) -> bytes | None:
        if not request.is_write:
            return None
        return AMBIGUOUS[kind] if len(proxy.writes) == 1 else response(403)

    proxy.intercept = replace
    for name in ("incr", "put", "update", "batch_incr"):
        proxy.requests.clear()
        assert db.is_in_doubt(answer := write(db, name)), (name, answer)


def test_a_write_applies_once_after_a_foreign_success(
    db: Driver, keyspace: Keyspace, proxy: Proxy
) -> None:
    def replace(request: Request) -> bytes | None:
        is_hit = request.is_write and len(proxy.writes) == 2 and request.send_copy() < 300
        return response(200) if is_hit else None

    proxy.intercept = replace
    for name in ("put", "incr", "update", "batch_incr"):
        proxy.requests.clear()
        prepare(db, name)
        ok(write(db, name))
        assert proxy.writes[1].node is not proxy.writes[2].node
        assert keyspace.contents() == {b"k": WRITES[name][1]}


def test_a_value_without_a_length_is_not_taken_as_whole(db: Driver, proxy: Proxy) -> None:
    version = db("put", key="k", value="whole")
    proxy.intercept = lambda _: f'HTTP/1.0 200 OK\r\nETag: "{version}"\r\n\r\nwho'.encode()
    db.refusal("get", key="k", timeout=300)
    db.refusal("download", key="k", timeout=300)


def test_a_web_page_is_not_taken_as_a_value(db: Driver, proxy: Proxy) -> None:
    proxy.intercept = lambda _: response(200)
    db.refusal("get", key="k", timeout=300)
    db.refusal("download", key="k", timeout=300)


def test_failures_without_a_node_have_the_same_codes(db: Driver, proxy: Proxy) -> None:
    codes = {response(status): "BAD_FRAME" for status in (200, 307, 401, 403, 404, 408, 413)}
    codes |= {b"": "CONNECT", response(502): "CONNECT"}
    codes[problem(400, "INVALID_ARGUMENT")] = "VERSION_MISMATCH"
    proxy.intercept = lambda _: reply
    for reply, code in codes.items():
        # On a busy machine, the last attempt can time out.
        assert any(db.refusal("get", key="k", timeout=it) == code for it in (300, 3000)), reply
