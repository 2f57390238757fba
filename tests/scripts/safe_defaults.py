#!/usr/bin/env python3
"""Cuts the power of real nodes with default settings, and starts them on empty data directories.

    sudo tests/scripts/safe_defaults.py target/release/chinwag [CHECK...]

A check fails if an acknowledged write is lost, or if a read calls a stored key absent. Requests may fail
during a fault, but every node must serve every key afterwards. The check `power-cut` needs Linux, root,
mkfs.ext4 and three free loop devices.
"""

import argparse
import http.client
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from local_cluster import Cluster, free_address
from networks import Failure, expect, wait_until

NAMES = "abc"
KEYS = 3000
BATCH_KEYS = 100
# Nodes of 0.5.0 form a new cluster well within this time.
FAULT_SECONDS = 20
WAIT_SECONDS = 120
READ_LEVELS = ["one", "quorum", "quorum&strict=true"]


class Deployment(Cluster):
    """Three nodes at fixed addresses, and the keys that they have acknowledged. A key is its own value."""

    def __init__(self, binary: Path, cleanup: ExitStack) -> None:
        super().__init__(binary, 0, cleanup)
        self.listen = {name: free_address() for name in NAMES}
        self.http = {name: free_address(socket.SOCK_STREAM) for name in NAMES}
        self.seeds = dict.fromkeys(NAMES, NAMES)
        self.data = {name: Path(self.directory, name) for name in NAMES}
        self.running: dict[str, subprocess.Popen[str]] = {}
        self.numbers = itertools.count()
        self.acknowledged: list[str] = []
        self.absent_reads = 0

    def start(self, names: str = NAMES) -> None:
        for name in names:
            flags = f"--data {self.data[name]} --listen {self.listen[name]} --http {self.http[name]}"
            flags += "".join(f" --seed-node {self.listen[seed]}" for seed in self.seeds[name])
            node = self.running[name] = self.spawn(f"node --name {name} {flags}")
            expect(node.stdout and node.stdout.readline(), f"{name} did not start")

    def stop(self, names: str = NAMES, how: signal.Signals = signal.SIGTERM) -> None:
        for name in names:
            self.running[name].send_signal(how)
        for name in names:
            self.running.pop(name).wait()

    def install(self) -> None:
        self.start()
        self.create(self.listen["a"])
        for address in self.listen.values():
            self.run(f"cluster status --until-safe --connect {address}")

    def request(self, name: str, path: str, document: object = None) -> Any:
        """Returns the body of a successful response, or None. A request with a document is a POST."""
        method, body = ("GET", None) if document is None else ("POST", json.dumps(document))
        try:
            with closing(http.client.HTTPConnection(self.http[name], timeout=30)) as connection:
                connection.request(method, path, body, {"Content-Type": "application/json"})
                response = connection.getresponse()
                return response.read() if response.status == 200 else None
        except (OSError, http.client.HTTPException):
            return None

    def batch(self, name: str, operation: str, level: str, items: dict[str, Any]) -> dict[str, Any]:
        """Sends one item for each key, and returns the results of the keys that have succeeded."""
        path = f"/v1/buckets/default/batch/{operation}?consistency={level}"
        if (body := self.request(name, path, [*items.values()])) is None:
            return {}
        return {key: it for key, it in zip(items, json.loads(body), strict=True) if "error" not in it}

    def write(self, name: str, level: str, count: int = 1) -> None:
        keys = [f"key-{next(self.numbers)}" for _ in range(count)]
        self.acknowledged += self.batch(name, "put", level, {key: {"key": key, "value": key} for key in keys})

    def read(self, name: str, level: str, keys: Sequence[str]) -> dict[str, bool]:
        """Returns whether each key has its value, for the reads that have succeeded."""
        results = self.batch(name, "get", level, {key: key for key in keys})
        return {key: key in [it["value"] for it in result["siblings"]] for key, result in results.items()}

    def load(self) -> None:
        """Stores the keys. A busy machine may reject some writes, which further keys then replace."""
        deadline = time.monotonic() + WAIT_SECONDS
        while missing := KEYS - len(self.acknowledged):
            expect(time.monotonic() < deadline, f"only {len(self.acknowledged)} of {KEYS} writes succeeded")
            self.write("a", "all", min(missing, BATCH_KEYS))

    @contextmanager
    def clients(self, reads: bool = True, write_level: str | None = None) -> Iterator[None]:
        """Runs one client for each node, which reads the keys stored so far, and writes new keys."""
        stored, has_ended = self.acknowledged.copy(), threading.Event()

        def run(name: str) -> int:
            absent_reads = 0
            keys, levels = itertools.cycle(stored), itertools.cycle(READ_LEVELS)
            while not has_ended.wait(0.02):
                if reads:
                    found = self.read(name, next(levels), [*itertools.islice(keys, 10)])
                    absent_reads += [*found.values()].count(False)
                if write_level:
                    self.write(name, write_level)
            return absent_reads

        with ThreadPoolExecutor(len(NAMES)) as executor:
            clients = executor.map(run, NAMES)
            try:
                yield
            finally:
                has_ended.set()
        self.absent_reads += sum(clients)

    def verify(self) -> str:
        """Reads each acknowledged key from all replicas, through each node."""
        lost: set[str] = set()
        deadline = time.monotonic() + WAIT_SECONDS
        unread = {name: set(self.acknowledged) for name in NAMES}
        while any(unread.values()) and time.monotonic() < deadline:
            for name, keys in unread.items():
                found = self.read(name, "all&strict=true", [*itertools.islice(keys, BATCH_KEYS)])
                lost.update(key for key, has_value in found.items() if not has_value)
                keys.difference_update(found)
                if keys and not found:
                    time.sleep(1)
        result = f"{len(lost)} of {len(self.acknowledged)} acknowledged writes are lost"
        result += f"; {self.absent_reads} reads during the fault called a key absent"
        result += "".join(f"; {name} cannot read {len(keys)} keys" for name, keys in unread.items() if keys)
        expect(not (lost or self.absent_reads or any(unread.values())), result)
        return result


