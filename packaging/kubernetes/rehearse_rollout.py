"""Tests dunlin.yaml and rollout.py against a real API server and controller manager.

The pods are real nodes, which rehearse.py runs in place of a kubelet. `.ci/kubernetes` starts this
as root, in namespaces of its own. Arguments: the binary, and the folder with Kubernetes and etcd.
"""

import json
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import rehearse
from rehearse import HERE, NODE, Pod, sh, wait

# The last release whose manifest lacks `OnDelete`.
OLD_RELEASE = "01ec013d"
SETTLE_SECONDS = 2
TOOLS = Path(sys.argv[2])
API = "https://127.0.0.1:6443"
SERVERS = [
    "etcd --data-dir=etcd --unsafe-no-fsync",
    """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1
        --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --cert-dir=api
        --token-auth-file=tokens.csv --service-account-key-file=accounts.key
        --service-account-signing-key-file=accounts.key --service-account-issuer=test
        --service-cluster-ip-range=10.96.0.0/24 --disable-admission-plugins=ServiceAccount""",
    """kube-controller-manager --kubeconfig=kubeconfig --controllers=statefulset,disruption
        --leader-elect=false --secure-port=0""",
]
# Without a kubelet, `kubectl -n NAMESPACE exec POD -c CONTAINER -- WORDS` cannot reach a pod.
KUBECTL = f"""#!/bin/sh
[ "$3" = exec ] || exec {shlex.quote(str(TOOLS))}/kubectl "$@"
pod=$4; shift 7; echo "$*" | sh "exec-$pod"
"""


def attempt(*words: str) -> subprocess.CompletedProcess[str]:
    command = ["kubectl", "-n", "dunlin", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def kubectl(*words: str) -> str:
    ran = attempt(*words)
    assert ran.returncode == 0, ran
    return ran.stdout


def start_kubernetes(stack: ExitStack) -> None:
    here = Path.cwd()
    path = f"{here}/shim:{os.environ['PATH']}"
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(here), KUBECONFIG=f"{here}/kubeconfig")
    sh(f"""mkdir shim; printf %s {shlex.quote(KUBECTL)} >shim/kubectl; chmod +x shim/kubectl
        openssl genrsa -out accounts.key 2048 2>/dev/null
        echo dummy,admin,1,system:masters >tokens.csv
        kubectl config set-cluster test --server {API} --certificate-authority api/apiserver.crt
        kubectl config set-credentials admin --token dummy
        kubectl config set-context test --cluster test --user admin
        kubectl config use-context test""")
    for name, *options in map(str.split, SERVERS):
        with open(f"{name}.log", "w") as log:
            server = subprocess.Popen([TOOLS / name, *options], stdout=log, stderr=log)
        stack.enter_context(server)
        stack.callback(server.kill)
        if name == "kube-apiserver":
            wait(name, lambda: attempt("get", "--raw", "/readyz").returncode == 0)
    kubectl("create", "namespace", "dunlin")


class Kubelet:
    """Starts and stops a node for each pod, and reports its readiness."""

    def __init__(self) -> None:
        self.uids: dict[int, str] = {}
        self.ready_since: dict[int, float] = {}
        self.broken: set[int] = set()
        """The nodes of these pods do not start."""
        self.deleted: list[int] = []
        self.is_strict = True
        """Whether to fail if a running node is deleted without the precautions of a rollout."""

    def sync(self) -> None:
        items = json.loads(kubectl("get", "pods", "-o", "json"))["items"]
        pods = {int(it["metadata"]["name"].split("-")[1]): it for it in items}
        uids = {number: it["metadata"]["uid"] for number, it in pods.items()}
        for number, _ in self.uids.items() - uids.items():
            self.stop(number)
        self.uids = uids
        for number, fields in pods.items():
            can_start = number not in self.broken and "typo" not in str(fields["spec"])
            if can_start and number not in Pod.running:
                is_new = not Path(f"data-{number}").exists()
                pod = Pod(number).start(bootstraps=number <= 3 and is_new)
                Path(f"exec-{pod.name}").write_text(shlex.join(pod.command(NODE, ["sh"])))
            self.report(number, fields["metadata"])

    def stop(self, number: int) -> None:
        self.deleted.append(number)
        self.ready_since.pop(number, None)
        if (pod := Pod.running.get(number)) is None:
            return
        if self.is_strict:
            assert not pod.passes("readinessProbe"), f"{pod.name} was not drained"
            for other in self.uids.keys() - {number}:
                assert other in self.ready_since, f"{pod.name} was deleted while {other} was down"
                assert time.monotonic() - self.ready_since[other] >= SETTLE_SECONDS
        assert pod.delete() == 0

    def report(self, number: int, metadata: Any) -> None:
        is_ready = number in Pod.running and Pod.running[number].passes("readinessProbe")
        if is_ready == (number in self.ready_since):
            return
        if self.ready_since.pop(number, None) is None:
            self.ready_since[number] = time.monotonic()
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
        patch = json.dumps({"metadata": {"uid": metadata["uid"]}, "status": status})
        # This fails if the pod has just been evicted.
        attempt("patch", "pod", metadata["name"], "--subresource=status", "-p", patch)

    def until(self, what: str, is_done: Callable[[], bool]) -> None:
        def step() -> bool:
            self.sync()
            return is_done()

        wait(what, step)

    def ready(self, count: int) -> None:
        self.until(f"{count} ready pods", lambda: len(self.ready_since) == count)

    def roll(self, *words: str, deletes: list[int], error: str | None = None) -> None:
        """Runs rollout.py, and checks which pods were deleted since the last run."""
        with open("rollout.log", "w") as log:
            script = subprocess.Popen([HERE / "rollout.py", *words], stdout=log, stderr=log)
        try:
            self.until("the rollout", lambda: script.poll() is not None)
        finally:
            script.kill()
        self.sync()
        told = Path("rollout.log").read_text()
        assert (script.returncode, self.deleted) == (int(bool(error)), deletes), self.deleted
        assert (error or "up to date") in told.splitlines()[-1]
        self.deleted = []


