"""Cuts `eu` off under load, fails it over, and restores it, as docs/regions.md says.

Its clients keep writing, although the operator vouches that it is stopped.
"""

import itertools
import json
import sys
import time
from pathlib import Path

from fleet import Fleet, until
from guide import ask, await_ready, blocks, follow, refused

# What the plan must announce for each keyspace.
PLAN = {
    "money": "available",
    "halves": "below-quorum",
    "ledger": "home",
    "profiles": "local-levels",
}
PHASE_SECONDS = 5


def keys_in(rows: str) -> set[str]:
    return {json.loads(row)["key"] for row in rows.splitlines()}


def eu_is_down(fleet: Fleet) -> bool:
    ended = fleet.attempt("db5", "sudo dunlin region failover eu --dry-run")
    assert ended.returncode == 0 or "is not down" in ended.stderr, ended
    return ended.returncode == 0


def drill(fleet: Fleet) -> None:
    failover, restore, apply = blocks("regions.md", "Failover")
    fleet.run("db1", "sudo dunlin keyspace create halves --replicas eu=3,us=3")
    fleet.run("db1", "sudo dunlin node wait; sudo dunlin put --keyspace ledger gone 1 --level all")
    rights = " ".join(f"--write {name}" for name in PLAN)
    token = fleet.run("db1", f"sudo dunlin token create load {rights}").strip()
    script, ca = Path(__file__).resolve().with_name("load.py"), fleet.path("db2", "ca.pem")
    loads = [fleet.spawn(it, sys.executable, script, it, ca, token, *PLAN) for it in ["db1", "db4"]]
    time.sleep(PHASE_SECONDS)
    assert not eu_is_down(fleet)

    fleet.cut("eu")
    cut_at = time.monotonic()
    for command in ["token revoke shop", "keyspace create during --replicas us=3"]:
        follow(fleet, "db5", f"sudo dunlin {command} --timeout 60s")
    fleet.run(
        "db2", "head -c 20M /dev/urandom > large; sudo dunlin put --keyspace ledger large < large"
    )
    fleet.run("db2", "sudo dunlin delete --keyspace ledger gone")
    until("`eu` is down", lambda: eu_is_down(fleet))
    plan = ask(fleet, "db5", "region failover eu --dry-run")
    announced = plan["unchanged"] | {it["keyspace"]: it["loss"] for it in plan["keyspaces"]}
    assert PLAN.items() <= announced.items(), announced
    refused(fleet, "db5", "sudo dunlin region failover eu --accept-loss -y", "--region-is-stopped")
    dry_run, failover = failover.splitlines()
    follow(fleet, "db5", dry_run)
    commanded_at = time.monotonic()
    follow(fleet, "db5", failover, typed="lose data\n")
    fleet.run("db5", "sudo dunlin node wait")
    time.sleep(PHASE_SECONDS)

    fleet.reconnect()
    reconnected_at = time.monotonic()
    follow(fleet, "db2", restore)
    await_ready(fleet, "db1")
    restored_at = time.monotonic()
    time.sleep(PHASE_SECONDS)
    eu, us = (json.loads(it.communicate()[0]) for it in loads)
    assert ask(fleet, "db1", "keyspace show ledger")["serial"] == "eu"

    print(f"The failover began {commanded_at - cut_at:.1f} s after the cut. Longest gaps in `us`:")
    print("keyspace  announced     outage  restore  acknowledged  lost")
    [export] = fleet.path("db2", "lost-writes").iterdir()
    for name, loss in PLAN.items():
        acknowledged = eu[name] | us[name]
        stored = keys_in(
            fleet.run("db1", f"sudo dunlin export --keyspace {name} --level each-quorum")
        )
        lost, times = acknowledged.keys() - stored, list(us[name].values())
        gaps = [
            max(b - a for a, b in itertools.pairwise(times) if (a < reconnected_at) == is_outage)
            for is_outage in [True, False]
        ]
        shown = " ".join(f"{gap:6.1f} s" for gap in gaps)
        print(f"{name:9} {loss:12}{shown} {len(acknowledged):13} {len(lost):5}", flush=True)
        assert bool(lost) == (loss == "home"), lost
        assert all(key in eu[name] for key in lost), lost
        assert lost <= keys_in("".join(it.read_text() for it in export.glob(f"{name}/*puts*")))
        serves_by = commanded_at if name in plan["unchanged"] else reconnected_at
        assert any(cut_at + 1 < at < serves_by for at in times), f"{name} did not serve"
        assert min(max(eu[name].values()), max(times)) > restored_at, f"{name} did not resume"
    apply_the_export(fleet, apply.replace("failover-7-1", export.name))
    stored = keys_in(fleet.run("db1", "sudo dunlin export --keyspace ledger --level each-quorum"))
    assert eu["ledger"].keys() <= stored, eu["ledger"].keys() - stored


def apply_the_export(fleet: Fleet, command: str) -> None:
    refused(fleet, "db2", "sudo dunlin get --keyspace ledger large", "NOT_FOUND")
    fleet.run("db2", "sudo dunlin get --keyspace ledger gone")
    follow(fleet, "db2", command, typed="y\n")
    fleet.run("db2", "sudo dunlin get --keyspace ledger large | cmp large")
    refused(fleet, "db2", "sudo dunlin get --keyspace ledger gone", "NOT_FOUND")
