"""Follows docs/containers.md in Kubernetes, under load, and takes rollout.py through failures.

Usage: packaging/kubernetes/cluster ARCHIVE python3 rehearse.py PROGRAM, as in `.ci/kubernetes`.
"""

import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
GUIDE = (HERE / "../../docs/containers.md").read_text().split("\n## Kubernetes\n")[1]
BLOCKS = re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL)
CERTIFICATES, DEPLOY, DELEGATE, ROLL, GROW, REPLACE, SHRINK = BLOCKS
ROLLOUT, MANIFEST = map(Path, ROLL.split())
# The last release whose manifest lacks `OnDelete`.
OLD_RELEASE = "01ec013d"
# `minReadySeconds` in edited manifests.
SETTLE_SECONDS = 4
PAUSE_SECONDS = 0.1
ASKS_CONSENT = "-c prepare -- touch /tmp/bootstrap"
BEGAN = time.monotonic()


def say(what: str) -> None:
    print(f"{time.monotonic() - BEGAN:4.0f} s: {what}", flush=True)


def attempt(script: str) -> subprocess.CompletedProcess[str]:
    command = ["bash", "-euo", "pipefail", "-c", script]
    return subprocess.run(command, capture_output=True, text=True, timeout=900, check=False)


def sh(script: str) -> str:
    ran = attempt(script)
    assert ran.returncode == 0, f"{script}\n{ran.stdout}{ran.stderr}"
    return ran.stdout


def kubectl(words: str) -> str:
    return sh(f"kubectl -n dunlin {words}")


def dunlin(words: str, pod: int = 1) -> subprocess.CompletedProcess[str]:
    return attempt(f"kubectl -n dunlin exec dunlin-{pod} -c dunlin -- dunlin {words}")


def wait(what: str, is_done: Callable[[], bool]) -> None:
    end = time.monotonic() + 300
    while not is_done():
        if time.monotonic() > end:
            raise TimeoutError(what)
        time.sleep(1)


def connect(host: str = "dunlin-http.dunlin.svc") -> HTTPSConnection:
    tls = ssl.create_default_context(cafile="ca.pem")
    tls.check_hostname = host.endswith(".svc")
    return HTTPSConnection(host, 7480, timeout=15, context=tls)


def ask(connection: HTTPSConnection, method: str, path: str, body: str = "") -> tuple[int, str]:
    """Sends a request once. The status is 0 if there is no answer."""
    try:
        token = Path("token").read_text().strip()
        connection.request(method, path, body or None, {"Authorization": f"Bearer {token}"})
        with connection.getresponse() as answer:
            return answer.status, answer.read().decode()
    except (OSError, HTTPException) as error:
        connection.close()
        return 0, repr(error)


class Load:
    """Puts new keys through the Service, on one lasting connection and on new ones."""

    def __init__(self) -> None:
        self.keys: list[str] = []
        self.repeated = 0

    def write(self, stop: threading.Event, reconnects: bool) -> list[str]:
        failures = []
        with closing(connect()) as connection:
            while not stop.wait(PAUSE_SECONDS):
                key = f"{reconnects}-{time.monotonic() - BEGAN:.3f}"
                path, is_reused = f"/v1/kv/default/{key}", connection.sock is not None
                answer = ask(connection, "PUT", path, key)
                # A node that stops closes its idle connections. HTTP lets the client try a new one.
                if is_reused and answer[0] == 0 and "Timeout" not in answer[1]:
                    self.repeated += 1
                    answer = ask(connection, "PUT", path, key)
                if answer[0] == 204:
                    self.keys.append(key)
                else:
                    failures.append(f"{key}: {answer}")
                if reconnects:
                    connection.close()
        return failures

    @contextmanager
    def during(self, what: str) -> Iterator[None]:
        """Fails if a single put does."""
        stop, before = threading.Event(), len(self.keys)
        with ThreadPoolExecutor() as pool:
            writers = [pool.submit(self.write, stop, it) for it in (False, True)]
            try:
                yield
            finally:
                stop.set()
        failures = [failure for it in writers for failure in it.result()]
        assert len(self.keys) > before and not failures, "\n".join([what, *failures])
        say(f"{what}, and none of {len(self.keys) - before} puts has failed")

    def verify(self) -> None:
        with closing(connect()) as connection:
            for key in self.keys:
                answer = ask(connection, "GET", f"/v1/kv/default/{key}?consistency=all")
                assert answer == (200, key), (key, answer)
        say(f"all {len(self.keys)} keys are there. {self.repeated} puts met a closed connection")


@dataclass
class Deletion:
    pod: int
    was_serving: bool
    """Whether /readyz passed when the deletion began."""
    others_ready_seconds: float
    exit_code: int | None = None
    """Of the container that ran, if any did."""


