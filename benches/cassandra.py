"""Three nodes of Cassandra 5 on loopback, for `compare.py`. Needs Maven, Java 17 and 10 GiB."""

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes.util import find_library
from pathlib import Path

from dunlin_dev import Processes, folder_on_disk
from peers import free_ports, output

VERSION = "5.0.9"
HOSTS = ["127.0.7.1", "127.0.7.2", "127.0.7.3"]
POM = f"""<project><modelVersion>4.0.0</modelVersion>
<groupId>local</groupId><artifactId>peer</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.cassandra</groupId>
<artifactId>cassandra-all</artifactId><version>{VERSION}</version></dependency></dependencies>
</project>"""
# Without a configuration, logback writes debug lines, which slows the nodes.
LOGBACK = """<configuration><appender name="out" class="ch.qos.logback.core.ConsoleAppender">
<encoder><pattern>%d %level %logger{0} %msg%n</pattern></encoder></appender>
<root level="INFO"><appender-ref ref="out"/></root></configuration>"""
# The packages that Cassandra reaches by reflection.
OPENED = {
    "java.base": "java.io java.lang java.lang.module java.lang.ref java.lang.reflect java.math "
    "java.net java.nio java.util java.util.concurrent java.util.concurrent.atomic sun.nio.ch "
    "jdk.internal.loader jdk.internal.math jdk.internal.misc jdk.internal.module "
    "jdk.internal.ref jdk.internal.reflect jdk.internal.util",
    "java.rmi": "sun.rmi.registry sun.rmi.server",
    "jdk.management": "com.sun.management.internal",
}
JVM = ["-Xms2g", "-Xmx2g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=300", "-XX:MaxTenuringThreshold=1"]
JVM += ["-XX:+AlwaysPreTouch", "-XX:+PerfDisableSharedMem"]
# SIGTERM then ends a node at once, without flushing data that is about to be deleted.
JVM += ["-Xrs"]
# What Cassandra advises for a new cluster: tries, off-heap memtables and Paxos v2.
TUNING: dict[str, object] = {
    "storage_compatibility_mode": "NONE",
    "sstable": {"selected_format": "bti"},
    "key_cache_size": "0MiB",
    "memtable": {"configurations": {"default": {"class_name": "TrieMemtable"}}},
    "memtable_allocation_type": "offheap_objects",
    "commitlog_disk_access_mode": "auto",
    "trickle_fsync": True,
    "paxos_variant": "v2",
    "paxos_state_purging": "repaired",
    # Under overload, nodes then drop the requests that the client has given up.
    "cql_start_time": "QUEUE",
    "native_transport_timeout": "2s",
}


def libraries() -> Path:
    """Returns the folder with Cassandra's JARs. The first call downloads them below target/."""
    folder = Path(folder_on_disk()) / f"cassandra-{VERSION}"
    if not (folder / "lib").exists():
        folder.mkdir(exist_ok=True)
        (folder / "pom.xml").write_text(POM)
        fetch = ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=partial"]
        subprocess.run(fetch, cwd=folder, check=True)
        (folder / "partial").rename(folder / "lib")
    return folder / "lib"


def settings(number: int, ports: list[int], is_synced: bool) -> dict[str, object]:
    seeds = "org.apache.cassandra.locator.SimpleSeedProvider"
    return {
        "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
        "endpoint_snitch": "SimpleSnitch",
        "seed_provider": [{"class_name": seeds, "parameters": [{"seeds": ",".join(HOSTS)}]}],
        "num_tokens": 1,
        "initial_token": str(number * 2**64 // 3 - 2**63 + 1),
        "listen_address": HOSTS[number],
        "rpc_address": HOSTS[number],
        "storage_port": ports[0],
        "native_transport_port": ports[1],
        "commitlog_sync": "batch" if is_synced else "periodic",
        **({} if is_synced else {"commitlog_sync_period": "10s"}),
        **TUNING,
    }


def java_17() -> str:
    """Returns the path of the newest Java that Cassandra 5.0 supports."""
    installed = next(Path("/usr/lib/jvm").glob("*-17-*/bin/java"), "")
    found = os.environ.get("CASSANDRA_JAVA") or str(installed)
    return found or sys.exit("Cassandra needs Java 17: install it, or set CASSANDRA_JAVA")


def command(home: Path) -> list[str]:
    """Returns the command of the node whose configuration is in this folder."""
    jars = libraries()
    properties = {
        "cassandra.config": (home / "cassandra.yaml").as_uri(),
        "cassandra.storagedir": home,
        "cassandra-foreground": "yes",
        # After serial reads, this periodic job takes all cores for minutes, in either store's run.
        "cassandra.disable_paxos_auto_repairs": "true",
        "logback.configurationFile": home / "logback.xml",
        "io.netty.tryReflectionSetAccessible": "true",
    }
    java = [java_17(), *JVM, f"-javaagent:{next(jars.glob('jamm-*.jar'))}"]
    for module, packages in OPENED.items():
        java += [f"--add-opens={module}/{it}=ALL-UNNAMED" for it in packages.split()]
    java += [f"-D{name}={value}" for name, value in properties.items()]
    return [*java, "-cp", f"{jars}/*", "org.apache.cassandra.service.CassandraDaemon"]


def listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


class Cassandra:
    """Three nodes. They sync the commit log every ten seconds, or before each acknowledgment."""

    def __init__(self, folder: Path, processes: Processes, is_synced: bool) -> None:
        ports, servers = free_ports(2), []
        # Cassandra's own start script also preloads jemalloc if it is installed.
        environment = {**os.environ, "LD_PRELOAD": find_library("jemalloc") or ""}
        for number, host in enumerate(HOSTS):
            (home := folder / f"cassandra-{host}").mkdir()
            (home / "cassandra.yaml").write_text(json.dumps(settings(number, ports, is_synced)))
            (home / "logback.xml").write_text(LOGBACK)
            with (home / "log").open("w") as log:
                options = {"cwd": home, "env": environment, "stdout": log, "stderr": log}
                servers.append(processes.start(command(home), **options))
        # The process id for each client address.
        self.nodes: dict[str, int] = {}
        deadline = time.monotonic() + 400
        for host, server in zip(HOSTS, servers, strict=True):
            while not listens(host, ports[1]):
                if time.monotonic() > deadline or server.poll() is not None:
                    told = (folder / f"cassandra-{host}/log").read_text()
                    sys.exit(f"Cassandra does not start:\n{told[-4_000:]}")
                time.sleep(0.5)
            self.nodes[f"{host}:{ports[1]}"] = server.pid

    @contextmanager
    def compiling_first(self) -> Iterator[None]:
        """Raises the priority of the JIT compilers, which starve beside a hundred busy threads."""
        listed = output("ps", "-Lo", "tid,comm", "-p", ",".join(map(str, self.nodes.values())))
        threads = [it.split()[0] for it in listed.splitlines() if "Compiler" in it]

        def renice(niceness: int) -> bool:
            words = ["renice", str(niceness), "-p", *threads]
            return subprocess.run(words, capture_output=True, check=False).returncode == 0

        if not renice(-15):
            print("warning: without root, the JVMs need --warm-up-seconds 1800", file=sys.stderr)
        yield
        renice(0)
