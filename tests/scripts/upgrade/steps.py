"""The steps that both modes of upgrade.py share."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import redis
from networks import MACHINES, Network, expect, node_arguments, wait_until

from load import Period
from workload import CASES, KINDS, Snapshot, Workload, verify

RETENTIONS = ["1h", "off"]
# The machine of the clients.
CLIENTS = "z"
RESP_PORT = 6379


@dataclass
class Release:
    name: str
    binary: Path
    package: Any
    gateway: str

    def client(self, gateway: str = "") -> Any:
        return self.package.Client(f"http://{gateway or self.gateway}")


class Upgrade:
    """A cluster and its clients. After each step, the cluster is stable and the new keys are verified."""

    first_nodes: str
    settling_seconds = 180
    pause_seconds = 0.25
    """The time between two actions of one client."""

    def __init__(self, network: Network, old: Release, new: Release, retention: str) -> None:
        self.network, self.old, self.new = network, old, new
        self.retention = retention
        self.native = old
        """The release of the gateways and command lines. The new ones cannot connect to an old node."""
        network.binary = old.binary
        self.connect = f"--connect {','.join(MACHINES[machine] for machine in self.first_nodes)}"
        self.running: dict[str, Release] = {}
        self.gateways: dict[str, subprocess.Popen[bytes]] = {}
        self.verified: set[tuple[str, str]] = set()
        errors = [(release.package.Unavailable, release.package.UnknownOutcome) for release in (old, new)]
        request_errors = (*errors[0], *errors[1], subprocess.CalledProcessError, redis.ResponseError)
        log = network.enter_context((network.directory / "clients.log").open("w", buffering=1))
        self.workload = Workload(request_errors, log, self.pause_seconds)

    @contextmanager
    def step(self, title: str) -> Iterator[None]:
        workload = self.workload
        print(f"{title:<52}", end="", flush=True)
        began, completed, failed = time.monotonic(), workload.completed.total(), workload.failed
        yield
        self.wait_until_stable()
        workload.advance()
        expected = workload.snapshot()
        self.verify({key: expected[key] for key in expected.keys() - self.verified})
        workload.verify_watches(expected)
        completed, failed = workload.completed.total() - completed, workload.failed - failed
        figures = self.record_step(Period(title, began, time.monotonic()))
        print(f"{completed:6} actions {failed:5} failed{figures}", flush=True)

    def record_step(self, step: Period) -> str:
        """Returns further figures for the step's line."""
        return ""

    def verify(self, expected: Snapshot) -> None:
        verify(self.new.client().consistency("all"), expected)
        self.verified.update(expected)

    def command(self, release: Release, arguments: str, codes: tuple[int, ...] = (0,)) -> str:
        return self.network.shell(CLIENTS, f"{release.binary} {arguments} {self.connect}", codes)

    def node_line(self, machine: str, release: Release) -> str:
        return f"{release.binary} {node_arguments(machine, self.first_nodes)}"

    def start(self, machine: str, release: Release) -> None:
        self.network.nodes[machine] = self.network.serve(machine, self.node_line(machine, release), machine)
        self.running[machine] = release

    def stop(self, machine: str) -> None:
        self.network.chinwag(machine, "cluster status --until-safe")
        self.network.stop(machine)

    def restart(self, machine: str, release: Release) -> None:
        self.stop(machine)
        self.start(machine, release)

    def wait_until_stable(self) -> None:
        def is_stable(machine: str) -> bool:
            status = self.network.status(machine, "--probe")
            is_busy = status["in_progress"] or status["unsafe_to_stop"] or status["under_replicated"]
            return len(status["members"]) == len(self.running) and not is_busy

        wait_until("the cluster is stable", lambda: all(map(is_stable, self.running)), self.settling_seconds)

    def start_cluster(self) -> None:
        for machine in self.first_nodes:
            self.start(machine, self.old)
        self.network.create_cluster(self.first_nodes[0], self.old.binary)
        self.wait_until_stable()
        self.command(self.old, f"bucket set default --delete-retention {self.retention}")
        for kind in KINDS:
            self.create_bucket(self.old, kind, kind)
        self.wait_until_stable()

    def create_bucket(self, release: Release, name: str, kind: str = "siblings") -> None:
        retention = f"--delete-retention {self.retention}" if kind == "siblings" else ""
        self.command(release, f"bucket create {name} --kind {kind} {retention}")

    def start_gateways(self) -> None:
        self.start_gateway(self.old, "")
        self.start_second_gateway()

    def start_second_gateway(self) -> None:
        # With another routing, the requests for one key reach coordinators of both versions.
        self.start_gateway(self.new, f"--routing random_replica --resp 127.0.0.1:{RESP_PORT}")

    def start_gateway(self, release: Release, flags: str) -> None:
        line = f"{self.native.binary} gateway --http {release.gateway} {self.connect} {flags}"
        self.gateways[release.name] = self.network.serve(CLIENTS, line, f"{release.name}-gateway")

    def start_clients(self) -> None:
        old, new, workload = self.old, self.new, self.workload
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
        binary = (self.old if release is self.old else self.native).binary
        line = f"{binary} put {key} value --bucket {kind} {self.connect}"
        subprocess.run(line.split(), cwd=self.network.directory, check=True, capture_output=True)
        self.workload.expected[kind, key] = [b"value"]

    def upgrade(self, machine: str) -> None:
        with self.step(f"upgrade {machine}"):
            for contact in [it for it, release in self.running.items() if release is self.new]:
                self.expect_upgrade_error(contact, "an older release")
            self.create_bucket(self.native, self.workload.new_key("bucket"))
            self.restart(machine, self.new)

    def expect_upgrade_error(self, machine: str, reason: str) -> None:
        error = self.network.chinwag(machine, "cluster upgrade", (2,))
        expect(reason in error, error)
        self.expect_versions(machine, "0.5", None)

    def expect_versions(self, machine: str, current: str, available: str | None) -> None:
        status = self.network.status(machine)
        expect((status["version"], status["available_version"]) == (current, available), str(status))

    def raise_version(self) -> None:
        self.native, self.network.binary = self.new, self.new.binary
        self.expect_versions("a", "0.5", "0.6")
        for machine in self.running:
            self.network.chinwag(machine, "cluster upgrade")
            self.expect_versions(machine, "0.6", None)
        for arguments in "cluster status --until-safe", "cluster ring", "cluster members", "bucket list":
            self.command(self.old, arguments)

    def go_back(self, machine: str) -> None:
        with self.step(f"return {machine} to 0.5.0"):
            self.restart(machine, self.old)

    @contextmanager
    def killed(self, machine: str) -> Iterator[None]:
        self.network.stop(machine, crash=True)
        yield
        self.start(machine, self.running[machine])

    @contextmanager
    def partitioned(self, side: str) -> Iterator[None]:
        """Separates the nodes of `side` from the others. The clients still reach all nodes."""
        for machine in self.running:
            addresses = ", ".join(MACHINES[other] for other in self.other_side(machine, side))
            self.network.drop(machine, f"ip saddr {{ {addresses} }}")
        yield
        for machine in self.running:
            self.network.shell(machine, "nft delete table ip faults")

    def other_side(self, machine: str, side: str) -> list[str]:
        return [other for other in self.running if (other in side) != (machine in side)]

    def finish(self) -> None:
        self.workload.stop()
        self.workload.check()
        self.verify(self.workload.snapshot())
        print(f"All {len(self.verified)} keys of the clients have the right contents.")

    def check_errors(self) -> None:
        errors = self.workload.unexpected_errors
        heading = f"{len(errors)} requests failed outside the injected faults:"
        expect(not errors, "\n".join([heading, *errors[:10]]))
        print(f"All {self.workload.failed} failed requests of the clients were in the injected faults.")
