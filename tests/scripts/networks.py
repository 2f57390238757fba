#!/usr/bin/env python3
"""Checks real nodes on slow links, on broken links and at misleading addresses.

    sudo tests/scripts/networks.py target/release/chinwag [CHECK...]

Each machine is a network namespace with a hosts file of its own. The script needs Linux, root, iproute2 and
nftables, and changes nothing outside its namespaces.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from local_cluster import has_init

MACHINES = {name: f"10.9.0.{number}" for number, name in enumerate("abcxyzdefgh", 1)}
LISTEN = "--listen 0.0.0.0:7001 --gossip-listen 0.0.0.0:7101"
VALUES, VALUE_BYTES = 10, 1_000_000


class Failure(Exception):
    """A check has failed."""


def expect(condition: object, description: str) -> None:
    if not condition:
        raise Failure(description)


def wait_until(description: str, condition: Callable[[], object], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        expect(time.monotonic() < deadline, f"waited {seconds:.0f} s until {description}")
        time.sleep(0.5)


def node_arguments(machine: str, seeds: str, name: str = "", data: str = "") -> str:
    """Returns the arguments of the command in docs/how-to/deploy.md."""
    addresses = f"--advertise {machine}.example --seed-node {','.join(f'{seed}.example' for seed in seeds)}"
    return f"node --name {name or machine} --data {data or machine} {LISTEN} {addresses}"


class Network(ExitStack):
    """Machines on one switch. Leaving the context stops their processes and removes them."""

    def __init__(self, binary: Path) -> None:
        super().__init__()
        self.binary = binary
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}

    def build(self) -> None:
        for machine in ["switch", "outside", *MACHINES]:
            subprocess.run(["ip", "netns", "add", self.namespace(machine)], check=True)
            self.callback(subprocess.run, ["ip", "netns", "delete", self.namespace(machine)])
            self.write_hosts(machine, MACHINES)
            self.shell(machine, "ip link set lo up")
        self.shell("switch", "ip link add bridge0 up type bridge")
        for machine, address in MACHINES.items():
            self.connect("switch", machine, address)
            self.shell("switch", f"ip link set to-{machine} master bridge0")
        self.chinwag("a", "auth secret new --out cluster.secret")

    def connect(self, to: str, machine: str, address: str) -> None:
        self.shell(to, f"ip link add to-{machine} up type veth peer eth0 netns {self.namespace(machine)}")
        self.shell(machine, f"ip address add {address}/24 dev eth0")
        # A real link carries single packets, not the kernel's batches.
        self.shell(machine, "ip link set eth0 up gso_max_segs 1")

    def namespace(self, machine: str) -> str:
        return f"chinwag-{os.getpid()}-{machine}"

    def write_hosts(self, machine: str, addresses: dict[str, str]) -> None:
        lines = (f"{address} {name}.example\n" for name, address in addresses.items())
        (self.directory / f"{machine}.hosts").write_text("".join(lines))

    def command(self, machine: str, line: str) -> list[str]:
        script = f"cd {self.directory} && mount --bind {machine}.hosts /etc/hosts && exec {line}"
        return ["ip", "netns", "exec", self.namespace(machine), "sh", "-c", script]

    def shell(self, machine: str, line: str, codes: tuple[int, ...] = (0,)) -> str:
        """Runs a command, and returns both of its outputs."""
        result = subprocess.run(self.command(machine, line), capture_output=True, text=True, timeout=300)
        output = result.stdout + result.stderr
        expect(result.returncode in codes, f"`{line}` exited with {result.returncode}: {output}")
        return output

    def chinwag(self, machine: str, arguments: str, codes: tuple[int, ...] = (0,)) -> str:
        return self.shell(machine, f"{self.binary} {arguments}", codes)

    def status(self, machine: str, flags: str = "") -> Any:
        return json.loads(self.chinwag(machine, f"cluster status --json {flags} 2>/dev/null", (0, 5)))

    def log(self, machine: str) -> str:
        return (self.directory / f"{machine}.log").read_text()

    def print_logs(self) -> None:
        for machine in self.nodes:
            print(*self.log(machine).splitlines()[-5:], sep="\n", file=sys.stderr)

    def serve(self, machine: str, line: str, log_name: str) -> subprocess.Popen[bytes]:
        """Starts a node or a gateway, and waits until it listens."""
        with (self.directory / f"{log_name}.log").open("w") as log:
            process = self.enter_context(
                subprocess.Popen(self.command(machine, line), stdout=log, stderr=log)
            )
        self.callback(process.kill)
        wait_until(
            f"{log_name} listens", lambda: re.search("listens on|gateway serves", self.log(log_name)), 15
        )
        return process

    def start(
        self, machine: str, seeds: str = "abc", name: str = "", data: str = "", flags: str = ""
    ) -> None:
        line = f"{self.binary} {node_arguments(machine, seeds, name, data)} {flags}"
        self.nodes[machine] = self.serve(machine, line, machine)

    def start_cluster(self, machines: str = "abc", names: str = "abc", flags: str = "") -> None:
        for machine, name in zip(machines, names, strict=True):
            self.start(machine, machines, name, flags=flags)
        self.create_cluster(machines[0], self.binary)
        self.wait_until_healthy(machines[0])

    def create_cluster(self, machine: str, binary: Path) -> None:
        """Creates the cluster at the new node on `machine`, which runs `binary`."""
        if has_init(binary):
            self.shell(machine, f"{binary} cluster init")

    def wait_until_healthy(self, machine: str) -> None:
        def is_healthy() -> bool:
            status = self.status(machine, "--probe")
            return len(status["members"]) == 3 and not status["in_progress"] + status["unsafe_to_stop"]

        wait_until("the cluster is healthy", is_healthy)

    def stop(self, machine: str, crash: bool = False) -> None:
        process = self.nodes.pop(machine)
        (process.kill if crash else process.terminate)()
        process.wait()

    def limit(self, machine: str, mbits: int) -> None:
        for place, device in ("switch", f"to-{machine}"), (machine, "eth0"):
            self.shell(place, f"tc qdisc add dev {device} root tbf rate {mbits}mbit burst 16k latency 400ms")

    def remove_limit(self, machine: str) -> None:
        for place, device in ("switch", f"to-{machine}"), (machine, "eth0"):
            self.shell(place, f"tc qdisc delete dev {device} root")

    def drop(self, machine: str, condition: str) -> None:
        chain = f"type filter hook input priority 0; iifname eth0 {condition} drop;"
        self.shell(machine, f"nft 'table ip faults {{ chain input {{ {chain} }}; }}'")

    def received_bytes(self, machine: str) -> int:
        return int(self.shell(machine, "cat /sys/class/net/eth0/statistics/rx_bytes"))

    def peak_mib(self, machine: str) -> int:
        status = Path(f"/proc/{self.nodes[machine].pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) >> 10

    def descriptors(self, machine: str) -> int:
        return len(os.listdir(f"/proc/{self.nodes[machine].pid}/fd"))

    def spawn(self, machine: str, line: str) -> subprocess.Popen[bytes]:
        """Starts a load in the background."""
        quiet = subprocess.DEVNULL
        process = self.enter_context(
            subprocess.Popen(self.command(machine, line), stdout=quiet, stderr=quiet)
        )
        self.callback(process.kill)
        return process

    def time_gets(self, key: str, count: int = 60) -> str:
        """Reads a key through `a`, where every get must succeed, and describes the times."""
        times = []
        for _ in range(count):
            time.sleep(0.2)
            began = time.monotonic()
            self.chinwag("a", f"get {key} --raw >/dev/null")
            times.append(1000 * (time.monotonic() - began))
        return f"median {sorted(times)[count // 2]:.0f} ms, slowest {max(times):.0f} ms"

    def write_values(self) -> None:
        for key in range(VALUES):
            (self.directory / "value").write_bytes(os.urandom(VALUE_BYTES))
            self.chinwag("ab"[key % 2], f"put large-{key} - < value")


def slow_link(network: Network, mbits: int, flags: str = "", data: str = "c") -> str:
    def has_converged() -> bool:
        for machine in "abc":
            network.chinwag(machine, "get small")
        network.chinwag("a", "put small value")
        usages = [member["usage"] for member in network.status("a")["members"]]
        return usages == [{"keys": VALUES + 1, "hints": 0}] * 3

    flags += " --kind lww"
    network.start_cluster(flags=flags)
    network.chinwag("a", "put small value")
    network.stop("c")
    network.write_values()
    network.limit("c", mbits)
    began, bytes_before = time.monotonic(), network.received_bytes("c")
    network.start("c", data=data, flags=flags)
    wait_until("c serves requests", lambda: "value" in network.chinwag("c", "get small", (0, 2, 3)))
    allowed = 1.5 * VALUES * VALUE_BYTES * 8 / (mbits * 1e6) + 20
    wait_until("the replica has converged", has_converged, began + allowed - time.monotonic())
    ratio = (network.received_bytes("c") - bytes_before) / (VALUES * VALUE_BYTES)
    expect(ratio <= 1.3, f"the link carried {ratio:.2f} times the data")
    expect(all("change: down" not in network.log(machine) for machine in "abc"), "a node was declared down")
    return f"{time.monotonic() - began:.0f} s of {allowed:.0f} s, {ratio:.2f} times the data"


def slow_backup(network: Network) -> None:
    network.start_cluster()
    network.write_values()
    network.limit("x", 2)
    network.chinwag("x", "cluster backup --connect a.example backup")
    network.limit("a", 2)
    network.chinwag("a", "cluster restore backup --bucket default --into copy")
    expect(network.chinwag("b", "list --bucket copy").count("large-") == VALUES, "keys are missing")


def expired_writes(network: Network) -> str:
    network.start_cluster()
    network.limit("c", 5)
    network.chinwag("a", "put small value")
    control = network.time_gets("small --consistency all", 10)
    for key in range(60):
        (network.directory / "value").write_bytes(os.urandom(VALUE_BYTES))
        network.chinwag("a", f"put large-{key} - < value")
    time.sleep(10)
    network.stop("b")
    times = network.time_gets("small")

    def has_all_keys() -> bool:
        return bool((network.status("c")["members"][2]["usage"] or {}).get("keys") == 61)

    wait_until("c has every write", has_all_keys, 200)
    return f"{times}; idle link: {control}"


UNREAD_BATCHES = r"""
import json, socket, time
sockets = [socket.create_connection(("127.0.0.1", 8001)) for _ in range(40)]
body = json.dumps([f"zeros-{key}" for key in range(4)])
head = "POST /v1/buckets/default/batch/get HTTP/1.1\r\nContent-Type: application/json"
for connection in sockets:
    connection.sendall(f"{head}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
time.sleep(300)
"""


def slow_readers(network: Network, protocol: str) -> str:
    network.start_cluster(flags="--memory 512MiB --http 127.0.0.1:8001 --kind lww")
    network.chinwag("a", "put small value")
    (network.directory / "value").write_bytes(bytes(VALUE_BYTES))
    for key in range(4):
        network.chinwag("a", f"put zeros-{key} - < value")
    control = f"{network.peak_mib('a')} MiB, {network.time_gets('small', 10)}"
    if protocol == "http":
        (network.directory / "load.py").write_text(UNREAD_BATCHES)
        load = network.spawn("a", f"{sys.executable} load.py")
    else:
        network.limit("x", 20)
        flags = f"--connections 200 --clients 1800 --reads 1 --records 2 --value-bytes {VALUE_BYTES}"
        load = network.spawn("x", f"{network.binary} cluster bench --connect a.example --duration 5m {flags}")
    times = network.time_gets("small", 100)
    network.time_gets("zeros-0", 5)
    expect(load.poll() is None, "the load has ended early")
    peak = max(network.peak_mib(machine) for machine in "abc")
    expect(peak <= 512, f"a node has used {peak} MiB")
    return f"{peak} MiB, {times}; without the readers: {control}"


def broken_link(network: Network) -> None:
    network.start_cluster()
    network.drop("b", f"ip saddr {MACHINES['c']}")
    network.drop("c", f"ip saddr {MACHINES['b']}")
    wait_until("b logs the link", lambda: "the link to a running member is failing" in network.log("b"))
    expect("failing: b to c, c to b" in network.chinwag("a", "cluster status", (5,)), "no link is named")
    expect("cluster remove" not in network.chinwag("b", "cluster status", (5,)), "b advises a removal")
    expect(network.status("a", "--probe")["unsafe_to_stop"], "a is called safe to stop")


def lossy_link(network: Network) -> None:
    network.start_cluster()
    network.drop("c", "numgen random mod 100 < 30")
    wait_until("the status shows the loss", lambda: "lose packets" in str(network.status("a")["warnings"]))
    wait_until("a logs the link", lambda: "the link to a running member" in network.log("a"))


def reused_address(network: Network, names: str) -> None:
    network.start_cluster()
    network.start_cluster("xyz", names)
    for machine in "ax":
        network.chinwag(machine, f"put key {machine}")
    network.stop("c", crash=True)
    network.stop("z")
    wait_until("c is declared down", lambda: "change: down" in network.log("a"))
    network.start("c", "xy", name=names[2], data="z")
    wait_until("the clusters meet", lambda: all("another cluster" in network.log(node) for node in "abc"))
    network.start("z", "ca", name="new", data="new")
    wait_until("the new node joins", lambda: "new is a member" in network.log("z"))
    for machine, value in zip("abcxy", "aaxxx", strict=True):
        expect(
            network.chinwag(machine, "get key --raw 2>/dev/null").strip() == value,
            f"{machine} has other data",
        )
    sizes = [len(network.status(machine)["members"]) for machine in "ax"]
    expect(sorted(sizes) == [3, 4], f"the clusters have {sizes} members")
    expect(network.log("a").count("another cluster") == 1, "the warning is repeated")


def debian_hosts(network: Network) -> None:
    for machine in "abc":
        network.write_hosts(machine, MACHINES | {machine: "127.0.1.1"})
    network.start_cluster()


def wrong_addresses(network: Network) -> None:
    network.write_hosts("a", MACHINES | {"own": "127.0.1.1"})
    for flags, cause in (
        (f"{LISTEN} --advertise own.example", "resolves to the loopback address"),
        ("--advertise a.example", "--listen is 127.0.0.1:7001"),
        ("--seed-node b.example", "on another machine"),
        (f"--listen {MACHINES['a']}:7001 --gossip-listen 127.0.0.1:7101", "--gossip-listen is"),
    ):
        output = network.shell("a", f"timeout 10 {network.binary} node --name a {flags}", (2,))
        expect(cause in output, output)


def dns_outage(network: Network) -> None:
    network.start_cluster()
    network.stop("c")
    network.write_hosts("c", {})
    network.start("c")
    network.wait_until_healthy("c")


def one_reachable_node(network: Network) -> None:
    network.start_cluster()
    network.connect("a", "outside", "10.9.1.2")
    network.shell("a", "ip address add 10.9.1.1/24 dev to-outside")
    for command in (
        "put key value",
        "list",
        "cluster status",
        "cluster repair",
        "cluster backup backup",
        "cluster bench --duration 1s --records 100",
    ):
        network.chinwag("outside", f"{command} --connect 10.9.1.1")
    for command in "lag", "experiment run quiet --store":
        output = network.chinwag("outside", f"{command} chinwag://10.9.1.1:7001", (2,))
        expect("needs a connection to every node" in output and "a at" not in output, output)


CHECKS: dict[str, Callable[[Network], str | None]] = {
    "hints-2mbit": partial(slow_link, mbits=2),
    "hints-10mbit": partial(slow_link, mbits=10),
    "anti-entropy-2mbit": partial(slow_link, mbits=2, flags="--hinted-handoff off"),
    "anti-entropy-10mbit": partial(slow_link, mbits=10, flags="--hinted-handoff off"),
    "rebuild-2mbit": partial(slow_link, mbits=2, data="new"),
    "backup-2mbit": slow_backup,
    "expired-writes": expired_writes,
    "unread-http": partial(slow_readers, protocol="http"),
    "slow-quic-readers": partial(slow_readers, protocol="quic"),
    "broken-link": broken_link,
    "lossy-link": lossy_link,
    "equal-names": partial(reused_address, names="abc"),
    "different-names": partial(reused_address, names="xyz"),
    "debian-hosts": debian_hosts,
    "wrong-addresses": wrong_addresses,
    "dns-outage": dns_outage,
    "one-reachable-node": one_reachable_node,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("checks", nargs="*", metavar="CHECK", help="\n".join(["default: all of", *CHECKS]))
    options = parser.parse_args()
    if unknown := set(options.checks) - CHECKS.keys():
        parser.error(f"unknown check: {unknown.pop()}")
    has_failed = False
    for name in options.checks or CHECKS:
        with Network(options.binary.resolve()) as network:
            try:
                network.build()
                print(f"ok      {name}  {CHECKS[name](network) or ''}", flush=True)
            except Failure as failure:
                has_failed = True
                print(f"FAILED  {name}  {failure}", flush=True)
                network.print_logs()
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
