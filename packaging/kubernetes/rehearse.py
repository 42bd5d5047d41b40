"""Runs the pods of dunlin.yaml in Linux namespaces, and follows docs/containers.md with them.

It stands in for the kubelet and for DNS: each container gets the command, environment, user and
mounts of the manifest, and /etc/hosts has the names of the headless Service. `.ci/containers` runs
it as root, in a network and mount namespace of its own.
"""

import json
import os
import shlex
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import yaml

HERE = Path(__file__).resolve().parent
OBJECTS = list(yaml.safe_load_all((HERE / "dunlin.yaml").read_text()))
SETTINGS = next(it for it in OBJECTS if it["kind"] == "ConfigMap")["data"]
SET = next(it for it in OBJECTS if it["kind"] == "StatefulSet")
SPEC = SET["spec"]["template"]["spec"]
NAMESPACE = SET["metadata"]["namespace"]
DOMAIN = f"{SET['spec']['serviceName']}.{NAMESPACE}.svc"
USER = SPEC["securityContext"]["runAsUser"]
PREPARE, NODE = SPEC["initContainers"][0], SPEC["containers"][0]
GUIDE = (HERE / "../../docs/containers.md").read_text().split("## Kubernetes")[1]
CERTIFICATES, DEPLOY, DELEGATE = [it.removeprefix("sh\n") for it in GUIDE.split("```")[1:6:2]]
CONSENT = DEPLOY.split(f"-c {PREPARE['name']} -- ")[1].split(";")[0].split()


def sh(script: str) -> None:
    subprocess.run(["sh", "-euc", script], check=True, stdout=subprocess.DEVNULL)


def wait(what: str, is_done: Callable[[], bool]) -> None:
    end = time.monotonic() + 180
    while not is_done():
        if time.monotonic() > end:
            raise TimeoutError(what)
        time.sleep(0.3)


