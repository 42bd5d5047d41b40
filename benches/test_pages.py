"""Checks what `compare.py` publishes, without measuring anything."""

import signal
import sys
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import compare
import pages
import pytest
import results
from plan import QUICK, Sizes, ratio, row
from results import Result

JOIN = Result("a" * 40, "b" * 64, None, "2-core VM", asdict(Sizes()), False, 1, {"rate": 1234})


@pytest.mark.parametrize(
    "change",
    [{"commit": "c"}, {"program_sha256": "c"}, {"machine": "c"}, {"sizes": asdict(QUICK)}],
)
def test_a_page_never_mixes_setups(change: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match="cannot mix"):
        pages.write({"join": JOIN, "wan": replace(JOIN, **change)}, [], tmp_path)
    assert not list(tmp_path.iterdir())


def test_a_page_states_sizes_disturbances_and_gaps(tmp_path: Path) -> None:
    replace(JOIN, was_busy=True, sizes=asdict(QUICK)).store(tmp_path / "join.json")
    page = " ".join(pages.render(results.load(tmp_path), ["etcd"])["docs/BENCHMARKS.md"].split())
    assert "20,000 keys copies 1,234 keys/s" in page
    assert "disturbed these parts: `join`" in page
    assert "## etcd The part `etcd` was not measured" in page


def test_the_readme_shows_a_peer_that_is_ahead() -> None:
    rows = [row(name, 1, 4, ratio(1, 4), "") for name in pages.HEADLINES["etcd"][-1]]
    etcd = replace(JOIN, figures={"rows": rows, "version": "3", "keys": 1})
    files = pages.render({"etcd": etcd}, [])
    assert "put **0.25×**" in files["README.md"]
    assert "0.25×" in files["docs/peers.svg"]


def test_every_part_has_a_section() -> None:
    assert pages.templates().keys() == {"readme", "head", *compare.PARTS}


def test_a_part_may_fail_or_hang() -> None:
    assert not compare.isolated(lambda: sys.exit("failed"), minutes=1)
    assert not compare.isolated(signal.pause, minutes=0.001)
    assert compare.isolated(lambda: None, minutes=1)
