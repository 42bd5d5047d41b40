"""Prints the licenses of the third-party code in the `dunlin` binary. Needs Cargo and Debian."""

import json
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
LICENSE_FILE = re.compile(r"(?i)(licen[cs]e|copying|copyright|notice)(?!.*\.rs$)")
INTRODUCTION = """\
Dunlin is licensed under MIT or Apache-2.0. Its binary also contains the software below.

The static binary includes the GNU C Library under LGPL-2.1-or-later, from the source package
{glibc} (https://snapshot.debian.org/package/glibc/). To link Dunlin with another
version of that library, run packaging/static/build in Dunlin's source.

The Rust standard library is copyright The Rust Project Contributors, under MIT OR Apache-2.0.

The source of each crate is at https://crates.io/crates/NAME/VERSION.
"""


def run(*words: str) -> str:
    return subprocess.check_output(words, cwd=ROOT, encoding="utf-8")


def crates() -> list[dict[str, Any]]:
    """Returns the binary's dependencies. Those of build scripts may carry C sources."""
    options = ["--locked", "--edges=normal,build,no-proc-macro", "--prefix=none"]
    tree = run("cargo", "tree", "--package=dunlin-node", *options)
    used = set(re.findall(r"(?m)^(\S+) v(\S+)", tree))
    options = ["--locked", "--format-version=1", "--filter-platform=host-tuple"]
    packages = json.loads(run("cargo", "metadata", *options))["packages"]
    return [it for it in packages if it["source"] and (it["name"], it["version"]) in used]


def licenses(crate: dict[str, Any]) -> Iterator[str]:
    folder = Path(crate["manifest_path"]).parent
    for file in sorted(folder.rglob("*")):
        if file.is_file() and any(map(LICENSE_FILE.match, file.relative_to(folder).parts)):
            yield file.read_text("utf-8", "replace")
    if crate["name"] == "lua-src":
        header = next(folder.glob("lua-5.1.*/lua.h")).read_text("utf-8")
        yield header[header.rindex("* Copyright") : header.rindex("\n****")]


def main() -> None:
    glibc = run("dpkg-query", "-Wf", "${source:Package} ${source:Version}\n", "libc6-dev")
    parts = [INTRODUCTION.format(glibc=glibc.splitlines()[0])]
    users: defaultdict[str, set[str]] = defaultdict(set)
    for path in ("doc/libc6/copyright", "common-licenses/LGPL-2.1"):
        users[Path("/usr/share", path).read_text("utf-8")].add("glibc")
    for crate in crates():
        name = f"{crate['name']} {crate['version']}"
        parts.append(f"{name}: {crate['license']}")
        authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
        for text in [*licenses(crate)] or [f"By {authors}, under {crate['license']}."]:
            users[text.strip("\n")].add(name)
    for text, names in users.items():
        parts += ["", "=" * 80, *sorted(names), "-" * 80, text]
    sys.stdout.buffer.write("\n".join([*parts, ""]).encode())


if __name__ == "__main__":
    main()
