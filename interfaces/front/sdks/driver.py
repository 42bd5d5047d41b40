"""Calls a client library in another language.

A driver is a process from go/ or java/ that wraps one client. It reads a verb and its arguments
from a line, and answers with a line of `ok` and the results, or `error` and a message. Tabs
separate the words. The tests hold all assertions, so that every client must pass the same ones.
"""

import os
import select
import subprocess
from pathlib import Path

TOOLS = Path(os.environ["SDK_TOOLS"])
TIMEOUT_SECONDS = 120
COMMANDS = {
    "go": [TOOLS / "go-driver"],
    "java": [
        *["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"],
        # Java ignores HOME, and would read the user's AWS profile.
        f"-Duser.home={Path.home()}",
        *["-cp", f"{TOOLS}/classes:{TOOLS}/jars/*", "Driver"],
    ],
}


class DriverError(Exception):
    """The client has reported an error."""


class Driver:
    """`driver.verb(*arguments)` returns the results. A driver that hangs or exits is replaced."""

    def __init__(self, name, url, variables=None):
        language, client = name.split(":")
        self.command = [*COMMANDS[language], client, url]
        self.environment = os.environ | (variables or {})
        self.process = None

    def __getattr__(self, verb):
        return lambda *arguments: self.call(verb, *arguments)

    def call(self, *words):
        self.process = self.process or subprocess.Popen(
            self.command,
            env=self.environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
        )
        print(*words, sep="\t", file=self.process.stdin, flush=True)
        is_ready = select.select([self.process.stdout], [], [], TIMEOUT_SECONDS)[0]
        if not (line := is_ready and self.process.stdout.readline()):
            self.close()
            raise ChildProcessError(f"the driver did not answer {words[0]}")
        status, *results = line.removesuffix("\n").split("\t")
        if status != "ok":
            raise DriverError(*results)
        return results

    def close(self):
        if self.process:
            self.process.kill()
            self.process.communicate()
            self.process = None
