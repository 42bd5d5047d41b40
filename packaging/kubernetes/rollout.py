#!/usr/bin/env python3
"""Restarts the outdated pods of Dunlin one at a time, without losing a quorum.

A pod is outdated if the StatefulSet or the ConfigMap has changed. Each is drained and evicted only
while all other nodes are ready and in sync. Run the script again to resume after an interruption.
It needs Python 3.15 and kubectl, and uses the current context of kubectl.
"""

from __future__ import annotations

import argparse
import json
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from functools import partial
from typing import Any

# The name of the StatefulSet, its ConfigMap and its container.
NAME = "dunlin"
POLL_SECONDS = 1


class Blocked(Exception):
    """The next step has failed, or is not safe now."""


@dataclass(frozen=True)
class Pod:
    name: str
    uid: str
    is_ready: bool
    is_outdated: bool

    @staticmethod
    def of(fields: Any, revision: str) -> Pod:
        metadata = fields["metadata"]
        conditions = {it["type"]: it["status"] for it in fields["status"].get("conditions", [])}
        is_staying = "deletionTimestamp" not in metadata
        return Pod(
            metadata["name"],
            metadata["uid"],
            is_ready=is_staying and conditions.get("Ready") == "True",
            is_outdated=is_staying and metadata["labels"]["controller-revision-hash"] != revision,
        )