class Pods:
    """Watches the pods, and records their deletions."""

    def __init__(self) -> None:
        self.fields: dict[int, Any] = {}
        self.ready_since: dict[int, float] = {}
        self.deletions: dict[str, Deletion] = {}
        threading.Thread(target=self.watch, daemon=True).start()

    def watch(self) -> None:
        path = "/api/v1/namespaces/dunlin/pods?watch=1&timeoutSeconds=86400"
        with subprocess.Popen(["kubectl", "get", "--raw", path], stdout=subprocess.PIPE) as watch:
            for event in map(json.loads, watch.stdout or []):
                self.note(event["object"], is_gone=event["type"] == "DELETED")

    def note(self, fields: Any, is_gone: bool) -> None:
        metadata, status, now = fields["metadata"], fields["status"], time.monotonic()
        number, uid = int(metadata["name"].split("-")[1]), metadata["uid"]
        is_leaving = is_gone or "deletionTimestamp" in metadata
        if is_leaving and uid not in self.deletions:
            others = [self.ready_since.get(it, now) for it in self.fields if it != number]
            is_serving = False
            if "podIP" in status and Path("token").exists():
                with closing(connect(status["podIP"])) as connection:
                    is_serving = ask(connection, "GET", "/readyz")[0] == 200
            self.deletions[uid] = Deletion(number, is_serving, now - max(others, default=now))
        conditions = {it["type"]: it["status"] for it in status.get("conditions", [])}
        if conditions.get("Ready") == "True" and not is_leaving:
            self.ready_since.setdefault(number, now)
        else:
            self.ready_since.pop(number, None)
        self.fields[number] = fields
        if is_gone:
            for it in status.get("initContainerStatuses", []) + status.get("containerStatuses", []):
                if (ended := it["state"].get("terminated", {})).get("startedAt"):
                    self.deletions[uid].exit_code = ended["exitCode"]
            del self.fields[number]

    def exit_codes(self) -> list[int | None]:
        """Returns those of the pods that were deleted since the last call or rollout."""
        wait("the deletions", lambda: not self.deletions.keys() & self.uids())
        deletions, self.deletions = self.deletions, {}
        return [it.exit_code for it in deletions.values()]

    def uids(self) -> set[str]:
        return {it["metadata"]["uid"] for it in list(self.fields.values())}

    def expect(self, nodes: list[int]) -> None:
        """Waits until these are the members, and they and their pods are ready."""

        def has_members() -> bool:
            ran = dunlin("status --json")
            members = [] if ran.returncode else json.loads(ran.stdout)["members"]
            return [it["node"] for it in members] == nodes

        wait("ready pods", lambda: len(self.ready_since) == len(self.fields) == len(nodes))
        wait(f"the members {nodes}", has_members)
        assert (ran := dunlin("node wait")).returncode == 0, ran

    def roll(self, words: str, deletes: list[int], error: str = "") -> None:
        """Runs rollout.py, and checks which pods it deleted, and with what precautions."""
        self.exit_codes()
        ready = set(self.ready_since)
        ran = attempt(f"{ROLLOUT} {words} 2>&1")
        assert ran.returncode == bool(error), ran.stdout
        assert (error or "up to date") in ran.stdout.splitlines()[-1], ran.stdout
        deletions = list(self.deletions.values())
        self.exit_codes()
        assert [it.pod for it in deletions] == deletes, (deletions, ran.stdout)
        for it in deletions:
            assert not it.was_serving and it.others_ready_seconds >= SETTLE_SECONDS, it
            assert it.pod not in ready or it.exit_code == 0, it

    @contextmanager
    def stopped(self, *numbers: int) -> Iterator[list[str]]:
        """Deletes pods, and keeps their successors from starting. Yields their volumes' folders."""
        kubectl("cordon -l kubernetes.io/hostname")
        kubectl("delete pod " + " ".join(f"dunlin-{it}" for it in numbers))
        claims = " ".join(f"data-dunlin-{it}" for it in numbers)
        volumes = kubectl(f"get pvc {claims} --no-headers -o custom-columns=:spec.volumeName")
        yield [f"../{it}" for it in volumes.split()]
        kubectl("uncordon -l kubernetes.io/hostname")


def await_refusal(pod: int, told: str = ASKS_CONSENT) -> None:
    logs = f"kubectl -n dunlin logs dunlin-{pod} -c prepare"
    wait(f"pod {pod} to say `{told}`", lambda: told in attempt(logs).stdout)


def replace(node: int) -> None:
    def is_replaced() -> bool:
        ran = attempt(REPLACE.replace("node replace 2", f"node replace {node}"))
        assert ran.returncode == 0 or "a moment ago" in ran.stderr, ran
        return ran.returncode == 0

    wait(f"node {node} to be down", is_replaced)


def edited(old: str = "", new: str = "") -> str:
    text = MANIFEST.read_text().replace("minReadySeconds: 30", f"minReadySeconds: {SETTLE_SECONDS}")
    assert old in text
    Path("edited.yaml").write_text(text.replace(old, new))
    return "edited.yaml"


def deploy(pods: Pods, load: Load) -> None:
    sh(CERTIFICATES + DEPLOY)
    assert "from now on" in sh(DELEGATE)
    Path("token").write_text(kubectl("exec dunlin-1 -- dunlin token create load --write default"))
    assert len({it["spec"]["nodeName"] for it in pods.fields.values()}) == 3
    say("three pods on three machines have founded a cluster")
    with load.during("all pods have restarted"):
        kubectl("rollout restart statefulset dunlin")
        pods.roll(str(MANIFEST), deletes=[3, 2, 1])


