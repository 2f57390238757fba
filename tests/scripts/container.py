#!/usr/bin/env python3
"""Runs real nodes under the memory limits of cgroups, as a container runtime would. Needs Linux and root.

The script creates its cgroups below its own, and removes them again. With cgroups of version 2, pass
--parent with a cgroup that has no processes and whose cgroup.subtree_control contains `memory`.
"""

import argparse
import http.client
import os
import re
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

MIB = 1 << 20
VALUE_BYTES = 16 << 10


def expect(condition: object, problem: str) -> None:
    if not condition:
        sys.exit(f"FAILED: {problem}")


def own_cgroup() -> Path:
    cgroups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    return Path(
        f"/sys/fs/cgroup/memory{cgroups['memory']}" if "memory" in cgroups else f"/sys/fs/cgroup{cgroups['']}"
    )


class Container:
    """A memory limit and a directory for one node. If `is_nested`, the node runs in a child cgroup."""

    def __init__(
        self, options: argparse.Namespace, cleanup: ExitStack, limit_mib: int, is_nested: bool = False
    ):
        self.binary = str(options.binary.resolve())
        self.cleanup = cleanup
        # The files of /tmp may be in memory, and would then count towards the limit.
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        self.cgroup = self.create_cgroup(options.parent / f"chinwag-{os.getpid()}")
        is_version_2 = (self.cgroup / "cgroup.controllers").exists()
        (self.cgroup / ("memory.max" if is_version_2 else "memory.limit_in_bytes")).write_text(
            str(limit_mib * MIB)
        )
        swap, value = (
            ("memory.swap.max", 0) if is_version_2 else ("memory.memsw.limit_in_bytes", limit_mib * MIB)
        )
        if (self.cgroup / swap).exists():
            (self.cgroup / swap).write_text(str(value))
        if is_nested:
            if is_version_2:
                (self.cgroup / "cgroup.subtree_control").write_text("+memory")
            self.cgroup = self.create_cgroup(self.cgroup / "child")
        self.run("auth secret new --out cluster.secret")

    def create_cgroup(self, path: Path) -> Path:
        path.mkdir()
        self.cleanup.callback(path.rmdir)
        return path

    def start(self, flags: str = "") -> bool:
        """Starts the node, and returns whether it serves HTTP."""
        enter = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(self.cgroup)]
        arguments = f"node --name a --n 1 --listen 127.0.0.1:0 --http 127.0.0.1:0 {flags}".split()
        with open(self.directory / "log", "ab") as log:
            self.node = subprocess.Popen(
                [*enter, self.binary, *arguments],
                cwd=self.directory,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        self.cleanup.enter_context(self.node)
        self.cleanup.callback(self.node.kill)
        assert self.node.stdout is not None
        addresses = re.search(r"listens on ([\d.:]+).*http://([\d.:]+)", self.node.stdout.readline())
        if addresses:
            self.run(f"cluster init --connect {addresses[1]}")
            self.connection = http.client.HTTPConnection(addresses[2], timeout=60)
        return addresses is not None

    def run(self, arguments: str) -> None:
        subprocess.run([self.binary, *arguments.split()], cwd=self.directory, check=True, capture_output=True)

    def log(self) -> str:
        return (self.directory / "log").read_text()

    def request(self, method: str, key: int, body: bytes | None = None) -> bytes:
        """Sends a request, and repeats it while the node is overloaded."""
        for _ in range(600):
            try:
                self.connection.request(method, f"/v1/buckets/default/keys/{key}", body)
                response = self.connection.getresponse()
                content = response.read()
            except (OSError, http.client.HTTPException):
                position = f"{method} at {key * VALUE_BYTES // MIB} MiB"
                sys.exit(
                    f"FAILED: the node exited with {self.node.wait(10)} during the {position}\n{self.log()}"
                )
            if response.status < 429:
                expect(response.status < 400, f"{method} {key}: {content!r}")
                return content
            time.sleep(0.1)
        sys.exit(f"FAILED: {method} {key}: {content!r}")

    def peak_mib(self) -> int:
        return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{self.node.pid}/status").read_text())[0]) >> 10


def check_load(options: argparse.Namespace, limit_mib: int) -> None:
    """A node with default settings stores more data than the limit, and serves that data after a crash."""
    keys = range(limit_mib * MIB * 3 // 2 // VALUE_BYTES)
    with ExitStack() as cleanup:
        container = Container(options, cleanup, limit_mib)
        expect(container.start(), container.log())
        for key in keys:
            container.request("PUT", key, os.urandom(VALUE_BYTES))
        peak_of_writes = container.peak_mib()
        container.node.kill()
        container.node.wait()
        expect(container.start(), container.log())
        for key in keys:
            expect(len(container.request("GET", key)) >= VALUE_BYTES, f"key {key} is incomplete")
        peaks = f"{peak_of_writes} and {container.peak_mib()} MiB"
        print(f"ok: {len(keys) * VALUE_BYTES // MIB} MiB of data in {limit_mib} MiB, peaks of {peaks}")


def check_messages(options: argparse.Namespace) -> None:
    for limit_mib, is_nested, flags, starts, message in [
        (256, False, "", True, "--memory defaults to 179.0 MiB"),
        (256, True, "", True, "--memory defaults to 179.0 MiB"),
        (256, False, "--memory 512MiB", True, "--memory 512.0 MiB is too large for this container"),
        (256, False, "--memory 180MiB", True, None),
        (1024, False, "", True, None),
        (64, False, "", False, "is 64.0 MiB, but a node needs 96.0 MiB"),
    ]:
        with ExitStack() as cleanup:
            container = Container(options, cleanup, limit_mib, is_nested)
            expect(container.start(flags) == starts, container.log())
            expect(starts or container.node.wait() == 2, "the exit code is not 2")
            expect(
                message in container.log() if message else "cgroup" not in container.log(), container.log()
            )
            print(f"ok: {limit_mib} MiB{' on the parent' * is_nested} {flags}: {message or 'no message'}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument(
        "--parent", type=Path, default=own_cgroup(), help="the cgroup in which to create cgroups"
    )
    options = parser.parse_args()
    for limit_mib in 256, 96:
        check_load(options, limit_mib)
    check_messages(options)


if __name__ == "__main__":
    main()
