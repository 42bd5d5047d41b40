"""Each fault has an effect that a client can see, and that ends with the fault."""

import socket
import subprocess
import time
from collections.abc import Callable

import httpx
import pytest

import dunlin
from dunlin import Client
from dunlin.testing import Cluster, Node

HTTP = httpx.Client(trust_env=False, timeout=30, headers={"connection": "close"})


def ask(
    node: Node, db: Client, level: str, value: str | None = None, timeout: str = "10s"
) -> httpx.Response:
    """Reads the key `k`, or writes it without Paxos or retries."""
    url = f"{node.url}/v1/kv/{db.keyspace}/k?consistency={level}&timeout={timeout}"
    return HTTP.request("GET" if value is None else "PUT", url, content=value)


def redis(node: Node, *commands: str) -> bytes:
    """Sends a pipeline, and returns all replies."""
    url = httpx.URL(node.redis_url)
    with socket.create_connection((url.host, url.port), timeout=30) as connection:
        connection.sendall("\r\n".join([*commands, "QUIT", ""]).encode())
        return b"".join(iter(lambda: connection.recv(65536), b""))


def until(is_reached: Callable[[], object]) -> None:
    end = time.monotonic() + 60
    while not is_reached():
        assert time.monotonic() < end
        time.sleep(0.05)


def test_kill_stop_and_pause_and_other_faults_outlast_a_restart(
    cluster: Cluster, db: Client
) -> None:
    node, faults = cluster.nodes[2], cluster.faults
    db.put("k", "kept", level="all")
    with faults.pause(node), pytest.raises(httpx.ReadTimeout):
        HTTP.get(f"{node.url}/healthz", timeout=0.3)
    faults.cut(node)
    faults.pause(node)
    for end in (faults.stop, faults.kill):
        with end(node), pytest.raises(httpx.ConnectError):
            ask(node, db, "one")
    node.restart()
    with pytest.raises(httpx.RemoteProtocolError):
        ask(node, db, "one")
    faults.heal()
    assert ask(node, db, "all").text == "kept"


@pytest.mark.dunlin_cluster(regions=["eu", "us"])
def test_an_isolated_region_serves_only_level_one(cluster: Cluster, db: Client) -> None:
    eu, us, _ = cluster.nodes
    assert us.region == "us"
    ask(us, db, "all", "old").raise_for_status()
    cluster.faults.partition("us")
    ask(eu, db, "quorum", "new").raise_for_status()
    assert ask(us, db, "one").text == "old"
    # The front end has time to try the other nodes.
    assert ask(us, db, "quorum", timeout="3s").is_server_error
    cluster.heal()
    assert ask(us, db, "one").text == "new"


def test_a_one_way_partition_delivers_writes_but_no_replies(cluster: Cluster, db: Client) -> None:
    first, _, mute = cluster.nodes
    ask(first, db, "all", "old").raise_for_status()
    cluster.faults.partition(mute, one_way=True)
    assert ask(first, db, "all", "new", "500ms").json()["in_doubt"] is True
    assert ask(first, db, "all", timeout="100ms").json()["in_doubt"] is False
    until(lambda: ask(mute, db, "one").text == "new")


def test_delay_loss_and_slow_disks_hold_up_writes(cluster: Cluster, db: Client) -> None:
    node, faults = cluster.nodes[0], cluster.faults
    for inject in (lambda: faults.delay(3, by=0.2), lambda: faults.disk_slow(3, by=0.4)):
        with inject():
            assert ask(node, db, "all", "v").raise_for_status().elapsed.total_seconds() >= 0.4
    with faults.delay(by=600):
        assert ask(node, db, "all", "v", "100ms").is_server_error
    # These packets must not queue behind the delayed ones.
    with faults.loss(rate=0.01):
        until(lambda: ask(node, db, "all", "v").is_success)
    faults.loss(rate=0.999, duration=2)
    assert ask(node, db, "all", "v", "500ms").is_server_error
    until(lambda: ask(node, db, "all", "v").is_success)


