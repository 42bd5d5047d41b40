"""Hosts for tests: Debian containers that boot systemd, on a private network.

Each region has a bridge, with one link to a bridge that stands for the WAN. All of it exists only
in the namespaces that `isolate` creates. The containers cannot write /proc/sys or /sys.
"""

import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Self

SOURCE = Path(__file__).resolve().parents[2]
CACHE = SOURCE / "target/hosts"
PACKAGES = "systemd,adduser,sudo,curl,procps"
HOME = "/home/user"
PATH = "PATH=/usr/sbin:/usr/bin"
TIMEOUT_SECONDS = 600
# systemd needs SYS_ADMIN for the service's sandbox.
CAPABILITIES = (
    "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD SETGID SETPCAP SETUID SYS_ADMIN "
    "SYS_CHROOT"
)


def call(*words: str | Path) -> str:
    return subprocess.check_output(words, text=True, timeout=TIMEOUT_SECONDS)


def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS / 3
    while not holds():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.2)


def isolate() -> None:
    """Restarts the script as the first process of new namespaces, so nothing outlives it."""
    if sys.argv[-1] == "--inside" and os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
        # Killed containers become this process's children, and runc waits until they are reaped.
        if script := os.fork():
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            while (ended := os.wait())[0] != script:
                pass
            sys.exit(os.waitstatus_to_exitcode(ended[1]))
        return
    if os.geteuid() != 0 or not all(map(shutil.which, ["debootstrap", "ip", "runc"])):
        why = "hosts under systemd, which need root, debootstrap, iproute2 and runc"
        sys.exit(subprocess.call([SOURCE / ".ci/skip", why]))
    complete, root = CACHE / "complete", CACHE / "root"
    (CACHE / "work").mkdir(parents=True, exist_ok=True)
    if not complete.exists() or complete.read_text() != PACKAGES:
        call("rm", "-rf", "--one-file-system", complete, root)
        options = ["--variant=minbase", f"--include={PACKAGES}"]
        call("unshare", "--mount", "debootstrap", *options, "bookworm", root)
        complete.write_text(PACKAGES)
    unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    os.execvp("unshare", [*unshare, sys.executable, "-B", *sys.argv, "--inside"])


