"""Checks what `compare.py` publishes, without measuring anything."""

import signal
import subprocess
import sys
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import compare
import database_parts
import pages
import pytest
import results
from plan import QUICK, Plan, Sizes, ratio, row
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


def measured(ratios: dict[str, str], **figures: object) -> Result:
    rows = [row(name, 1, 1, it, "", "") for name, it in ratios.items()]
    common = {"rows": rows, "version": "1", "cas_keys": 1, "busy_starts": ""}
    return replace(JOIN, figures=common | figures)


def test_the_readme_shows_a_peer_that_is_ahead() -> None:
    files = pages.render({"etcd": measured({"Put": ratio(1, 4)})}, ["cassandra"])
    assert "| etcd | Put: **0.25×** |" in files["docs/BENCHMARKS.md"]
    assert "0.25×" in files["docs/peers.svg"]
    assert (
        "## Performance\n\nThe worst ratio is **0.25×**, against etcd (Put)." in files["README.md"]
    )


def test_the_readme_leads_with_cassandra_and_shows_the_worst_row() -> None:
    ratios = {"YCSB A": "7.0", "Sustained overwrites": "2.0", "Compare-and-set": "9.0"}
    ratios |= {"Frozen node": "0.50", "YCSB C": "1,000", "Overload": ratio(1, 0)}
    cassandra = measured(ratios, sustained_seconds=30, speculation_millis=20)
    files = pages.render({"etcd": measured({"Put": "3.0"}), "cassandra": cassandra}, [])
    readme = " ".join(files["README.md"].split())
    assert "## Performance Dunlin has **7.0×** the throughput of Cassandra" in readme
    assert "Three JVMs on two cores are Cassandra's worst case" in readme
    assert "**0.50×**, against Cassandra (Frozen node)" in readme
    summary = "| Cassandra | Frozen node: **0.50×** | YCSB C: **1,000×** |\n| etcd |"
    assert summary in files["docs/BENCHMARKS.md"]
    assert "token-range scan" in files["docs/BENCHMARKS.md"]


def test_a_doubtful_row_may_be_the_worst_but_never_the_best() -> None:
    ratios = {"Large GET, MB/s": "3.0"} | dict(zip(pages.DOUBTFUL[:2], ["40", "0.50"], strict=True))
    assert pages.extremes("Garage", ratios) == row(
        "Garage", "4 KiB PUTs/s, 8 clients: **0.50×**", "Large GET, MB/s: **3.0×**"
    )


def test_amending_replaces_one_section_and_names_its_commit() -> None:
    before, after = "# Benchmarks\n\n## etcd\n\nA\n\n", "## Garage\n\nB\n"
    page = pages.amended(before + after, "maps", measured({"Old": "1"}, keys=10))
    page = pages.amended(page, "maps", measured({"New": "1"}, keys=10))
    assert page.startswith(f"{before}## Maps")
    assert page.endswith(f"commit aaaaaaaa, on a 2-core VM.\n\n{after}")
    assert "| New |" in page and "| Old |" not in page


def test_amending_a_peer_updates_its_row_of_the_summary() -> None:
    other = "| Cassandra | A | B |\n"
    page = f"{other}| Cassandra, synced | Old | Old |\n\n## etcd\n"
    page = pages.amended(page, "cassandra-synced", measured({"A": "2.0", "B": "3.0"}))
    assert page.startswith(f"{other}| Cassandra, synced | A: **2.0×** | B: **3.0×** |\n\n## Cass")


def test_every_part_has_a_section() -> None:
    assert pages.templates().keys() == {"lead", "readme", "head", *compare.PARTS}


def test_a_part_may_fail_or_hang() -> None:
    assert not compare.isolated(lambda: sys.exit("failed"), minutes=1)
    assert not compare.isolated(signal.pause, minutes=0.001)
    assert compare.isolated(lambda: None, minutes=1)


def test_the_warm_up_continues_after_a_run_of_the_peer_fails(monkeypatch: Any) -> None:
    runs = []

    def run(store: int, work: str, **_: object) -> dict[str, int]:
        if store == database_parts.THEIRS:
            runs.append(work)
            if work == "cas":
                raise subprocess.CalledProcessError(1, "peer-load")
        return {"per_second": 1}

    no_cluster: Any = None
    both = database_parts.Comparison(Plan("dunlin", None, QUICK), no_cluster, "cassandra", {})
    monkeypatch.setattr(both, "run", run)
    both.warm_up(["cas", "serial"], seconds=0)
    assert runs == ["load", "cas", "serial"]