def test_lag_gives_stale_reads_only_at_level_one(cluster: Cluster, db: Client) -> None:
    node, session = cluster.nodes[0], db.session()
    ask(node, db, "all", "old").raise_for_status()
    cluster.faults.lag(3, by=60)
    for it in cluster.nodes:
        ask(it, db, "quorum", "new").raise_for_status()
    assert [ask(it, db, "one").text for it in cluster.nodes] == ["old"] * 3
    assert redis(node, "SET lag v", "DUNLIN.LEVEL one", "GET lag").split()[2] == b"$-1"
    assert HTTP.get(f"{node.s3_url}/default/lag", headers={"x-dunlin-consistency": "one"}).is_error
    for it in cluster.nodes:
        session.put(f"own{it.id}", "v", level="quorum")
        with cluster.client(db.keyspace, urls=it.url) as there:
            assert there.get(f"own{it.id}", level="one") is None
            assert there.session(session.session_token).get(f"own{it.id}") == b"v"
    # Anti-entropy has had time, and the bound has passed.
    time.sleep(3)
    assert ask(node, db, "one").text == "old"
    for level in ("bounded=3s", "quorum", "serial"):
        assert [ask(it, db, level).text for it in reversed(cluster.nodes)] == ["new"] * 3


def test_full_disks_refuse_values_but_not_reads_or_deletes(cluster: Cluster, db: Client) -> None:
    node = cluster.nodes[0]
    ask(node, db, "all", "old").raise_for_status()
    with cluster.faults.disk_full("all"):
        assert ask(node, db, "quorum", "new", "2s").json()["code"] == "DISK_FULL"
        for level in "quorum", "serial":
            with pytest.raises(dunlin.DunlinError) as refused:
                db.put(level, "new", level=level)
            assert refused.value.code == "DISK_FULL"
        assert db.get("k") == b"old"
        db.delete("k")
    until(lambda: ask(node, db, "all", "new").is_success)


def test_skewed_clocks_expire_values_early_and_a_large_step_is_reported() -> None:
    with Cluster(chaos=True) as cluster, cluster.client() as db:
        with (
            cluster.faults.clock(3, by=-3600),
            pytest.raises(dunlin.DunlinError, match=r"ready|clock"),
        ):
            until(lambda: not cluster.run("status"))
        cluster.heal()
        expires_at = time.monotonic() + 3.5
        db.put("k", "v", ttl=3.5)
        cluster.faults.clock("all", by=4)
        # A node's time is a median, which moves once it has sampled its peers again.
        until(lambda: db.get("k") is None)
        assert time.monotonic() < expires_at
        cluster.heal()


@pytest.mark.parametrize("runs", [True, False])
def test_a_lost_reply_has_an_effect_and_a_cut_none(
    cluster: Cluster, db: Client, runs: bool
) -> None:
    node, inject = cluster.nodes[0], cluster.faults.lose_reply if runs else cluster.faults.cut
    for via, url in (("http", f"{node.url}/v1/kv"), ("s3", node.s3_url)):
        with inject(via=via, only="writes"):
            with pytest.raises(httpx.TransportError):
                HTTP.put(f"{url}/{db.keyspace}/{via}", content="v")
            assert HTTP.get(f"{url}/{db.keyspace}/{via}").is_success == runs
    add, get = f"INCR {db.keyspace}", f"GET {db.keyspace}"
    with inject(via="redis", only="writes"):
        assert redis(node, get, add, add) == b"$-1\r\n"
        assert redis(node, "MULTI", add, "EXEC") == b"+OK\r\n+QUEUED\r\n"
        assert redis(node, get).startswith(b"$1\r\n2" if runs else b"$-1")
    # The count is for all nodes together.
    inject(count=2, only="writes")
    assert [bool(redis(it, add)) for it in cluster.nodes] == [False, False, True]
    assert cluster.run("chaos", "list")["faults"] == []
    with cluster.faults.cut(after=100):
        assert redis(node, "SET short v", f"SET short {'v' * 200}") == b"+OK\r\n"
        assert redis(node, "GET short").startswith(b"$1\r\n")
    with inject(stall=60), pytest.raises(httpx.ReadTimeout):
        HTTP.get(f"{node.s3_url}/default/k", timeout=0.3)


