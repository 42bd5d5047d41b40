#!/usr/bin/env python3
"""Counts what one get, put and compare-and-set costs three nodes, alone and under load.

Callgrind counts instructions and allocations. Perf counts system calls, thread switches and CPU
time, at full speed. Needs Linux, valgrind, perf, and the right to use tracepoints.
"""

import argparse
import json
import os
import re
import shlex
import signal
import struct
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from dunlin_dev import Cluster, Processes, folder_on_disk
from growth import bench

LIMITS = Path(__file__).with_name("counts.json")
TOLERATED_RISE = 1.1
KEYS = 10_000
WORKS = ["get", "put", "cas"]
LOADS = {
    "alone": ["--clients", 1],
    "2,000/s": ["--rate", 2_000, "--clients", 64],
    "256 clients": ["--clients", 256],
}
EVENTS = {"raw_syscalls:sys_enter": "System calls", "cs": "Switches", "task-clock": "CPU in µs"}
COLUMNS = ["Instructions", "Allocations", *EVENTS.values()]
ALLOCATORS = re.compile(r"(mi_w?)?(m|c|z|re)alloc(_small|_aligned)?|posix_memalign")
# A node calls this through a trait object, so no build inlines it.
REPLY = re.compile(r"Outbox.*>::reply_client")
# Catch-up visits every partition once a second, which is every 100 s by the slow clock. That would
# add up to a fifth to the one profile that it falls into.
CATCH_UP_ROUND = "::raise_watermarks_of"
# Nodes that run fewer instructions in half a second have answered all requests.
QUIET_INSTRUCTIONS = 1_000_000

Counts = dict[str, float]
Rows = dict[tuple[str, str], Counts]


def read_profile(text: str) -> Counter[str]:
    """Returns the instructions, allocations and replies to clients in a profile of callgrind."""
    counts: Counter[str] = Counter()
    caller = callee = ""
    for field, value in re.findall(r"^(fn|cfn|calls|totals)(?:=|: )(.*)", text, re.MULTILINE):
        if field == "totals":
            counts["Instructions"] += int(value)
        elif field == "fn":
            caller = value
        elif field == "cfn":
            callee = value
        elif ALLOCATORS.fullmatch(callee) and not ALLOCATORS.fullmatch(caller):
            counts["Allocations"] += int(value.split()[0])
        elif REPLY.search(callee):
            counts["operations"] += int(value.split()[0])
    return counts


