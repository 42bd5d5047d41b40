"""`dunlin chaos run`: its environment, its results, and the processes that it must not leave."""

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from dunlin.testing.cluster import _find_program

KEY = "</script><img src=x>"
STALE_TEST = f"""
def test_stale(dunlin_client):
    for number in range(100):
        dunlin_client.put({KEY!r}, str(number))
    assert dunlin_client.get({KEY!r}, level="one") == b"99"
"""
# Each defines `add`, which returns "done", "in doubt" or "refused".
FAILING = {
    "python": """
def add(db):
    try:
        db.with_options(timeout=2).incr("n")
    except dunlin.OutcomeUnknown:
        return "in doubt"
    except dunlin.Unavailable:
        return "refused"
    return "done"
""",
    "rust": """
def add(_):
    code = subprocess.call([os.environ["DUNLIN_PROGRAM"], "incr", "n"], stdout=sys.stderr)
    return {0: "done", 5: "refused", 6: "in doubt"}[code]
""",
}
COUNTING = """
import dunlin, os, subprocess, sys, time
db, count, missing = dunlin.Client(), 0, {("in doubt", 0), ("in doubt", 1), ("refused", 0)}
# Refusals come in one of 100 slots of 100 ms, however many calls fit into those.
end = time.monotonic() + 100
while time.monotonic() < end:
    answer, before, count = add(db), count, int(db.get("n", level="serial") or 0)
    assert (answer, count - before) not in {("done", 0), ("refused", 1)} and count - before < 2
    if not (missing := missing - {(answer, count - before)}):
        sys.exit(0)
sys.exit(f"never seen: {missing}")
"""


def start(folder: Path, *words: str, **variables: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [_find_program(None), "chaos", "run", "--json", *words],
        cwd=folder,
        env=os.environ | variables | {"TMPDIR": str(folder)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
    )


def processes_in(folder: Path) -> list[Path]:
    found = []
    for link in Path("/proc").glob("[0-9]*/cwd"):
        with suppress(OSError):
            found += [link] * (link.readlink() == folder)
    return found


def test_seeds_stop_at_a_failure_and_production_is_out_of_reach(tmp_path: Path) -> None:
    names = (
        "DUNLIN_TOKEN DUNLIN_URL AWS_PROFILE AWS_SESSION_TOKEN AWS_ENDPOINT_URL_S3 REDISCLI_AUTH"
    )
    inherited = dict.fromkeys(names.split(), "prod.invalid") | {"CACHE": "rediss://prod.invalid"}
    script = 'setsid sleep 999 & [ ! -e env ] || exit 42; env >env; "$DUNLIN_PROGRAM" put k v >&2'
    run = start(tmp_path, "--seeds", "5..9", "--", "sh", "-c", script, KEPT="1", **inherited)
    passed, failed = map(json.loads, run.communicate()[0].splitlines())
    assert (run.returncode, passed["code"], failed["seed"]) == (42, "OK", 6)
    assert passed["requests"] > 0 and failed["requests"] == 0 and failed["faults"] > 0
    assert " chaos run --seed 6 -- sh -c " in failed["repeat"]
    seen = (tmp_path / "env").read_text()
    assert "prod.invalid" not in seen and "KEPT=1" in seen
    for name in ("DUNLIN_URL=http", "REDIS_URL=redis", "AWS_ENDPOINT_URL=http"):
        assert f"{name}://127.0.0.1:" in seen
    assert not processes_in(tmp_path) and not list(tmp_path.glob("dunlin-dev-*"))


def test_the_fixtures_meet_the_faults_and_the_timeline_marks_them(tmp_path: Path) -> None:
    (tmp_path / "test_app.py").write_text(STALE_TEST)
    words = ["--seeds", "0..3", "--faults", "lag,lose-reply", "--", sys.executable, "-m", "pytest"]
    result = json.loads(start(tmp_path, *words).communicate()[0].splitlines()[-1])
    assert result["exit_code"] == 1 and result["stale_reads"] > 0 and result["lost_replies"] > 0
    page = (tmp_path / result["timeline"]).read_text()
    assert "stale read: read at level one" in page and "lost reply: HTTP" in page
    assert "test_app.py::test_stale" in page and "contradict each other" not in page
    assert "1 failed" in (tmp_path / result["timeline"]).with_name("output.log").read_text()
    assert "<img" not in page and "&lt;/script&gt;&lt;img src=x&gt;" in page


@pytest.mark.parametrize("client", FAILING)
def test_failed_calls_reach_the_application_and_are_true(tmp_path: Path, client: str) -> None:
    (tmp_path / "app.py").write_text(FAILING[client] + COUNTING)
    run = start(tmp_path, "--fail-calls", "--faults", "none", "--", sys.executable, "app.py")
    result = json.loads(run.communicate()[0].splitlines()[-1])
    assert result["exit_code"] == 0 and result["failed_calls"] >= 3


def test_the_timeline_shows_the_items_of_a_transaction(tmp_path: Path) -> None:
    items = [{"op": "incr", "key": "ada", "by": -5, "min": 0}, {"op": "delete", "key": "bob"}]
    (tmp_path / "items").write_text("\n".join(map(json.dumps, items)))
    script = '"$DUNLIN_PROGRAM" transact <items >&2'
    run = start(tmp_path, "--faults", "none", "--", "sh", "-c", script)
    page = (tmp_path / json.loads(run.communicate()[0])["timeline"]).read_text()
    for text in ("add -5 in transaction", "PRECONDITION_FAILED", '"bob"', "another item has"):
        assert text in page


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_no_process_outlives_an_interruption(tmp_path: Path, number: signal.Signals) -> None:
    script = 'setsid sleep 999 & "$DUNLIN_PROGRAM" chaos pause 2; sleep 999'
    with start(tmp_path, "--", "sh", "-c", script) as run:
        assert "node 2 paused" in run.stdout.readline()
        assert len(processes_in(tmp_path)) > 5
        run.send_signal(number)
        run.communicate()
    assert run.returncode == (130 if number == signal.SIGINT else -9)
    for _ in range(100):
        time.sleep(0.1 if number == signal.SIGKILL and processes_in(tmp_path) else 0)
    assert not processes_in(tmp_path)