class Rollout:
    def __init__(self, namespace: str, timeout: float, force: bool) -> None:
        self.namespace, self.timeout, self.force = namespace, timeout, force

    def kubectl(self, *words: str, given: str = "", accepted: tuple[int, ...] = (0,)) -> str:
        command = ["kubectl", "-n", self.namespace, *words]
        try:
            ran = subprocess.run(
                command, input=given, capture_output=True, text=True, timeout=90, check=False
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise Blocked(f"cannot run kubectl: {error}") from None
        if ran.returncode not in accepted:
            raise Blocked(f"kubectl {' '.join(words)}: {ran.stderr.strip()}")
        return ran.stdout

    def get(self, *words: str) -> Any:
        return json.loads(self.kubectl("get", *words, "-o", "json") or "null")

    def dunlin(self, pod: Pod, *words: str, accepted: tuple[int, ...] = (0,)) -> str:
        return self.kubectl("exec", pod.name, "-c", NAME, "--", "dunlin", *words, accepted=accepted)

    def apply(self, file: str) -> None:
        """Applies a manifest, unless that would delete pods."""
        template = (
            '{{if eq .kind "StatefulSet"}}{{.metadata.name}} {{or .spec.replicas 0}} '
            '{{with .spec.updateStrategy}}{{.type}}{{end}}{{"\\n"}}{{end}}'
        )
        sets = self.kubectl("create", "--dry-run=client", "-f", file, f"-ogo-template={template}")
        found = [it[1:] for it in map(str.split, sets.splitlines()) if it[:1] == [NAME]]
        if len(found) != 1 or found[0][1:] != ["OnDelete"]:
            raise Blocked(f"{file} needs a StatefulSet `{NAME}` with the update strategy OnDelete")
        live = self.get("statefulset", NAME, "--ignore-not-found")
        if live and int(found[0][0]) < (replicas := live["spec"]["replicas"]):
            raise Blocked(f"{file} would shrink the cluster: set `replicas: {replicas}` in it")
        print(self.kubectl("apply", "-f", file), end="", flush=True)

    def pods(self) -> list[Pod]:
        """Returns all pods, the last one first."""
        live = self.get("statefulset", NAME)
        spec, status = live["spec"], live["status"]
        if status.get("observedGeneration") != live["metadata"]["generation"]:
            raise Blocked("the controller has not seen the latest StatefulSet")
        labels = ",".join(map("=".join, spec["selector"]["matchLabels"].items()))
        found = {it["metadata"]["name"]: it for it in self.get("pods", "-l", labels)["items"]}
        first = spec.get("ordinals", {}).get("start", 0)
        names = [f"{NAME}-{first + index}" for index in reversed(range(spec["replicas"]))]
        if missing := [name for name in names if name not in found]:
            raise Blocked(f"there is no pod {missing[0]}")
        return [Pod.of(found[name], status["updateRevision"]) for name in names]

    def check(self) -> tuple[Pod, Pod, int | None] | None:
        """Returns the next pod, a pod to run commands in, and the node to drain unless it is down.

        Returns `None` at the end. Raises `Blocked` unless all other pods and nodes are healthy.
        """
        pods = self.pods()
        # A pod that is not ready goes first, because the change may be its fix.
        target = min(
            (it for it in pods if it.is_outdated), key=lambda it: it.is_ready, default=None
        )
        others = [it for it in pods if it is not target]
        if not all(it.is_ready for it in others):
            raise Blocked("not ready: " + ", ".join(it.name for it in pods if not it.is_ready))
        if not pods:
            return None
        via = (others or pods)[0]
        # The exit code is 5 if any node is not ready.
        told = self.dunlin(via, "status", "--json", accepted=(0, 5))
        try:
            members = json.loads(told)["members"]
        except (ValueError, KeyError):
            raise Blocked(f"`dunlin status` has failed in {via.name}: {told.strip()}") from None
        # A replacement has the address of the lost node, and a higher id.
        here = [it for it in members if target and it["address"].split(".")[0] == target.name]
        own = max(here, key=lambda it: it["node"], default=None)
        for member in members:
            if member is not own and (not member["ready"] or member.get("catching_up")):
                state = "catching up" if member["ready"] else member["state"]
                raise Blocked(f"node {member['node']} at {member['address']} is {state}")
        if target is None:
            return None
        if own is None and target.is_ready:
            raise Blocked(f"no member has {target.name} in its address, so it cannot be drained")
        return target, via, own["node"] if own and own["state"] != "down" else None

    def evict(self, pod: Pod, via: Pod, node: int | None) -> None:
        """Unlike a deletion, an eviction honours the disruption budget, also in a race."""
        eviction = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": pod.name},
            "deleteOptions": {"preconditions": {"uid": pod.uid}},
        }
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod.name}/eviction"
        drain = partial(self.dunlin, via, "node", "drain", str(node))
        try:
            if node is not None:
                drain("--timeout", "30s", *["--force"] * self.force)
            self.kubectl("create", "--raw", path, "-f", "-", given=json.dumps(eviction))
        except BaseException:
            try:
                if node is not None:
                    drain("--undo")
            except Blocked as error:
                print(f"node {node} may still be drained: {error}", file=sys.stderr)
            raise
        print(f"restarting {pod.name}", flush=True)

    def step(self, settle_seconds: float) -> bool:
        """Restarts a pod once the others have been healthy for so long. Returns `False` if done."""
        end, told = time.monotonic() + settle_seconds + self.timeout, ""
        planned, healthy_since = None, 0.0
        while True:
            try:
                if (plan := self.check()) is None:
                    return False
                if plan != planned:
                    planned, healthy_since = plan, time.monotonic()
                if time.monotonic() >= healthy_since + settle_seconds:
                    self.evict(*plan)
                    return True
            except Blocked as blocked:
                if str(blocked) != told:
                    print(f"waiting: {blocked}", flush=True)
                planned, told = None, str(blocked)
            if time.monotonic() >= end:
                cause = told.rstrip(".") or "the pods have not been stable for long enough"
                raise Blocked(f"{cause}. Fix that, and run this script again")
            time.sleep(POLL_SECONDS)

    def run(self) -> None:
        spec = self.get("statefulset", NAME)["spec"]
        if spec["updateStrategy"]["type"] != "OnDelete":
            raise Blocked("Kubernetes would restart the pods itself: pass this release's manifest")
        # Nodes read their settings only when they start, so a new ConfigMap outdates all pods.
        version = self.get("configmap", NAME)["metadata"]["resourceVersion"]
        patch = {"spec": {"template": {"metadata": {"annotations": {"dunlin/settings": version}}}}}
        self.kubectl("patch", "statefulset", NAME, "-p", json.dumps(patch))
        while self.step(spec.get("minReadySeconds", 0)):
            pass
        print("all pods are up to date and ready")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("manifest", nargs="?", help="apply this file first")
    parser.add_argument("-n", "--namespace", default="dunlin", help="default: %(default)s")
    parser.add_argument(
        "--timeout", type=float, default=1200, help="seconds for each pod (default: %(default)s)"
    )
    parser.add_argument(
        "--force", action="store_true", help="interrupt keyspaces with fewer than three replicas"
    )
    options = parser.parse_args()
    # These also undo a drain.
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    rollout = Rollout(options.namespace, options.timeout, options.force)
    try:
        if options.manifest is not None:
            rollout.apply(options.manifest)
        rollout.run()
    except Blocked as blocked:
        sys.exit(f"error: {blocked}")
    except KeyboardInterrupt:
        sys.exit("interrupted: run this script again to resume")


if __name__ == "__main__":
    main()
