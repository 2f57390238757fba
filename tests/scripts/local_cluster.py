"""Starts real nodes for the scripts here and in benches/. Measuring CPU time and memory needs Linux."""

import os
import re
import socket
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import NoReturn

MEMORY_LIMIT_MIB = 512


def free_address(kind: socket.SocketKind = socket.SOCK_DGRAM) -> str:
    """Returns an unused address, for a node that must keep its address when it restarts."""
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


@cache
def has_init(binary: Path) -> bool:
    """Returns whether a build has `cluster init`. Up to 0.5.0, nodes create a cluster by themselves."""
    return subprocess.run([binary, "cluster", "init", "--help"], capture_output=True).returncode == 0


class Cluster:
    """Node processes on the loopback interface, each of which replicates every key."""

    def __init__(self, binary: Path, size: int, cleanup: ExitStack, node_flags: str = "") -> None:
        self.binary = binary
        self.cleanup = cleanup
        self.directory = cleanup.enter_context(tempfile.TemporaryDirectory())
        self.nodes: list[subprocess.Popen[str]] = []
        self.pids: list[int] = []
        self.addresses: list[str] = []
        self.announcements: list[str] = []
        self.run("auth secret new --out cluster.secret")
        for index in range(size):
            self.start_node(f"--name n{index} --n {size} {node_flags}")
            if index == 0:
                self.create(self.addresses[0])
        if size > 1:
            self.run(f"cluster status --connect {self.addresses[-1]} --wait")

    def create(self, address: str) -> None:
        """Creates the cluster at a new node."""
        if has_init(self.binary):
            self.run(f"cluster init --connect {address}")

    def start_node(self, flags: str) -> None:
        seed = f"--seed-node {self.addresses[0]}" if self.addresses else ""
        node = self.spawn(f"node {flags} {seed} --listen 127.0.0.1:0 --memory {MEMORY_LIMIT_MIB}MiB")
        assert node.stdout
        self.announcements.append(node.stdout.readline())
        address = re.search(r"127\.0\.0\.1:\d+", self.announcements[-1])
        if address is None:
            self.fail("a node did not start")
        self.nodes.append(node)
        self.pids.append(node.pid)
        self.addresses.append(address[0])

    def spawn(self, arguments: str, **variables: str) -> subprocess.Popen[str]:
        """Starts a command, which is killed together with the cluster."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("CHINWAG_")}
        environment.update(variables)
        command = [str(self.binary), *arguments.split()]
        with open(Path(self.directory, "stderr"), "ab") as stderr:
            process = subprocess.Popen(
                command, cwd=self.directory, env=environment, stdout=subprocess.PIPE, stderr=stderr, text=True
            )
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return process

    def run(self, arguments: str) -> str:
        return self.finish(self.spawn(arguments))

    def finish(self, process: subprocess.Popen[str], allowed_exits: Sequence[int] = (0,)) -> str:
        """Waits for a command to succeed, and returns its output."""
        output, _ = process.communicate()
        if process.returncode not in allowed_exits:
            self.fail(f"{process.args!r} exited with {process.returncode}")
        return output

    def fail(self, message: str) -> NoReturn:
        sys.exit(f"{self.binary}: {message}\n{Path(self.directory, 'stderr').read_text()}")

    def operations(self) -> int:
        """Returns the number of gets and puts that the nodes have coordinated."""
        metrics = "".join(self.run(f"cluster metrics --connect {address}") for address in self.addresses)
        return sum(
            map(int, re.findall(r'^chinwag_requests_total.*"(?:get|put)".* (\d+)$', metrics, re.MULTILINE))
        )

    def cpu_seconds(self) -> float:
        # utime and stime in proc_pid_stat(5), counted from the end of the command's name.
        times = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13] for pid in self.pids)
        return sum(int(user) + int(system) for user, system in times) / os.sysconf("SC_CLK_TCK")

    def peak_mib(self) -> float:
        statuses = "".join(Path(f"/proc/{pid}/status").read_text() for pid in self.pids)
        return max(map(int, re.findall(r"VmHWM:\s+(\d+)", statuses))) / 1024