@dataclass
class Nodes:
    cluster: Cluster
    folder: Path
    pids: list[str]

    def tell(self, *command: str) -> None:
        """Gives a command to the callgrind of each node."""
        for pid in self.pids:
            subprocess.run(["vgdb", f"--pid={pid}", *command], check=True, capture_output=True)

    def dump(self) -> str:
        """Returns the profiles of all nodes since the last call."""
        self.tell("dump")
        text = ""
        for dump in self.folder.glob("profile.*.*"):
            text += dump.read_text(errors="replace")
            dump.unlink()
        return text

    def profile(self, load: subprocess.Popen[bytes], operations: int) -> str:
        """Lets a load run for at least so many operations, and the nodes answer all it has sent."""
        text, deadline = "", time.monotonic() + 600
        load.send_signal(signal.SIGCONT)
        while read_profile(text)["operations"] < operations:
            if load.poll() is not None or time.monotonic() > deadline:
                sys.exit("the load has failed, or the program has no symbols")
            time.sleep(0.5)
            text += self.dump()
        load.send_signal(signal.SIGSTOP)
        while True:
            time.sleep(0.5)
            text += (last := self.dump())
            if read_profile(last)["Instructions"] < QUIET_INSTRUCTIONS:
                return text

    def callgrind(self, work: str, load: str, profiles: Path | None) -> Counts:
        keys, operations = (100, 400) if load == "alone" else (1_024, 4_000)
        words = [work, *keys_of(work, keys), *LOADS[load], "--seconds", 600]
        running = self.cluster.start("bench", *map(str, words))
        try:
            # It connects, and looks up the versions of its keys.
            self.profile(running, keys + 20 if work == "cas" else keys // 2)
            tries = (self.profile(running, operations) for _ in range(5))
            text = next((it for it in tries if CATCH_UP_ROUND not in it), None)
        finally:
            running.kill()
        if text is None:
            sys.exit("a round of catch-up fell into each profile: stop the machine's other work")
        if profiles:
            (profiles / f"{work}-{load.split()[0]}.out").write_text(text)
        counts = read_profile(text)
        return {name: counts[name] / counts["operations"] for name in COLUMNS if name in counts}

    def perf(self, work: str, load: str) -> Counts:
        """Subtracts a short run from a long one, which leaves out connecting and preparing."""
        words = [work, *keys_of(work, 1_024), *LOADS[load]]
        bench(self.cluster, *words, "--seconds", 1)
        short, long = (self.run_perf([*words, "--seconds", seconds]) for seconds in [1, 3])
        operations = long["operations"] - short["operations"]
        return {name: (long[name] - short[name]) / operations for name in EVENTS.values()}

    def run_perf(self, words: list[object]) -> Counts:
        perf = ["perf", "stat", "-x,", "-e", ",".join(EVENTS), "-p", ",".join(self.pids), "--"]
        perf += [self.cluster.program, "bench", "--json", *map(str, words)]
        ran = subprocess.run(
            perf, env=self.cluster.environment, capture_output=True, text=True, check=True
        )
        counts = {"operations": float(json.loads(ran.stdout)["operations"])}
        for count, unit, event in re.findall(r"^([\d.]+),(\w*),([^,]+),", ran.stderr, re.MULTILINE):
            counts[EVENTS[event]] = float(count) * (1e3 if unit == "msec" else 1)
        return counts


def keys_of(work: str, of_cas: int) -> list[object]:
    of_get = ["--stored", "--no-auto-batch"] if work == "get" else []
    return ["--keys", of_cas if work == "cas" else KEYS, *of_get]


@contextmanager
def nodes(program: str, under_callgrind: bool) -> Iterator[Nodes]:
    with tempfile.TemporaryDirectory(dir=folder_on_disk()) as name, Processes() as processes:
        folder, starter = Path(name), Path(program)
        clock, library = folder / "clock", folder / "slow_clock.so"
        slow = {"LD_PRELOAD": str(library), "SLOW_CLOCK": str(clock)}
        if under_callgrind:
            source = Path(__file__).with_name("slow_clock.c")
            flags = ["-O2", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC"]
            subprocess.run(["cc", *flags, source, "-o", library], check=True)
            clock.write_bytes(struct.pack("q", 2**63 - 1))
            words = ["env", *map("=".join, slow.items()), "valgrind", "--tool=callgrind"]
            words += ["--trace-children=yes", "--instr-atstart=no", "--compress-strings=no"]
            words += [f"--callgrind-out-file={folder}/profile.%p", program]
            (starter := folder / "start").write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
            starter.chmod(0o755)
        cluster = Cluster(starter, name, processes)
        cluster.program = program
        cluster.ask("bench", "load", "--keys", KEYS, "--clients", 64, "--timeout", "60s")
        pids = subprocess.check_output(["pgrep", "-P", str(processes.started[0].pid)], text=True)
        running = Nodes(cluster, folder, pids.split())
        try:
            if under_callgrind:
                # The nodes flush what was loaded, and compare it.
                time.sleep(6)
                with clock.open("r+b") as file:
                    file.write(struct.pack("q", time.monotonic_ns() + 100_000_000))
                cluster.environment.update(slow)
                running.tell("instrumentation", "on")
            yield running
        finally:
            # By a slow clock, an orderly shutdown takes minutes.
            for pid in [processes.started[0].pid, *running.pids]:
                os.kill(int(pid), signal.SIGKILL)
            time.sleep(0.2)


def instructions(program: str, works: list[str], loads: list[str], profiles: Path | None) -> Rows:
    with nodes(program, under_callgrind=True) as running:
        # The slow clock does not reach the timer of `--rate`.
        cases = [(work, load) for work in works for load in loads if "--rate" not in LOADS[load]]
        return {case: running.callgrind(*case, profiles) for case in cases}


def events(programs: list[str], works: list[str], loads: list[str], turns: int) -> list[Rows]:
    """Returns the medians of each program, measured in turns."""

    def once(program: str) -> Rows:
        with nodes(program, under_callgrind=False) as running:
            return {(work, load): running.perf(work, load) for work in works for load in loads}

    return [
        {
            case: {name: median(run[case][name] for run in runs) for name in counts}
            for case, counts in runs[0].items()
        }
        for runs in zip(*([once(it) for it in programs] for _ in range(turns)), strict=True)
    ]


def table(rows: Rows, against: Rows | None = None) -> list[str]:
    def cell(case: tuple[str, str], name: str) -> str:
        if (count := rows[case].get(name)) is None:
            return ""
        ratio = f" ({count / against[case][name]:.2f})" if against else ""
        return f"{count:,.{0 if count >= 20 else 1}f}{ratio}"

    lines = [["Operation", "Load", *COLUMNS], ["---", "---", *["---:"] * len(COLUMNS)]]
    lines += [[*case, *(cell(case, name) for name in COLUMNS)] for case in rows]
    return [f"| {' | '.join(line)} |" for line in lines]


def check(program: str, turns: int) -> None:
    """Fails if an operation under load takes a tenth more instructions than counts.json says."""
    # Scheduling decides how many requests share a packet, so one run can be off by 4%.
    runs = [instructions(program, WORKS, ["256 clients"], None) for _ in range(turns)]
    counted = {it[0]: round(median(run[it]["Instructions"] for run in runs)) for it in runs[0]}
    recorded = json.loads(LIMITS.read_text())
    print(f"instructions: {json.dumps(counted)}\nrecorded:     {json.dumps(recorded)}")
    if risen := [it for it in WORKS if counted[it] > recorded[it] * TOLERATED_RISE]:
        sys.exit(f"more than a tenth above {LIMITS.name}: {', '.join(risen)}. See --profiles")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--against", metavar="PROGRAM", help="add the ratios to another build")
    parser.add_argument("--check", action="store_true", help=check.__doc__)
    parser.add_argument("--only", choices=["callgrind", "perf"], help="use one tool")
    parser.add_argument("--works", nargs="+", choices=WORKS, default=WORKS)
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--turns", type=int, default=3, help="runs under perf, or for --check")
    parser.add_argument("--profiles", type=Path, help="keep callgrind's profiles in this folder")
    options = parser.parse_args()
    programs = [os.path.realpath(it) for it in [options.program, options.against] if it]
    if options.check:
        return check(programs[0], options.turns)
    if options.profiles:
        options.profiles.mkdir(parents=True, exist_ok=True)
    results: list[Rows] = [{} for _ in programs]
    if options.only != "callgrind":
        results = events(programs, options.works, options.loads, options.turns)
    if options.only != "perf":
        for program, rows, profiles in zip(programs, results, [options.profiles, None]):
            for case, counts in instructions(
                program, options.works, options.loads, profiles
            ).items():
                rows.setdefault(case, {}).update(counts)
    print("\n".join(table(*results)))


if __name__ == "__main__":
    try:
        main()
    except subprocess.CalledProcessError as error:
        sys.exit(f"{error}\n{error.stderr or ''}")
    except FileNotFoundError as error:
        sys.exit(f"{error.filename} is missing: see --help")
