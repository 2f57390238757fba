#!/usr/bin/env python3
"""Upgrades four real nodes from 0.2.0, one at a time, as docs/how-to/upgrade.md describes.

    sudo tests/scripts/upgrade.py NEW_BINARY [OLD_BINARY]

Meanwhile, the Python clients, gateways and command lines of both versions send requests. While the versions
are mixed, nodes crash, the network is partitioned, a node joins, and both versions back up the cluster. Nodes
also return to 0.2.0. The test fails on a wrong response, and on an error outside the injected faults.

Without OLD_BINARY, the script builds 0.2.0. The script needs what networks.py needs, the Git history,
and the dependencies of the Python client (`pip install ./clients/python`).
"""

import argparse
import ctypes
import importlib.util
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from networks import MACHINES, Failure, Network, expect, node_arguments, wait_until
from upgrade_workload import CASES, KINDS, RETRIES, Snapshot, Workload, contents, verify

ROOT = Path(__file__).resolve().parents[2]
PREVIOUS_RELEASE = "cb4221a3"
# The machines of the first nodes, of the node that joins, and of the clients.
NODES, JOINING, CLIENTS = "abcx", "y", "z"
CONNECT = f"--connect {','.join(MACHINES[machine] for machine in NODES)}"


@dataclass
class Release:
    name: str
    binary: Path
    package: Any
    gateway: str

    def client(self, gateway: str = "") -> Any:
        return self.package.Client(f"http://{gateway or self.gateway}")


def import_client(name: str, source: Path) -> Any:
    """Imports the Python client of a source tree under another name."""
    spec = importlib.util.spec_from_file_location(name, source / "clients/python/src/chinwag/__init__.py")
    assert spec and spec.loader
    sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules[name])
    return sys.modules[name]


def previous_release(binary: Path | None) -> Release:
    source = ROOT / "target/releases" / PREVIOUS_RELEASE
    source.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", PREVIOUS_RELEASE], cwd=ROOT)
    subprocess.run(["tar", "--extract"], input=archive, cwd=source, check=True)
    if binary is None:
        subprocess.run("cargo build --release --locked --target-dir target".split(), cwd=source, check=True)
        binary = source / "target/release/chinwag"
    return Release("old", binary.resolve(), import_client("old_chinwag", source), "127.0.0.1:8001")