def manifest(replicas: int, old: str = "", new: str = "") -> str:
    text = (HERE / "dunlin.yaml").read_text().replace("replicas: 3", f"replicas: {replicas}")
    text = text.replace("minReadySeconds: 30", f"minReadySeconds: {SETTLE_SECONDS}")
    assert old in text
    Path("edited.yaml").write_text(text.replace(old, new))
    return "edited.yaml"


def upgrade(kubelet: Kubelet) -> None:
    kubectl("apply", "-f", "released.yaml")
    kubelet.ready(3)
    rehearse.initialize()
    rehearse.invite(4, "dunlin node invite --yes")
    kubectl("scale", "statefulset", "dunlin", "--replicas", "4")
    kubelet.ready(4)
    wait("the rebalancing", lambda: Pod.running[1].run("dunlin node wait").returncode == 0)
    kubelet.roll(deletes=[], error="this release's manifest")
    kubelet.roll("released.yaml", deletes=[], error="OnDelete")
    kubelet.roll(manifest(3), deletes=[], error="set `replicas: 4`")
    kubelet.roll(manifest(4), deletes=[4, 3, 2, 1])
    kubelet.roll(manifest(4), deletes=[])
    rehearse.expect([1, 2, 3, 4], "a grown cluster of the manifest of 0.1.0 was upgraded")


def shrink(kubelet: Kubelet) -> None:
    for old, new in [("replicas: 4", "replicas: 3"), ("replicas: 4", "")]:
        ran = attempt("apply", "-f", manifest(4, old, new))
        assert ran.returncode and "set `replicas: 4`" in ran.stderr, ran
    assert Pod.running[1].run("dunlin node leave 4 --yes").returncode == 0
    kubelet.broken = {4}
    Pod.running[4].delete()
    kubectl("scale", "statefulset", "dunlin", "--replicas", "3")
    kubelet.until("the deletion", lambda: 4 not in kubelet.uids)
    kubelet.roll(manifest(3), deletes=[4])
    rehearse.expect([1, 2, 3], "only `kubectl scale` has shrunk the cluster")


def failures(kubelet: Kubelet) -> None:
    kubelet.broken = {1}
    Pod.running[1].delete()
    kubelet.ready(2)
    wait(
        "node 1 to be down", lambda: b'"down"' in Pod.running[2].run("dunlin status --json").stdout
    )
    kubectl("rollout", "restart", "statefulset", "dunlin")
    kubelet.roll("--timeout=15", deletes=[1], error="not ready: dunlin-1")
    kubelet.broken = set()
    kubelet.roll(deletes=[3, 2])
    print("a rollout has waited for a pod that was down")

    wrong = manifest(3, "registry.example", "typo.example")
    kubelet.roll(wrong, "--timeout=10", deletes=[3], error="not ready: dunlin-3")
    kubelet.roll(manifest(3), deletes=[3])
    print("a wrong image has stopped one pod, and was rolled back")

    kubectl("apply", "-f", manifest(3, 'log_format = "json"', 'log_format = "text"'))
    kubectl("patch", "pdb", "dunlin", "-p", '{"spec": {"maxUnavailable": 0}}')
    kubelet.roll("--timeout=5", deletes=[], error="disruption budget")
    rehearse.expect([1, 2, 3], "a new setting has begun a rollout, which honoured the budget")


def cold_start(kubelet: Kubelet) -> None:
    kubelet.is_strict = False
    kubectl("delete", "statefulset,pods", "--all")
    kubelet.ready(0)
    kubectl("apply", "-f", str(HERE / "dunlin.yaml"))
    kubelet.ready(3)
    kubectl("wait", "statefulset/dunlin", "--for", "jsonpath={.status.readyReplicas}=3")
    rehearse.expect([1, 2, 3], "the unchanged manifest has started all pods at once")


def run() -> None:
    show = ["git", "-C", str(HERE), "show", f"{OLD_RELEASE}:./dunlin.yaml"]
    Path("released.yaml").write_bytes(subprocess.check_output(show))
    rehearse.prepare()
    with ExitStack() as stack:
        start_kubernetes(stack)
        kubelet = Kubelet()
        for scenario in (upgrade, shrink, failures, cold_start):
            scenario(kubelet)


if __name__ == "__main__":
    rehearse.main(run)
