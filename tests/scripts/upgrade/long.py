"""The long mode of run.py: an hour of upgrades, ring changes and faults under a steady load."""

import argparse
import itertools
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path

import redis
from networks import Network, expect, node_arguments, wait_until

from disk import FaultyDisk
from load import VALUE_BYTES, LoadProcess, Period, p99
from machine import UsageMonitor, threads_of
from preload import Preload, environment
from results import REST, Timeline
from steps import CLIENTS, RESP_PORT, RETENTIONS, Release, Upgrade
from workload import KINDS, Device, edit_note

MIB = 1 << 20


class LongUpgrade(Upgrade):
    first_nodes = "abc"
    settling_seconds = 900
    MEMORY_MIB = 256
    PARTITIONS = 4
    # The only node of the second zone, which keeps the cluster at four nodes for a machine with two cores.
    WEST = "f"
    # This node has the faulty disk, and its own HTTP clients.
    DISK_NODE, DISK_NODE_HTTP = "b", "127.0.0.1:8004"
    # Requests may still fail for this long after a fault, until the nodes have noticed its end.
    RECOVERY_SECONDS = 15
    # The keys that a mistake damages, and a restore brings back.
    UNDONE_KEYS = tuple(f"undo/{number:04}" for number in range(10_000))

    def __init__(self, network: Network, old: Release, new: Release, options: argparse.Namespace) -> None:
        super().__init__(network, old, new, options.retention or RETENTIONS[0])
        self.options = options
        self.minute_seconds = options.minutes
        """The schedule has 60 minutes, so each lasts as many seconds as the run lasts minutes."""
        self.key_count = self.PARTITIONS * options.keys
        self.editing = threading.Lock()
        self.disk = FaultyDisk(network, 4 * self.key_count * VALUE_BYTES + 1024 * MIB)
        self.clock_shift = Preload(Path(__file__).with_name("clock.c"), "CLOCK_SHIFT", network.directory)
        self.devices: dict[str, Device] = {}
        self.peaks_mib: dict[str, int] = {}

    def run(self) -> None:
        self.start_cluster()
        self.start_load()
        with self.step("run 0.5.0"):
            self.wait_until_minute(2)
        if self.options.plant_fault:
            self.load.undo_writes()
        self.upgrade_cluster()
        with self.step_at(10, REST):
            self.observe(2 * self.minute_seconds)
        descriptors = self.most_descriptors()
        self.change_ring(13, "add d", "cluster join d", joining="d")
        self.change_ring(
            16, "decommission d", "cluster decommission d", self.fault("slow disk", self.disk.slow())
        )
        self.change_ring(19, "add e", "cluster join e", self.fault("full disk", self.full_disk()), "e")
        self.correct_clocks(23)
        self.add_to_hot_key(26)
        self.send_spike(29)
        self.undo_mistake(31)
        # The departure of a node resets the watches, which would correct a wrong mirror.
        self.check_mirrors()
        self.change_ring(
            34, "decommission e", "cluster decommission e", self.fault("pause", self.paused("a"))
        )
        add_zone = f"bucket set default --n 4 --yes --join {self.WEST}"
        self.change_ring(
            41, "add a zone, N = 4", add_zone, self.fault("slow link", self.slow_link("c")), self.WEST
        )
        self.change_ring(
            48, "N = 3", "bucket set default --n 3 --yes", self.fault("partition", self.partitioned("af"))
        )
        self.change_ring(
            53, "decommission f", "cluster decommission f", self.fault("SIGKILL", self.killed("c"))
        )
        with self.step("run three nodes"):
            self.observe(self.minute_seconds)
            self.wait_until_minute(60)
        self.check_data()
        self.check_mirrors()
        # Each check runs even if another fails, because its figures take an hour to measure again.
        with ExitStack() as checks:
            checks.callback(self.check_errors)
            checks.callback(self.timeline.check)
            self.check_resources(descriptors)

    def node_line(self, machine: str, release: Release) -> str:
        arguments = node_arguments(machine, self.first_nodes, data=str(self.data_directory(machine)))
        zone = "west" if machine == self.WEST else "east"
        flags = f"--memory {self.MEMORY_MIB}MiB --partitions {self.PARTITIONS} --zone {zone}"
        preloads = [self.clock_shift]
        if machine == self.DISK_NODE:
            preloads.append(self.disk.slow_reads)
            flags += f" --http {self.DISK_NODE_HTTP}"
        return f"env {environment(preloads)} {release.binary} {arguments} {flags}"

    def data_directory(self, machine: str) -> Path:
        return (self.disk.path if machine == self.DISK_NODE else self.network.directory) / machine

    def start_load(self) -> None:
        self.command(self.old, "bucket create bulk --kind lww --db 0")
        self.start_gateways()
        print(f"Loading {self.key_count} keys into each node.", flush=True)
        self.load = self.network.enter_context(LoadProcess()).steady_load(RESP_PORT, self.key_count)
        self.load.preload()
        self.start_clients()
        client = self.new.client()
        self.workload.repeat("editor", self.edit)
        for kind, level, absence in itertools.product(KINDS, ["one", "quorum"], [10, 1800]):
            name = f"device of {kind} at {level}, offline for up to {absence} s"
            self.devices[name] = Device(client.bucket(kind).consistency(level), absence)
            self.workload.repeat(name, self.devices[name].sync_if_online)
        # These native requests move the cursors of absent devices out of the change logs.
        self.native_load = self.bench("--bucket siblings --rate 100 --reads 0 --records 1000")
        monitor = UsageMonitor(self.serving_threads)
        self.network.callback(monitor.stop)
        self.timeline = Timeline(monitor)
        self.started_at = time.monotonic()
        self.load.start()
        self.network.callback(self.timeline.draw, self.options.out / "hour.svg")
        self.network.callback(self.load.stop)

    def serving_threads(self) -> list[Path]:
        """Returns the threads of the steady load's gateway, and the request thread of each node."""
        nodes = [*self.network.nodes.values()]
        request_threads = [thread for node in nodes for thread in threads_of(node, "chinwag-member")]
        return threads_of(self.gateways[self.new.name]) + request_threads

    def bench(self, flags: str) -> subprocess.Popen[bytes]:
        return self.network.spawn(
            CLIENTS, f"{self.native.binary} cluster bench {flags} --duration 1d {self.connect}"
        )

    def edit(self) -> None:
        with self.editing:
            edit_note(self.new.client())

    def upgrade_cluster(self) -> None:
        restarts = [self.upgrade, self.upgrade, self.upgrade, self.go_back, self.upgrade]
        for minute, restart, machine in zip(range(2, 7), restarts, "abcaa", strict=True):
            self.wait_until_minute(minute)
            restart(machine)
        with self.step_at(7, "raise the version"):
            self.raise_version()
            self.workload.repeat("HTTP/2", self.put_over_http2)
        # The chart has no room for a title at each restart.
        steps = self.timeline.steps
        steps[1:] = [Period("rolling upgrade", steps[1].start, steps[-1].end)]

    def put_over_http2(self) -> None:
        key = self.workload.new_key("http2")
        url = f"http://{self.DISK_NODE_HTTP}/v1/buckets/lww/keys/{key}"
        line = (
            f"curl --http2-prior-knowledge --noproxy '*' --fail-with-body -sS -X PUT --data value {url} >&2"
        )
        subprocess.run(self.network.command(self.DISK_NODE, line), check=True, capture_output=True)
        self.workload.expected["lww", key] = [b"value"]

    def correct_clocks(self, minute: int) -> None:
        """Sets all clocks back, and waits until the expired values that have returned expire again."""
        seconds = 90
        with self.step_at(minute, "correct the clocks"):
            self.clock_shift.set(-seconds)
            self.observe(seconds + self.RECOVERY_SECONDS)
            for machine in self.running:
                expect("cluster time has jumped" in self.network.log(machine), f"{machine} has kept its time")

    def add_to_hot_key(self, minute: int) -> None:
        """Lets 64 clients add to one set of 1,000 members, whose key the cluster must then name."""
        flags = f"-p {RESP_PORT} --dbnum 1 -c 64 -r 1000 -n 2000000000"
        with self.step_at(minute, "hot key"):
            self.command(self.new, "bucket create sets --kind typed --db 1")
            self.wait_until_stable()
            clients = self.network.spawn(
                CLIENTS, f"redis-benchmark {flags} SADD hot __rand_int__ >hot.log 2>&1"
            )
            self.observe(2 * self.minute_seconds)
            hottest = self.command(self.new, "cluster hot-keys").splitlines()[1]
            expect(
                clients.poll() is None, f"a write of the hot key has failed: {self.network.log('hot')[-300:]}"
            )
            clients.kill()
            expect(hottest.split()[1] == "hot", f"another key is the hottest: {hottest}")

    def send_spike(self, minute: int) -> None:
        """Overloads the nodes. They may reject requests meanwhile, so the spike counts as a fault."""

        @contextmanager
        def spike() -> Iterator[None]:
            clients = self.bench("--bucket bulk --clients 10000 --connections 16 --records 1000 --timeout 2s")
            yield
            expect(clients.poll() is None, "the spike has ended early")
            clients.kill()

        with self.step_at(minute, "spike of load"), self.fault("overload", spike()):
            self.observe(self.minute_seconds)

    def undo_mistake(self, minute: int) -> None:
        """Deletes and overwrites some keys of the steady load's bucket, and restores them from a backup."""
        client, keys = redis.Redis(port=RESP_PORT), self.UNDONE_KEYS
        batches = [keys[start : start + 100] for start in range(0, len(keys), 100)]
        with self.step_at(minute, "backup and restore"):
            for batch in batches:
                client.mset({key: key for key in batch})
            self.command(self.new, "cluster backup hour.backup")
            self.command(self.new, "delete --bucket bulk --prefix undo/0 --yes")
            client.mset(dict.fromkeys(batches[-1], "wrong"))
            output = self.command(
                self.new, "cluster restore hour.backup --bucket bulk --prefix undo/ --replace --yes"
            )
            expect("created 1000 keys, replaced 100, and left 8900" in output, output)
            restored = all(client.mget(batch) == [key.encode() for key in batch] for batch in batches)
            expect(restored, "a restored key has a wrong value")
            (self.network.directory / "hour.backup").unlink()

    @contextmanager
    def step_at(self, minute: int, title: str) -> Iterator[None]:
        self.wait_until_minute(minute)
        with self.step(title):
            yield

    @contextmanager
    def fault(self, title: str, fault: AbstractContextManager[None]) -> Iterator[None]:
        """Injects a fault for the duration of the block, and then gives the nodes time to notice its end."""
        began = time.monotonic()
        with self.workload.fault():
            with fault:
                yield
            self.observe(self.RECOVERY_SECONDS)
        self.timeline.faults.append(Period(title, began, time.monotonic()))

    def change_ring(
        self,
        minute: int,
        title: str,
        arguments: str,
        fault: AbstractContextManager[None] | None = None,
        joining: str | None = None,
    ) -> None:
        """Runs a rebalance, and injects `fault` into its first two minutes."""

        def has_ended() -> bool:
            self.observe(0)
            return change.poll() is not None

        with self.step_at(minute, title):
            if joining:
                self.start(joining, self.new)
            change, began = self.begin_change(arguments), time.monotonic()
            if fault:
                with fault:
                    self.observe(2 * self.minute_seconds)
            wait_until("the rebalance has ended", has_ended, self.settling_seconds)
            expect(change.returncode == 0, self.network.log("change"))
            self.timeline.rebalances.append(Period(title, began, time.monotonic()))
            members = self.network.status("a")["members"]
            for machine in self.running.keys() - {it["name"] for it in members if it["status"] == "member"}:
                expect(self.network.nodes.pop(machine).wait(120) == 0, f"{machine} has exited with an error")
                del self.running[machine]

    def begin_change(self, arguments: str) -> subprocess.Popen[bytes]:
        """Starts a command, and waits until partitions move. A new node may have begun to join by itself."""

        def has_begun() -> bool:
            return change.poll() is not None or "partitions are moving" in str(
                self.network.status("a")["in_progress"]
            )

        wait_until("a knows all nodes", lambda: len(self.network.status("a")["members"]) == len(self.running))
        change = self.network.spawn(CLIENTS, f"{self.new.binary} {arguments} {self.connect} >change.log 2>&1")
        wait_until(f"`{arguments}` has begun", has_begun)
        return change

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
        self.observe(self.started_at + minute * self.minute_seconds - time.monotonic())

    def observe(self, seconds: float) -> None:
        """Collects the clients' results, and the peak memory of the new nodes, which may exit at any time."""
        deadline = time.monotonic() + seconds
        while True:
            self.workload.check()
            samples = self.load.take_samples()
            self.timeline.samples += samples
            expect(not any(it.is_wrong for it in samples), str([it.error for it in samples if it.is_wrong]))
            for machine in [it for it in self.network.nodes if self.running[it] is self.new]:
                with suppress(OSError, IndexError):
                    peak_mib = self.network.peak_mib(machine)
                    self.peaks_mib[machine] = max(peak_mib, self.peaks_mib.get(machine, 0))
            if time.monotonic() >= deadline:
                return
            time.sleep(0.5)

    def record_step(self, step: Period) -> str:
        self.timeline.steps.append(step)
        self.observe(0)
        samples = [sample for sample in self.timeline.samples if step.covers(sample)]
        failed = sum(bool(sample.error) for sample in samples)
        busy = self.timeline.mean(samples, "busy")
        memory = max(map(self.network.peak_mib, self.running))
        resources = (
            f"memory {memory} MiB, {self.most_descriptors()} descriptors, disk {self.most_disk_mib()} MiB"
        )
        load = f"steady load {failed:5} failed, p99 {p99(samples):4.0f} ms"
        return f"; {load}; cores {busy:4.0%} busy, {resources}"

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
        self.observe(0)
        print("The steady load has lost no write.")

    def check_mirrors(self) -> None:
        with self.editing:
            for name, device in self.devices.items():
                wait_until(f"the {name} has the current values", device.is_current)
        print(f"All {len(self.devices)} devices have exactly the current values.")

    def check_resources(self, descriptors_before: int) -> None:
        """Compares the three remaining nodes with their state before the cluster grew."""
        self.observe(0)
        written = sum(len(value) for values in self.workload.expected.values() for value in values)
        live_mib = (self.key_count * VALUE_BYTES + written) // MIB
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
