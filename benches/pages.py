"""Writes docs/BENCHMARKS.md, its plots and the README's Performance section from stored results.

page.md.in has the text. A line `@PART` begins the section that gets that part's sizes and figures.
"""

import math
import re
import sys
import textwrap
from pathlib import Path

from plan import ROOT, Figures, cells, row
from results import Result, check_alike

PAGE = "docs/BENCHMARKS.md"
# These parts fill a whole section. Amending one does not update the README's worst ratio.
AMENDABLE = ["cassandra-synced", "transactions", "maps"]

REDIS_HEADLINES = {
    "`SET` at `quorum`": "quorum SET",
    "`GET` at `quorum`": "quorum GET",
    "`GET` at `quorum`, pipelined": "pipelined quorum GET",
}
CASSANDRA_HEADLINES = {f"YCSB {it}": f"YCSB {it}" for it in "ABE"} | {
    it: it.lower() for it in ["Sustained overwrites", "Compare-and-set"]
}
ETCD_HEADLINES = {it: it.lower() for it in ["Put", "Linearizable read", "Compare-and-set"]}
# Each peer's part, the column of its ratios, and the plot's names for some rows.
HEADLINES = {
    "Cassandra": ("cassandra", 3, CASSANDRA_HEADLINES),
    "Cassandra, synced": ("cassandra-synced", 3, {}),
    "etcd": ("etcd", 3, ETCD_HEADLINES | {"YCSB E": "YCSB E"}),
    "Valkey": ("redis", 3, {"`SET` at `one`": "SET synced on one node"} | REDIS_HEADLINES),
    "Kvrocks": ("redis", 5, REDIS_HEADLINES),
    "Garage": (
        "garage",
        3,
        {
            "Large PUT, MB/s": "large PUT",
            "Large GET, MB/s": "large GET",
            "Multipart upload, MB/s": "multipart upload",
        },
    ),
    "RocksDB": (
        "engine",
        3,
        {
            "Load": "load",
            "Load, p99.9 of 1,000 puts": "tail latency",
            "Load, write amplification": "write efficiency",
            "Random gets": "get",
            "Space amplification, five overwrites": "space efficiency",
        },
    ),
}

# These rows never count as Dunlin's best. The first two may understate Garage, and the others
# are not plain throughputs.
DOUBTFUL = ["4 KiB GETs/s", "4 KiB PUTs/s, 8 clients", "Overload", "Frozen node"]
DOUBTFUL += ["Auto-batched overwrites", "p99 at half of Cassandra's capacity"]

# For each peer and workload, Dunlin's ratio as the tables print it.
Ratios = dict[str, dict[str, str]]


def number(cell: str) -> float:
    return float(cell.replace(",", ""))


def all_ratios(results: dict[str, Result]) -> Ratios:
    """Returns the ratio of each row. A row has none if the peer had no success."""
    return {
        peer: {it[0]: it[column] for it in map(cells, results[part].figures["rows"]) if it[column]}
        for peer, (part, column, _) in HEADLINES.items()
        if part in results
    }


def headlines(ratios: Ratios) -> Ratios:
    chosen = {
        peer: {short: of[name] for name, short in HEADLINES[peer][-1].items() if name in of}
        for peer, of in ratios.items()
    }
    return {peer: of for peer, of in chosen.items() if of}


def extremes(peer: str, ratios: dict[str, str]) -> str:
    """Returns the summary's row with Dunlin's worst and best ratio to a peer."""
    ranked = sorted(ratios, key=lambda it: number(ratios[it]))
    best = [it for it in ranked if it not in DOUBTFUL][-1]
    return row(peer, *(f"{it}: **{ratios[it]}×**" for it in (ranked[0], best)))


def worst(ratios: Ratios) -> str:
    """Returns the README's sentence on the lowest ratio to any peer."""
    rows = [(number(it), it, peer, name) for peer, of in ratios.items() for name, it in of.items()]
    return "The worst ratio is **{1}×**, against {2} ({3}).".format(*min(rows)) if rows else ""


