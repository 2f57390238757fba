#!/usr/bin/env python3
"""Upgrades real nodes from 0.5.0, one at a time, as docs/how-to/upgrade.md describes.

    sudo tests/scripts/upgrade/run.py NEW_BINARY [OLD_BINARY] [--long]

Meanwhile, the Python clients of both versions, and the old gateways and command lines, send requests. The new
gateway and command line follow once the cluster version is raised. The test fails on a wrong response,
and on an error outside the injected faults.

The short mode tests mixed versions: nodes crash, the network is partitioned, a node joins, and both versions
back up the cluster. This mode runs twice, with and without a delete retention.

The long mode takes an hour and 20 GiB of disk space. The cluster has four partitions of 205,000 keys, and
each node starts with three times as much data as memory. After the upgrade, the cluster grows from three
nodes to four and shrinks again, three times, during six kinds of fault. Meanwhile, all clocks are corrected,
a key becomes hot, the load has a spike, and a backup is restored into live data. The p99 of a steady load
during a rebalance may be five times that at rest. This mode also checks the nodes' memory, file descriptors
and disk space, and draws a chart.

Without OLD_BINARY, the script builds 0.5.0. The script needs what ../networks.py needs, the Git history, and
`pip install ./clients/python redis matplotlib`. The long mode also needs a C compiler, loop devices, curl,
redis-benchmark and a dynamically linked NEW_BINARY.
"""

import argparse
import ctypes
import importlib.util
import itertools
import json
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1]))

from networks import Failure, Network, expect, node_arguments, wait_until

from long import LongUpgrade
from steps import CLIENTS, RETENTIONS, Release, Upgrade
from workload import KINDS, contents, verify

ROOT = Path(__file__).resolve().parents[3]
NODE_HTTP = "127.0.0.1:8000"
PREVIOUS_RELEASE = "87d9c948"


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


class ShortUpgrade(Upgrade):
    first_nodes = "abcx"

    def node_line(self, machine: str, release: Release) -> str:
        return f"{super().node_line(machine, release)} --http {NODE_HTTP}"

    def run(self) -> None:
        old, new = self.old, self.new
        self.start_cluster()
        with self.step("start the clients"):
            self.start_gateways()
            self.start_clients()
        for machine in "ab":
            self.upgrade(machine)
        with self.step("write through the gateway of each node"):
            self.write_through_nodes()
        for machine in "ac":
            with (
                self.fault_step(f"kill the {self.running[machine].name} node {machine}"),
                self.killed(machine),
            ):
                self.workload.advance()
        for side in "ab", "ac":
            with (
                self.fault_step(f"partition {' and '.join(side)} from the other nodes"),
                self.partitioned(side),
            ):
                self.write_on_both_sides(side)
        with self.step("join a new node"):
            self.start("y", new)
        for writer, reader in (old, new), (old, old):
            with self.step(f"restore the {writer.name} version's backup in the {reader.name} one"):
                self.back_up_and_restore(writer, reader)
        for machine in "cx":
            self.upgrade(machine)
        with self.step("create a bucket while all nodes are new"):
            self.create_bucket(new, "late")
        with self.step("restore the new version's backup in the old one"):
            self.back_up_and_restore(new, old)
        with self.step("try to raise the version while a is stopped"):
            self.stop("a")
            self.expect_upgrade_error("b", "are not responding: a")
            self.start("a", new)
        self.go_back("a")
        self.upgrade("a")
        with self.step("raise the cluster version"):
            self.raise_version()
        with self.fault_step("upgrade the second gateway"):
            self.gateways[new.name].terminate()
            self.gateways[new.name].wait()
            self.start_second_gateway()
        with self.step("start the old version too late"):
            self.go_back_too_late("b")
        for writer, reader in (old, old), (old, new), (new, new):
            with self.step(f"restore the {writer.name} version's backup in the {reader.name} one"):
                self.back_up_and_restore(writer, reader)
        if self.retention != "off":
            with self.step("write after a retained delete"):
                self.check_late_writes()
        self.finish()
        self.check_errors()

    @contextmanager
    def fault_step(self, title: str) -> Iterator[None]:
        with self.step(title), self.workload.fault():
            yield
            self.wait_until_stable()

    def write_through_nodes(self) -> None:
        """The gateway of a new node cannot send a register's requests to an old replica."""
        for machine, kind, _ in itertools.product(self.running, KINDS, range(8)):
            key = self.workload.new_key("embedded")
            url = f"http://{NODE_HTTP}/v1/buckets/{kind}/keys/{key}"
            self.network.shell(machine, f"curl --noproxy '*' --fail-with-body -sS -X PUT -d value {url}")
            self.workload.expected[kind, key] = [b"value"]

    def write_on_both_sides(self, side: str) -> None:
        def knows(machine: str) -> bool:
            members = json.loads(self.network.chinwag(machine, "cluster members --json"))["members"]
            down = sorted(member["name"] for member in members if member["state"] == "down")
            return down == self.other_side(machine, side)

        wait_until("each node has declared the other side down", lambda: all(map(knows, self.running)), 180)
        key = self.workload.new_key("both-sides")
        for machine in self.running:
            self.network.chinwag(machine, f"put {key} {machine} --bucket siblings --consistency one")
        self.workload.expected["siblings", key] = sorted(machine.encode() for machine in self.running)

    def go_back_too_late(self, machine: str) -> None:
        """The old version must exit, both with the node's data directory and with an empty one."""
        self.stop(machine)
        for name, reason in (machine, "newer version of chinwag"), ("outdated", "upgrade this node"):
            line = f"{self.old.binary} {node_arguments(machine, self.first_nodes, name, data=name)}"
            error = self.network.shell(machine, line, (2,))
            expect(reason in error, error)
        self.start(machine, self.new)

    def back_up_and_restore(self, writer: Release, reader: Release) -> None:
        name = self.workload.new_key("restored")
        expected = self.workload.snapshot()
        self.command(writer, f"cluster backup {name}.backup")
        line = f"{reader.binary} node --name {name} --n 1 --http 127.0.0.1:8003"
        node = self.network.serve(CLIENTS, line, name)
        self.network.create_cluster(CLIENTS, reader.binary)
        self.network.shell(CLIENTS, f"{reader.binary} cluster status --wait", (0, 5))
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


