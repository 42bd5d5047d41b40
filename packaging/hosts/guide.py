"""Runs the manual's commands on the hosts of a fleet."""

import json
import re
import time
from typing import Any

from fleet import SOURCE, Fleet, until


def blocks(page: str, heading: str) -> list[str]:
    """Returns the shell blocks of a section, without its subsections."""
    section = (SOURCE / "docs" / page).read_text().split(f"\n## {heading}\n")[1].split("\n##")[0]
    return re.findall(r"```sh\n(.*?)\n```", section, re.DOTALL)


def follow(fleet: Fleet, host: str, block: str, typed: str = "") -> str:
    """Runs commands of a guide, and shows them with their output."""
    began = time.monotonic()
    said = fleet.run(host, f"exec 2>&1\n{block}", typed).replace("\r", "")
    shown = f"{host}$ {block}\n{said.rstrip()}\n({time.monotonic() - began:.1f} s)\n"
    print(re.sub(r"dunlin-join-\S+", "dunlin-join-…", shown), flush=True)
    return said


def joins(said: str) -> dict[str, str]:
    """Returns the command that was printed for each host."""
    return dict(re.findall(r"^Run this on (\S+) .*\n  (.*)", said, re.MULTILINE))


def ask(fleet: Fleet, host: str, command: str) -> Any:
    return json.loads(fleet.run(host, f"sudo dunlin {command} --json"))


def refused(fleet: Fleet, host: str, command: str, why: str) -> None:
    ended = fleet.attempt(host, command)
    assert ended.returncode != 0 and why in ended.stderr, ended


def await_ready(fleet: Fleet, host: str) -> None:
    until("all nodes are ready", lambda: fleet.attempt(host, "sudo dunlin status").returncode == 0)
