"""nginx in front of a cluster, with the configuration of the manual."""

import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from waiting import wait_until

_MANUAL = Path(__file__).resolve().parents[2] / "docs/http.md"


@contextmanager
def run_nginx(urls: list[str], folder: Path) -> Iterator[str]:
    """Balances between three nodes, and yields its URL."""
    program = shutil.which("nginx") or pytest.fail("nginx is missing: install it", pytrace=False)
    with socket.create_server(("127.0.0.1", 0)) as free:
        host, port = free.getsockname()
    [block] = re.findall(r"(?s)```nginx\n(.*?)```", _MANUAL.read_text())
    addresses = {f"748{at}": it.rpartition(":")[2] for at, it in enumerate(urls)}
    block = re.sub(r"(?<=:)(748\d|8080)", lambda it: addresses.get(it[0], str(port)), block)
    kinds = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
    paths = "".join(f"{it}_temp_path {it};" for it in kinds)
    head = "daemon off; master_process off; pid pid; events {}"
    (folder / "conf").write_text(f"{head} http {{ access_log off; {paths} {block} }}")

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((host, port)) == 0

    with subprocess.Popen([program, "-p", folder, "-c", "conf", "-e", "log"]) as process:
        try:
            wait_until(listens)
            yield f"http://{host}:{port}"
        finally:
            process.terminate()
