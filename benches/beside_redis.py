"""Drives Dunlin's Redis interface, Valkey and Kvrocks with `valkey-benchmark`, for `compare.py`."""

import csv
import io
import secrets
import tomllib
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from dunlin_dev import Cluster
from peers import Kvrocks, Valkey, output
from plan import ratio, row

CLIENTS = 64
# With the number, a key has 24 bytes.
KEY = "bench:r:0000__rand_int__"
SET, GET = ["SET", KEY, secrets.token_hex(50)], ["GET", KEY]
# A serial write slows later plain writes of its key, so these have their own keys.
SERIAL_SET = ["SET", KEY.replace(":r:", ":s:"), SET[2]]
WAIT = [";", "WAITAOF", "1", "1", "0"]
# The command, Dunlin's level, and the length of a pipeline.
ROWS = [
    (SET, "one", 1),
    (SET, "quorum", 1),
    (SET, "quorum", 100),
    (GET, "one", 1),
    (GET, "quorum", 1),
    (GET, "quorum", 100),
    (SERIAL_SET, "serial", 1),
]


@dataclass
class Load:
    """One command against one server. Each run takes its size from the rate of the last one."""

    tool: list[object]
    command: list[str]
    depth: int
    waits: bool = False
    rate: float = 0

    def run(self, seconds: float) -> float:
        # One WAITAOF covers a whole pipeline. The tool counts it as a request.
        sent = self.depth + self.waits
        words = [self.depth, *self.command, *WAIT] if self.waits else self.command
        rounds = max(int(self.rate * seconds), 5_000, CLIENTS * self.depth) // self.depth
        told = output(*self.tool, "-P", sent, "-n", rounds * sent, "--csv", "--", *words)
        self.rate = float(next(csv.DictReader(io.StringIO(told)))["rps"]) * self.depth / sent
        return self.rate


def rows(cluster: Cluster, folder: Path, keys: int, seconds: float, turns: int) -> list[str]:
    valkey, kvrocks = Valkey(folder, cluster.processes), Kvrocks(folder, cluster.processes)
    config = tomllib.loads(Path(cluster.data, "n1/config.toml").read_text())
    host, port = config["redis"]["listen"].split(":")

    def tools(level: str) -> list[list[object]]:
        ours = ["-h", host, "-p", port, "--user", level, "-a", "unused"]
        program = [valkey.tools / "valkey-benchmark", "-c", CLIENTS, "-r", keys]
        return [[*program, *it] for it in [ours, valkey.address, kvrocks.address]]

    for tool in tools("quorum"):
        output(*tool, "--sequential", "-c", 8, "-P", 100, "-n", keys, *SET)
    lines = []
    for command, level, depth in ROWS:
        loads = [Load(tool, command, depth) for tool in tools(level)]
        loads[1].waits = command != GET and level != "one"
        # The first turn only finds the sizes.
        rates = [[it.run(seconds) for it in loads] for _ in range(turns + 1)][1:]
        ours, *peers = (median(it) for it in zip(*rates, strict=True))
        name = f"`{command[0]}` at `{level}`" + (", pipelined" if depth > 1 else "")
        theirs = [cell for it in peers for cell in (f"{it:,.0f}", ratio(ours, it))]
        lines.append(row(name, f"{ours:,.0f}", *theirs))
    return lines
