#!/usr/bin/env python3
"""Measures a full backup, an increment, a restore, an export and an import, beside the put rate.

The values are half random, so they compress to about half. The backup goes to a folder.
"""

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dunlin_dev import Cluster, Processes, folder_on_disk

VALUE_BYTES = 100


@dataclass
class Ran:
    """What a command has printed, and what it has cost."""

    told: dict[str, Any]
    seconds: float
    memory_bytes: int


def measure(cluster: Cluster, *words: object) -> Ran:
    """Runs a command, and returns its time and the most memory that it had."""
    command = [cluster.program, *map(str, words), "--json"]
    began = time.monotonic()
    process = cluster.processes.start(command, env=cluster.environment, stdout=subprocess.PIPE)
    told = process.stdout.read()
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode != 0:
        sys.exit(f"`{' '.join(command)}` fails: {told.decode()}")
    return Ran(json.loads(told), time.monotonic() - began, usage.ru_maxrss << 10)


def load(cluster: Cluster, folder: Path, keys: Iterable[int]) -> None:
    """Gives these keys new values."""
    file = folder / "rows.jsonl"
    with file.open("w") as rows:
        for key in keys:
            value = random.randbytes(VALUE_BYTES // 2).hex()
            rows.write(f'{{"key":"user:{key:019}","value":"{value}"}}\n')
    cluster.ask("import", file, "--keyspace", "data")
    file.unlink()


def load_large(cluster: Cluster, folder: Path, count: int, mib: int) -> None:
    """Stores large values that do not compress, or replaces the first ones."""
    file = folder / "large"
    for number in range(count):
        # A child starts with the peak memory of this script, which must therefore stay small.
        with file.open("wb") as value:
            value.writelines(random.randbytes(1 << 20) for _ in range(mib))
        cluster.ask("put", f"large:{number}", "--file", file, "--keyspace", "data")


def tasks(
    cluster: Cluster, folder: Path, small: int, large: int, large_mib: int, percent: int
) -> Iterator[tuple[str, Ran, int, int | None]]:
    """Loads the values. Yields each task's name, cost, number of keys and bytes written."""
    keys = small + large
    cluster.ask("keyspace", "create", "data")
    load(cluster, folder, range(small))
    load_large(cluster, folder, large, large_mib)
    cluster.ask("repair")

    backup = ("backup", "create", folder / "backup", "--keyspace", "data", "--rate", 0)
    full = measure(cluster, *backup)
    yield "full backup", full, keys, full.told["written_bytes"]
    load(cluster, folder, range(0, small, 100 // percent))
    load_large(cluster, folder, large * percent // 100, large_mib)
    more = measure(cluster, *backup)
    yield "incremental backup", more, more.told["changes"], more.told["written_bytes"]
    yield "verify", measure(cluster, "backup", "verify", folder / "backup"), keys, None
    file = folder / "export.jsonl"
    exported = measure(cluster, "export", file, "--keyspace", "data")
    yield "export", exported, keys, file.stat().st_size

    # Each of the two writes into a cluster that holds nothing else of this size.
    cluster.ask("keyspace", "drop", "data", "--yes")
    restored = measure(cluster, "restore", folder / "backup", "--yes")
    if restored.told["keys"] != keys:
        sys.exit(f"the restore has {restored.told['keys']} keys instead of {keys}")
    yield "restore", restored, keys, None
    cluster.ask("keyspace", "drop", "data", "--yes")
    cluster.ask("keyspace", "create", "data")
    yield "import", measure(cluster, "import", file, "--keyspace", "data"), keys, None


def report(name: str, ran: Ran, keys: int, put_rate: float, size: int | None) -> None:
    rate = keys / ran.seconds
    cells = [name, f"{ran.seconds:.1f}", f"{rate:,.0f}", f"{rate / put_rate:.2f}"]
    cells += ["" if size is None else f"{size / 1e6:,.1f}", f"{ran.memory_bytes / 1e6:.0f}"]
    print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--keys", type=int, default=5_000_000, help="small values")
    parser.add_argument("--large", type=int, default=128, help="large values")
    parser.add_argument("--large-mib", type=int, default=8, help="size of each")
    parser.add_argument("--percent", type=int, default=1, help="share that the increment has")
    parser.add_argument("--seconds", type=int, default=10, help="time for each put rate")
    options = parser.parse_args()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=folder_on_disk())))
        cluster = Cluster(options.program, str(folder), stack.enter_context(Processes()))
        usual, many = (
            cluster.ask("bench", "put", "--clients", it, "--seconds", options.seconds)["per_second"]
            for it in (64, 256)
        )
        print(f"Puts a second: {usual:,.0f} with 64 clients, and {many:,.0f} with 256.")
        print("| Work | Seconds | Keys a second | Of the put rate with 256 | MB | Memory in MB |")
        print("|---|---:|---:|---:|---:|---:|")
        sizes, done = (options.keys, options.large, options.large_mib, options.percent), []
        for name, ran, keys, written in tasks(cluster, folder, *sizes):
            report(name, ran, keys, many, written)
            done.append(ran)
        full, more = done[:2]
        size = more.told["written_bytes"] / full.told["written_bytes"]
        print(f"The increment takes {more.seconds / full.seconds:.1%} of the full backup's time,")
        print(f"and {size:.1%} of its size.")


if __name__ == "__main__":
    main()
