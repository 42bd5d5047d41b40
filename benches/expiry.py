#!/usr/bin/env python3
"""Sends values with a TTL through small disks, many times their size, and shows how full they get.

The three nodes share an ext4 file system in a file below target/. Mounting it needs root.
"""

import argparse
import json
import shutil
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from dunlin_dev import Cluster, Processes, folder_on_disk

VALUE_BYTES = 16 << 10


def mount(stack: ExitStack, size: int) -> Path:
    """Mounts a new file system, until the stack ends."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=folder_on_disk())))
    image, disk = folder / "image", folder / "disk"
    disk.mkdir()
    subprocess.run(["mkfs.ext4", "-q", "-m0", image, f"{size >> 10}k"], check=True)
    subprocess.run(["mount", "-o", "loop", image, disk], check=True)
    stack.callback(lambda: subprocess.run(["umount", "--lazy", disk], check=True))
    return disk


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program dunlin, built with --release")
    parser.add_argument("--mib", type=int, default=512, help="disk space for each node")
    parser.add_argument("--rate", type=int, default=400, help="values in a second")
    parser.add_argument("--times", type=int, default=10, help="how often they would fill the disk")
    options = parser.parse_args()
    share: int = options.mib << 20
    seconds = -(-options.times * share // (options.rate * VALUE_BYTES))
    with ExitStack() as stack:
        disk = mount(stack, 3 * share)
        cluster = Cluster(options.program, str(disk), stack.enter_context(Processes()))
        cluster.ask("keyspace", "create", "sessions", "--ttl", "10s")
        # At `all`, one node that refuses a write is enough to fail it.
        words = f"--keyspace sessions --level all --keys {10**15} --value-size {VALUE_BYTES}"
        words += f" --rate {options.rate} --seconds {seconds} --json"
        load = cluster.start("bench", "put", *words.split())
        print(f"The most space that a node takes in MiB, for each tenth of {seconds} s:")
        for _ in range(10):
            most, until = 0, time.monotonic() + seconds / 10
            while time.monotonic() < until:
                most = max(most, shutil.disk_usage(disk).used // 3)
                time.sleep(0.5)
            print(most >> 20, end=" ", flush=True)
        report = json.loads(load.stdout.read())
        print(f"\n{report['per_second']:,.0f} puts a second. Errors: {report['errors'] or 'none'}.")


if __name__ == "__main__":
    main()
