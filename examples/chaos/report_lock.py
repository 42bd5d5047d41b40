"""Two workers publish a report under a lock. The later holder's report must stay.

The bug: a worker loses its lease after it has checked it, and overwrites its successor's report.
With --fixed, the fencing token rejects that write. This needs a fault at one exact moment, so the
test injects it.

    dunlin chaos run --faults none -- python report_lock.py
"""

import os
import sys
from contextlib import suppress

import dunlin
from dunlin.testing import Faults

IS_FIXED = "--fixed" in sys.argv


def publish(db: dunlin.Client, lock: dunlin.Lock, text: str) -> None:
    with suppress(dunlin.ConditionFailed):
        db.put("report", f"{lock.token} {text}", if_after=IS_FIXED)


first, *others = os.environ["DUNLIN_URL"].split(",")
with dunlin.Client(first) as slow, dunlin.Client(others) as successor:
    lock = slow.lock("report", ttl=3)
    lock.acquire()
    lock.check()
    # The worker cannot reach its node, so its lease expires.
    with Faults().cut(1), successor.lock("report") as later:
        publish(successor, later, "new")
    publish(slow, lock, "outdated")
    lock.release()
    report = successor.get("report") or b""
    assert report.endswith(b"new"), f"a former holder has overwritten the report: {report!r}"
