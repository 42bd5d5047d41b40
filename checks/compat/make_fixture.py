#!/usr/bin/env python3
"""Makes the fixture of a release: a `dunlin dev` folder whose three nodes were killed.

The archive has the folder as `d`, and in `expected.json` what the release itself listed last.
If the release has backups, it also has one in `backup`, the token of a watch of the prefix `late`
in `watch`, and the token of a session in `session`. That session then wrote the key `late`.
"""

import argparse
import json
import re
import shutil
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

NODES = (1, 2, 3)
# Small enough that a few hundred keys fill tables and several segments.
SMALL = {"segment_bytes": 2 << 20, "memtable_bytes": 8 << 10, "disk_reserve_bytes": 64 << 10}


def create_folder(program: Path, home: Path, port: int) -> None:
    """Lets `dunlin dev` write its files, and gives the nodes small settings and no data."""
    command = [str(program), "dev", "--json", "--data", "d", "--port", str(port)]
    environment = {"HOME": str(home), "XDG_RUNTIME_DIR": str(home)}
    with subprocess.Popen(command, cwd=home, env=environment, stdout=subprocess.PIPE) as dev:
        assert dev.stdout is not None
        told = json.loads(dev.stdout.readline())
        dev.terminate()
    if told["code"] != "OK":
        raise SystemExit(told["message"])
    for node in NODES:
        folder = home / f"d/n{node}"
        shutil.rmtree(folder / "data")
        (folder / "log").unlink()
        text = (folder / "config.toml").read_text()
        for name, value in SMALL.items():
            text = re.sub(rf"^{name} = .*\n", "", text, flags=re.MULTILINE)
            text = text.replace("[storage]\n", f"[storage]\n{name} = {value}\n")
        (folder / "config.toml").write_text(text)


def watch_token(program: Path, home: Path, write: Callable[[], object]) -> str:
    """Returns the token of a watch that has seen one write."""
    command = [str(program), "--context", "d/context.toml", "--json"]
    command += ["watch", "--prefix", "late", "--count", "1"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=home, stdout=pipe, stderr=pipe) as watch:
        assert watch.stderr is not None
        watch.stderr.readline()
        write()
        return str(json.loads(watch.communicate()[0])["token"])


def fill(program: Path, home: Path) -> dict[str, object]:
    """Stores keys of every kind. Returns the entries of each keyspace."""

    def run(*words: str, check: bool = True) -> bytes:
        command = [str(program), "--context", "d/context.toml", "--timeout", "30s", *words]
        return subprocess.run(command, cwd=home, check=check, stdout=subprocess.PIPE).stdout

    for _ in range(300):
        if run("put", "deleted", "soon", "--level", "all", check=False):
            break
        time.sleep(0.2)
    has_keyspaces = b"\n  keyspace " in run("--help")
    # Only releases with keyspaces take values that need chunks.
    (home / "large").write_text("0123456789" * (150_000 if has_keyspaces else 50_000))
    run("put", "large", "--file", "large")
    run("put", "expired", "soon", "--ttl", "1s")
    run("put", "lease", "plain", "--ttl", "36500d", "--attr", "type=text/plain")
    run("cas", "lock", "first", "--if-absent")
    for number in range(200):
        run("put", f"key-{number % 150}", f"value {number} " * (1 + number % 20))
    run("cas", "lock", "second", "--if-value", "first", "--ttl", "36500d")
    run("delete", "deleted")
    for _ in range(3):
        run("incr", "sum")
    keyspaces = ["default"]
    if has_keyspaces:
        run("keyspace", "create", "chat", "--partition-by", "/", "--ttl", "36500d")
        run("put", "room/1", "hello", "--keyspace", "chat")
        keyspaces.append("chat")
    if b"\n  backup " in run("--help"):
        run("keyspace", "create", "baskets", "--serial", "off", "--keep-deleted", "365d")
        run("put", "cart", "tea", "--keyspace", "baskets", "--level", "local-quorum")
        run("keyspace", "rename", "baskets", "carts")
        keyspaces.append("carts")
        if b"\n  auto-remove " in run("node", "--help"):
            run("node", "auto-remove", "--after", "30d")
            run("keyspace", "alter", "carts", "--read-level", "local-quorum")
            run("token", "create", "lake", "--write", "carts", "--s3")
        if b"\n  transact " in run("--help"):
            run("cluster", "set", "s3.domain", "s3.example")
            run("keyspace", "create", "shop", "--merging")
            run("map", "put", "cart/1", "pens", "3", "--ttl", "36500d", "--keyspace", "shop")
            run("set", "add", "tags", "red", "--keyspace", "shop")
            keyspaces.append("shop")
            items = [{"op": "incr", "key": key, "by": by} for key, by in [("ada", -5), ("bo", 5)]]
            (home / "transfer").write_text("\n".join(map(json.dumps, items)))
            run("transact", "transfer")
        run("backup", "create", "backup")
        run("put", "between", "two runs")
        run("delete", "key-0")
        run("backup", "create", "backup")
        (home / "watch").write_text(watch_token(program, home, lambda: run("put", "late", "!")))
        run("put", "late", "missed", "--level", "session", "--session", "session")
    time.sleep(1)
    return {name: json.loads(run("scan", "--json", "--keyspace", name)) for name in keyspaces}


def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    return member.replace(uid=0, gid=0, uname="", gname="", deep=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the program `dunlin` of the release")
    parser.add_argument("archive", type=Path, help="the file to write, such as COMMIT.tar.gz")
    parser.add_argument("--port", type=int, default=27410, help="the first node's port")
    args = parser.parse_args()
    program = args.program.resolve()
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder)
        create_folder(program, home, args.port)
        commands = [[str(program), "serve", "--config", f"d/n{n}/config.toml"] for n in NODES]
        nodes = [subprocess.Popen(c, cwd=home, stderr=subprocess.DEVNULL) for c in commands]
        try:
            (home / "expected.json").write_text(json.dumps(fill(program, home)))
        finally:
            for node in nodes:
                node.kill()
                node.wait()
        with tarfile.open(args.archive, "w:gz") as archive:
            for name in ("d", "expected.json", "backup", "watch", "session"):
                if (home / name).exists():
                    archive.add(home / name, name, filter=anonymous)


if __name__ == "__main__":
    main()
