"""The parts of `compare.py` that measure watches, hot keys, expiry and many keyspaces."""

from contextlib import ExitStack
from statistics import median

import keyspaces
import reclaiming
import watches
from plan import Figures, Plan, ratio, row


def watch(plan: Plan) -> Figures:
    puts = 150 * plan.sizes.seconds
    with plan.cluster(keys=0) as (cluster, _):
        return {"rows": list(watches.latency_table(cluster, puts)), "puts": puts}


def hot_key(plan: Plan) -> Figures:
    with plan.cluster(keys=0) as (cluster, _):
        rate = int(plan.rate(cluster, "incr") / 4)

        def p99(share: float) -> float:
            series = plan.report(cluster, "incr", "--rate", rate, "--hot-share", share)["series"]
            others = next(it for it in series if "hot" not in it["name"])
            return float(others["latency_micros"]["p99"]) / 1e3

        turns = [(p99(0), p99(0.5)) for _ in range(plan.sizes.runs)]
        without, beside = map(median, zip(*turns, strict=True))
        return {"rate": rate, "without": without, "beside": beside}


def expiry(plan: Plan) -> Figures:
    seconds, values = 3 * plan.sizes.seconds, 1_000 * plan.sizes.seconds
    words = [str(plan.helper), f"--seconds={seconds}", f"--values={values}"]
    options = reclaiming.arguments(words)
    rows = []
    for part in (reclaiming.tombstones, reclaiming.plain, reclaiming.serial, reclaiming.large):
        with ExitStack() as stack:
            it = part(options, stack)
        lead = ratio(it.removed, it.stored)
        rows.append(row(it.what, f"{it.stored:,.0f}", f"{it.removed:,.0f}", lead))
    return {"rows": rows, "load_seconds": seconds, "values": values}


def many_keyspaces(plan: Plan) -> Figures:
    count, keys, spread, millis = plan.sizes.keyspaces, 48_000, 12, 140
    with plan.cluster(0, "--partition-bits", "12") as (cluster, _):
        for number in range(count):
            cluster.ask("keyspace", "create", f"k{number}", "--timeout", "60s")
        share, resident, lag = keyspaces.idle_cost(cluster)
        spans = [range(1), range(1, spread + 1)] * plan.sizes.runs
        seconds = [keyspaces.catch_up(cluster, it, keys) for it in spans]
        return {
            "share": share,
            "resident": resident,
            "lag": lag,
            "keys": keys,
            "in_one": median(seconds[::2]),
            "spread": spread,
            "in_many": median(seconds[1::2]),
            "millis": millis,
            "verify": keyspaces.verify(cluster, millis),
        }
