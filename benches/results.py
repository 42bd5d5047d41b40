"""Stores the results of `compare.py`: a folder for each `dunlin` binary, a file for each part."""

import hashlib
import json
import sys
from dataclasses import asdict, dataclass
from pathlib import Path

from plan import Figures


@dataclass
class Result:
    commit: str
    program_sha256: str
    helper_sha256: str | None
    machine: str
    sizes: dict[str, int]
    was_busy: bool
    wall_seconds: float
    figures: Figures

    def store(self, file: Path) -> None:
        file.parent.mkdir(parents=True, exist_ok=True)
        draft = file.with_suffix(".tmp")
        draft.write_text(json.dumps(asdict(self), indent=2, ensure_ascii=False))
        draft.replace(file)


def sha256(binary: Path) -> str:
    with binary.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def load(folder: Path) -> dict[str, Result]:
    results = {}
    for file in sorted(folder.glob("*.json")):
        try:
            results[file.stem] = Result(**json.loads(file.read_text()))
        except (ValueError, TypeError) as error:
            sys.exit(f"{file} is unreadable ({error}): delete it, and measure that part again")
    return results


def check_alike(results: dict[str, Result]) -> None:
    """Exits unless the parts agree in everything that the page states once for all of them."""
    setups: dict[str, list[str]] = {}
    for name, it in results.items():
        setup = f"commit {it.commit[:12]}, binary {it.program_sha256[:12]}, {it.machine}, "
        setup += f"--runs {it.sizes['runs']} --seconds {it.sizes['seconds']}"
        setup += f" --peer-seconds {it.sizes.get('peer_seconds')}"
        setups.setdefault(setup, []).append(name)
    if len(setups) > 1:
        listed = "".join(f"\n  {' '.join(names)}: {setup}" for setup, names in setups.items())
        sys.exit(f"one page cannot mix these results; measure some again with --only:{listed}")
