#!/usr/bin/env python3
"""Measures Dunlin and its peers, and writes docs/BENCHMARKS.md and the README's figures.

A default run takes about four hours on two cores. Each part's result is stored below
target/benchmarks/, so the same command resumes after a failure or Ctrl-C. The pages are written
once all default parts have a result from the same binary. benches/README.md lists what to install.
"""

import argparse
import json
import multiprocessing
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, fields, replace
from functools import partial
from pathlib import Path

import cluster_parts
import database_parts
import feature_parts
import machine
import overload
import pages
import peer_parts
import results
import steady
from peers import installed, output
from plan import LARGE, QUICK, ROOT, Figures, Plan, Sizes, is_dynamic
from results import Result, sha256

# The flag that names a prebuilt helper, and the arguments of `cargo build` that make it.
HELPERS = {
    "peer-load": "--release -p dunlin-benches --features cassandra --bin peer-load",
    "engine": "--release -p dunlin-benches --features rocksdb --bench engine",
    "hunt": "--profile ci -p dunlin-hunt",
    # For the parts that shift the clock, if the measured binary is static.
    "dynamic": "--release -p dunlin-node --bin dunlin",
}
# Earlier names of these flags.
ALIASES = {"peer-load": ["--etcd-load"]}
SOURCES = ["*.rs", "*Cargo.toml", "Cargo.lock"]


@dataclass
class Part:
    measure: Callable[[Plan], Figures]
    tools: tuple[str, ...] = ()
    helper: str = ""
    is_default: bool = True
    # The time limit at the default sizes.
    minutes: int = 20


JAVA = ("java", "mvn")
PARTS = {
    "cassandra": Part(database_parts.cassandra, JAVA, "peer-load", minutes=180),
    "cassandra-synced": Part(database_parts.cassandra_synced, JAVA, "peer-load", minutes=120),
    "etcd": Part(database_parts.etcd, ("go",), "peer-load", minutes=45),
    "transactions": Part(database_parts.transactions, ("go",), "peer-load", minutes=45),
    "maps": Part(database_parts.maps, helper="peer-load"),
    "redis": Part(peer_parts.redis, ("valkey-server", "kvrocks"), minutes=40),
    "garage": Part(peer_parts.garage, ("garage", "wrk", "curl")),
    "engine": Part(peer_parts.engine, helper="engine", minutes=40),
    "cluster": Part(cluster_parts.throughput, ("wrk",)),
    "serial": Part(cluster_parts.serial),
    "own": Part(cluster_parts.own, ("wrk",)),
    "nodes": Part(cluster_parts.cost_per_key),
    "hot-key": Part(feature_parts.hot_key),
    "overload": Part(overload.measure),
    "watches": Part(feature_parts.watch),
    "expiry": Part(feature_parts.expiry, ("cc",), "dynamic"),
    "keyspaces": Part(feature_parts.many_keyspaces),
    "failure": Part(cluster_parts.failure),
    "background": Part(cluster_parts.background),
    "join": Part(cluster_parts.rebalance),
    "backup": Part(cluster_parts.back_up),
    "regions": Part(cluster_parts.regions, helper="hunt"),
    "wan": Part(cluster_parts.wan),
    # It frees gigabytes at its end, which can stall a VM's disk, so it comes last.
    "growth": Part(partial(cluster_parts.grow, nodes=3, factor=1)),
    "steady": Part(steady.measure, ("cc",), "dynamic", is_default=False),
    "valkey": Part(peer_parts.valkey, ("valkey-server",), is_default=False),
    "batches": Part(cluster_parts.batched, ("wrk",), is_default=False),
    "one-node": Part(partial(cluster_parts.grow, nodes=1, factor=5), is_default=False),
}
DEFAULTS = [name for name, part in PARTS.items() if part.is_default]


def git(*words: str) -> str:
    return output("git", "-C", ROOT, *words).strip()