class Fleet:
    """The hosts of some regions. Each has a user who may use sudo. Call `isolate` first."""

    def __init__(self, regions: dict[str, list[str]]) -> None:
        self.regions = regions
        self.hosts = [host for hosts in regions.values() for host in hosts]
        self.addresses = {host: f"10.0.0.{at}" for at, host in enumerate(self.hosts, 1)}
        self._work = CACHE / "work"
        self._runc = ["runc", "--root", str(self._work / "runc")]
        self._containers: dict[str, str] = {}
        call("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", self._work)
        self._ip("link add wan up type bridge")
        for region in regions:
            self._ip(f"link add br-{region} up type bridge")
            self._ip(f"link add to-{region} up master wan type veth peer name up-{region}")
            self._ip(f"link set up-{region} up master br-{region}")
        for host in self.hosts:
            self._create(host)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        for host in list(self._containers):
            if failure:
                print(self.attempt(host, "sudo journalctl -u dunlin -n 15").stdout)
            self.stop(host)

    def path(self, host: str, file: str) -> Path:
        """Returns where this process finds a host's file. Relative paths start in its home."""
        return self._work / host / "root" / Path(HOME, file).relative_to("/")

    def attempt(self, host: str, command: str, typed: str = "") -> subprocess.CompletedProcess[str]:
        """Runs shell commands as the host's user: on a terminal, if something is typed."""
        shell = ["bash", "-euo", "pipefail", "-c", command]
        if typed:
            shell = ["script", "-qec", command, "/dev/null"]
        user = ["--user", "1000:1000", "--cwd", HOME, "--env", f"HOME={HOME}"]
        words = [*self._runc, "exec", *user, self._containers[host], *shell]
        return subprocess.run(
            words, input=typed, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )

    def run(self, host: str, command: str, typed: str = "") -> str:
        """Like `attempt`, but the commands must succeed. Returns their stdout."""
        ended = self.attempt(host, command, typed)
        assert ended.returncode == 0, f"{host}: {command}\n{ended.stdout}{ended.stderr}"
        return ended.stdout

    def spawn(self, host: str, *program: str | Path) -> subprocess.Popen[str]:
        """Starts a program of this machine, such as a load, with a host's network and host names.

        Its stdin and stdout are pipes, and it starts in the host's home.
        """
        names = ["sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"']
        names.append(str(self.path(host, "/etc/hosts")))
        return subprocess.Popen(
            [*self._network(host), "unshare", "--mount", *names, *program],
            cwd=self.path(host, "."),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def cut(self, region: str) -> None:
        """Drops all packets between a region and the others."""
        self._ip(f"link set to-{region} nomaster")

    def reconnect(self) -> None:
        for region in self.regions:
            self._ip(f"link set to-{region} master wan")

    def start(self, host: str) -> None:
        """Boots a host, and waits for its enabled services."""
        folder = self._work / host
        self._ip(f"link set {host} up")
        name = self._containers[host] = f"dunlin-{host}-{secrets.token_hex(4)}"
        with (folder / "log").open("w") as log:
            words = [*self._runc, "run", "--detach", "--bundle", str(folder), name]
            code = subprocess.call(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        assert code == 0, (folder / "log").read_text()
        booted = "sudo systemctl is-active multi-user.target"
        until(f"{host} boots", lambda: self.attempt(host, booted).returncode == 0)

    def stop(self, host: str) -> None:
        """Unplugs a host and kills its processes. Its files stay, including unsynced writes."""
        self._ip(f"link set {host} down")
        call(*self._runc, "delete", "--force", self._containers.pop(host))

    def _ip(self, command: str) -> None:
        call("ip", *command.split())

    def _network(self, host: str) -> list[str]:
        return ["nsenter", f"--net={self._work / host / 'net'}"]

    def _create(self, host: str) -> None:
        folder = self._work / host
        for name in ["upper", "work", "root"]:
            (folder / name).mkdir(parents=True)
        layers = f"lowerdir={CACHE}/root,upperdir={folder}/upper,workdir={folder}/work"
        call("mount", "-t", "overlay", "overlay", "-o", layers, folder / "root")
        call("chroot", folder / "root", "useradd", "--create-home", "--uid", "1000", "user")
        names = {"localhost": "127.0.0.1", **self.addresses}
        for file, text in {
            "hosts": "".join(f"{address} {name}\n" for name, address in names.items()),
            "hostname": f"{host}\n",
            "resolv.conf": "",
            "apt/apt.conf": "APT::Install-Recommends false;\n",
            "sudoers": "user ALL=(ALL) NOPASSWD: ALL\n",
        }.items():
            self.path(host, f"/etc/{file}").write_text(text)
        # The kernel is not theirs to configure.
        for unit in [
            "proc-sys-fs-binfmt_misc.automount",
            "systemd-binfmt.service",
            "systemd-random-seed.service",
            "systemd-sysctl.service",
            "dev-hugepages.mount",
            "getty.target",
            "timers.target",
        ]:
            self.path(host, f"/etc/systemd/system/{unit}").symlink_to("/dev/null")
        (folder / "net").touch()
        call("unshare", f"--net={folder}/net", "true")
        [region] = [name for name, hosts in self.regions.items() if host in hosts]
        self._ip(f"link add {host} master br-{region} type veth peer name eth0")
        call("ip", "link", "set", "eth0", "netns", folder / "net")
        address = f"address add {self.addresses[host]}/24 dev eth0"
        for command in [address, "link set eth0 up", "link set lo up"]:
            call(*self._network(host), "ip", *command.split())
        self._write_spec(host, folder)

    def _write_spec(self, host: str, folder: Path) -> None:
        call("runc", "spec", "--bundle", folder)
        spec = json.loads((folder / "config.json").read_text())
        spec.update(hostname=host, root={"path": "root"})
        capabilities = [f"CAP_{name}" for name in CAPABILITIES.split()]
        spec["process"].update(
            args=["/lib/systemd/systemd"],
            env=[PATH, "container=runc", "TERM=dumb"],
            terminal=False,
            noNewPrivileges=False,
            rlimits=[],
            capabilities=dict.fromkeys(["bounding", "effective", "permitted"], capabilities),
        )
        # The cgroup namespace confines systemd to the container's own cgroup.
        for mount in spec["mounts"]:
            if mount["type"] == "cgroup":
                mount["options"].remove("ro")
        run = {"destination": "/run", "type": "tmpfs", "source": "tmpfs", "options": ["mode=755"]}
        spec["mounts"].append(run)
        spec["linux"]["namespaces"] = [
            *({"type": kind} for kind in ["pid", "ipc", "uts", "mount", "cgroup"]),
            {"type": "network", "path": str(folder / "net")},
        ]
        (folder / "config.json").write_text(json.dumps(spec))
