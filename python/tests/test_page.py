"""The package installs as its page says, and runs the page's examples."""

import os
import pickle
import re
import shutil
import socket
import subprocess
import sys
import venv
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from flit_core import buildapi

import dunlin
from dunlin import Client
from dunlin.testing import Cluster

PACKAGE = Path(__file__).parents[1]
BLOCKS = re.findall(r"(?ms)^```python\n(.*?)^```", (PACKAGE / "README.md").read_text())
PIP = [sys.executable, "-m", "pip", "--disable-pip-version-check"]
INSTALL = ["install", "-q", "--no-compile"]
# The short examples take a client for granted.
RUNNER = """if True:
    import importlib.resources, sys, dunlin
    assert dunlin.__file__.startswith(sys.prefix), dunlin.__file__
    assert importlib.resources.files("dunlin").joinpath("py.typed").is_file()
    for block in sys.argv[1:]:
        with dunlin.Client() as db:
            print(block, flush=True)
            exec(block, {} if "import dunlin" in block else {"dunlin": dunlin, "db": db})
"""


def run(*words: str | Path, **options: Any) -> None:
    subprocess.run(words, check=True, stdin=subprocess.DEVNULL, **options)


@pytest.fixture
def user(cluster: Cluster, tmp_path: Path) -> Iterator[dict[str, str]]:
    """The whole environment of a user who runs `dunlin dev`."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1] - 80
    words = ["dev", "--nodes", "1", "--data", str(tmp_path / "dev"), "--port", str(port)]
    # As a process of the cluster, it ends with the tests.
    with cluster._start(words, subprocess.PIPE, None) as dev:
        try:
            assert b"ready\n" in dev.stdout
            yield {"XDG_RUNTIME_DIR": str(cluster.folder)}
        finally:
            dev.terminate()


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A copy, which also has the changes that are not committed yet."""
    ignore = shutil.ignore_patterns(".*", "__pycache__")
    return shutil.copytree(PACKAGE, tmp_path / "checkout/python", ignore=ignore).parent


@pytest.fixture
def wheel(checkout: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    with monkeypatch.context() as patch:
        patch.chdir(checkout / "python")
        return checkout.parent / buildapi.build_wheel(str(checkout.parent))


def test_the_wheel_runs_the_examples_in_a_fresh_environment(
    wheel: Path, user: dict[str, str], tmp_path: Path
) -> None:
    venv.create(tmp_path / "fresh", symlinks=True)
    python = tmp_path / "fresh/bin/python"
    run(*PIP, "--python", python, *INSTALL, wheel)
    for example in ("class Sessions", "def is_allowed", "def publish"):
        assert any(example in block for block in BLOCKS)
    run(python, "-c", RUNNER, *BLOCKS, cwd=tmp_path, env=user)


@pytest.mark.skipif(not shutil.which("git"), reason="the install from a git URL: there is no git")
def test_a_git_url_installs_what_the_wheel_has(wheel: Path, checkout: Path, tmp_path: Path) -> None:
    git = ["git", "-C", checkout, "-c", "user.name=Test", "-c", "user.email=test@localhost"]
    for words in (["init", "-q"], ["add", "."], ["commit", "-q", "-m", "Copy"]):
        run(*git, *words, env={"PATH": os.environ["PATH"]})
    url, target = f"git+{checkout.as_uri()}#subdirectory=python", tmp_path / "installed"
    run(*PIP, *INSTALL, "--no-deps", "--no-build-isolation", "--target", target, url)
    with zipfile.ZipFile(wheel) as archive:
        names = [name for name in archive.namelist() if not name.endswith("/RECORD")]
        assert "dunlin/__init__.py" in names
        assert [name for name in names if (target / name).read_bytes() != archive.read(name)] == []


def test_the_example_of_a_test_passes(dunlin_cluster: Cluster, dunlin_client: Client) -> None:
    [block] = [block for block in BLOCKS if block.startswith("def test_")]
    names: dict[str, Any] = {}
    exec(block, names)
    names["test_no_sale_is_lost"](dunlin_cluster, dunlin_client)


def test_the_wheel_has_its_licences_and_version(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        for name in ("LICENSE-APACHE", "LICENSE-MIT"):
            packed = archive.read(f"dunlin-{dunlin.__version__}.dist-info/licenses/{name}")
            assert packed == (PACKAGE.parent / name).read_bytes()


def test_the_process_pool_works_with_each_start_method(
    dunlin_environment: dict[str, str], db: Client, tmp_path: Path
) -> None:
    [block] = [block for block in BLOCKS if "ProcessPoolExecutor" in block]
    for method in ("fork", "forkserver", "spawn"):
        choice = f"import multiprocessing\nmultiprocessing.set_start_method({method!r}, True)\n"
        (script := tmp_path / "pool.py").write_text(choice + block)
        assert (
            subprocess.check_output([sys.executable, script], env=dunlin_environment) == b"4950\n"
        )
    assert db.count("text:") == 100

    entry = db.get_entry("text:1")
    assert pickle.loads(pickle.dumps(entry)) == entry
    with pytest.raises(dunlin.BatchError) as raised:
        db.batch([dunlin.op.incr("text:1")])
    assert pickle.loads(pickle.dumps(raised.value)).errors[0].code == "NOT_A_NUMBER"
    with pytest.raises(TypeError, match="in each worker"):
        pickle.dumps(db)


def test_the_environment_has_the_keyspace_unless_one_is_named(
    dunlin_environment: dict[str, str], cluster: Cluster, db: Client
) -> None:
    run(cluster.program, "put", "own", "1", env=dunlin_environment)
    run(cluster.program, "delete", "own", "--keyspace", "default", env=dunlin_environment)
    assert db.get("own") == b"1"
    assert "DUNLIN_KEYSPACE" not in cluster.environment
    with mock.patch.dict(os.environ, dunlin_environment):
        assert dunlin.AsyncClient().keyspace == db.keyspace
        assert Client(keyspace="default").keyspace == "default"
