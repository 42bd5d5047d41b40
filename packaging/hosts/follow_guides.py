"""Follows docs/deployment.md and docs/regions.md word for word, on seven hosts under systemd.

Usage: follow_guides.py PACKAGE. It also makes an operator's mistakes, and kills the first host.
"""

import shutil
import sys
from pathlib import Path

from drill import drill
from fleet import Fleet, isolate
from guide import ask, await_ready, blocks, follow, joins, refused

REGIONS = {"eu": ["db1", "db2", "db3"], "us": ["db4", "db5", "db6"], "witness": ["db7"]}
SAFE = "Any one host may now fail"


def install(fleet: Fleet, package: Path) -> None:
    _build, command = blocks("deployment.md", "Installing")[0].splitlines()
    for host in fleet.hosts:
        fleet.start(host)
        fleet.run(host, "mkdir -p target/dist")
        shutil.copy(package, fleet.path(host, "target/dist"))
        fleet.run(host, command)


def fail_on_a_taken_port(fleet: Fleet, host: str, command: str) -> None:
    hold = "import socket; s = socket.create_server(('', 6379)); print(flush=True); open(0).read()"
    with fleet.spawn(host, sys.executable, "-c", hold) as holder:
        assert holder.stdout and holder.stdout.readline()
        refused(fleet, host, command, "6379")
    assert fleet.attempt(host, "sudo systemctl is-enabled dunlin").stdout == "disabled\n"


def deploy(fleet: Fleet) -> None:
    init, first_use = blocks("deployment.md", "Three hosts")
    refused(fleet, "db1", init.removeprefix("sudo "), "needs root")
    fail_on_a_taken_port(fleet, "db1", init)
    printed = joins(follow(fleet, "db1", init))
    refused(fleet, "db3", printed["db2"], "not an address of this host")
    fail_on_a_taken_port(fleet, "db2", printed["db2"])
    config = fleet.path("db2", "/etc/dunlin/node.toml")
    settings = config.read_text()
    config.write_text(settings + '[public_tls]\ncert = "public.pem"\nkey = "public-key.pem"\n')
    refused(fleet, "db2", printed["db2"], "/etc/dunlin/public.pem (public_tls.cert)")
    config.write_text(settings)
    assert SAFE not in follow(fleet, "db2", printed["db2"])
    again = joins(fleet.run("db1", init))
    assert list(again) == ["db3"]
    assert SAFE in follow(fleet, "db3", printed["db3"])
    follow(fleet, "db1", first_use)

    fleet.run("db1", "sudo mv /etc/dunlin/authority /root")
    assert not joins(fleet.run("db1", init))
    assert SAFE in fleet.run("db3", printed["db3"])
    refused(fleet, "db3", again["db3"], "has files of a node")
    refused(fleet, "db2", "sudo dunlin init --address db2", "has files of a node")
    refused(fleet, "db2", "dunlin get a", "with sudo")
    refused(fleet, "db2", "cat /etc/dunlin/context.toml", "Permission denied")
    for block in blocks("deployment.md", "Connecting clients"):
        assert follow(fleet, "db2", block).rstrip().endswith("1")


def lose_the_first_host(fleet: Fleet) -> None:
    fleet.stop("db1")
    fleet.run("db3", "sudo dunlin put b 2 --timeout 60s")
    fleet.run("db3", "sudo dunlin context create spare --timeout 60s")
    assert fleet.run("db2", "dunlin --context laptop.toml get b --timeout 60s").strip() == "2"
    # Without its volume, the host must not bootstrap a second cluster.
    state = fleet.path("db1", "/var/lib/dunlin")
    (state / "data").rename(state / "away")
    fleet.start("db1")
    refused(fleet, "db1", blocks("deployment.md", "Three hosts")[0], "bootstrap")
    assert fleet.run("db1", "sudo dunlin get b --timeout 60s").strip() == "2"
    fleet.stop("db1")
    shutil.rmtree(state / "data", ignore_errors=True)
    (state / "away").rename(state / "data")
    fleet.start("db1")
    await_ready(fleet, "db1")


def add_a_region(fleet: Fleet) -> None:
    invite, *rest = blocks("regions.md", "Setting up")
    fleet.run("db1", "sudo dunlin keyspace create plain --replicas 3")
    said = follow(fleet, "db2", invite, typed="y\n")
    assert "regions: `plain`\n" in said and "--survive region" in said
    assert list(joins(said)) == REGIONS["us"] + REGIONS["witness"]
    for host, join in joins(said).items():
        follow(fleet, host, join)
    for block in rest:
        follow(fleet, "db2", block)
    assert not joins(fleet.run("db2", invite, typed="y\n"))
    refused(fleet, "db2", "sudo dunlin node invite db8 --yes", "--region")
    # While rebalancing, `status` can catch nodes one epoch behind.
    fleet.run("db1", "sudo dunlin node wait")
    await_ready(fleet, "db1")
    members = {it["address"]: it["region"] for it in ask(fleet, "db1", "status")["members"]}
    assert members == {f"{it}:7400": name for name, hosts in REGIONS.items() for it in hosts}
    assert "db7:7400" in fleet.path("db1", "/etc/dunlin/context.toml").read_text()
    for name in ["default", "plain"]:
        assert " eu=3\n" in fleet.run("db4", f"sudo dunlin keyspace show {name}")
    fleet.cut("us")
    refused(fleet, "db4", "sudo dunlin get a", "error")
    fleet.run("db1", "sudo dunlin put a 1 --level all --timeout 60s")
    fleet.reconnect()
    await_ready(fleet, "db4")


def check_front_ends(fleet: Fleet) -> None:
    """Every host serves each front end under the shared name, and only with a token."""
    for host in fleet.hosts:
        curl = f"curl -sSi --cacert ca.pem --connect-to ::{host}: "
        assert " 401" in fleet.run("db2", curl + "https://db.example:7480/v1/kv/default/a")
        assert " 403" in fleet.run("db2", curl + "https://db.example:7615/default/a")
        tls = "openssl s_client -quiet -verify_return_error -verify_hostname db.example"
        tls += f" -servername db.example -verify_quiet -CAfile ca.pem {host}:6379"
        with fleet.spawn("db2", *tls.split()) as it:
            assert "NOAUTH" in it.communicate("GET a\r\nQUIT\r\n", timeout=60)[0]


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    isolate()
    with Fleet(REGIONS) as fleet:
        install(fleet, Path(sys.argv[1]))
        for step in [deploy, lose_the_first_host, add_a_region, check_front_ends, drill]:
            print(f"-- {step.__name__}", flush=True)
            step(fleet)
    print("both guides work under systemd")


if __name__ == "__main__":
    main()
