#!/usr/bin/env python3
"""Upgrades four real nodes from 0.3.0, one at a time, as docs/how-to/upgrade.md describes.

    sudo tests/scripts/upgrade.py NEW_BINARY [OLD_BINARY] [--retention {1h,off}]

Meanwhile, the Python clients, gateways and command lines of both versions send requests. While the versions
are mixed, nodes crash, the network is partitioned, a node joins, and both versions back up the cluster. Nodes
also return to 0.3.0, until the cluster version is raised. The test fails on a wrong response, and on an error
outside the injected faults. It runs twice: with and without a delete retention.

Without OLD_BINARY, the script builds 0.3.0. The script needs what networks.py needs, the Git history,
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
from upgrade_workload import CASES, KINDS, Snapshot, Workload, contents, verify

ROOT = Path(__file__).resolve().parents[2]
PREVIOUS_RELEASE = "4db9c585"
RETENTIONS = ["1h", "off"]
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
    def __init__(self, network: Network, old: Release, new: Release, retention: str) -> None:
        self.network, self.old, self.new = network, old, new
        self.retention = retention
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
        with self.step("create a bucket while all nodes are new"):
            self.create_bucket(new, "late")
        with self.step("try to raise the version while a is stopped"):
            self.stop("a")
            self.expect_upgrade_error("b", "are not responding: a")
            self.start("a", new)
        self.go_back("a")
        self.upgrade("a")
        with self.step("raise the cluster version"):
            self.raise_version()
        with self.step("start the old version too late"):
            self.go_back_too_late("b")
        for writer, reader in (old, old), (old, new):
            with self.step(f"restore the {writer.name} version's backup in the {reader.name} one"):
                self.back_up_and_restore(writer, reader)
        if self.retention != "off":
            with self.step("write after a retained delete"):
                self.check_late_writes()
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

    def stop(self, machine: str) -> None:
        self.network.chinwag(machine, "cluster status --until-safe")
        self.network.stop(machine)

    def restart(self, machine: str, release: Release) -> None:
        self.stop(machine)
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
        self.command(self.old, f"bucket set default --delete-retention {self.retention}")
        for kind in KINDS:
            self.create_bucket(self.old, kind, kind)
        self.wait_until_stable()

    def create_bucket(self, release: Release, name: str, kind: str = "siblings") -> None:
        retention = f"--delete-retention {self.retention}" if kind == "siblings" else ""
        self.command(release, f"bucket create {name} --kind {kind} {retention}")

    def start_clients(self) -> None:
        old, new, workload = self.old, self.new, self.workload
        # With different routings, the requests for one key reach coordinators of both versions.
        for release, flags in (old, ""), (new, "--routing random_replica"):
            line = f"{release.binary} gateway --http {release.gateway} {CONNECT} {flags}"
            self.network.serve(CLIENTS, line, f"{release.name}-gateway")
        self.network.callback(workload.stop)
        for release in old, new:
            clients = release.client(old.gateway), release.client(new.gateway)
            workload.run_cases(f"{release.name} client, old gateway first", clients, CASES)
            workload.run_cases(f"{release.name} client, new gateway first", clients[::-1], CASES)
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
            for contact in self.running:
                self.expect_upgrade_error(contact, "an older release")
            self.create_bucket(self.new, self.workload.new_key("bucket"))
            self.restart(machine, self.new)

    def expect_upgrade_error(self, machine: str, reason: str) -> None:
        error = self.network.chinwag(machine, "cluster upgrade", (2,))
        expect(reason in error, error)
        self.expect_versions(machine, "0.3", None)

    def expect_versions(self, machine: str, current: str, available: str | None) -> None:
        status = self.network.status(machine)
        expect((status["version"], status["available_version"]) == (current, available), str(status))
        expect(not any("--read-repair" in warning for warning in status["warnings"]), str(status))

    def raise_version(self) -> None:
        self.expect_versions("a", "0.3", "0.4")
        for machine in self.running:
            self.network.chinwag(machine, "cluster upgrade")
            self.expect_versions(machine, "0.4", None)
        for arguments in "cluster status --until-safe", "cluster ring", "cluster members", "bucket list":
            self.command(self.old, arguments)

    def go_back(self, machine: str) -> None:
        with self.step(f"return {machine} to the old version"):
            self.restart(machine, self.old)

    def go_back_too_late(self, machine: str) -> None:
        """The old version must exit, both with the node's data directory and with an empty one."""
        self.stop(machine)
        for name, reason in (machine, "newer version of chinwag"), ("outdated", "upgrade this node"):
            line = f"{self.old.binary} {node_arguments(machine, NODES, name, data=name)}"
            error = self.network.shell(machine, line, (2,))
            expect(reason in error, error)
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
    parser.add_argument("--retention", choices=RETENTIONS, help="run only with this delete retention")
    options = parser.parse_args()
    new = Release("new", options.new.resolve(), import_client("new_chinwag", ROOT), "127.0.0.1:8002")
    old = previous_release(options.old)
    for retention in [options.retention] if options.retention else RETENTIONS:
        print(f"Delete retention: {retention}")
        with Network(new.binary) as network:
            try:
                network.build()
                enter_namespace(network.namespace(CLIENTS))
                Upgrade(network, old, new, retention).run()
            except Failure as failure:
                print(f"FAILED\n{failure}", flush=True)
                network.print_logs()
                sys.exit(1)
    print("No response was wrong, and no request failed outside the injected faults.")


if __name__ == "__main__":
    main()
