"""`Cluster` and `Node`: processes of the `dunlin` binary on this machine."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from importlib import metadata
from pathlib import Path
from typing import Any, Self

import httpx

from .. import _settings
from ..aio import AsyncClient
from ..blocking import Client
from ..errors import DunlinError, error_of
from ._ports import reserve_ports
from .faults import Faults

# Seconds for anything that should take a moment. A loaded machine is slow.
_PATIENCE = 90
# Kills its process group when its input ends, which it does however the tests end.
_GUARD = 'trap "" HUP; read _; kill -s KILL 0'


def _program_of_wheel() -> str | None:
    """Returns the binary of `dunlin-server`. It is on PATH only in an activated environment."""
    try:
        wheel = metadata.distribution("dunlin-server")
    except metadata.PackageNotFoundError:
        return None
    # `pip install --target` moves the binary to `bin` without updating the record.
    paths = ["bin/dunlin", *(str(it) for it in wheel.files or () if it.name == "dunlin")]
    return next(filter(None, (shutil.which(str(wheel.locate_file(it))) for it in paths)), None)


def _find_program(program: str | os.PathLike[str] | None) -> Path:
    name = os.fspath(program or os.environ.get("DUNLIN_PROGRAM") or _program_of_wheel() or "dunlin")
    if (found := shutil.which(name)) is None:
        way = "install the wheel dunlin-server, put `dunlin` on PATH, or name it in DUNLIN_PROGRAM"
        raise error_of("LOCAL", f"cannot find the binary {name!r}: {way}")
    return Path(found).absolute()


def _answer(line: str, otherwise: str) -> dict[str, Any]:
    """Returns what a command has printed with `--json`, or raises its error."""
    try:
        fields: dict[str, Any] = json.loads(line)
    except ValueError:
        raise error_of("LOCAL", f"`dunlin` failed: {line or otherwise}") from None
    if fields.get("code", "OK") != "OK":
        raise error_of(fields["code"], fields.get("message", line))
    return fields


class Node:
    """One process. Its addresses and its data stay the same when it restarts."""

    def __init__(self, cluster: Cluster, fields: dict[str, Any], scheme: str) -> None:
        self._cluster, self._folder = cluster, Path(fields["folder"])
        self._process: subprocess.Popen[bytes] | None = None
        self._is_paused = False
        self.id: int = fields["node"]
        self.address: str = fields["address"]
        """The node's native protocol address, for `dunlin --at`."""
        self.url = f"{scheme}://{fields['http']}"
        self.s3_url = f"{scheme}://{fields['s3']}" if fields.get("s3") else None
        redis = scheme.replace("http", "redis")
        self.redis_url = f"{redis}://{fields['redis']}" if fields.get("redis") else None
        self.region: str = fields.get("region", "")
        self.log = self._folder / "log"
        self.config = self._folder / "config.toml"
        """The node reads this file when it restarts."""

    def __repr__(self) -> str:
        return f"<Node {self.id} at {self.url}>"

    @property
    def is_running(self) -> bool:
        """Whether the process exists. A paused one does."""
        return self._process is not None and self._process.poll() is None

    def kill(self) -> None:
        """Kills the node to simulate a crash, and waits for it to exit."""
        self._end(signal.SIGKILL)

    def stop(self) -> None:
        """Shuts the node down gracefully, and waits for it to exit."""
        self.resume()
        self._end(signal.SIGTERM)

    def restart(self, wait: bool = True) -> None:
        """Kills the node if it is running, and starts it. It needs a majority to become ready."""
        self.kill()
        self._launch()
        if wait:
            self._cluster._await(lambda: self._is_ready(), f"node {self.id} is not ready")

    def pause(self) -> None:
        """Freezes the node. Its connections stay open, and get no answer."""
        if self._process is None or not self.is_running:
            raise RuntimeError(f"node {self.id} is not running")
        if not self._is_paused:
            self._cluster._is_whole, self._is_paused = False, True
            self._process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self) -> None:
        """Resumes a paused node."""
        if self._process is not None and self._is_paused:
            self._is_paused = False
            self._process.send_signal(signal.SIGCONT)

    def _launch(self) -> None:
        with self.log.open("ab") as log:
            self._process = self._cluster._start(["serve", "--config", str(self.config)], log, log)

    def _end(self, number: signal.Signals) -> None:
        self._cluster._is_whole = self._is_paused = False
        if self._process is not None:
            self._process.send_signal(number)
            self._process.wait(_PATIENCE)

    def _is_ready(self) -> bool:
        if not self.is_running:
            tail = self.log.read_text(errors="replace")[-1500:]
            raise error_of("LOCAL", f"node {self.id} has exited. Its log ends with:\n{tail}")
        return self._cluster._succeeds(f"{self.url}/readyz")

    def _serves_all(self) -> bool:
        """Whether a read through this node reaches every replica."""
        url = f"{self.url}/v1/kv/default?consistency=all&limit=1&prefix=%00&timeout=1s"
        return self._is_ready() and self._cluster._succeeds(url)


