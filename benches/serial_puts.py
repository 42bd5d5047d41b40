"""Compares serial puts of cold keys with plain puts. compare.py runs it as the part `serial`."""

import tempfile
from collections.abc import Callable, Sequence
from statistics import median
from typing import Any

from dunlin_dev import Cluster, Processes, folder_on_disk
from growth import bench

# So many keys that none is written twice, and no proposer holds a promise for one.
KEYS = 10**12
REGIONS = ["--regions", "a,b,c", "--wan", "100ms"]

Turns = list[tuple[Any, Any]]


def in_turns(program: str, options: Sequence[str], turns: int, *words: object) -> Turns:
    """Returns the reports of alternating serial and plain puts on a new cluster."""
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
        cluster = Cluster(program, folder, processes, options)

        def put(level: str) -> Any:
            return bench(cluster, "put", "--level", level, "--keys", KEYS, *words)

        return [(put("serial"), put("quorum")) for _ in range(turns)]


def row(name: str, turns: Turns, figure: Callable[[Any], float]) -> str:
    """Returns a row with the medians of both figures, and the median of their ratios."""
    pairs = [(figure(serial), figure(plain)) for serial, plain in turns]
    serial, plain = (median(figures) for figures in zip(*pairs, strict=True))
    return f"| {name} | {serial:,.0f} | {plain:,.0f} | {median(a / b for a, b in pairs):.2f} |"


def measure(program: str, seconds: int, turns: int) -> list[str]:
    """Returns the lines of the table."""
    near = in_turns(program, [], turns, "--seconds", seconds, "--clients", 64)
    far = in_turns(program, REGIONS, turns, "--seconds", seconds, "--clients", 4, "--region", "a")
    return [
        "| Puts of cold keys | `serial` | `quorum` | Ratio |",
        "|---|---:|---:|---:|",
        row("per second, 64 clients", near, lambda it: it["per_second"]),
        row("cluster CPU per put in µs", near, lambda it: it["cpu"]["nodes_micros_per_operation"]),
        row("p50 in ms, 3 regions 100 ms apart", far, lambda it: it["latency_micros"]["p50"] / 1e3),
    ]
