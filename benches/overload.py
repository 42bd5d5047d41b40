"""The part of `compare.py` that offers 0.5 to 3 times the capacity."""

from statistics import median

from dunlin_dev import Cluster
from plan import Figures, Plan, row

LOADS = (0.5, 0.8, 1.0, 1.5, 2.0, 3.0)
IN_DOUBT = ("TIMEOUT", "OUTCOME_UNKNOWN")


def offer(cluster: Cluster, load: float, seconds: int) -> list[float]:
    """Returns successes over capacity, p99 in ms, and the shares refused and in doubt."""
    work = ["bench", "put", "--level", "serial", "--keys", 50_000_000, "--timeout", "250ms"]
    work += ["--seconds", seconds]
    # It changes with compaction, and with the machine's other load.
    capacity = cluster.ask(*work, "--clients", 256)["per_second"]
    rate = int(load * capacity)
    told = cluster.ask(*work, "--rate", rate, "--clients", rate // 3)
    failed = sum(told["errors"].values())
    doubt = sum(told["errors"].get(it, 0) for it in IN_DOUBT)
    shares = [it / (told["operations"] + failed) for it in (failed - doubt, doubt)]
    return [told["per_second"] / capacity, told["latency_micros"]["p99"] / 1e3, *shares]


def measure(plan: Plan) -> Figures:
    rows, shares, tails = [], [], []
    with plan.cluster(keys=0) as (cluster, _):
        turns = [
            [offer(cluster, load, plan.sizes.seconds) for load in LOADS]
            for _ in range(plan.sizes.runs)
        ]
    for load, *runs in zip(LOADS, *turns, strict=True):
        share, tail, refused, doubt = map(median, zip(*runs, strict=True))
        shares.append(share)
        tails.append(tail)
        rows.append(row(load, f"{share:.2f}", f"{tail:.0f}", f"{refused:.1%}", f"{doubt:.1%}"))
    panels = panel(0, "Successes / capacity", shares, 1.0) + panel(340, "p99, ms", tails, 250)
    style = 'font-family="system-ui, sans-serif" font-size="13" fill="#7a828e"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" width="680" viewBox="0 0 680 230" {style}>'
    svg = "\n".join([opening, *panels, "</svg>\n"])
    return {"rows": rows, "overload.svg": svg}


def panel(
    left: int,
    title: str,
    values: list[float],
    mark: float,
    places: tuple[float, ...] = LOADS,
    axis: str = "Offered load / capacity",
) -> list[str]:
    """Returns the SVG elements of one line chart, with a dashed line at `mark`."""
    top, end = 1.1 * max(mark, *values) or 1, places[-1]

    def x(place: float) -> int:
        return round(left + 45 + 270 * place / end)

    def y(value: float) -> int:
        return round(185 - 155 * value / top)

    def text(across: int, down: int, words: object, anchor: str) -> str:
        return f'<text x="{across}" y="{down}" text-anchor="{anchor}">{words}</text>'

    points = " ".join(f"{x(place)},{y(it)}" for place, it in zip(places, values, strict=True))
    return [
        text(x(0), 18, title, "start"),
        text(x(end / 2), 222, axis, "middle"),
        *(text(x(end * it / 3), 202, f"{end * it / 3:.3g}", "middle") for it in range(4)),
        *(text(x(0) - 6, y(it) + 4, f"{it:g}", "end") for it in (0, mark)),
        f'<path d="M{x(0)} {y(top)}V{y(0)}H{x(end)}" fill="none" stroke="#7a828e"/>',
        f'<path d="M{x(0)} {y(mark)}H{x(end)}" stroke="#7a828e" stroke-dasharray="3 4"/>',
        f'<polyline points="{points}" fill="none" stroke="#2f81f7" stroke-width="2"/>',
    ]
