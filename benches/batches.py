#!/usr/bin/env python3
"""Measures batches, restore and import in turns with single requests. Needs wrk.

`compare.py --only batches` runs it. CPU time covers all processes, including the client.
"""

import argparse
import json
import os
import random
import re
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from statistics import median
from urllib.request import urlopen

from dunlin_dev import Cluster, Processes, folder_on_disk
from growth import bench, cpu_seconds, url
from peers import output

KEYS = 100_000
BULK_KEYS_PER_SECOND = 200_000
BATCH = 100
CONNECTIONS = 8
ROWS = ["http-get", "http-put", "http-ids", "get", "put", "restore", "import"]
# Prepares batches that cover all keys of `dunlin bench` in random order, and counts failed items.
# With a basis as its second argument, each item gets a new write id from the last second.
WRK_SCRIPT = f"""
local threads, requests, second, count = {{}}, {{}}, 0, 0
function setup(thread) table.insert(threads, thread) end
function init(words)
  local value = words[1] == "put" and ',"value":"' .. string.rep("v", 100) .. '"' or ""
  if words[2] then
    value = value .. ',"write_id":"0000000000000000.0123456789abcdef.' .. words[2] .. '"'
  end
  local form = '{{"op":"' .. words[1] .. '","key":"bench:v:%016d"' .. value .. '}}'
  local headers = {{["Content-Type"] = "application/json"}}
  for batch = 1, {KEYS // BATCH} do
    local items = {{}}
    for at = 1, {BATCH} do items[at] = form:format((batch * {BATCH} + at) * 61813 % {KEYS} + 1) end
    local body = '{{"items":[' .. table.concat(items, ",") .. ']}}'
    requests[batch] = wrk.format("POST", "/v1/kv/default:batch", headers, body)
  end
end
function request()
  if os.time() > second then second, count = os.time(), 0 end
  count = count + 1
  local time = ('_id":"%d%06d'):format(second - 1, count)
  return (requests[math.random(#requests)]:gsub('_id":"0000000000000000', time))
end
function response(status, headers, body)
  if status ~= 200 or body:find('code":', 1, true) then failed = body end
end
function done() if threads[1]:get("failed") then print("FAILED", threads[1]:get("failed")) end end
"""

# Does some work, and returns its number of keys and its keys per second.
Work = Callable[[], tuple[float, float]]


@dataclass
class Bench:
    cluster: Cluster
    folder: Path
    seconds: int

    def cpu_seconds(self) -> float:
        """Returns the CPU time of the nodes, and of all commands that have ended."""
        own = os.times()
        return cpu_seconds(self.cluster) + own.children_user + own.children_system

    def measure(self, work: Work) -> tuple[float, float]:
        """Returns keys per second, and microseconds of CPU time per key."""
        before = self.cpu_seconds()
        keys, rate = work()
        return rate, (self.cpu_seconds() - before) * 1e6 / keys

    def native(self, op: str, clients: int, *words: object) -> tuple[float, float]:
        words += ("--clients", clients, "--seconds", self.seconds)
        rate = bench(self.cluster, op, *words, *(["--stored"] if op == "get" else []))["per_second"]
        return rate * self.seconds, rate

    def http(self, op: str, *basis: str) -> tuple[float, float]:
        (script := self.folder / "batches.lua").write_text(WRK_SCRIPT)
        load = ["-t1", f"-c{CONNECTIONS}", f"-d{self.seconds}s", "-s", script, url(self.cluster)]
        told = output("wrk", *load, "--", op, *basis)
        if "FAILED" in told:
            sys.exit(f"items have failed:\n{told}")
        requests = int(re.findall(r"(\d+) requests in", told)[0])
        return requests * BATCH, float(re.findall(r"Requests/sec:\s+(\S+)", told)[0]) * BATCH

    @property
    def bulk_keys(self) -> int:
        return BULK_KEYS_PER_SECOND * self.seconds

    @cached_property
    def file(self) -> Path:
        with (file := self.folder / "rows.jsonl").open("w") as rows:
            for key in range(self.bulk_keys):
                rows.write(f'{{"key":"user:{key:019}","value":"{random.randbytes(50).hex()}"}}\n')
        return file

    @cached_property
    def backup(self) -> Path:
        self.cluster.ask("keyspace", "create", "data")
        self.cluster.ask("import", self.file, "--keyspace", "data")
        self.cluster.ask("repair")
        backup = self.folder / "backup"
        self.cluster.ask("backup", "create", backup, "--keyspace", "data", "--rate", 0)
        self.cluster.ask("keyspace", "drop", "data", "--yes")
        return backup

    def bulk(self, *words: object) -> tuple[float, float]:
        """Times a command that fills the keyspace `data`."""
        if words[0] == "import":
            self.cluster.ask("keyspace", "create", "data")
        began = time.monotonic()
        self.cluster.ask(*words)
        rate = self.bulk_keys / (time.monotonic() - began)
        self.cluster.ask("keyspace", "drop", "data", "--yes")
        return self.bulk_keys, rate

    def works(self, row: str) -> tuple[str, Work, Work]:
        """Returns the name of a row, its work, and the single requests to compare that with."""
        if row in ("restore", "import"):
            rest = [self.backup, "--yes"] if row == "restore" else [self.file, "--keyspace", "data"]
            name = f"{row}, and puts of 256 clients"
            return name, partial(self.bulk, row, *rest), partial(self.native, "put", 256)
        if row == "http-ids":
            with urlopen(f"{url(self.cluster)}/v1/hello/default") as hello:
                with_ids = partial(self.http, "put", json.load(hello)["basis"])
            return "The same with write ids", with_ids, partial(self.native, "put", 64)
        op = row.removeprefix("http-")
        name = f"batches of {BATCH} {op}s, and {op}s of 64 clients"
        single = partial(self.native, op, 64)
        if op == row:
            return f"native {name}", partial(self.native, op, CONNECTIONS, "--batch", BATCH), single
        return f"HTTP {name}", partial(self.http, op), single


def table(program: str, seconds: int, turns: int, rows: Iterable[str] = ROWS) -> Iterator[str]:
    """Yields the lines of a table with the medians of so many turns."""
    yield "| Keys per second | Batched | Single, native | Ratio | CPU per key in µs |"
    yield "|---|---:|---:|---:|---:|"
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as folder, Processes() as processes:
        run = Bench(Cluster(program, folder, processes), Path(folder), seconds)
        run.cluster.ask("bench", "load", "--keys", KEYS)
        for name, batched, single in map(run.works, rows):
            taken = [(*run.measure(batched), *run.measure(single)) for _ in range(turns)]
            rate, cpu, single_rate, single_cpu = map(median, zip(*taken, strict=True))
            rates = f"{rate:,.0f} | {single_rate:,.0f} | {median(t[0] / t[2] for t in taken):.2f}"
            yield f"| {name} | {rates} | {cpu:.1f} / {single_cpu:.1f} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS, help="rows to measure")
    parser.add_argument("--seconds", type=int, default=5, help="length of a run")
    parser.add_argument("--turns", type=int, default=3, help="runs for each figure")
    options = parser.parse_args()
    for line in table(options.program, options.seconds, options.turns, options.rows):
        print(line, flush=True)


if __name__ == "__main__":
    main()