def run(upgrade: ShortUpgrade | LongUpgrade, out: Path) -> None:
    """Runs a test, saves its logs in `out`, and exits if it has failed."""
    network = upgrade.network
    try:
        network.build()
        enter_namespace(network.namespace(CLIENTS))
        upgrade.run()
    except Failure as failure:
        sys.exit(f"FAILED\n{failure}\nThe logs are in {out}.")
    finally:
        for log in network.directory.glob("*.log"):
            shutil.copy(log, out)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("new", type=Path, metavar="NEW_BINARY")
    parser.add_argument("old", type=Path, metavar="OLD_BINARY", nargs="?")
    parser.add_argument("--retention", choices=RETENTIONS, help="run only with this delete retention")
    parser.add_argument(
        "--out", type=Path, default=ROOT / "target/upgrade", help="directory for the logs and the chart"
    )
    long = parser.add_argument_group("long mode")
    long.add_argument("--long", action="store_true", help="run the long mode")
    long.add_argument("--minutes", type=float, default=60, help="planned duration (default: 60)")
    long.add_argument("--keys", type=int, default=205_000, help="keys in each partition (default: 205000)")
    long.add_argument("--plant-fault", action="store_true", help="undo some writes, so that the test fails")
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # With the default of 5 ms, the other threads would add to the measured latencies.
    sys.setswitchinterval(0.0005)
    new = Release("new", options.new.resolve(), import_client("new_chinwag", ROOT), "127.0.0.1:8002")
    old = previous_release(options.old)
    if options.long:
        with Network(new.binary) as network:
            run(LongUpgrade(network, old, new, options), options.out)
    else:
        for retention in [options.retention] if options.retention else RETENTIONS:
            print(f"Delete retention: {retention}")
            with Network(new.binary) as network:
                run(ShortUpgrade(network, old, new, retention), options.out)
    print("No response was wrong, and no request failed outside the injected faults.")


if __name__ == "__main__":
    main()