def test_a_cut_ends_open_watches(cluster: Cluster) -> None:
    with HTTP.stream("GET", f"{cluster.urls[0]}/v1/watch/default?prefix=w") as watch:
        cluster.faults.cut()
        with pytest.raises(httpx.RemoteProtocolError):
            watch.read()


def test_transfers_are_cut_midway_under_tls() -> None:
    with Cluster(1, auth=True, tls=True, chaos=True) as cluster, cluster.client() as db:
        url, http = f"{cluster.urls[0]}/v1/kv/default/k", cluster._http
        db.put("k", bytes(1_000_000))
        cluster.faults.cut(after=100_000, count=2)
        with pytest.raises(httpx.TransportError):
            http.put(url, content=b"x" * 1_000_000)
        with http.stream("GET", url) as response, pytest.raises(httpx.TransportError):
            response.read()
        assert response.num_bytes_downloaded == 100_000
        assert http.get(url).content == bytes(1_000_000)


def test_the_command_line_and_the_api_explain_wrong_faults(cluster: Cluster) -> None:
    url = cluster.faults.url
    for line, said in [
        ("kill 9", "no node or region `9`: use 1 to 3"),
        ("explode 1", "explode"),
        ("pause 1 --by 1s", "no option `by`"),
        ("clock all --by 1h", "only a minority"),
        ("heal 99999", "no fault 99999"),
    ]:
        with pytest.raises(dunlin.DunlinError, match=said):
            cluster.run("chaos", *line.split())
    for body, said in [('{"fault": "explode"}', "`lose-reply`"), ("{" * 20_000, "limit")]:
        response = HTTP.post(f"{url}/faults", content=body)
        assert response.status_code == 400 and said in response.text
    assert HTTP.post(f"{url}0/faults", json={"fault": "cut"}).status_code == 404
    assert cluster.run("chaos", "list")["faults"] == []
    fault = cluster.run("chaos", "delay", "1", "--peers", "2", "--one-way", "--for", "1h")
    assert fault["description"].startswith("100ms delay from node 1 to node 2")
    assert [it["id"] for it in cluster.run("chaos", "list")["faults"]] == [fault["id"]]
    with pytest.raises(dunlin.InvalidRequest, match="only `dunlin dev --chaos`"):
        cluster.run("dev-node", "--config", str(cluster.nodes[0].config))


def test_a_region_outage_is_reported_as_it_is() -> None:
    with Cluster(regions=["eu", "us", "ca"], chaos=True) as cluster:
        for name in "system", "default":
            cluster.run("keyspace", "alter", name, "--replicas", "eu=1,us=1")
        cluster.run("keyspace", "alter", "default", "--serial", "eu")
        cluster.run("node", "wait")
        cluster.run("token", "list")
        for node in cluster.nodes:
            assert 'operation="get' not in HTTP.get(f"{node.url}/metrics").text
        cluster.faults.kill(1)

        def warnings(command: str) -> str:
            words = [cluster.program, "keyspace", *command.split()]
            ran = subprocess.run(words, env=cluster.environment, capture_output=True, text=True)
            return ran.stderr if ran.returncode == 0 else ""

        until(lambda: "until rebalancing ends" in warnings("alter default --serial us"))
        assert cluster.run("keyspace", "show", "default")["moving_partitions"] > 0
        assert "cannot check" in warnings("create new --replicas us=1")
