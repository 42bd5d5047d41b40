"""Clients load renewed certificates, and report those that cannot work."""

import asyncio
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import dunlin
from dunlin import AsyncClient, Client
from dunlin.testing import Cluster

AUTHORITY = """[ca]
default_ca = own
[own]
database = index
new_certs_dir = .
rand_serial = yes
default_md = default
policy = any
copy_extensions = copyall
[any]
"""


@pytest.fixture(scope="module")
def secure() -> Iterator[Cluster]:
    with Cluster(1, auth=True, tls=True) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def _files(secure: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for file in [secure.context, *secure.folder.glob("*.pem")]:
        shutil.copy(file, tmp_path)
    monkeypatch.chdir(tmp_path)


def expiring(seconds: int) -> str:
    """Returns the client's certificate with another expiry."""
    if not shutil.which("openssl"):
        pytest.skip("certificates that expire: there is no openssl")
    Path("openssl.conf").write_text(AUTHORITY)
    Path("index").write_text("")
    end = time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + seconds))
    script = f"""openssl x509 -x509toreq -in client.pem -key client-key.pem -out request.pem \
            -copy_extensions copyall &&
        openssl ca -batch -notext -preserveDN -config openssl.conf -cert ca.pem -in request.pem \
            -keyfile ca-key.pem -startdate 20200101000000Z -enddate {end}"""
    return subprocess.check_output(script, shell=True, text=True)


def test_requests_use_new_files_once_they_match(secure: Cluster, tmp_path: Path) -> None:
    secure.run("certificate", "client", "reader", "--read", "default")
    options = {"ca": "ca.pem", "cert": ("reader.pem", "reader-key.pem")}

    async def main() -> None:
        with Client(secure.urls, **options) as db, pytest.MonkeyPatch.context() as patch:
            async with AsyncClient(secure.urls, **options) as aio:
                patch.chdir("/")
                for suffix in (".pem", "-key.pem"):
                    with pytest.raises(dunlin.AccessDenied, match="FORBIDDEN"):
                        db.put("a", "1")
                    with pytest.raises(dunlin.AccessDenied, match="FORBIDDEN"):
                        await aio.put("a", "1")
                    (tmp_path / f"client{suffix}").replace(tmp_path / f"reader{suffix}")
                db.put("a", "1")
                await aio.put("a", "1")

    asyncio.run(main())


def test_watches_and_waiters_outlive_a_certificate_only_if_it_is_renewed(secure: Cluster) -> None:
    with secure.client() as other, ThreadPoolExecutor() as pool:
        other.put("lock:job", "somebody")
        lasting, short = Path("context.toml").read_text(), expiring(3)
        for name in ("renewed", "stale"):
            Path(name).write_text(lasting.replace('"client.pem"', f'"""{short}"""'))
        with Client(context="renewed") as renewed, Client(context="stale") as stale:
            watches = [renewed.watch("b"), stale.watch("b")]
            locks = [it.lock("job", wait=30) for it in (renewed, stale)]
            waiters = [pool.submit(it.acquire) for it in locks]
            Path("renewed").write_text(lasting)
            for wait in (watches[1].poll, waiters[1].result):
                with pytest.raises(dunlin.AccessDenied, match="certificate"):
                    wait(30)
            other.delete("lock:job")
            other.put("b", "1")
            assert watches[0].poll(30).value == b"1"
            assert waiters[0].result()
            locks[0].release()
            for watch in watches:
                watch.close()


def test_an_expired_certificate_is_named_also_while_a_node_is_down(secure: Cluster) -> None:
    options = {"ca": "ca.pem", "cert": (expiring(-60), "client-key.pem")}

    async def main() -> None:
        async with AsyncClient(secure.urls, **options) as aio:
            await aio.lock("job", wait=20).acquire()

    with pytest.raises(dunlin.AccessDenied, match="certificate expired"):
        asyncio.run(main())
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        urls = [*secure.urls, f"https://127.0.0.1:{closed.getsockname()[1]}"]
        with Client(urls, timeout=0.3, **options) as db:  # noqa: SIM117
            with pytest.raises(dunlin.AccessDenied, match="certificate expired"):
                db.lock("job", wait=20).acquire()


def test_an_untrusted_cluster_is_an_error_until_the_ca_is_replaced(secure: Cluster) -> None:
    secure.run("certificate", "authority", "--out", "other")

    async def main() -> None:
        async with AsyncClient(context="context.toml", ca="other/ca.pem") as aio:
            with pytest.raises(dunlin.Unavailable, match="as `ca`"):
                await aio.watch("c").poll(20)
            with pytest.raises(dunlin.Unavailable, match="as `ca`"):
                await asyncio.wait_for(aio.lock("c").acquire(), 20)
            shutil.copy("ca.pem", "other")
            assert await aio.get("c") is None

    asyncio.run(main())
