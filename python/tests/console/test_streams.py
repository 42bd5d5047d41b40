"""The nginx settings and the browser code of docs/http.md keep a watch going."""

import re
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Page

from dunlin import Client
from dunlin.testing import Cluster

NGINX = Path("/usr/sbin/nginx")
GUIDE = (Path(__file__).parents[3] / "docs/http.md").read_text()
BLOCKS = dict(re.findall(r"(?ms)^```(nginx|js)\n(.*?)^```", GUIDE))


@pytest.fixture
def proxy(cluster: Cluster, tmp_path: Path) -> Iterator[str]:
    """nginx, whose three upstream servers are all the first node."""
    if not NGINX.exists():
        pytest.skip(f"a watch behind nginx: there is no {NGINX}")
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    settings = re.sub(r"127.0.0.1:748\d", cluster.urls[0].removeprefix("http://"), BLOCKS["nginx"])
    settings = settings.replace("127.0.0.1:8080", address)
    for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"):
        settings += f"{kind}_temp_path {kind};"
    (tmp_path / "nginx.conf").write_text(
        f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {settings}}}"
    )
    words = [NGINX, "-p", tmp_path, "-e", "stderr", "-c", "nginx.conf"]
    with subprocess.Popen(words, process_group=cluster._guard.pid) as nginx:
        try:
            cluster._await(lambda: cluster._succeeds(f"http://{address}/healthz"), "no nginx")
            yield f"http://{address}"
        finally:
            nginx.kill()


def open_blank(page: Page, origin: str) -> None:
    page.route("**/blank", lambda route: route.fulfill(content_type="text/html", body=""))
    page.goto(f"{origin}/blank")


def test_an_event_source_outlives_a_restart_behind_nginx(
    page: Page, proxy: str, cluster: Cluster, db: Client
) -> None:
    path = f"/v1/watch/{db.keyspace}/a.html"
    with Client(proxy, keyspace=db.keyspace) as proxied:
        proxied.put("large", bytes(300_000))
    open_blank(page, proxy)
    script = """path => {
        const source = new EventSource(path), seen = window.seen = [];
        for (const name of ["ready", "put"]) source.addEventListener(name, () => seen.push(name));
    }"""
    page.evaluate(script, path)
    page.wait_for_function("seen.includes('ready')")
    with page.expect_response(proxy + path):
        cluster.nodes[0].kill()
        db.put("a.html", "1")
        assert httpx.get(proxy + path, trust_env=False).status_code == 502
    cluster.heal()
    page.wait_for_function("seen.includes('put')")


def test_the_function_resumes_after_silence_and_errors(
    page: Page, cluster: Cluster, db: Client
) -> None:
    open_blank(page, cluster.urls[0])
    page.clock.install()
    page.add_script_tag(content=BLOCKS["js"])
    start = """path => {
        const seen = window.seen = [];
        window.end = watch(path, name => seen.push(name), error => seen.push(error.message));
    }"""
    page.evaluate(start, f"/v1/watch/{db.keyspace}/a")
    page.wait_for_function("seen.includes('ready')")
    page.route("**/v1/watch/**", lambda route: route.fulfill(status=502))
    with page.expect_response(lambda it: it.request.method == "HEAD"):
        # To the page, the stream has been silent for this long.
        page.clock.fast_forward(4000)
    db.put("a", "1")
    page.unroute("**/v1/watch/**")
    page.clock.fast_forward(1500)
    page.wait_for_function("seen.includes('put')")
    page.evaluate("end()")
    page.evaluate(start, "/v1/watch/unknown")
    page.wait_for_function("seen.includes('404 Not Found')")
