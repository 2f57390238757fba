"""A cluster of node processes that can be loaded with incompressible values, killed, wiped and started again."""

import ctypes
import hashlib
import http.client
import json
import re
import shutil
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import cached_property
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

import local_cluster
from relay import start_relay
from resp.servers import Connection

VALUE_BYTES = 100
MIB = 1 << 20
# The Redis database of the bucket `lww`. Database 0 is the bucket `typed`.
LWW = 1
POLL_SECONDS = 0.05
WAIT_SECONDS_MAX = 1800


def key_of(number: int) -> bytes:
    return b"key:%012d" % number


def value_of(number: int, length: int = VALUE_BYTES) -> bytes:
    return hashlib.shake_128(key_of(number)).digest(length)


def set_command(number: int, length: int) -> bytes:
    return b"*3\r\n$3\r\nSET\r\n$16\r\n%s\r\n$%d\r\n%s\r\n" % (key_of(number), length, value_of(number, length))


def load(port: int, numbers: Sequence[int], length: int = VALUE_BYTES, level: str | None = None) -> float:
    """Writes the keys with these numbers to chinwag or Redis, and returns the seconds that it took."""
    began = time.monotonic()
    command = ["redis-cli", "-p", str(port), "-n", str(LWW), "--pipe"]
    if level:
        command += ["--user", level, "--pass", "any", "--no-auth-warning"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as pipe:
        for number in numbers:
            pipe.stdin.write(set_command(number, length))
        report, _ = pipe.communicate()
    if f"errors: 0, replies: {len(numbers)}".encode() not in report:
        raise RuntimeError(f"some writes failed: {report[-500:]!r}")
    return time.monotonic() - began


def put_and_delete(http_address: str, numbers: range) -> None:
    """Writes up to 1,000 keys of 40 bytes to the bucket `default`, and deletes them with pipelined requests."""
    body = json.dumps([{"key": f"{number:040}", "value": "value"} for number in numbers]).encode()
    url = f"http://{http_address}/v1/buckets/default/batch/put"
    with urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": "application/json"})) as response:
        written = json.load(response)
    request = "DELETE /v1/buckets/default/keys/{key} HTTP/1.1\r\nHost: {0}\r\nChinwag-Context: {context}\r\n\r\n"
    with socket.create_connection(http_address.split(":")) as connection, connection.makefile("rb") as lines:
        connection.sendall("".join(request.format(http_address, **put) for put in written).encode())
        statuses = (line for line in lines if line.startswith(b"HTTP/"))
        for _ in written:
            if b" 204 " not in (status := next(statuses)):
                raise RuntimeError(f"a delete failed: {status!r}")


def verify(port: int, numbers: range) -> None:
    """Reads every key, and fails unless it has the value that `load` wrote."""
    connection = Connection(port)
    connection.call("SELECT", str(LWW))
    for start in range(0, len(numbers), 500):
        batch = numbers[start : start + 500]
        replies = connection.call("MGET", *(key_of(number).decode() for number in batch))
        for number, (_, value) in zip(batch, replies, strict=True):
            if value != value_of(number).decode("latin-1"):
                raise RuntimeError(f"the key {key_of(number)!r} has the wrong value {value!r}")


def wait_until(description: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {WAIT_SECONDS_MAX} s until {description}")
        time.sleep(POLL_SECONDS)


@dataclass
class Node:
    """One start of a node."""

    process: subprocess.Popen[str]
    flags: str
    address: str
    http_address: str
    resp_port: int

    def metric(self, name: str, labels: str = ".*") -> float:
        """Returns the sum of the samples of a metric whose labels match a regular expression."""
        with urllib.request.urlopen(f"http://{self.http_address}/metrics") as response:
            text = response.read().decode()
        return sum(map(float, re.findall(rf"^chinwag_{name}(?:{{{labels}}})? ([\d.]+)$", text, re.MULTILINE)))

    def wait_for_metric(self, name: str, value: int) -> None:
        wait_until(f"{name} is {value} at {self.address}", lambda: self.metric(name) == value)

    def stores(self, bucket: str, key: str) -> bool:
        """Returns whether the node's own replica has a value of the key."""
        with closing(http.client.HTTPConnection(self.http_address)) as connection:
            connection.request("HEAD", f"/v1/buckets/{bucket}/keys/{key}?local=true")
            return {200: True, 404: False}[connection.getresponse().status]

    def io_mib(self, field: str) -> float:
        """Returns the file I/O since the start, including that which the page cache serves: `rchar` or `wchar`."""
        return int(re.findall(rf"{field}: (\d+)", Path(f"/proc/{self.process.pid}/io").read_text())[0]) / MIB

    def cpu_seconds(self) -> float:
        """Returns the CPU time of all threads, including those that have exited."""
        clock = ctypes.c_int()
        if ctypes.CDLL(None).clock_getcpuclockid(self.process.pid, ctypes.byref(clock)):
            raise ProcessLookupError(f"the node at {self.address} has exited")
        return time.clock_gettime(clock.value)

    def request_thread_seconds(self) -> float:
        """Returns the CPU time of the thread that runs the node's logic."""
        return int((self._request_thread / "schedstat").read_text().split()[0]) / 1e9

    @cached_property
    def _request_thread(self) -> Path:
        tasks = Path(f"/proc/{self.process.pid}/task")
        wait_until("the node runs", lambda: "chinwag-member\n" in (it.read_text() for it in tasks.glob("*/comm")))
        return next(task for task in tasks.iterdir() if (task / "comm").read_text() == "chinwag-member\n")

    def peak_mib(self) -> float:
        return self._status_mib("VmHWM")

    def resident_mib(self) -> float:
        return self._status_mib("VmRSS")

    def _status_mib(self, field: str) -> float:
        return int(re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[0]) / 1024


class ScaleCluster(local_cluster.Cluster):
    """Nodes with the buckets `lww` and `typed`. With `round_trip`, peers reach each other through delaying relays."""

    def __init__(
        self,
        binary: Path,
        cleanup: ExitStack,
        size: int = 3,
        memory_mib: int = local_cluster.MEMORY_LIMIT_MIB,
        round_trip: Synchronized | None = None,
        replication_factor: int | None = None,
        flags: str = "",
    ) -> None:
        super().__init__(binary, 0, cleanup)
        self.nodes: dict[str, Node] = {}
        self.memory_mib = memory_mib
        self.round_trip = round_trip
        self.flags = flags
        # SIGHUP makes a node read this file again.
        self.config_file = Path(self.directory, "node.toml")
        self.config_file.touch()
        self.replication_factor = replication_factor or size
        # The most memory that any killed node has used, in MiB.
        self.killed_peak_mib = 0.0
        for index in range(size):
            node = self.add(f"n{index}")
            if index == 0:
                self.create(node.address)
        self.wait_until_stable()
        self.command(f"bucket create lww --kind lww --db {LWW}")
        self.command("bucket create typed --kind typed --db 0")
        self.wait_until_stable()

    @property
    def first(self) -> Node:
        return self.nodes["n0"]

    def command(self, arguments: str, allowed_exits: Sequence[int] = (0,)) -> str:
        return self.finish(self.spawn(f"{arguments} --connect {self.first.address} --timeout 30s"), allowed_exits)

    def wait_until_stable(self) -> None:
        def is_stable() -> bool:
            # The exit code says whether the cluster is degraded.
            output, _ = self.spawn(f"cluster status --json --connect {self.first.address}").communicate()
            status = json.loads(output or "{}")
            members = [member for member in status.get("members", []) if member["status"] == "member"]
            is_replicated = len(members) < self.replication_factor or not status["under_replicated"]
            return len(members) == len(self.nodes) and not status["in_progress"] and is_replicated

        wait_until("the cluster is stable", is_stable)

    def wait_until_reachable(self) -> None:
        self.wait_for_metric("ring_members_unreachable", 0)

    def add(self, name: str, extra_flags: str = "") -> Node:
        with socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.bind(("127.0.0.1", 0))
            port = probe.getsockname()[1]
        flags = f"--name {name} --n {self.replication_factor} --listen 127.0.0.1:{port} --memory {self.memory_mib}MiB"
        if self.round_trip is not None:
            flags += f" --advertise 127.0.0.1:{start_relay(port, self.round_trip, self.cleanup)}"
        if self.nodes:
            flags += f" --seed-node {self.first.address}"
        return self.start(name, f"{flags} --config {self.config_file} {self.flags} {extra_flags}")

    def start(self, name: str, flags: str, **variables: str) -> Node:
        process = self.spawn(f"node {flags} --http 127.0.0.1:0 --resp 127.0.0.1:0", **variables)
        ports = re.search(r"http://(\S+), redis://127\.0\.0\.1:(\d+)", process.stdout.readline())
        if ports is None:
            self.fail(f"the node {name} did not start")
        address = re.findall(r"--listen (\S+)", flags)[0]
        self.nodes[name] = Node(process, flags, address, ports[1], int(ports[2]))
        self.pids = [node.process.pid for node in self.nodes.values()]
        return self.nodes[name]

    @contextmanager
    def killed(self, name: str, wipe: bool = False) -> Iterator[None]:
        """Kills a node, and starts it again afterwards, with `wipe` on an empty data directory."""
        node = self.nodes[name]
        self.killed_peak_mib = max(self.killed_peak_mib, node.peak_mib())
        node.process.send_signal(signal.SIGKILL)
        node.process.wait()
        if wipe:
            shutil.rmtree(Path(self.directory, name))
        yield
        self.start(name, node.flags)

    def restart_with_gateway_threads(self, name: str, count: int) -> Node:
        """Restarts a node cleanly. Version 0.3.0 ignores the setting."""
        node = self.nodes[name]
        node.process.terminate()
        node.process.wait()
        self.start(name, node.flags, CHINWAG_GATEWAY_THREADS=str(count))
        self.wait_until_stable()
        return self.nodes[name]

    def restart(self, name: str, wipe: bool = False) -> Node:
        with self.killed(name, wipe):
            pass
        return self.nodes[name]

    def wait_until_stored(self, name: str, keys: int) -> None:
        wait_until(f"{name} has {keys} keys", lambda: self.nodes[name].metric("storage_keys") >= keys)

    def wait_for_metric(self, name: str, value: int) -> None:
        for node in self.nodes.values():
            node.wait_for_metric(name, value)

    def wait_until_rebuilt(self, name: str, keys: int) -> None:
        """Waits until a node has at least `keys` keys, and all of its partitions are complete."""
        self.wait_until_stored(name, keys)
        wait_until(f"{name} is complete", lambda: self.nodes[name].metric("ring_partitions_incoming") == 0)

    def rebuild(self) -> None:
        keys = self.nodes["n2"].metric("storage_keys")
        self.restart("n2", wipe=True)
        self.wait_until_rebuilt("n2", keys)

    def wait_until_compacted(self) -> None:
        def is_quiet() -> bool:
            before = [node.io_mib("wchar") for node in self.nodes.values()]
            time.sleep(3)
            return sum(node.io_mib("wchar") for node in self.nodes.values()) < sum(before) + 1

        wait_until("the nodes have stopped writing", is_quiet)

    def load_large(self, count: int, value_bytes: int) -> None:
        """Writes the keys `bench:0` and so on to the bucket `lww`."""
        flags = f"--bucket lww --records {count} --value-bytes {value_bytes} --clients 2 --duration 1ms"
        # The preload of version 0.2.0 ends when the node is overloaded, and continues when it is started again.
        command = f"cluster bench {flags} --consistency one --connect {self.first.address}"
        wait_until("the values are stored", lambda: self.spawn(command).wait() == 0)

    def delete(self, keys: Sequence[str]) -> None:
        """Deletes keys of the bucket `lww`."""
        connection = Connection(self.first.resp_port)
        connection.call("SELECT", str(LWW))
        for start in range(0, len(keys), 50):
            connection.call("DEL", *keys[start : start + 50])

    def disk_mib(self, name: str) -> int:
        # `du` fails if a file disappears meanwhile, but still prints the sum.
        usage = subprocess.run(["du", "-sm", name], cwd=self.directory, capture_output=True, check=False)
        return int(usage.stdout.split()[0])

    def corrupt_largest_sstable(self, name: str) -> None:
        """Overwrites some bytes in the middle of the file."""
        path = max(Path(self.directory, name).rglob("tables/*"), key=lambda path: path.stat().st_size)
        with path.open("r+b") as file:
            file.seek(path.stat().st_size // 2)
            file.write(bytes(16))

    def back_up(self) -> Path:
        path = Path(self.directory, "cluster.backup")
        path.unlink(missing_ok=True)
        self.command(f"cluster backup {path}")
        return path

    def peak_mib(self) -> float:
        return max(self.killed_peak_mib, super().peak_mib())
