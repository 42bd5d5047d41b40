"""Follows docs/tutorial.md."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from dunlin.testing import Cluster
from dunlin.testing._ports import reserve_ports

DOCS = Path(__file__).parents[2] / "docs"


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```", (DOCS / page).read_text())


@contextmanager
def dev_cluster(command: str, terminal: dict[str, Any]) -> Iterator[int]:
    """Runs a `dunlin dev` command on free ports, and yields its first HTTP port."""
    with (
        reserve_ports(3) as port,
        subprocess.Popen([*command.split(), "--port", str(port)], **terminal) as dev,
    ):
        try:
            assert "ready\n" in dev.stdout, f"`{command}` does not start"
            yield port + 80
        finally:
            dev.terminate()


@pytest.mark.skipif(not shutil.which("curl"), reason="the tutorial: there is no curl")
def test_the_tutorial_prints_what_it_shows(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/dunlin").symlink_to(cluster.program)
    path = f"{tmp_path}/bin:{os.environ['PATH']}"
    terminal = {
        "cwd": tmp_path,
        "env": {"PATH": path, "HOME": tmp_path, "XDG_RUNTIME_DIR": tmp_path},
        "stdin": subprocess.DEVNULL,
        "stdout": subprocess.PIPE,
        "text": True,
        # This group is killed when the tests end.
        "process_group": cluster._guard.pid,
    }
    [start] = blocks("tutorial.md", "sh")
    transcript = "".join(blocks("tutorial.md", "console"))
    steps = [step.split("\n", 1) for step in re.split(r"(?m)^\$ ", transcript)[1:]]
    assert steps
    script = "".join(f'{command}\necho "<exit $?>"\n' for command, _ in steps)
    with dev_cluster(start, terminal) as port:
        script = script.replace(":7480", f":{port}")
        output = subprocess.run(["sh", "-c", script], stderr=subprocess.STDOUT, **terminal).stdout

    results = re.findall(r"(?s)(.*?)<exit (\d+)>", output)
    for (command, shown), (printed, code) in zip(steps, results, strict=True):
        pattern = re.escape(" ".join(shown.split())).replace("…", ".+")
        assert re.fullmatch(pattern, " ".join(printed.split())), command
        assert (code != "0") == shown.startswith("error:"), (command, printed)
