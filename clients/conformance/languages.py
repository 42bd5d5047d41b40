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


def _thin(name: str, *skips: str) -> Language:
    return Language(name, (_HERE.parents[1] / "target/clients" / name / "driver",), skips=skips)


PYTHON = Language(
    "python",
    (sys.executable, _HERE / "python_driver.py"),
    # Earlier releases of the package have promised both.
    default_put_is_serial=True,
    in_doubt_codes=("OUTCOME_UNKNOWN", "TIMEOUT"),
    # It supports old nodes, and detects a stale watch on its own. `close` cancels no call.
    skips=("only_old_nodes", "after_a_failure_event", "the_same_codes", "closing_cancels"),
)
LANGUAGES = [
    PYTHON,
    _thin("typescript"),
    # An empty `End` is the zero value, which means that there is none.
    _thin("go", "an_empty_end"),
    # Only an interrupt can end the caller's read of its `InputStream`.
    _thin("java", "closing_cancels"),
]