def commit_of(options: argparse.Namespace, stored: dict[str, Result]) -> str:
    """Returns the commit of the binary, which does not record it."""
    if options.commit:
        return git("rev-parse", "--verify", f"{options.commit}^{{commit}}")
    if stored:
        return next(iter(stored.values())).commit
    sources = (ROOT / it for it in git("ls-files", *SOURCES).splitlines())
    built = options.program.stat().st_mtime
    is_stale = git("diff", "HEAD", "--", *SOURCES) or any(
        it.stat().st_mtime > built for it in sources
    )
    if is_stale and not options.quick:
        sys.exit(
            "the Rust sources are uncommitted or newer than the binary: "
            "commit and rebuild, or name the binary's commit with --commit"
        )
    return git("rev-parse", "HEAD")


def build(helper: str) -> Path:
    cargo = ["cargo", "build", "--message-format=json-render-diagnostics", *HELPERS[helper].split()]
    told = subprocess.run(cargo, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    built = [json.loads(line).get("executable") for line in told.splitlines()]
    return Path([it for it in built if it][-1])


def explained(work: Callable[[], None]) -> None:
    """Runs a function, and exits with the output of any command that fails in it."""
    try:
        work()
    except subprocess.CalledProcessError as error:
        sys.exit(f"{error}\n{error.stdout or ''}{error.stderr or ''}")
    except FileNotFoundError as error:
        sys.exit(f"{error.filename} is missing: see benches/README.md")
    except KeyboardInterrupt:
        sys.exit("stopped; the same command resumes")


def isolated(work: Callable[[], None], minutes: float) -> bool:
    """Runs a function in a new process, which may fail or hang. Returns whether it succeeded."""

    child = multiprocessing.get_context("fork").Process(target=explained, args=[work])
    child.start()
    assert child.pid
    # A process group lets a signal reach the part's commands too.
    os.setpgid(child.pid, 0)
    try:
        child.join(minutes * 60)
        if child.is_alive():
            print(f"timed out after {minutes:g} minutes: see --part-minutes", file=sys.stderr)
    finally:
        # SIGTERM lets the part stop its servers and delete their data.
        for stop in (signal.SIGTERM, signal.SIGKILL):
            if child.is_alive():
                os.killpg(child.pid, stop)
                child.join(60)
    return child.exitcode == 0


def measure(options: argparse.Namespace, folder: Path) -> list[str]:
    """Measures and stores the parts that are due. Returns those that failed."""
    stored, sizes = results.load(folder), options.sizes
    commit, host, digest = commit_of(options, stored), machine.describe(), sha256(options.program)
    helpers: dict[str, Path] = {it: vars(options)[it] for it in HELPERS if vars(options)[it]}
    if is_dynamic(options.program):
        helpers.setdefault("dynamic", options.program)

    def is_done(name: str) -> bool:
        it, helper = stored.get(name), helpers.get(PARTS[name].helper)
        return (
            it is not None
            and (it.commit, it.machine, it.sizes) == (commit, host, asdict(sizes))
            and (helper is None or it.helper_sha256 == sha256(helper))
            and (options.allow_busy or not it.was_busy)
        )

    due = options.only or [it for it in DEFAULTS if not is_done(it)]
    for part in (PARTS[it] for it in due):
        for tool in part.tools:
            installed(tool)
        if part.helper and part.helper not in helpers:
            if git("diff", commit, "--", *SOURCES) and not options.quick:
                sys.exit(
                    f"the sources differ from {commit[:8]}: check it out, or use --{part.helper}"
                )
            helpers[part.helper] = build(part.helper)
    is_busy = partial(machine.is_busy, 1 if options.quick else 10)
    if due and not options.allow_busy and is_busy():
        sys.exit("the machine is busy: stop its other work, or use --allow-busy")

    def run(name: str) -> None:
        began, helper, was_busy = time.monotonic(), helpers.get(PARTS[name].helper), is_busy()
        figures = PARTS[name].measure(Plan(str(options.program), helper, sizes))
        if sha256(options.program) != digest:
            sys.exit(f"{options.program} has changed during the run")
        if was_busy := was_busy or is_busy():
            print("warning: the machine was busy, and the page will say so", file=sys.stderr)
        seconds, of_helper = time.monotonic() - began, sha256(helper) if helper else None
        result = Result(commit, digest, of_helper, host, asdict(sizes), was_busy, seconds, figures)
        result.store(folder / f"{name}.json")
        print(f"{pages.section(name, result)}\n\n{name} took {seconds:.0f} s")

    failed = []
    for number, name in enumerate(due, 1):
        print(f"\n[{number}/{len(due)}] {name}, at {time.strftime('%X')}", flush=True)
        part = PARTS[name]
        usual = part.minutes if sizes in (Sizes(), QUICK) and part.is_default else 180
        if not isolated(partial(run, name), options.part_minutes or usual):
            failed.append(name)
    return failed


def executable(text: str) -> Path:
    if not shutil.which(path := Path(text).resolve()):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return path


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add, switch = parser.add_argument, partial(parser.add_argument, action="store_true")
    add("program", type=executable, help="the binary dunlin, from packaging/pgo/build or --release")
    extras = ", ".join(it for it in PARTS if it not in DEFAULTS)
    only = f"measure these, even if stored. Default parts: {', '.join(DEFAULTS)}. Others: {extras}"
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--only", nargs="+", choices=PARTS, metavar="PART", help=only)
    action.add_argument("--write", action="store_true", help="only write pages from stored results")
    switch("--partial", help="write the pages even if parts are missing, and say so there")
    amendable = " or ".join(pages.AMENDABLE)
    switch("--amend", help=f"with --only {amendable}: put these sections into the existing page")
    switch("--allow-busy", help="start on a busy machine, and say so on the page")
    add("--commit", help="the commit that the binaries were built from (default: HEAD)")
    limit = "time limit of each part (default: 20 to 180, by part and sizes)"
    add("--part-minutes", type=float, metavar="N", help=limit)
    add = parser.add_argument_group("prebuilt helpers").add_argument
    for name, words in HELPERS.items():
        names = [f"--{name}", *ALIASES.get(name, [])]
        add(*names, dest=name, type=executable, metavar="FILE", help=f"cargo build {words}")
    group = parser.add_argument_group("sizes")
    preset = partial(group.add_mutually_exclusive_group().add_argument, action="store_true")
    preset("--quick", help="rehearse at tiny sizes, and write the pages only below target/")
    preset("--large", help="use sizes that take several hours and 25 GB of disk")
    flags = {it.name: f"--{it.name.replace('_', '-')}" for it in fields(Sizes)}
    for it in fields(Sizes):
        meaning = f"{it.metadata['help']} (default: {it.default}; large: {getattr(LARGE, it.name)})"
        group.add_argument(flags[it.name], type=int, metavar="N", help=meaning)
    options = parser.parse_args()
    if options.amend and not set(options.only or PARTS) <= set(pages.AMENDABLE):
        parser.error(f"--amend needs --only with {amendable}")
    given = {it: vars(options)[it] for it in flags if vars(options)[it] is not None}
    for name, value in given.items():
        if value < getattr(QUICK, name):
            parser.error(f"{flags[name]} must be at least {getattr(QUICK, name)}")
    if given.get("object_mib", 0) % 8:
        parser.error("--object-mib must be a multiple of 8, the size of an upload's parts")
    base = QUICK if options.quick else LARGE if options.large else Sizes()
    options.sizes = replace(base, **given)
    options.allow_busy |= options.quick
    return options


def main() -> None:
    options = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    name = sha256(options.program)[:12] + ("-quick" if options.quick else "")
    folder = ROOT / "target/benchmarks" / name
    failed = [] if options.write else measure(options, folder)
    stored = results.load(folder)
    missing = [it for it in DEFAULTS if it not in stored]
    if options.amend:
        measured = {it: stored[it] for it in options.only if it not in failed}
        pages.amend(measured, folder if options.quick else ROOT)
    elif stored and (options.partial or not missing):
        pages.write(stored, missing, folder if options.quick else ROOT)
    else:
        print(f"\nNo pages were written, because {folder} lacks: {' '.join(missing)}")
        print("Measure these parts, or leave them out with --write --partial.")
        if options.write:
            sys.exit(1)
    if failed:
        sys.exit(f"these parts failed: {' '.join(failed)}")


if __name__ == "__main__":
    explained(main)
