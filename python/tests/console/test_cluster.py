"""The pages that show how the cluster is."""

import re
import subprocess
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Locator, Page, expect

import dunlin
from dunlin.testing import Cluster


def row(page: Page, table: str, header: str) -> Locator:
    rows = page.get_by_role("table", name=table, exact=True).get_by_role("row")
    return rows.filter(has=page.get_by_role("rowheader", name=header, exact=True))


def visit(page: Page, name: str) -> None:
    page.get_by_role("navigation").get_by_role("link", name=name, exact=True).click()


@pytest.mark.usefixtures("load")
def test_pages_show_a_cluster_at_work(
    page: Page, dunlin_cluster: Cluster, dunlin_client: dunlin.Client, tmp_path: Path
) -> None:
    keyspace = dunlin_client.keyspace
    dunlin_client.put("busy", "value")
    dunlin_cluster.run("keyspace", "alter", keyspace, "--max-keys", "1000")
    dunlin_cluster.run("backup", "create", str(tmp_path / "backup"), "--keyspace", keyspace)
    page.goto(f"{dunlin_cluster.urls[0]}/console")
    expect(row(page, "Ring", "2")).to_contain_text(re.compile(r"ready.*100%.*\d ms"))
    expect(page.get_by_text("Nothing is moving")).to_be_visible()

    expect(page.get_by_role("link", name="Fullest disk")).to_contain_text(re.compile(r"\d%"))
    visit(page, "Nodes")
    expect(row(page, "Nodes", "2")).to_contain_text(re.compile(r"iB free of \d"))

    visit(page, "Keyspaces")
    card = page.get_by_role("region", name=keyspace)
    expect(card).to_contain_text(re.compile(r"Keys1of 1,000.*Repair lag\d.*Last backup.* s ago"))

    visit(page, "Traffic")
    puts = row(page, "Requests", "quorum").filter(has_text="put")
    expect(puts).to_contain_text(re.compile(r"put\d.* ms.* ms"))
    page.get_by_role("table", name="Hot keys").get_by_role("link", name="busy").first.click()
    expect(page.locator("pre")).to_have_text("value")


@pytest.mark.usefixtures("load")
def test_slow_disk_is_named(
    page: Page, dunlin_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    library = tmp_path / "slow_disk.so"
    source = Path(__file__).with_name("slow_disk.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    slow = dunlin_cluster.nodes[2]
    with monkeypatch.context() as patched:
        patched.setitem(dunlin_cluster.environment, "LD_PRELOAD", str(library))
        slow.restart()
    try:
        page.goto(f"{dunlin_cluster.urls[0]}/console")
        findings = page.get_by_role("list", name="Findings")
        expect(findings).to_contain_text("Node 3 has a slow disk: a sync takes")
        visit(page, "Nodes")
        expect(row(page, "Nodes", "3")).to_contain_text(re.compile(r"slow disk\d{3} ms"))
        expect(row(page, "Nodes", "1")).not_to_contain_text("slow disk")
    finally:
        slow.kill()


def test_killed_nodes_are_told(
    page: Page, dunlin_cluster: Cluster, dunlin_client: dunlin.Client
) -> None:
    own, other, _ = dunlin_cluster.nodes
    version = dunlin_client.put("a", "1")
    page.goto(f"{own.url}/console")
    expect(row(page, "Ring", "2")).to_contain_text("100%")

    other.kill()
    expect(row(page, "Ring", "2")).to_contain_text(re.compile("silent|down"))
    expect(page.get_by_role("heading", level=1)).to_contain_text(re.compile("attention|Too few"))
    page.goto(f"{own.url}/console#/keys?keyspace={dunlin_client.keyspace}&key=a")
    expect(page.locator("pre")).to_have_text("1")
    expect(row(page, "Replicas", "1")).to_contain_text(version)
    expect(row(page, "Replicas", "2")).to_contain_text("no answer")
    expect(page.locator("main")).not_to_contain_text("No node could be reached")

    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value").fill("2")
    own.kill()
    banner = page.locator("#banner")
    expect(banner).to_contain_text(re.compile("Node 1, which serves .* does not answer.* is from"))
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_text("may or may not have been made")).to_be_visible()

    # The page finds its node again, and the draft is still there.
    dunlin_cluster.heal()
    expect(banner).to_be_empty()
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_text("Saved.", exact=True)).to_be_visible()
    assert dunlin_client.get("a") == b"2"