class Disk:
    """An ext4 file system on a loop device. Its image lacks the writes that are only in the page cache."""

    def __init__(self, path: Path, cleanup: ExitStack) -> None:
        self.path = path
        self.image = path.with_suffix(".img")
        self.snapshot = path.with_suffix(".snapshot")
        subprocess.run(["truncate", "--size", "4G", self.image], check=True)
        subprocess.run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=0", self.image], check=True)
        path.mkdir()
        self.mount(self.image)
        # After a failure, a node may still have open files.
        cleanup.callback(subprocess.call, ["umount", "--lazy", str(path)])

    def mount(self, image: Path) -> None:
        subprocess.run(["mount", "-o", "loop", image, self.path], check=True)

    def take_snapshot(self) -> None:
        """Copies the image, and repeats the copy if the kernel has used the device meanwhile."""
        device = self.path.stat().st_dev
        statistics = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        while True:
            before = statistics.read_text()
            subprocess.run(["cp", "--sparse=always", self.image, self.snapshot], check=True)
            if statistics.read_text() == before:
                return

    def return_to_snapshot(self) -> None:
        subprocess.run(["umount", self.path], check=True)
        self.mount(self.snapshot)


def power_cut(cluster: Deployment) -> None:
    """All machines lose power at once, during writes at `all`."""
    disks = [Disk(Path(cluster.directory, f"disk-{name}"), cluster.cleanup) for name in NAMES]
    cluster.data = {name: disk.path / "data" for name, disk in zip(NAMES, disks, strict=True)}
    cluster.install()
    with cluster.clients(reads=False, write_level="all"):
        wait_until("500 writes are acknowledged", lambda: len(cluster.acknowledged) >= 500)
        for node in cluster.running.values():
            node.send_signal(signal.SIGSTOP)
        for node in cluster.running.values():
            os.waitpid(node.pid, os.WUNTRACED)
        for disk in disks:
            disk.take_snapshot()
        cluster.stop(how=signal.SIGKILL)
    for disk in disks:
        disk.return_to_snapshot()
    cluster.start()


def late_volumes(cluster: Deployment) -> None:
    """All machines boot before their volumes are mounted, and restart once the volumes are back."""
    cluster.install()
    cluster.load()
    cluster.stop()
    volumes = cluster.data
    cluster.data = {name: Path(cluster.directory, f"mount-point-{name}") for name in NAMES}
    with cluster.clients(write_level="quorum"):
        cluster.start()
        time.sleep(FAULT_SECONDS)
    cluster.stop()
    cluster.data = volumes
    cluster.start()


def two_wiped(cluster: Deployment) -> None:
    """Two of the README's three nodes are wiped, including the seed node, while the third runs."""
    cluster.seeds = {"a": "", "b": "a", "c": "a"}
    cluster.install()
    cluster.load()
    cluster.stop("ab", signal.SIGKILL)
    for name in "ab":
        shutil.rmtree(cluster.data[name])
    with cluster.clients(write_level="quorum"):
        cluster.start("ab")
        time.sleep(FAULT_SECONDS)


def changed_path(cluster: Deployment, probe_seconds: float = 3) -> None:
    """A deployment changes the data path, and restarts each node once a probe finds the last one ready."""
    cluster.install()
    cluster.load()
    with cluster.clients():
        for name in NAMES:
            cluster.stop(name)
            cluster.data[name] = Path(cluster.directory, f"new-path-{name}")
            cluster.start(name)
            deadline = time.monotonic() + WAIT_SECONDS
            while cluster.request(name, "/health/ready") is None:
                expect(time.monotonic() < deadline, f"{name} does not become ready")
                time.sleep(probe_seconds)


def changed_path_quickly(cluster: Deployment) -> None:
    """The same deployment probes so often that a node gets no time beyond its readiness."""
    changed_path(cluster, probe_seconds=0.01)


CHECKS: dict[str, Callable[[Deployment], None]] = {
    "power-cut": power_cut,
    "late-volumes": late_volumes,
    "two-wiped": two_wiped,
    "changed-path": changed_path,
    "changed-path-quickly": changed_path_quickly,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path)
    descriptions = [f"{name}: {check.__doc__}" for name, check in CHECKS.items()]
    parser.add_argument("checks", nargs="*", metavar="CHECK", help="\n".join(["default: all", *descriptions]))
    options = parser.parse_args()
    if unknown := set(options.checks) - CHECKS.keys():
        parser.error(f"unknown check: {unknown.pop()}")
    # The disks must also be unmounted after SIGTERM.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    has_failed = False
    for name in options.checks or CHECKS:
        with ExitStack() as cleanup:
            cluster = Deployment(options.binary.resolve(), cleanup)
            try:
                CHECKS[name](cluster)
                print(f"ok      {name}  {cluster.verify()}", flush=True)
            except Failure as failure:
                has_failed = True
                print(f"FAILED  {name}  {failure}", flush=True)
                log = Path(cluster.directory, "stderr").read_text()
                print(*log.splitlines()[-20:], sep="\n", file=sys.stderr)
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
