"""The clients under test, and every way in which they may differ."""

import sys
from dataclasses import dataclass
from pathlib import Path

_HERE = Path(__file__).resolve().parent


@dataclass(frozen=True)
class Language:
    """A client. The defaults are the rules of docs/reference/clients.md."""

    name: str
    command: tuple[str | Path, ...]
    default_put_is_serial: bool = False
    in_doubt_codes: tuple[str, ...] = ("OUTCOME_UNKNOWN",)
    skips: tuple[str, ...] = ()
    """Parts of the names of tests whose rules the client does not follow."""


def _thin(name: str) -> Language:
    return Language(name, (_HERE.parents[1] / "target/clients" / name / "driver",))


PYTHON = Language(
    "python",
    (sys.executable, _HERE / "python_driver.py"),
    # Earlier releases of the package have promised both.
    default_put_is_serial=True,
    in_doubt_codes=("OUTCOME_UNKNOWN", "TIMEOUT"),
    # It supports old nodes, and detects a stale watch on its own. It settles by `?outcome=`,
    # whose response has no sum.
    skips=("only_old_nodes", "after_a_failure_event", "the_same_codes", "settling_reports_the_sum"),
)
LANGUAGES = [PYTHON, _thin("typescript"), _thin("go"), _thin("java")]