class _SupervisedNode(Node):
    """A node whose parent is `dunlin dev --chaos`."""

    @property
    def is_running(self) -> bool:
        is_open = self._cluster._guard.returncode is None
        return is_open and bool(self._cluster.faults._call("GET", "")["nodes"][self.id - 1]["pid"])

    def pause(self) -> None:
        if not self.is_running:
            raise RuntimeError(f"node {self.id} is not running")
        self._cluster.faults.pause(self)

    def resume(self) -> None:
        if self.is_running:
            self._end_faults("pause")

    def _launch(self) -> None:
        self._cluster._share_launcher()
        self._end_faults("pause", "stop", "kill")

    def _end(self, number: signal.Signals) -> None:
        faults = self._cluster.faults
        if self._cluster._guard.returncode is None:
            (faults.kill if number == signal.SIGKILL else faults.stop)(self)

    def _end_faults(self, *kinds: str) -> None:
        faults = self._cluster.faults
        for fault in faults._call("GET", "faults")["faults"]:
            if fault["fault"] in kinds and self.id in fault["nodes"]:
                if fault["nodes"] != [self.id]:
                    raise RuntimeError(f"end the fault {fault['description']!r} as a whole")
                faults._call("DELETE", f"faults/{fault['id']}")


class Cluster:
    """Starts a cluster in a temporary folder, and waits until it serves. Use it with `with`.

    No process outlives the tests, even if they are killed. Other commands of the user do not take
    this cluster for their default.

    Args:
        nodes: Number of nodes.
        auth: Whether HTTP asks for a token or a certificate.
        tls: Whether HTTP has TLS.
        regions: Regions to assign to the nodes in turn.
        zones: Zones to assign to the nodes in turn.
        program: The binary. Default: DUNLIN_PROGRAM, the wheel dunlin-server, or `dunlin` on PATH.
        chaos: Whether the cluster has `faults`. Given a `Faults`, this uses that running cluster
            instead of starting one, and leaves it running.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        auth: bool = False,
        tls: bool = False,
        regions: Sequence[str] = (),
        zones: Sequence[str] = (),
        program: str | os.PathLike[str] | None = None,
        chaos: bool | Faults = False,
    ) -> None:
        self.program = _find_program(program)
        self.nodes: list[Node] = []
        self._token: str | None = None
        self._is_whole = False
        self._last_answer = ""
        self._faults = chaos if isinstance(chaos, Faults) else None
        self._is_borrowed = self._faults is not None
        self._supervisor: subprocess.Popen[bytes] | None = None
        self._healed_id = 0
        running = self._faults._call("GET", "") if self._faults else None
        if running and (auth or tls):
            raise error_of("INVALID_CONFIG", "a running cluster cannot get `auth` or `tls`")
        with ExitStack() as undo:
            folder = undo.enter_context(tempfile.TemporaryDirectory(prefix="dunlin-test-"))
            self.folder = Path(running["context"]).parent if running else Path(folder).resolve()
            self.context, self.ca = self.folder / "context.toml", self.folder / "ca.pem"
            inherited = os.environ.items()
            self.environment = {
                name: text
                for name, text in inherited
                if not name.startswith("DUNLIN_") or name == "DUNLIN_LOG"
            } | {"DUNLIN_CONTEXT": str(self.context)}
            """The environment variables that point clients at this cluster."""
            port = 0 if running else undo.enter_context(reserve_ports(nodes))
            guard = ["/bin/sh", "-c", _GUARD]
            self._guard = subprocess.Popen(guard, stdin=subprocess.PIPE, process_group=0)
            undo.callback(self._end)
            undo.callback(self._stop_supervisor)
            options = ["--nodes", str(nodes)]
            for option, names in (("--regions", regions), ("--zones", zones)):
                if names:
                    options += [option, names if isinstance(names, str) else ",".join(names)]
            ready = running or self._found(port, options, bool(chaos))
            kind, scheme = _SupervisedNode if chaos else Node, "https" if tls else "http"
            self.nodes = [kind(self, fields, scheme) for fields in ready["nodes"]]
            if self._faults:
                self.environment["DUNLIN_CHAOS_URL"] = self._faults.url
            if tls:
                _set(self.context, "http", self.urls)
            settings = _settings.find(self.urls, self.context, None, None, None)
            self._http = undo.enter_context(
                httpx.Client(verify=settings.tls.current(), trust_env=False)
            )
            for node in self.nodes if auth or tls or not chaos else ():
                _set(node.config, "tls", tls)
                _set(node.config, "open_to_everybody", not auth)
                node.restart(wait=False)
            if auth:
                self._await(lambda: all(n._is_ready() for n in self.nodes), "a node is not ready")
                self._token = self.create_token("dunlin-testing", admin="*")
                self._http.headers["authorization"] = f"Bearer {self._token}"
                self.environment["DUNLIN_TOKEN"] = self._token
            self._clean_up()
            self._undo = undo.pop_all()

    @property
    def urls(self) -> list[str]:
        """The HTTP addresses of all nodes."""
        return [node.url for node in self.nodes]

    @property
    def faults(self) -> Faults:
        """Injects partitions, stale reads, lost replies and more."""
        if self._faults is None:
            raise RuntimeError("faults need `Cluster(chaos=True)`, and Dunlin 0.1.2 or later")
        return self._faults

    def client(self, keyspace: str = "default", **options: Any) -> Client:
        """Returns a cluster admin client for all nodes. `options` are passed to `Client`."""
        return Client(**self._options(keyspace) | options)

    def async_client(self, keyspace: str = "default", **options: Any) -> AsyncClient:
        """Like `client`, but returns an `AsyncClient`."""
        return AsyncClient(**self._options(keyspace) | options)

    def node_of(self, client: Client | AsyncClient) -> Node:
        """Returns the node that gets the next request of a client."""
        return self.nodes[self.urls.index(client.url)]

    def run(self, *words: str) -> dict[str, Any]:
        """Runs a command of `dunlin` with `--json`, and returns its object or raises its error."""
        ran = subprocess.run(
            [self.program, "--json", *words],
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_PATIENCE,
        )
        return _answer(ran.stdout, ran.stderr)

    def create_keyspace(self, name: str, *options: str) -> None:
        """Creates a keyspace. `options` are passed to `dunlin keyspace create`."""
        self.run("keyspace", "create", name, *options, "--timeout", "60s")

    def drop_keyspace(self, name: str) -> None:
        """Drops a keyspace, if it exists."""
        try:
            self.run("keyspace", "drop", name, "--yes", "--timeout", "60s")
        except DunlinError as error:
            if error.code != "UNKNOWN_KEYSPACE":
                raise

    def create_token(
        self,
        name: str,
        *,
        read: str | Sequence[str] = (),
        write: str | Sequence[str] = (),
        admin: str | Sequence[str] = (),
    ) -> str:
        """Returns a new token with rights to these keyspaces. `*` stands for all."""
        words = ["token", "create", name, "--timeout", "60s"]
        for option, names in (("--read", read), ("--write", write), ("--admin", admin)):
            for keyspace in [names] if isinstance(names, str) else names:
                words += [option, keyspace]
        return str(self.run(*words)["token"])

    def heal(self) -> None:
        """Ends all faults, restarts nodes that need it, and waits until each reaches all others."""
        if self._faults:
            state = self._faults._call("GET", "")
            # Other processes may have injected faults too.
            if state["last_fault"] > self._healed_id or not all(it["pid"] for it in state["nodes"]):
                self._share_launcher()
                self._faults.heal()
                self._healed_id, self._is_whole = state["last_fault"], self._is_borrowed
        for node in () if self._faults else self.nodes:
            node.resume()
            if not node.is_running:
                node.restart(wait=False)
        if not self._is_whole:
            self._await(
                lambda: all(n._serves_all() for n in self.nodes), "the cluster is not healthy"
            )
            self._is_whole = True

    def close(self) -> None:
        """Kills the nodes, and deletes their data."""
        self._undo.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _share_launcher(self) -> None:
        """Makes the supervisor restart nodes with the current `program` and `environment`."""
        if not self._is_borrowed:
            pairs = [[list(os.fsencode(it)) for it in pair] for pair in self.environment.items()]
            (draft := self.folder / ".dunlin-chaos/draft").write_text(
                json.dumps({"program": str(self.program), "environment": pairs})
            )
            draft.replace(draft.with_name("launcher.json"))

    def _clean_up(self) -> None:
        """Ends the faults of a test. The schedule of `dunlin chaos run` must continue."""
        if not self._is_borrowed:
            return self.heal()
        while self.faults._injected:
            self.faults._injected.pop().end()

    def _options(self, keyspace: str) -> dict[str, Any]:
        return {"urls": self.urls, "keyspace": keyspace, "token": self._token, "ca": self.ca}

    def _start(self, words: list[str], out: Any, err: Any) -> subprocess.Popen[bytes]:
        # `dunlin dev` makes itself the default of the user whose folders these name.
        homes = {"HOME": str(self.folder), "XDG_RUNTIME_DIR": str(self.folder)}
        return subprocess.Popen(
            [self.program, *words],
            env=self.environment | homes,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=err,
            process_group=self._guard.pid,
        )

    def _found(self, port: int, options: list[str], chaos: bool) -> dict[str, Any]:
        """Runs `dunlin dev`. Without chaos it then ends: only a parent can wait for a node."""
        log = self.folder / "dev.log"
        words = ["dev", "--json", "--data", str(self.folder), "--port", str(port), *options]
        with log.open("wb") as told:
            self._supervisor = self._start(words + ["--chaos"] * chaos, subprocess.PIPE, told)
        assert self._supervisor.stdout is not None
        line = self._supervisor.stdout.readline().decode()
        ready = _answer(line, log.read_text(errors="replace"))
        if chaos:
            self._faults = Faults(ready["chaos"])
        else:
            self._stop_supervisor()
        return ready

    def _stop_supervisor(self) -> None:
        if self._supervisor is not None:
            self._supervisor.terminate()
            self._supervisor.communicate(timeout=_PATIENCE)
            self._supervisor = None

    def _succeeds(self, url: str) -> bool:
        try:
            response = self._http.get(url, timeout=10)
        except httpx.TransportError as error:
            self._last_answer = f"{url}: {error!r}"
            return False
        self._last_answer = f"{url}: {response.text.strip()}"
        return response.is_success

    def _await(self, is_reached: Callable[[], bool], otherwise: str) -> None:
        end, pause = time.monotonic() + _PATIENCE, 0.01
        while not is_reached():
            if time.monotonic() > end:
                raise error_of("NOT_READY", f"{otherwise} after {_PATIENCE} s: {self._last_answer}")
            time.sleep(pause := min(pause * 1.5, 0.1))

    def _end(self) -> None:
        for node in () if self._faults else self.nodes:
            node.kill()
        # A process that was forked meanwhile holds the guard's input open.
        os.killpg(self._guard.pid, signal.SIGKILL)
        self._guard.communicate()


def _set(file: Path, name: str, value: object) -> None:
    """Changes a setting in a file that `dunlin dev` has written."""
    line = f"{name} = {json.dumps(value)}"
    text, count = re.subn(rf"(?m)^{name} = .*$", lambda _: line, file.read_text())
    if count != 1:
        raise error_of("LOCAL", f"{file} must set `{name}` exactly once")
    file.write_text(text)