def lose_all_volumes(pods: Pods, load: Load) -> None:
    with pods.stopped(1, 2, 3) as volumes:
        assert pods.exit_codes() == [0, 0, 0]
        for volume in volumes:
            sh(f"mkdir {volume}.away; mv {volume}/* {volume}.away")
    for number in (1, 2, 3):
        await_refusal(number)
    time.sleep(3)
    with pods.stopped(1, 2, 3):
        assert pods.exit_codes() == [1, 1, 1]
        for volume in volumes:
            # As after a restore, the kubelet now gives all files to the pod's group.
            sh(f"mv {volume}.away/* {volume}; chown 0:0 {volume}")
    say("pods with empty volumes have not bootstrapped a second cluster")
    pods.expect([1, 2, 3])
    say("all pods have come back at other addresses")


def grow_and_replace(pods: Pods, load: Load) -> None:
    with load.during("a fourth pod has joined"):
        sh(GROW)
        pods.expect([1, 2, 3, 4])
    # Pod 2 first has a founder, and then a node whose used invitation is still in the Secret.
    for node, successor, told in [(2, 5, ASKS_CONSENT), (5, 6, "has lost its volume")]:
        with load.during(f"node {node} has lost its volume, and was replaced"):
            with pods.stopped(2) as [volume]:
                sh(f"rm -r {volume}/*")
            await_refusal(2, told)
            replace(node)
            pods.expect([1, 3, 4, successor])
    load.verify()


def upgrade(pods: Pods, load: Load) -> None:
    sh(f"git -C '{HERE}' show {OLD_RELEASE}:./dunlin.yaml >released.yaml")
    kubectl(f"delete -f {MANIFEST} --cascade=foreground")
    kubectl("apply -f released.yaml")
    kubectl("scale statefulset dunlin --replicas 4")
    pods.expect([1, 3, 4, 6])
    pods.roll("", deletes=[], error="this release's manifest")
    pods.roll("released.yaml", deletes=[], error="OnDelete")
    pods.roll(edited("replicas: 4", "replicas: 3"), deletes=[], error="set `replicas: 4`")
    with load.during("a grown cluster of the manifest of 0.1.0 was upgraded"):
        pods.roll(edited(), deletes=[4, 3, 2, 1])
    pods.roll(edited(), deletes=[])
    pods.expect([1, 3, 4, 6])


def shrink(pods: Pods, load: Load) -> None:
    for new in ("replicas: 3", ""):
        ran = attempt(f"kubectl apply -f {edited('replicas: 4', new)}")
        assert ran.returncode and "set `replicas: 4`" in ran.stderr, ran
    with load.during("only `kubectl scale` has shrunk the cluster"):
        sh(SHRINK)
        pods.expect([1, 3, 6])
    pods.roll(edited(), deletes=[])


def fail_rollouts(pods: Pods, load: Load) -> None:
    with load.during("a rollout has waited for a pod that was down"):
        with pods.stopped(1):
            wait("node 1 to be down", lambda: '"down"' in dunlin("status --json", pod=2).stdout)
            kubectl("rollout restart statefulset dunlin")
            pods.roll("--timeout=15", deletes=[1], error="not ready: dunlin-1")
        pods.roll("", deletes=[3, 2])

    with load.during("a wrong image has stopped one pod, and was rolled back"):
        wrong = edited("registry.example", "typo.example")
        pods.roll(f"{wrong} --timeout=15", deletes=[3], error="not ready: dunlin-3")
        pods.roll(edited(), deletes=[3])

    with load.during("a wrong setting has stopped one pod, and was corrected"):
        wrong = edited("log_format", "log_fromat")
        pods.roll(f"{wrong} --timeout=20", deletes=[3], error="not ready: dunlin-3")
        pods.roll(edited(), deletes=[3, 2, 1])

    kubectl("apply -f " + edited('log_format = "json"', 'log_format = "text"'))
    kubectl("""patch pdb dunlin -p '{"spec": {"maxUnavailable": 0}}'""")
    pods.roll("--timeout=10", deletes=[], error="disruption budget")
    pods.expect([1, 3, 6])
    say("a new setting has begun a rollout, which honoured the budget")
    load.verify()


def main() -> None:
    shutil.copytree(HERE, MANIFEST.parent)
    Path("bin").mkdir()
    Path("bin/dunlin").symlink_to(sys.argv[1])
    os.environ["PATH"] = f"{Path.cwd()}/bin:{os.environ['PATH']}"
    pods, load = Pods(), Load()
    try:
        for part in (deploy, lose_all_volumes, grow_and_replace, upgrade, shrink, fail_rollouts):
            part(pods, load)
    except BaseException:
        report = """kubectl -n dunlin get pods,pvc -o wide; kubectl -n dunlin events | tail -n 20
            kubectl -n dunlin logs -l app.kubernetes.io/name=dunlin --all-containers --prefix \
                --ignore-errors --tail 8"""
        subprocess.run(["sh", "-c", report], check=False)
        raise


if __name__ == "__main__":
    main()
