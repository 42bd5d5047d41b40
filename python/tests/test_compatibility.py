"""The public interface of every release is still there."""

import json
import runpy
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
API = runpy.run_path(str(ROOT / "checks/compat/python_api.py"))


def test_the_interface_has_only_grown() -> None:
    snapshots = list(ROOT.glob("checks/compat/snapshots/python-*.jsonl"))
    present = API["describe"]()
    assert snapshots
    for snapshot in snapshots:
        released = dict(map(json.loads, snapshot.read_text().splitlines()))
        assert API["breaks"](released, present) == [], snapshot.name
    project = tomllib.loads((ROOT / "python/pyproject.toml").read_text())["project"]
    assert project["entry-points"]["pytest11"]["dunlin"] == "dunlin.testing.plugin"


def test_only_optional_additions_are_compatible() -> None:
    old = {"f": API["function"](lambda a, b=1, *, c=2: None)}
    assert API["breaks"](old, {})
    for new, is_break in [
        (lambda a, b=1, d=0, *, e=0, c=2: None, False),
        (lambda a, d=0, b=1, *, c=2: None, True),
        (lambda x, b=1, *, c=2: None, True),
        (lambda a, /, b=1, *, c=2: None, True),
        (lambda a, b=2, *, c=2: None, True),
        (lambda a, b=1, *, c=2, d: None, True),
        (lambda a, b=1: None, True),
    ]:
        assert bool(API["breaks"](old, {"f": API["function"](new)})) == is_break
