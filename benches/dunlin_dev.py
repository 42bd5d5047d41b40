"""Starts clusters of `dunlin dev` for the scripts beside this file."""

import json
import os
import signal
import subprocess
import sys


class Processes:
    """Stops all processes that it started when its `with` block ends, however that happens."""

    def __init__(self):
        self.started = []
        # Otherwise a SIGTERM would end the script at once.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in reversed(self.started):
            process.terminate()
            process.wait()

    def start(self, words, **options):
        # In a session of its own, Ctrl-C reaches only the script, which stops everything in order.
        process = subprocess.Popen(words, start_new_session=True, **options)
        self.started.append(process)
        return process


class Cluster:
    """Three nodes of Dunlin, with their data below a folder. `options` are for `dunlin dev`."""

    def __init__(self, program, folder, processes, options=()):
        self.program, self.processes = os.path.realpath(program), processes
        self.data = f"{folder}/nodes"
        # Keeps the cluster apart from those of the user.
        self.environment = {**os.environ, "HOME": folder, "XDG_RUNTIME_DIR": folder}
        self.environment.pop("DUNLIN_CONTEXT", None)
        if "--partition-bits" not in options:
            options = ["--partition-bits", "12", *options]
        dev = self.start("dev", "--json", "--port", "auto", "--data", self.data, *options)
        told = dev.stdout.readline()
        self.told = json.loads(told or "{}")
        if self.told.get("code") != "OK":
            sys.exit(f"the cluster does not start: {told}")

    def start(self, *words):
        """Starts the program with these arguments."""
        pipe, null = subprocess.PIPE, subprocess.DEVNULL
        options = {"env": self.environment, "stdin": pipe, "stdout": pipe, "stderr": null}
        return self.processes.start([self.program, *words], **options)

    def ask(self, *words):
        """Runs a command, and returns the object that it prints."""
        command = [self.program, *map(str, words), "--json"]
        ran = subprocess.run(command, env=self.environment, capture_output=True, text=True)
        if ran.returncode != 0:
            sys.exit(f"`{' '.join(command)}` fails: {ran.stdout or ran.stderr}")
        return json.loads(ran.stdout)


def folder_on_disk():
    """Returns `target`, for the data. The system's temporary folder may lie in memory."""
    folder = os.path.join(os.path.dirname(os.path.realpath(__file__)), "..", "target")
    os.makedirs(folder, exist_ok=True)
    return os.path.realpath(folder)