def test_auto_remove_says_why_it_does_not_act(page: Page, dunlin_cluster: Cluster) -> None:
    dunlin_cluster.run("node", "auto-remove", "--after", "1h")
    try:
        page.goto(f"{dunlin_cluster.urls[0]}/console")
        expect(page.get_by_text("Auto-remove is on")).to_be_visible()
        dunlin_cluster.nodes[2].stop()
        findings = page.get_by_role("list", name="Findings")
        expect(findings).to_contain_text("Auto-remove will not remove node 3: ")
    finally:
        dunlin_cluster.run("node", "auto-remove", "--off")


def check_probes(http: httpx.Client) -> None:
    """Checks that `/readyz` says what real requests find."""
    assert http.get("/readyz").status_code == 200
    for keyspace in ["default", "ledger", "carts"]:
        for level in ["one", "quorum", "serial", "local-one", "local-quorum", "each-quorum"]:
            key = f"/v1/kv/{keyspace}/{level}?consistency={level}"
            probe = f"/readyz?keyspace={keyspace}&consistency={level}"
            is_ready = http.get(probe).status_code == 200
            # A request that cannot be served may be retried until its timeout.
            read = http.get(key if is_ready else f"{key}&timeout=100ms")
            assert is_ready == (read.status_code in (200, 404)), (probe, read.text)
            if is_ready and (level != "local-quorum" or keyspace == "carts"):
                http.put(key, content="").raise_for_status()


def test_lost_regions_are_told_with_their_consequences(page: Page) -> None:
    with Cluster(auth=True, regions=["eu", "us", "ap"]) as cluster:
        cluster.create_keyspace("ledger", "--replicas", "ap=1,eu=1", "--serial", "eu")
        levels = ["--read-level", "local-quorum", "--write-level", "local-quorum"]
        cluster.create_keyspace("carts", "--serial", "off", *levels)
        token = cluster.create_token("operator", write="*")
        eu, us, ap = cluster.nodes
        with httpx.Client(base_url=ap.url, headers={"Authorization": f"Bearer {token}"}) as http:
            http.put("/v1/kv/default/a?consistency=all", content="kept").raise_for_status()
            eu.kill()
            page.goto(f"{ap.url}/console")
            page.get_by_label("Token").fill(token)
            page.keyboard.press("Enter")
            headline = page.get_by_role("region", name="Availability")
            expect(headline).to_contain_text(
                'Region "eu" is unreachable. No quorum in ledger. Too few replicas in carts'
            )
            expect(headline).to_have_class(re.compile("bad"))
            us.stop()
            expect(headline).to_contain_text("No quorum in carts, default, ledger")
            check_probes(http)

        # The console starts, and reads keys, without a quorum.
        page.reload()
        expect(headline).to_contain_text("Reads and writes still work at one")
        expect(page.get_by_text("nodes 1 and 2 are not rebuilt")).to_be_visible()
        visit(page, "Keyspaces")
        expect(page.get_by_role("region", name="default")).to_contain_text("no quorum")
        expect(page.get_by_role("region", name="carts")).to_contain_text("default levels still")
        page.get_by_role("link", name="default").click()
        page.get_by_role("link", name="Read at one").click()
        page.get_by_role("region", name="List").get_by_text("a", exact=True).click()
        expect(page.locator("pre")).to_have_text("kept")


def test_token_gets_no_more_than_its_rights(page: Page) -> None:
    with Cluster(nodes=1, auth=True) as cluster:
        cluster.create_keyspace("secrets")
        with cluster.client() as client:
            client.put("a", "public")
        token = cluster.create_token("reader", read="default")
        page.goto(f"{cluster.urls[0]}/console#/keys?keyspace=default&key=a")
        for text in ["wrong", token]:
            page.get_by_label("Token").fill(text)
            page.keyboard.press("Enter")
            if text != token:
                expect(page.get_by_text("does not know this token")).to_be_visible()
        expect(page.locator("pre")).to_have_text("public")
        expect(page.get_by_role("button", name="Edit")).to_be_disabled()
        expect(page.get_by_role("button", name="Delete")).to_be_disabled()
        expect(page.get_by_text("Changes need the right write")).to_be_visible()
        expect(page.get_by_label("Keyspace").locator("option")).to_have_text(["default"])

        page.goto(f"{cluster.urls[0]}/console#/keys?keyspace=secrets")
        expect(page.get_by_role("region", name="List")).to_contain_text("needs the right read")

        page.get_by_role("button", name="Sign out").click()
        expect(page.get_by_label("Token")).to_be_visible()
        expect(page.get_by_role("button", name="Pause")).to_be_hidden()
        assert page.evaluate("sessionStorage.length + localStorage.length") == 0
