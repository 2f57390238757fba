"""The cases of speed.py that start real nodes and load them with `chinwag cluster bench`. They need Linux.

Each case returns the CPU seconds of all nodes together, the peak memory of the largest node in MiB, and the
operations that the CPU time stands for. The load generator is the same binary as the nodes, and is not counted.
"""

import json
import os
import re
import resource
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

MEMORY_LIMIT_MIB = 512
MILLION = 1_000_000
WARM_UP_SECONDS = 3

Usage = tuple[float, float, int]


class Cluster:
    """Node processes on the loopback interface, each of which replicates every key."""

    def __init__(self, binary: Path, size: int, cleanup: ExitStack, node_flags: str = "") -> None:
        self.binary = binary
        self.cleanup = cleanup
        self.directory = cleanup.enter_context(tempfile.TemporaryDirectory())
        self.pids: list[int] = []
        self.addresses: list[str] = []
        self.announcements: list[str] = []
        self.run("auth secret new --out cluster.secret")
        for index in range(size):
            self.start_node(f"--name n{index} --n {size} {node_flags}")
        if size > 1:
            self.run(f"cluster status --connect {self.addresses[-1]} --wait")

    def start_node(self, flags: str) -> None:
        seed = f"--seed-node {self.addresses[0]}" if self.addresses else ""
        node = self.spawn(f"node {flags} {seed} --listen 127.0.0.1:0 --memory {MEMORY_LIMIT_MIB}MiB")
        self.announcements.append(node.stdout.readline())
        address = re.search(r"127\.0\.0\.1:\d+", self.announcements[-1])
        if address is None:
            self.fail("a node did not start")
        self.pids.append(node.pid)
        self.addresses.append(address[0])

    def spawn(self, arguments: str, **variables: str) -> subprocess.Popen[str]:
        """Starts a command, which is killed together with the cluster."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("CHINWAG_")}
        environment.update(variables)
        command = [self.binary, *arguments.split()]
        with open(Path(self.directory, "stderr"), "ab") as stderr:
            process = subprocess.Popen(
                command, cwd=self.directory, env=environment, stdout=subprocess.PIPE, stderr=stderr, text=True
            )
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return process

    def run(self, arguments: str) -> str:
        return self.finish(self.spawn(arguments))

    def finish(self, process: subprocess.Popen[str]) -> str:
        """Waits for a command to succeed, and returns its output."""
        output, _ = process.communicate()
        if process.returncode != 0:
            self.fail(f"`{process.args[1]}` exited with {process.returncode}")
        return output

    def fail(self, message: str) -> None:
        sys.exit(f"{self.binary}: {message}\n{Path(self.directory, 'stderr').read_text()}")

    def operations(self) -> int:
        """Returns the number of gets and puts that the nodes have coordinated."""
        metrics = "".join(self.run(f"cluster metrics --connect {address}") for address in self.addresses)
        return sum(map(int, re.findall(r'^chinwag_requests_total.*"(?:get|put)".* (\d+)$', metrics, re.MULTILINE)))

    def cpu_seconds(self) -> float:
        # utime and stime in proc_pid_stat(5), counted from the end of the command's name.
        times = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13] for pid in self.pids)
        return sum(int(user) + int(system) for user, system in times) / os.sysconf("SC_CLK_TCK")

    def peak_mib(self) -> float:
        statuses = "".join(Path(f"/proc/{pid}/status").read_text() for pid in self.pids)
        return max(map(int, re.findall(r"VmHWM:\s+(\d+)", statuses))) / 1024


@contextmanager
def start(binary: Path, size: int) -> Iterator[Cluster]:
    with ExitStack() as cleanup:
        yield Cluster(binary, size, cleanup)


def reads_flag(cluster: Cluster, reads: float) -> str:
    """Returns the flag that sets the fraction of gets. The baseline may be 0.2.0, which takes a percentage."""
    if "--read-percent" in cluster.run("cluster bench --help"):
        return f"--read-percent {round(reads * 100)}"
    return f"--reads {reads}"


def under_load(binary: Path, flags: str, reads: float, keys: int, seconds: int) -> Usage:
    """Measures three nodes once the keys are written, and scales their CPU time to a million operations."""
    with start(binary, size=3) as cluster:
        flags += f" {reads_flag(cluster, reads)}"
        command = f"cluster bench --connect {cluster.addresses[0]} --json --duration 1h --timeout 30s --records {keys} {flags}"
        # With huge pages, the receive buffers of 1,000 clients would take 2.2 GiB.
        bench = cluster.spawn(command, MIMALLOC_ALLOW_THP="0")
        # The load generator first reads and writes each key once.
        while cluster.operations() <= 2 * keys:
            if bench.poll() is not None:
                cluster.fail("the load generator stopped early")
            time.sleep(0.5)
        time.sleep(WARM_UP_SECONDS)
        operations_before, cpu_before = cluster.operations(), cluster.cpu_seconds()
        time.sleep(seconds)
        operations = cluster.operations() - operations_before
        cpu_seconds = cluster.cpu_seconds() - cpu_before
        bench.send_signal(signal.SIGINT)
        results = json.loads(cluster.finish(bench))
        if failed := results["get"]["failed"] + results["put"]["failed"]:
            cluster.fail(f"{failed} operations failed")
        return cpu_seconds / operations * MILLION, cluster.peak_mib(), MILLION


def idle(binary: Path) -> Usage:
    with start(binary, size=1) as cluster:
        time.sleep(5)
        # The kernel reports less than one clock tick as 0.
        return max(cluster.cpu_seconds(), 0.01), cluster.peak_mib(), 0


def loaded(binary: Path) -> Usage:
    return under_load(binary, "--clients 64", reads=0.5, keys=4000, seconds=5)


def connections(binary: Path) -> Usage:
    # Each client has its own socket.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    return under_load(binary, "--connections 334 --clients 1000", reads=1, keys=4000, seconds=5)


def million_keys(binary: Path) -> Usage:
    # The Merkle trees remember 25 seconds of writes.
    return under_load(binary, "--clients 256", reads=0, keys=MILLION, seconds=30)
