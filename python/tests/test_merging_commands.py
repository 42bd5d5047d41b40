"""The command line in a merging keyspace."""

import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from dunlin.testing import Cluster

Run = Callable[..., str]


@pytest.fixture
def run(cluster: Cluster, tmp_path: Path) -> Iterator[Run]:
    def run(line: str, stdin: str = "", code: int = 0) -> str:
        """Returns stdout, or stderr if the command has to fail."""
        ran = subprocess.run(
            [cluster.program, *line.split(" ")],
            env=cluster.environment | {"DUNLIN_KEYSPACE": "cells"},
            cwd=tmp_path,
            input=stdin,
            capture_output=True,
            text=True,
        )
        assert ran.returncode == code, (line, ran.stderr)
        return ran.stderr if code else ran.stdout

    cluster.create_keyspace("cells", "--merging")
    yield run
    cluster.drop_keyspace("cells")


def test_maps_and_sets(run: Run) -> None:
    run("map put a/b x", "piped")
    run("shell", "map put a/b y -2\nmap put a/b z 3\nmap remove a/b z\nset add a/b m\n")
    assert run("map get a/b x") == "piped"
    assert "has no field `z`" in run("map get a/b z", code=3)
    cursor = json.loads(run("map items a/b --limit 1 --json"))["cursor"]
    assert run(f"map items a/b --cursor {cursor} --consistency all") == "y\t-2\n"
    assert run("map delete a/b") == "deleted 2 keys\n"
    assert run("set items a/b") == "m\n"
    assert run("set contains a/b m") == "true\n"
    assert "is a merging keyspace" in run("cluster set redis.databases default,cells", code=2)
    event = json.loads(run("watch --prefix a --initial --count 1 --json"))
    assert (event["type"], event["name"], event["field"]) == ("set", "a/b", "m")
    run("set delete a/b")
    run("set contains a/b m", code=3)
    for line in ["incr a/map/n", "lock a -- true", "put a 1", "watch a"]:
        assert "merging" in run(line, code=2)


def test_other_keyspaces_keep_set_as_put(run: Run, db: Any) -> None:
    db.put_many({"v/set/m": "kept", "v/map/f": "kept"})
    for key in ["k", "add", "items", "delete", "help"]:
        run(f"--keyspace {db.keyspace} set {key} v")
        assert db.get(key) == b"v"
    for line in ["map delete v", "set remove v m", "map put v f 1", "map items v"]:
        assert "--merging" in run(f"{line} --keyspace {db.keyspace}", code=2)
    assert db.get("v/set/m") == db.get("v/map/f") == b"kept"


@pytest.mark.parametrize(("form", "kind"), [("csv", "set"), ("jsonl", "{kind}")])
def test_imports_escape_names(run: Run, form: str, kind: str) -> None:
    names = ["x%2Fy", "u/set/admin", "a/b", "100%"]
    rows = {
        "csv": ["id", *names],
        "jsonl": [json.dumps({"id": it, "kind": "set"}) for it in names],
    }
    run(f"import - --format {form} --key-template t%2F{{id}}/{kind}/{{id}}", "\n".join(rows[form]))
    entries = json.loads(run("scan --json"))["entries"]
    assert {it["name"]: it["field"] for it in entries} == {f"t/{it}": it for it in names}


def test_exports_and_backups_keep_cells_and_ttls(run: Run, cluster: Cluster) -> None:
    def cells(keyspace: str) -> list[dict[str, Any]]:
        entries = json.loads(run(f"scan --sorted --json --keyspace {keyspace}"))["entries"]
        return [it | {"version": None} for it in entries]

    run("map put a%/\udcff f/g --ttl 1h", 'two\n"lines"')
    run("import - --format csv --key-template tags/set/{tag} --ttl 2h", "id,tag\n1,red\n")
    run("set add tags lasting")
    before = cells("cells")
    assert ["expires_at_millis" in it for it in before] == [True, False, True]
    run("backup create saved --keyspace cells")
    run("restore saved --keyspace cells --as copied --yes")
    assert cluster.run("keyspace", "show", "copied")["merging"]
    assert cells("copied") == before
    for line in ["scan --json", *(f"export --format {it}" for it in ["jsonl", "csv", "tsv"])]:
        run("delete --prefix= --yes --keyspace copied")
        run("import - --keyspace copied", run(line))
        assert cells("copied") == before, line
    cluster.drop_keyspace("copied")

    for option in ["", " --dry-run"]:
        rows = '{"key": "plain", "value": ""}\n{"key": "a/map/f", "value": ""}\n'
        assert "line 1: cannot store `plain`" in run(f"import -{option}", rows, code=2)
        assert "merging" in run(f"import {cluster.nodes[0].redis_url}{option}", code=2)
    assert cells("cells") == before


@pytest.mark.parametrize("verb", ["add", "remove", "contains", "items", "delete"])
def test_a_set_command_that_stores_a_key_says_so(cluster: Cluster, verb: str) -> None:
    words = [cluster.program, "set", verb, "online"]
    ran = subprocess.run(words, env=cluster.environment, capture_output=True, text=True, check=True)
    assert f"this is `dunlin put {verb}`" in ran.stderr