class Upgrade:
    def __init__(self, network: Network, old: Release, new: Release) -> None:
        self.network, self.old, self.new = network, old, new
        self.running: dict[str, Release] = {}
        self.verified: set[tuple[str, str]] = set()
        errors = [(release.package.Unavailable, release.package.UnknownOutcome) for release in (old, new)]
        self.workload = Workload((*errors[0], *errors[1], subprocess.CalledProcessError))

    def run(self) -> None:
        old, new = self.old, self.new
        self.start_cluster()
        with self.step("start the clients"):
            self.start_clients()
        for machine in "ab":
            self.upgrade(machine)
        for machine in "ac":
            with self.step(f"kill the {self.running[machine].name} node {machine}"):
                self.crash(machine)
        for side in "ab", "ac":
            with self.step(f"partition {' and '.join(side)} from the other nodes"):
                self.partition(side)
        with self.step("join a new node"):
            self.start(JOINING, new)
        for writer, reader in (old, new), (new, new), (new, old):
            with self.step(f"restore the {writer.name} version's backup in the {reader.name} one"):
                self.back_up_and_restore(writer, reader)
        for machine in "cx":
            self.upgrade(machine)
        self.go_back("a")
        self.upgrade("a")
        with self.step("turn on delete retention"):
            self.command(new, "bucket set siblings --delete-retention 1h")
            self.wait_until_stable()
            self.check_late_writes()
            self.command(new, "cluster backup retaining.backup")
        with self.step("start the old version despite the retention"):
            self.go_back_too_late("b")
        with self.step("turn off delete retention"):
            self.command(new, "bucket set siblings --delete-retention off")
        self.go_back("b")
        error = self.command(new, "cluster restore retaining.backup --bucket siblings --into copy", (2,))
        expect("0.2.0" in error, error)
        self.upgrade("b")
        self.workload.stop()
        self.workload.check()
        self.verify(self.workload.snapshot())
        print(f"All {len(self.verified)} keys have the right contents.")

    @contextmanager
    def step(self, title: str) -> Iterator[None]:
        workload = self.workload
        print(f"{title:<52}", end="", flush=True)
        completed, failed = workload.completed.total(), workload.failed_during_faults
        yield
        self.wait_until_stable()
        workload.advance()
        expected = workload.snapshot()
        self.verify({key: expected[key] for key in expected.keys() - self.verified})
        workload.verify_watches(expected)
        completed, failed = workload.completed.total() - completed, workload.failed_during_faults - failed
        print(f"{completed:5} actions {failed:4} failed", flush=True)

    def verify(self, expected: Snapshot) -> None:
        verify(self.new.client().consistency("all"), expected)
        self.verified.update(expected)

    def command(self, release: Release, arguments: str, codes: tuple[int, ...] = (0,)) -> str:
        return self.network.shell(CLIENTS, f"{release.binary} {arguments} {CONNECT}", codes)

    def start(self, machine: str, release: Release) -> None:
        line = f"{release.binary} {node_arguments(machine, NODES)}"
        self.network.nodes[machine] = self.network.serve(machine, line, machine)
        self.running[machine] = release

    def restart(self, machine: str, release: Release) -> None:
        self.network.chinwag(machine, "cluster status --until-safe")
        self.network.stop(machine)
        self.start(machine, release)

    def wait_until_stable(self) -> None:
        def is_stable(machine: str) -> bool:
            status = self.network.status(machine)
            is_busy = status["in_progress"] or status["unsafe_to_stop"] or status["under_replicated"]
            return len(status["members"]) == len(self.running) and not is_busy

        wait_until("the cluster is stable", lambda: all(map(is_stable, self.running)), 180)

    def start_cluster(self) -> None:
        for machine in NODES:
            self.start(machine, self.old)
        self.wait_until_stable()
        for kind in KINDS:
            self.command(self.old, f"bucket create {kind} --kind {kind}")
        self.wait_until_stable()

    def start_clients(self) -> None:
        old, new, workload = self.old, self.new, self.workload
        # With different routings, the requests for one key reach coordinators of both versions.
        for release, flags in (old, ""), (new, "--routing random_replica"):
            line = f"{release.binary} gateway --http {release.gateway} {CONNECT} {flags}"
            self.network.serve(CLIENTS, line, f"{release.name}-gateway")
        self.network.callback(workload.stop)
        for release, cases in (old, CASES), (new, CASES + RETRIES):
            clients = release.client(old.gateway), release.client(new.gateway)
            workload.run_cases(f"{release.name} client, old gateway first", clients, cases)
            workload.run_cases(f"{release.name} client, new gateway first", clients[::-1], cases)
            workload.take_tickets(f"{release.name} tickets", release.client(), release.package.Mismatch)
            workload.watch(f"{release.name} watch", release.client())
            workload.repeat(f"{release.name} command line", partial(self.put_without_retry, release))

    def put_without_retry(self, release: Release) -> None:
        key = self.workload.new_key("command")
        kind = KINDS[hash(key) % len(KINDS)]
        line = f"{release.binary} put {key} value --bucket {kind} {CONNECT}"
        subprocess.run(line.split(), cwd=self.network.directory, check=True, capture_output=True)
        self.workload.expected[kind, key] = [b"value"]

    def upgrade(self, machine: str) -> None:
        with self.step(f"upgrade {machine}"):
            error = self.command(self.new, "bucket set siblings --delete-retention 1h", (2,))
            expect("0.2.0" in error, error)
            self.command(self.new, f"bucket create {self.workload.new_key('bucket')}")
            self.restart(machine, self.new)

    def go_back(self, machine: str) -> None:
        with self.step(f"return {machine} to the old version"):
            self.restart(machine, self.old)

    def go_back_too_late(self, machine: str) -> None:
        """The old version must exit, and must leave a data directory with which the new version works."""
        self.network.chinwag(machine, "cluster status --until-safe")
        self.network.stop(machine)
        error = self.network.shell(machine, f"{self.old.binary} {node_arguments(machine, NODES)}", (2,))
        expect("newer version of chinwag" in error, error)
        self.start(machine, self.new)

    def crash(self, machine: str) -> None:
        with self.workload.fault():
            self.network.stop(machine, crash=True)
            self.workload.advance()
            self.start(machine, self.running[machine])
            self.wait_until_stable()

    def partition(self, side: str) -> None:
        """Separates the nodes of `side` from the others. The clients still reach all nodes."""

        def others(machine: str) -> list[str]:
            return [other for other in self.running if (other in side) != (machine in side)]

        def knows(machine: str) -> bool:
            members = json.loads(self.network.chinwag(machine, "cluster members --json"))["members"]
            return sorted(member["name"] for member in members if member["state"] == "down") == others(
                machine
            )

        key = self.workload.new_key("both-sides")
        with self.workload.fault():
            for machine in self.running:
                self.network.drop(
                    machine, f"ip saddr {{ {', '.join(MACHINES[it] for it in others(machine))} }}"
                )
            wait_until(
                "each node has declared the other side down", lambda: all(map(knows, self.running)), 180
            )
            for machine in self.running:
                self.network.chinwag(machine, f"put {key} {machine} --bucket siblings --consistency one")
            for machine in self.running:
                self.network.shell(machine, "nft delete table ip faults")
            self.wait_until_stable()
        self.workload.expected["siblings", key] = sorted(machine.encode() for machine in self.running)

    def back_up_and_restore(self, writer: Release, reader: Release) -> None:
        name = self.workload.new_key("restored")
        expected = self.workload.snapshot()
        self.command(writer, f"cluster backup {name}.backup")
        line = f"{reader.binary} node --name {name} --n 1 --http 127.0.0.1:8003"
        node = self.network.serve(CLIENTS, line, name)
        self.network.chinwag(CLIENTS, "cluster status --wait", (0, 5))
        self.network.shell(CLIENTS, f"{reader.binary} cluster restore {name}.backup")
        verify(reader.client("127.0.0.1:8003"), expected)
        node.kill()
        node.wait()

    def check_late_writes(self) -> None:
        """Checks the guarantees of a delete retention, after repairs that would otherwise purge deletes."""
        client = self.new.client().consistency("all")
        retaining = client.bucket("siblings")
        before = retaining.put("edited", "first").context
        retaining.delete("edited", before)
        retaining.delete("retried", retaining.put("retried", "first", idempotency_key="late").context)
        for _ in range(3):
            for machine in self.running:
                self.network.chinwag(machine, "cluster repair")
        self.old.client().bucket("siblings").put("edited", "late", before)
        retaining.put("retried", "first", idempotency_key="late")
        edited = retaining.get("edited")
        expect(edited.has_conflicting_delete and contents(edited) == [b"late"], f"no conflict: {edited}")
        expect(list(retaining.keys("edited", conflicts=True)) == [b"edited"], "the conflict is not listed")
        expect(not retaining.get("retried").exists, "a late retry has created a deleted key again")


def enter_namespace(name: str) -> None:
    """Moves this thread, and the threads and processes that it starts, into a network namespace."""
    with open(f"/run/netns/{name}") as namespace:
        expect(ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0, f"cannot enter the namespace {name}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("new", type=Path, metavar="NEW_BINARY")
    parser.add_argument("old", type=Path, metavar="OLD_BINARY", nargs="?")
    options = parser.parse_args()
    new = Release("new", options.new.resolve(), import_client("new_chinwag", ROOT), "127.0.0.1:8002")
    old = previous_release(options.old)
    with Network(new.binary) as network:
        try:
            network.build()
            enter_namespace(network.namespace(CLIENTS))
            Upgrade(network, old, new).run()
        except Failure as failure:
            print(f"FAILED\n{failure}", flush=True)
            network.print_logs()
            sys.exit(1)
    print("No response was wrong, and no request failed outside the injected faults.")


if __name__ == "__main__":
    main()
