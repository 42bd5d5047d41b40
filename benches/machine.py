"""Describes this machine, and detects other work on it, for `compare.py`."""

import os
import re
import time
from pathlib import Path

from dunlin_dev import folder_on_disk
from peers import output

# A machine counts as busy while it uses this many cores.
BUSY_CORES = 0.25


def describe() -> str:
    cpu = Path("/proc/cpuinfo").read_text()
    model = [*re.findall(r"model name\s*: (.*)", cpu), os.uname().machine][0]
    model = " ".join(re.sub(r"\((R|TM)\)|Processor|CPU|@.*", "", model).split())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    disk = output("df", "--output=fstype", folder_on_disk()).split()[-1]
    kind, cores = "VM" if "hypervisor" in cpu else "machine", len(os.sched_getaffinity(0))
    return f"{cores}-core {kind} ({model}, {memory:.0f} GiB, {disk})"


def used_seconds() -> float:
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def is_busy(seconds: int) -> bool:
    """Returns whether none of the next seconds is idle. Flushes dirty pages first."""
    os.sync()
    for _ in range(seconds):
        before = used_seconds()
        time.sleep(1)
        if used_seconds() - before < BUSY_CORES:
            return False
    return True