def plot(ratios: Ratios) -> str:
    """Returns an SVG of bars from 1 on a log scale. Its colours suit white and black pages."""
    left, width, top, step, grey = 260, 420, 50, 20, "#7a828e"
    powers = {it: math.log2(max(number(it), 0.01)) for of in ratios.values() for it in of.values()}
    least, most = min([-1, *powers.values()]) - 0.9, max([1, *powers.values()]) + 0.9

    def x(power: float) -> float:
        return left + width * (power - least) / (most - least)

    def text(at: float, y: float, words: str, anchor: str, style: str = "") -> str:
        return f'<text x="{at:.0f}" y="{y:.0f}" text-anchor="{anchor}"{style}>{words}</text>'

    ahead, behind = ' fill="#2f81f7"', ' fill="#d9730d"'
    parts = [
        text(8, 20, "Ratio, log scale", "start"),
        text(x(0) - 8, 20, "← Peer ahead", "end", behind),
        text(x(0) + 8, 20, "Dunlin ahead →", "start", ahead),
    ]
    y = top
    for peer, workloads in ratios.items():
        parts.append(text(8, y, peer, "start", ' font-weight="bold"'))
        for name, shown in workloads.items():
            start, end = sorted([x(0), x(powers[shown])])
            fill, at, anchor = (
                (behind, start - 5, "end") if powers[shown] < 0 else (ahead, end + 5, "start")
            )
            box = f'x="{start:.1f}" y="{y - 12}" width="{end - start:.1f}" height="14"'
            parts += [text(96, y, name, "start"), f"<rect {box}{fill}/>"]
            parts.append(text(at, y, f"{shown}×", anchor))
            y += step
        y += step // 2
    parts.append(f'<path d="M{x(0):.1f} 8V{y - step}" stroke="{grey}"/>')
    size = f'width="{left + width + 10}" viewBox="0 0 {left + width + 10} {y - 14}"'
    font = f'font-family="system-ui, sans-serif" font-size="13" fill="{grey}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} {font}>'
    return "\n".join([opening, *parts, "</svg>\n"])


def filled(template: str, figures: Figures) -> str:
    """Inserts figures, and wraps the paragraphs again."""
    text = template.format_map(figures | {"rows": "\n".join(figures.get("rows", []))})
    wrapper = textwrap.TextWrapper(100, break_long_words=False, break_on_hyphens=False)
    blocks = re.split(r"\n\n+", text.strip())
    return "\n\n".join(it if it.startswith(("|", "#", "![")) else wrapper.fill(it) for it in blocks)


def templates() -> dict[str, str]:
    _, *split = re.split(r"(?m)^@(\S+)\n", (ROOT / "benches/page.md.in").read_text())
    return dict(zip(split[::2], split[1::2], strict=True))


def section(part: str, result: Result) -> str:
    return filled(templates()[part], result.sizes | result.figures)


def render(results: dict[str, Result], missing: list[str]) -> dict[str, str]:
    """Returns the text of each file, by its path in the repository."""
    check_alike(results)
    sections = templates()
    first, ratios = next(iter(results.values())), all_ratios(results)
    busy = ", ".join(f"`{name}`" for name, it in results.items() if it.was_busy)
    common = first.sizes | {
        "commit": first.commit[:8],
        "machine": first.machine,
        "busy": f"**Other work disturbed these parts: {busy}.**" if busy else "",
        "rows": [extremes(peer, of) for peer, of in ratios.items()],
        "worst": worst(ratios),
        "lead": filled(sections["lead"], ratios["Cassandra"]) if "Cassandra" in ratios else "",
    }
    page, files = [filled(sections["head"], common)], {"docs/peers.svg": plot(headlines(ratios))}
    for name, template in sections.items():
        if result := results.get(name):
            page.append(section(name, result))
            files |= {f"docs/{it}": svg for it, svg in result.figures.items() if it[-4:] == ".svg"}
        elif name in missing:
            # Other pages link to the headings.
            page += [*re.findall(r"(?m)^#.*", template), f"The part `{name}` was not measured."]
    readme, count = re.subn(
        r"(?ms)^## Performance\n.*?(?=^## )",
        lambda _: filled(sections["readme"], common) + "\n\n",
        (ROOT / "README.md").read_text(),
    )
    if count != 1:
        sys.exit("README.md needs one section `## Performance`, followed by another section")
    return files | {"README.md": readme, PAGE: "\n\n".join(page) + "\n"}


def write(results: dict[str, Result], missing: list[str], root: Path) -> None:
    for name, text in render(results, missing).items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(text)
        print(f"wrote {root / name}")


def amended(page: str, part: str, result: Result) -> str:
    """Adds or replaces the section of an `AMENDABLE` part, which then states its own setup."""
    setup = "This section is from commit {commit:.8}, on a {machine}."
    setup += " **Other work disturbed it.**" if result.was_busy else ""
    text = f"{section(part, result)}\n\n{filled(setup, vars(result))}\n\n"
    head, *rest = re.split(r"(?m)^(?=## )", page)
    for peer, ratios in all_ratios({part: result}).items():
        head = re.sub(rf"(?m)^\| {peer} \|.*", extremes(peer, ratios), head)
    by_heading = {it.partition("\n")[0]: it for it in [*rest, text]}
    order = "".join(templates().values()).splitlines()
    return head + "".join(by_heading[it] for it in sorted(by_heading, key=order.index))


def amend(results: dict[str, Result], root: Path) -> None:
    page = (ROOT / PAGE).read_text()
    for part, result in results.items():
        page = amended(page, part, result)
    (root / PAGE).parent.mkdir(parents=True, exist_ok=True)
    (root / PAGE).write_text(page)
    print(f"wrote {root / PAGE}")
