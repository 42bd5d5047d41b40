"""Transactions of the blocking client and the command line. See also clients/conformance."""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from dunlin import Client, ConditionFailed, DunlinError, InvalidRequest, OutcomeUnknown, op
from dunlin.testing import Cluster


def test_update_many_runs_again_if_a_key_that_it_only_read_has_changed(db: Client) -> None:
    def copy(a: bytes | None, _: bytes | None) -> tuple[bytes | None, bytes]:
        if a is None:
            db.put("a", "1")
        return a, a or b"stale"

    assert db.update_many(["a", "b"], copy) == db.get_many(["a", "b"]) == [b"1", b"1"]
    with pytest.raises(TypeError, match="2 values"):
        db.update_many(["a", "b"], lambda *_: "xy")


@pytest.mark.parametrize("arrives", [True, False])
def test_a_transaction_in_doubt_is_settled(
    cluster: Cluster, db: Client, flaky: Client, network: Any, tmp_path: Path, arrives: bool
) -> None:
    def interrupt(_: object) -> None:
        raise RuntimeError("stop")

    network.faults = [network.lose_answer if arrives else network.lose_request, interrupt]
    with pytest.raises(OutcomeUnknown) as doubt:
        flaky.with_options(timeout=60).transact([op.incr("a")])
    assert bool(db.settle(doubt.value)) == arrives

    op_id, keyspace = doubt.value.idempotency_key, ("--keyspace", db.keyspace)
    told = cluster.run("outcome", "--transaction", op_id, *keyspace)
    assert told["outcome"] == ("applied" if arrives else "not-applied")
    (file := tmp_path / "items").write_text('{"op": "incr", "key": "a"}')
    again = ("transact", str(file), "--op-id", op_id, *keyspace)
    if arrives:
        assert transact(cluster, *again) == told["results"]
    else:
        with pytest.raises(DunlinError, match="NOT_APPLIED"):
            cluster.run(*again)
    assert db.get("a") == (b"1" if arrives else None)


def transact(cluster: Cluster, *words: str, lines: str = "") -> list[dict[str, object]]:
    printed = subprocess.check_output(
        [cluster.program, *words], env=cluster.environment, input=lines, text=True
    )
    return [json.loads(it) for it in printed.splitlines()]


def test_the_command_applies_all_lines_or_none(
    cluster: Cluster, db: Client, tmp_path: Path
) -> None:
    words, file = ("transact", "--keyspace", db.keyspace), tmp_path / "items"
    incr = '{"op": "incr", "key": "a"}\n\n'
    for rest, error, message in [
        ('{"op": "check", "key": "b", "if_present": true}', ConditionFailed, "line 3"),
        ('{"op": "put"', InvalidRequest, "line 3"),
        (incr, InvalidRequest, "twice"),
        (incr * 100, InvalidRequest, "more than 100"),
    ]:
        file.write_text(incr + rest)
        with pytest.raises(error, match=message):
            cluster.run(*words, str(file))
    a, b = transact(cluster, *words, lines=incr + '{"op": "get", "key": "b"}')
    assert (a["number"], b["status"]) == (1, 404)
