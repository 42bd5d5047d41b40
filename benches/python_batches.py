#!/usr/bin/env python3
"""Compares the keys a second of the Python package's batches with those of `wrk`, in turns.

`wrk` runs twice: with one key in each request over 64 connections, and with batches of 250 keys
that it has built beforehand, over four connections as the package has. All of them ask one node of
`dunlin dev`, at quorum, for values of 100 bytes. It needs `wrk`, and the package installed.
"""

import argparse
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from functools import partial
from pathlib import Path
from statistics import median

import dunlin
from dunlin.testing import Cluster
from dunlin_dev import folder_on_disk

VALUE = "v" * 100
KEYS = 20_000
# It takes the work, the prefix of the keys, and the number of keys in a request. A write "with id"
# has an idempotency key. A batch answers 200 even if its items fail, so these are looked for.
SCRIPT = """
local ffi = require("ffi")
ffi.cdef("int gettimeofday(long *, void *);")
local now = ffi.new("long[2]")
local work, size, bodies, at = "", 1, {}, 0
local prefix, value = "", string.rep("v", 100)
function init(args)
  work, prefix, size = args[1], args[2], tonumber(args[3])
  if size == 1 then response = nil return end
  for first = 0, KEYS - 1, size do
    local items = {}
    for n = first, first + size - 1 do
      local rest = work == "get" and '"op":"get"' or '"op":"put","value":"' .. value .. '"'
      table.insert(items, '{"key":"' .. prefix .. n .. '",' .. rest .. '}')
    end
    table.insert(bodies, '{"items":[' .. table.concat(items, ",") .. ']}')
  end
end
function request()
  at = at + 1
  local headers = {}
  if work == "put with id" then
    ffi.C.gettimeofday(now, nil)
    local millis = tonumber(now[0]) * 1000 + math.floor(tonumber(now[1]) / 1000)
    headers["Idempotency-Key"] = string.format("%012x70008000%012x", millis, at)
  end
  if size > 1 then
    headers["Content-Type"] = "application/json"
    return wrk.format("POST", "/v1/kv/default:batch", headers, bodies[at % #bodies + 1])
  end
  local path = "/v1/kv/default/" .. prefix .. at % KEYS
  if work == "get" then return wrk.format("GET", path) end
  return wrk.format("PUT", path, headers, value)
end
function response(status, headers, body)
  if body:find('"code"', 1, true) then print("Failed item: " .. body:match('"code"[^}]*')) end
end
""".replace("KEYS", str(KEYS))


def by_wrk(cluster: Cluster, size: int, work: str, prefix: str, seconds: int) -> float:
    script = cluster.folder / "requests.lua"
    script.write_text(SCRIPT)
    words = ["wrk", "-t1", f"-c{64 if size == 1 else 4}", f"-d{seconds}s", "--timeout", "60s"]
    words += ["-s", str(script), cluster.urls[0], "--", work, prefix, str(size)]
    told = subprocess.run(words, check=True, capture_output=True, text=True).stdout
    rate = re.search(r"Requests/sec:\s*([\d.]+)", told)
    if rate is None or re.search("Non-2xx|Socket errors|Failed item", told):
        sys.exit(f"`wrk` has failed:\n{told[:2000]}")
    # It does not count the requests that are under way at the end.
    if float(rate[1]) * seconds < 20:
        sys.exit(f"too few requests of `wrk` have ended in {seconds} s: pass more --seconds")
    return float(rate[1]) * size


def by_python(db: dunlin.Client, size: int, work: str, prefix: str, seconds: int) -> float:
    db = db.with_options(plain_writes=work == "put")
    done, began = 0, time.monotonic()
    while time.monotonic() - began < seconds:
        keys = [f"{prefix}{n % KEYS}" for n in range(done, done + size)]
        if work != "get":
            db.put_many((key, VALUE) for key in keys)
        elif db.get_many(keys) != [VALUE.encode()] * size:
            sys.exit("a value is missing")
        done += size
    return done / (time.monotonic() - began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="such as target/release/dunlin")
    parser.add_argument("--seconds", type=int, default=5, help="of each turn [default: 5]")
    parser.add_argument("--rounds", type=int, default=3, help="[default: 3]")
    parser.add_argument("--sizes", type=int, nargs="+", default=[100, 1000, 10_000], metavar="KEYS")
    options = parser.parse_args()
    if min(options.seconds, options.rounds, *options.sizes) < 1 or max(options.sizes) > KEYS:
        parser.error(f"all numbers are at least 1, and a size is at most {KEYS}")
    tempfile.tempdir = folder_on_disk()
    with Cluster(program=options.program) as cluster, dunlin.Client(cluster.urls[0]) as db:
        db.with_options(plain_writes=True).put_many((f"plain{n}", VALUE) for n in range(KEYS))
        turns = {
            "wrk, single keys": partial(by_wrk, cluster, 1),
            "wrk, 250": partial(by_wrk, cluster, 250),
            **{f"Python, {size:,}": partial(by_python, db, size) for size in options.sizes},
        }
        print(f"| Keys a second | {' | '.join(turns)} |\n|---|{'---:|' * len(turns)}")
        # An id makes a key serial, which would slow the plain writes down.
        for work, prefix in [("get", "plain"), ("put", "plain"), ("put with id", "serial")]:
            rates = defaultdict(list)
            for _ in range(options.rounds):
                for name, turn in turns.items():
                    rates[name].append(turn(work, prefix, options.seconds))
            medians = {name: median(found) for name, found in rates.items()}
            best = max(rate for name, rate in medians.items() if name.startswith("wrk"))
            cells = [f"{rate:,.0f} ({rate / best:.0%})" for rate in medians.values()]
            print(f"| {work} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