class Pod:
    """A pod with an address that no earlier one had. Its volume outlives it."""

    count = 0
    running: dict[int, "Pod"] = {}  # noqa: RUF012

    def __init__(self, number: int) -> None:
        Pod.count += 1
        self.number, self.name = number, f"{SET['metadata']['name']}-{number}"
        self.address = f"10.0.0.{Pod.count}"
        self.node: subprocess.Popen[bytes] | None = None
        self.init: subprocess.Popen[bytes] | None = None
        keeper = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        self.keeper = subprocess.Popen(keeper, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.keeper.stdout and self.keeper.stdout.readline()
        Pod.running[number] = self
        link, pid = f"pod{Pod.count}", self.keeper.pid
        sh(f"""ip link add {link} type veth peer name eth0 netns {pid}
            ip link set {link} master lan up
            nsenter -t {pid} -n sh -ec 'ip addr add {self.address}/24 dev eth0
                ip link set eth0 up; ip link set lo up'
            install -d -o {USER} -g {USER} data-{number} scratch-{number}""")
        names = (f"{it.address} {it.name}.{DOMAIN} {DOMAIN}\n" for it in Pod.running.values())
        Path("etc/hosts").write_text("".join(names))

    def command(self, container: dict[str, Any], words: list[str]) -> list[str]:
        """Returns the command that runs `words` in a container."""
        fields = {"metadata.name": self.name, "metadata.namespace": NAMESPACE}
        variables = [
            f"{it['name']}={it.get('value') or fields[it['valueFrom']['fieldRef']['fieldPath']]}"
            for it in container["env"]
        ]
        script = ["mount --bind . /mnt", "cd /mnt", "mount -t tmpfs tmpfs /var/lib"]
        script += ["mount --bind etc /etc", "touch /var/lib/program"]
        script += [f"mount --bind {shlex.quote(sys.argv[1])} /var/lib/program"]
        for mount in container["volumeMounts"]:
            path, source = mount["mountPath"], mount["name"]
            flags = "ro" if mount.get("readOnly") else "rw"
            if flags == "rw":
                source += f"-{self.number}"
            script += [f"mkdir -p {path}", f"mount --bind -o {flags} {source} {path}"]
        user = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups", "--no-new-privs"]
        inside = ["env", "-i", "PATH=/mnt/bin:/usr/bin:/bin", *variables, *user, *words]
        script += ["cd /var/lib/dunlin", f"exec {shlex.join(inside)}"]
        enter = ["nsenter", "-t", str(self.keeper.pid), "-n", "unshare", "--mount"]
        return [*enter, "sh", "-euc", "\n".join(script)]

    def waits(self) -> bool:
        """Starts the init container. Returns whether it waits for the consent to a bootstrap."""
        with open(f"{self.name}-init.log", "w") as log:
            prepare = self.command(PREPARE, PREPARE["command"])
            init = self.init = subprocess.Popen(prepare, stdout=log, stderr=log)
        told, command = Path(log.name).read_text, " ".join(CONSENT)
        wait("the init container", lambda: init.poll() is not None or command in told())
        return init.poll() is None

    def start(self, bootstraps: bool = False) -> "Pod":
        assert self.waits() == bootstraps
        if bootstraps:
            subprocess.run(self.command(PREPARE, CONSENT), check=True)
        assert self.init and self.init.wait(180) == 0
        with open(f"{self.name}.log", "ab") as log:
            self.node = subprocess.Popen(self.command(NODE, ["dunlin", *NODE["args"]]), stderr=log)
        return self

    def run(self, script: str, given: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        """Does what `kubectl exec` does."""
        command = self.command(NODE, ["sh", "-c", script])
        return subprocess.run(command, input=given, capture_output=True, check=False)

    def passes(self, probe: str) -> bool:
        asked = NODE[probe]["httpGet"]
        port = next(it["containerPort"] for it in NODE["ports"] if it["name"] == asked["port"])
        # Unlike the kubelet, this checks that the cluster's authority vouches for the node.
        tls = ssl.create_default_context(cafile="ca.pem")
        tls.check_hostname = False
        connection = HTTPSConnection(self.address, port, timeout=5, context=tls)
        try:
            connection.request("GET", asked["path"])
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    def delete(self) -> int:
        """Returns the exit code of the container that runs."""
        del Pod.running[self.number]
        self.keeper.communicate()
        if (process := self.node or self.init) is None:
            return 0
        process.terminate()
        return process.wait(SPEC["terminationGracePeriodSeconds"])


def publish() -> None:
    """Gives the volumes of the Secret what the folder `secret` has."""
    sh("cp secret/* certificates/; cp secret/ca.pem authority/; chmod 644 certificates/*")


def expect(nodes: list[int], what: str) -> None:
    """Waits until all pods are ready, are these members, and have the key `a`."""
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"]:
        wait(probe, lambda: all(pod.passes(probe) for pod in Pod.running.values()))  # noqa: B023
    pod = Pod.running[1]

    def has_members() -> bool:
        ran = pod.run("dunlin status --json")
        members = json.loads(ran.stdout).get("members", [])
        return ran.returncode == 0 and [it["node"] for it in members] == nodes

    wait(f"the members {nodes}", has_members)
    wait("the key", lambda: pod.run("dunlin get a --level all").stdout.strip() == b"1")
    print(what)


def invite(number: int, command: str) -> None:
    def is_invited() -> bool:
        ran = Pod.running[1].run(command)
        Path(f"secret/invitation-{number}").write_bytes(ran.stdout)
        return ran.returncode == 0

    wait(command, is_invited)
    publish()


def prepare() -> None:
    """Creates the network, the certificates, and the volumes of the Secret and the ConfigMap."""
    sh("""ip link set lo up; ip link add lan type bridge; ip addr add 10.0.0.254/24 dev lan
        ip link set lan up; mkdir bin etc settings certificates authority
        ln -s /var/lib/program bin/dunlin; echo 'hosts: files' >etc/nsswitch.conf
        echo 'multi on' >etc/host.conf""")
    sh(f'dunlin() {{ {shlex.quote(sys.argv[1])} "$@"; }}\n{CERTIFICATES}')
    publish()
    for name, text in SETTINGS.items():
        # Fewer partitions move sooner.
        text = text.replace("[cluster]\n", "[cluster]\npartition_bits = 6\n")
        Path("settings", name).write_text(text)


def initialize() -> None:
    """Writes the key `a`, and lets the cluster issue certificates."""
    wait("a put", lambda: Pod.running[1].run("dunlin put a 1 --level all").returncode == 0)
    expect([1, 2, 3], "the pods have founded a cluster")
    archive = subprocess.check_output(["tar", "c", "ca.pem", "ca-key.pem"])
    assert b"from now on" in Pod.running[1].run(DELEGATE.split("'")[1], archive).stdout


def rehearse() -> None:
    prepare()
    first = SET["spec"]["ordinals"]["start"]
    founders = range(first, first + SET["spec"]["replicas"])

    for number in founders:
        Pod(number).start(bootstraps=True)
    initialize()

    assert [Pod.running[number].delete() for number in founders] == [0, 0, 0]
    sh("mkdir away; mv data-* away")
    assert all(Pod(number).waits() for number in founders)
    time.sleep(3)
    assert [Pod.running[number].delete() for number in founders] == [1, 1, 1]
    sh("rm -r data-*; mv away/* .")
    print("pods with empty volumes have not bootstrapped a second cluster")
    for number in founders:
        Pod(number).start()
    expect([1, 2, 3], "all pods have come back at other addresses")

    invite(4, "dunlin node invite --yes")
    Pod(4).start()
    expect([1, 2, 3, 4], "a fourth pod has joined")

    Pod.running[2].delete()
    shutil.rmtree("data-2")
    invite(2, "dunlin node replace 2 --yes")
    Pod(2).start()
    expect([1, 3, 4, 5], "a new node has replaced the one whose volume was lost")
    assert Pod.running[2].delete() == 0
    Pod(2).start()
    expect([1, 3, 4, 5], "it has kept its id through a restart")


def main(run: Callable[[], None]) -> None:
    os.umask(0o022)
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        os.chdir(folder)
        try:
            run()
        except BaseException:
            subprocess.run("tail -n 15 *.log >&2", shell=True, check=False)
            raise
        finally:
            for pod in list(Pod.running.values()):
                pod.delete()


if __name__ == "__main__":
    main(rehearse)
