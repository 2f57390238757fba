"""The long mode of upgrade.py: an hour of upgrades, ring changes and faults under a steady load."""

import argparse
import itertools
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

from networks import Network, expect, node_arguments, wait_until

from disk import FaultyDisk
from load import VALUE_BYTES, Period, SteadyLoad, draw_chart, p99
from steps import CLIENTS, RESP_PORT, RETENTIONS, Release, Upgrade
from workload import KINDS, Device, edit_note

MIB = 1 << 20


def cpu_ticks() -> tuple[int, int]:
    """Returns the machine's idle and total processor time since its start. See proc_stat(5)."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    idle, iowait = ticks[3:5]
    return idle + iowait, sum(ticks)


class LongUpgrade(Upgrade):
    first_nodes = "abc"
    settling_seconds = 900
    # Eight nodes and all clients must fit on two cores. Each node assumes that it has a core to itself, so
    # unlimited streaming would take the processor from the requests of the other nodes.
    pause_seconds = 0.75
    REPAIR_BANDWIDTH = 2 * MIB
    MEMORY_MIB = 256
    WEST = "fgh"
    # This node has the faulty disk, and its own HTTP clients.
    DISK_NODE, DISK_NODE_HTTP = "b", "127.0.0.1:8004"
    # Requests may still fail for this long after a fault, until the nodes have noticed its end.
    RECOVERY_SECONDS = 15

    def __init__(self, network: Network, old: Release, new: Release, options: argparse.Namespace) -> None:
        super().__init__(network, old, new, options.retention or RETENTIONS[0])
        self.options = options
        self.minute_seconds = options.minutes
        """The schedule has 60 minutes, so each lasts as many seconds as the run lasts minutes."""
        self.editing = threading.Lock()
        self.disk = FaultyDisk(network, (4 * options.data_mib + 1024) * MIB)
        self.load = SteadyLoad(self.workload, RESP_PORT, options.data_mib * MIB // VALUE_BYTES)
        self.devices: dict[str, Device] = {}
        self.steps: list[Period] = []
        self.faults: list[Period] = []
        self.peaks_mib: dict[str, int] = {}

    def run(self) -> None:
        self.start_cluster()
        self.start_load()
        with self.step("run 0.4.0"):
            self.wait_until_minute(2)
        if self.options.plant_fault:
            self.load.undo_writes()
        self.upgrade_cluster()
        descriptors = self.most_descriptors()
        self.change_ring(8, "add d", "cluster join d", "slow disk", self.disk.slow(), joining="d")
        self.change_ring(12, "add e", "cluster join e", "slow link", self.slow_link("c"), joining="e")
        add_zone = f"bucket set default --n 5 --yes --join {','.join(self.WEST)}"
        self.change_ring(16, "add a zone, N = 5", add_zone, "full disk", self.full_disk(), joining=self.WEST)
        # The departure of a node resets the watches, which would correct a wrong mirror.
        self.check_mirrors()
        self.change_ring(24, "decommission e", "cluster decommission e", "pause", self.paused("a"))
        self.change_ring(32, "decommission d", "cluster decommission d", "SIGKILL", self.killed("c"))
        self.change_ring(43, "N = 3", "bucket set default --n 3 --yes", "partition", self.partitioned("af"))
        self.wait_until_minute(53)
        with self.step("remove the zone"):
            self.await_change(self.begin_change(f"cluster decommission {' '.join(self.WEST)}"))
        with self.step("run three nodes"):
            self.observe(self.minute_seconds)
            self.wait_until_minute(60)
        self.check_data()
        self.check_mirrors()
        self.check_resources(descriptors)

    def node_line(self, machine: str, release: Release) -> str:
        arguments = node_arguments(machine, self.first_nodes, data=str(self.data_directory(machine)))
        zone = "west" if machine in self.WEST else "east"
        limits = f"--memory {self.MEMORY_MIB}MiB --repair-bandwidth {self.REPAIR_BANDWIDTH}"
        line = f"{release.binary} {arguments} {limits} --zone {zone}"
        if machine == self.DISK_NODE:
            return f"{self.disk.launcher} CHINWAG_GATEWAY_THREADS=1 {line} --http {self.DISK_NODE_HTTP}"
        return line if machine in self.first_nodes else f"{line} --join manual"

    def data_directory(self, machine: str) -> Path:
        return (self.disk.path if machine == self.DISK_NODE else self.network.directory) / machine

    def start_load(self) -> None:
        self.command(self.old, "bucket create bulk --kind lww --db 0")
        self.start_gateways()
        print(f"Loading {self.options.data_mib} MiB into each node.", flush=True)
        self.load.preload()
        self.start_clients()
        client = self.new.client()
        self.workload.repeat("editor", self.edit)
        for kind, level, absence in itertools.product(KINDS, ["one", "quorum"], [10, 1800]):
            name = f"device of {kind} at {level}, offline for up to {absence} s"
            self.devices[name] = Device(client.bucket(kind).consistency(level), absence)
            self.workload.repeat(name, self.devices[name].sync_if_online)
        # These native requests move the cursors of absent devices out of the change logs.
        load = "--bucket siblings --rate 100 --reads 0 --records 1000 --duration 1d"
        self.native_load = self.network.spawn(
            CLIENTS, f"{self.new.binary} cluster bench {load} {self.connect}"
        )
        self.load.start()
        self.last_cpu_ticks = cpu_ticks()
        self.network.callback(
            lambda: draw_chart(self.options.out / "hour.svg", self.load.samples, self.steps, self.faults)
        )
        self.network.callback(self.load.stop)

    def edit(self) -> None:
        with self.editing:
            edit_note(self.new.client())

    def upgrade_cluster(self) -> None:
        restarts = [self.upgrade, self.upgrade, self.upgrade, self.go_back, self.upgrade]
        for minute, restart, machine in zip(range(2, 7), restarts, "abcaa", strict=True):
            self.wait_until_minute(minute)
            restart(machine)
        self.wait_until_minute(7)
        with self.step("raise the version"):
            self.raise_version()
            self.workload.repeat("HTTP/2", self.put_over_http2)
        # The chart has no room for a title at each restart.
        self.steps[1:] = [Period("rolling upgrade", self.steps[1].start, self.steps[-1].end)]

    def put_over_http2(self) -> None:
        key = self.workload.new_key("http2")
        url = f"http://{self.DISK_NODE_HTTP}/v1/buckets/lww/keys/{key}"
        line = (
            f"curl --http2-prior-knowledge --noproxy '*' --fail-with-body -sS -X PUT --data value {url} >&2"
        )
        subprocess.run(self.network.command(self.DISK_NODE, line), check=True, capture_output=True)
        self.workload.expected["lww", key] = [b"value"]

    def change_ring(
        self,
        minute: int,
        title: str,
        arguments: str,
        fault_title: str,
        fault: AbstractContextManager[None],
        joining: str = "",
    ) -> None:
        """Begins a rebalance at a minute of the hour, and injects a fault into its first two minutes."""
        self.wait_until_minute(minute)
        with self.step(title):
            for machine in joining:
                self.start(machine, self.new)
            change = self.begin_change(arguments)
            with self.workload.fault():
                began = time.monotonic()
                with fault:
                    self.observe(2 * self.minute_seconds)
                self.faults.append(Period(fault_title, began, time.monotonic()))
                self.observe(self.RECOVERY_SECONDS)
            self.await_change(change)

    def begin_change(self, arguments: str) -> subprocess.Popen[bytes]:
        """Starts a command, and waits until the cluster has accepted the change."""
        wait_until("a knows all nodes", lambda: len(self.network.status("a")["members"]) == len(self.running))
        (self.network.directory / "change.log").write_text("")
        change = self.network.spawn(CLIENTS, f"{self.new.binary} {arguments} {self.connect} >change.log 2>&1")
        wait_until(f"`{arguments}` is committed", lambda: "was committed" in self.network.log("change"))
        return change

    def await_change(self, change: subprocess.Popen[bytes]) -> None:
        """Waits for the command of a rebalance, and for the exit of the decommissioned nodes."""

        def has_ended() -> bool:
            self.observe(1)
            return change.poll() is not None

        wait_until("the rebalance has ended", has_ended, self.settling_seconds)
        expect(change.returncode == 0, self.network.log("change"))
        members = self.network.status("a")["members"]
        for machine in self.running.keys() - {it["name"] for it in members if it["status"] == "member"}:
            expect(self.network.nodes.pop(machine).wait(120) == 0, f"{machine} has exited with an error")
            del self.running[machine]

    @contextmanager
    def slow_link(self, machine: str) -> Iterator[None]:
        self.network.limit(machine, mbits=5)
        yield
        self.network.remove_limit(machine)

    @contextmanager
    def full_disk(self) -> Iterator[None]:
        with self.disk.full():
            yield
            log = self.network.log(self.DISK_NODE)
            expect(re.search("rejecting writes.*free", log), "the node has not noticed its full disk")

    @contextmanager
    def paused(self, machine: str) -> Iterator[None]:
        self.network.nodes[machine].send_signal(signal.SIGSTOP)
        yield
        self.network.nodes[machine].send_signal(signal.SIGCONT)

    def wait_until_minute(self, minute: int) -> None:
        self.observe(self.load.started_at + minute * self.minute_seconds - time.monotonic())

    def observe(self, seconds: float) -> None:
        """Lets the clients run, and records the peak memory of the new nodes, which may exit at any time."""
        deadline = time.monotonic() + seconds
        while True:
            self.workload.check()
            for machine in [it for it in self.network.nodes if self.running[it] is self.new]:
                with suppress(OSError, IndexError):
                    peak_mib = self.network.peak_mib(machine)
                    self.peaks_mib[machine] = max(peak_mib, self.peaks_mib.get(machine, 0))
            if time.monotonic() >= deadline:
                return
            time.sleep(0.5)

    def record_step(self, step: Period) -> str:
        self.steps.append(step)
        self.observe(0)
        latency = p99([sample for sample in self.load.samples if sample.due >= step.start])
        memory = max(map(self.network.peak_mib, self.running))
        descriptors, disk = self.most_descriptors(), self.most_disk_mib()
        resources = f"memory {memory} MiB, {descriptors} descriptors, disk {disk} MiB"
        return f", p99 {latency:4.0f} ms, cores {self.busy_share():4.0%} busy, {resources}"

    def busy_share(self) -> float:
        """Returns the share of the machine's processor time that was used since the last call."""
        idle_before, total_before = self.last_cpu_ticks
        self.last_cpu_ticks = idle, total = cpu_ticks()
        return 1 - (idle - idle_before) / (total - total_before)

    def most_descriptors(self) -> int:
        return max(map(self.network.descriptors, self.running))

    def most_disk_mib(self) -> int:
        # `du` fails if a file disappears meanwhile, but still prints the sums.
        usage = subprocess.run(["du", "-sm", *map(self.data_directory, self.running)], capture_output=True)
        return max(int(line.split()[0]) for line in usage.stdout.splitlines())

    def check_data(self) -> None:
        expect(self.native_load.poll() is None, "the native load has ended early")
        self.native_load.kill()
        self.load.stop()
        self.finish()
        self.load.verify()
        failed = sum(sample.has_failed for sample in self.load.samples)
        print(f"The steady load has lost no write. {failed} of its {len(self.load.samples)} requests failed.")

    def check_mirrors(self) -> None:
        with self.editing:
            for name, device in self.devices.items():
                wait_until(f"the {name} has the current values", device.is_current)
        print(f"All {len(self.devices)} devices have exactly the current values.")

    def check_resources(self, descriptors_before: int) -> None:
        """Compares the three remaining nodes with their state before the cluster grew."""
        self.observe(0)
        written = sum(len(value) for values in self.workload.expected.values() for value in values)
        live_mib = self.options.data_mib + written // MIB
        # docs/concepts/disks.md allows a quarter more than the data, and the write-ahead log. The data
        # include keys, versions and change logs, which add up to a tenth to the values.
        disk_mib_max = round(1.25 * 1.1 * live_mib) + 64
        wait_until(
            f"each node uses at most {disk_mib_max} MiB", lambda: self.most_disk_mib() <= disk_mib_max, 300
        )
        print(f"Disk: {self.most_disk_mib()} MiB for {live_mib} MiB of values.")
        print(f"Descriptors: {self.most_descriptors()}, and {descriptors_before} before the cluster grew.")
        print(f"Peak memory in MiB: {self.peaks_mib}, of {self.MEMORY_MIB}.")
        expect(self.most_descriptors() <= 1.5 * descriptors_before, "the descriptors have grown")
        expect(max(self.peaks_mib.values()) <= self.MEMORY_MIB, "a node has exceeded its memory limit")
