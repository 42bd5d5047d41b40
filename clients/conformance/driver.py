"""`Driver`: the suite's end of the driver protocol, with bytes in place of base64."""

import json
import os
import select
import subprocess
from base64 import b64decode, b64encode
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from languages import Language

_BINARY = {"key", "value", "prefix", "start", "end", "if_value", "map", "set"}
CLOCK_OFFSETS = {"db": -5 * 3600, "other": 7 * 3600, "foreign": -3 * 3600}
"""Seconds by which the wall clock is wrong in the driver of each fixture."""


def command(op: str, **fields: Any) -> dict[str, Any]:
    """Returns a command without the fields that are `None`. Keys and values are text or bytes."""
    fields = {name: it for name, it in fields.items() if it is not None}
    for name in fields.keys() & _BINARY:
        raw = fields[name]
        fields[name] = b64encode(raw.encode() if isinstance(raw, str) else raw).decode()
    return {"op": op, **fields}


def ok(answer: dict[str, Any]) -> Any:
    """Returns the result of an answer that must be a success."""
    assert "ok" in answer, answer
    return answer["ok"]


def refusal(answer: dict[str, Any]) -> str:
    """Returns the code of an answer that must be a definite failure."""
    assert "error" in answer, answer
    assert answer["error"]["in_doubt"] is False, answer
    assert answer["error"]["message"], answer
    return str(answer["error"]["code"])


def _decode(fields: dict[str, Any]) -> dict[str, Any]:
    names = [name for name in ("key", "value") if fields.get(name) is not None]
    return fields | {name: b64decode(fields[name], validate=True) for name in names}


def _wrong_clock(offset_seconds: int) -> dict[str, str]:
    """Returns the environment that shifts the wall clock, but not the monotonic clock."""
    if not (library := next(Path("/usr").glob("lib/*/faketime/libfaketimeMT.so.1"), None)):
        pytest.fail("libfaketime is missing: install it", pytrace=False)
    return {
        "LD_PRELOAD": str(library),
        "FAKETIME": f"{offset_seconds:+}",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        # With this workaround, the JVM's timed waits end at once.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
    }


class Driver:
    """A driver's process. It is killed if an answer takes over `timeout_seconds`."""

    def __init__(
        self,
        language: Language,
        clock_offset: int = CLOCK_OFFSETS["db"],
        timeout_seconds: float = 60,
        environment: dict[str, str] | None = None,
    ) -> None:
        if not os.access(program := language.command[0], os.X_OK):
            pytest.fail(f"{program} is missing: run clients/{language.name}/check", pytrace=False)
        self.language, self._timeout_seconds = language, timeout_seconds
        self._settings: dict[str, Any] = {}
        self._open: set[str] = set()
        inherited = {name: it for name, it in os.environ.items() if not name.startswith("DUNLIN_")}
        self._process = subprocess.Popen(
            language.command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=inherited | _wrong_clock(clock_offset) | (environment or {}),
        )

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def ask(self, op: str, **fields: Any) -> dict[str, Any]:
        """Runs a command, and returns its answer."""
        commands, answers = self._process.stdin, self._process.stdout
        assert commands and answers
        commands.write(json.dumps(command(op, **fields)).encode() + b"\n")
        commands.flush()
        is_ready = select.select([answers], [], [], self._timeout_seconds)[0]
        if not (is_ready and (line := answers.readline())):
            self.close()
            pytest.fail(f"the driver {'exited' if is_ready else 'hung'} during `{op}`")
        answer: dict[str, Any] = json.loads(line, object_hook=_decode)
        if (op == "watch" and "ok" in answer) or (op == "lock" and answer.get("ok")):
            self._open.add(fields["name"])
        elif op == "close":
            self._open.discard(fields["name"])
        return answer

    def __call__(self, op: str, **fields: Any) -> Any:
        """Runs a command that must succeed, and returns its result."""
        return ok(self.ask(op, **fields))

    def refusal(self, op: str, **fields: Any) -> str:
        """Runs a command that must fail definitely, and returns the code."""
        return refusal(self.ask(op, **fields))

    def is_in_doubt(self, answer: dict[str, Any]) -> bool:
        """Whether both the flag and the code of an answer report an unknown outcome."""
        error = answer.get("error", {})
        return error.get("in_doubt") is True and error["code"] in self.language.in_doubt_codes

    def connect(self, **settings: Any) -> None:
        """Replaces the client. Settings that this test has passed before still apply."""
        self._settings |= settings
        self("connect", **self._settings)

    def changes_until(self, watch: str, key: bytes, value: bytes | None) -> list[dict[str, Any]]:
        """Reads a watch up to a put, or a delete if `value` is `None`. Changes may repeat."""
        changes = []
        while True:
            changes.append(change := self("next", name=watch, timeout=30_000))
            state = change["value"] if change["type"] == "put" else None
            if (change.get("key"), state) == (key, value):
                return changes

    def peak_rss_bytes(self) -> int:
        status = Path(f"/proc/{self._process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) * 1024

    def reset(self) -> None:
        """Ends a test's locks and watches, and forgets its settings."""
        self._settings = {}
        while self._open and self.is_running:
            self.ask("close", name=self._open.pop())

    def close(self) -> None:
        """Kills the process, as in a crash."""
        with suppress(BrokenPipeError), self._process:
            self._process.kill()
