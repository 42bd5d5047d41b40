"""What the parts of `compare.py` share: binaries, sizes, and the form of their results."""

import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Any

from dunlin_dev import Cluster, Processes, folder_on_disk
from growth import bench

ROOT = Path(__file__).resolve().parent.parent
# The default of `dunlin bench`.
KEYS = 100_000

# The values for a part's section of page.md.in. A name that ends in `.svg` is a file for docs/.
Figures = dict[str, Any]


def size(default: int, meaning: str) -> int:
    return field(default=default, metadata={"help": meaning})


@dataclass(frozen=True)
class Sizes:
    """Each field is also a flag of `compare.py`."""

    seconds: int = size(3, "length of a run")
    runs: int = size(3, "runs for each median")
    object_mib: int = size(256, "large object in `garage`; `wan` uses half, `background` a quarter")
    engine_keys: int = size(6_000_000, "keys that `engine` loads")
    growth_keys: int = size(3_000_000, "largest size in `growth`; `one-node` has five times that")
    bulk_keys: int = size(1_000_000, "keys to list, rebalance and back up")
    background_keys: int = size(150_000, "keys in `background`")
    keyspaces: int = size(200, "keyspaces to create")
    peer_seconds: int = size(10, "length of a run beside Cassandra, etcd, Valkey or Garage")
    peer_keys: int = size(300_000, "keys beside Cassandra and etcd")
    warm_up_seconds: int = size(600, "load that warms up Cassandra's JVMs")
    idle_seconds: int = size(300, "longest wait until Dunlin and Cassandra or etcd are idle")
    sustained_seconds: int = size(600, "length of the long run of transfers, on each store")


QUICK = Sizes(1, 1, 16, 50_000, 100_000, 20_000, 10_000, 13, 1, 500, 1, 1, 10)
LARGE = Sizes(5, 3, 512, 100_000_000, 20_000_000, 5_000_000, 300_000, 2_000, 30, 1_000_000)


@dataclass
class Plan:
    program: str
    # The other binary that the part needs, if any.
    helper: Path | None
    sizes: Sizes

    def in_turns(self, name: str, ours: Callable[[], float], theirs: Callable[[], float]) -> str:
        """Measures both in turns. Returns a row with their medians, and the ratio of these."""
        turns = [(ours(), theirs()) for _ in range(self.sizes.runs)]
        first, second = (median(figures) for figures in zip(*turns, strict=True))
        return row(name, f"{first:,.0f}", f"{second:,.0f}", ratio(first, second))

    @contextmanager
    def cluster(self, keys: int = KEYS, *options: str) -> Iterator[tuple[Cluster, Path]]:
        """Starts three nodes that hold so many keys, and yields a folder beside them."""
        with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
            cluster = Cluster(self.program, folder, processes, options)
            if keys:
                cluster.ask("bench", "load", "--keys", keys, "--auto-batch")
            yield cluster, Path(folder)

    def report(self, cluster: Cluster, work: str, *words: object) -> Any:
        stored = ["--stored"] if work in ("get", "serial") else []
        return bench(cluster, work, "--seconds", self.sizes.seconds, *stored, *words)

    def rate(self, cluster: Cluster, work: str, *words: object) -> float:
        return float(self.report(cluster, work, *words)["per_second"])


def is_dynamic(program: str | Path) -> bool:
    """Returns whether a binary is linked dynamically, so that `LD_PRELOAD` can shift its clock."""
    return b"libc.so" in subprocess.run(["ldd", program], capture_output=True, check=False).stdout


def ratio(ours: float, theirs: float) -> str:
    """Formats a ratio with about two digits, since runs vary by more than that."""
    if not theirs:
        return ""
    value = ours / theirs
    return f"{value:,.{2 if value < 1 else 1 if value < 10 else 0}f}"


def row(*texts: object) -> str:
    return f"| {' | '.join(map(str, texts))} |"


def cells(line: str) -> list[str]:
    return [it.strip() for it in line.split("|")[1:-1]]
