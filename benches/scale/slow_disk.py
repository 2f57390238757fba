"""The parts that give nodes a disk with 1 ms per read. Each node has 250,000 values of 1,000 bytes, and 128 MiB."""

import argparse
import asyncio
import itertools
import os
import queue
import random
import resource
import signal
import socket
import statistics
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from figures import TURNS, medians, report, seconds
from nodes import LWW, ScaleCluster, key_of, load, set_command, wait_until
from resp.servers import Connection

KEYS = 250_000
CACHED_KEYS = 100
VALUE_BYTES = 1000
# The duration of one measurement.
SECONDS = 3
# Enough for 1,000 gets per second, each of which takes up to 100 ms.
PROBE_CONNECTIONS = 100


class SlowDiskCluster(ScaleCluster):
    """Loaded nodes whose reads pass through slow_disk.c. The disks are fast outside of `slow`."""

    def __init__(self, binary: Path, cleanup: ExitStack, size: int, keys: int = KEYS) -> None:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.library = folder / "slow_disk.so"
        self.control = folder / "control"
        self.control.write_bytes(bytes(16))
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", self.library, source], check=True)
        super().__init__(binary, cleanup, size, memory_mib=128)
        load(self.first.resp_port, range(keys), VALUE_BYTES)
        for name in self.nodes:
            self.wait_until_rebuilt(name, keys)
        self.wait_until_compacted()

    def spawn(self, arguments: str, **variables: str) -> subprocess.Popen[str]:
        if arguments.startswith("node "):
            variables |= {"LD_PRELOAD": str(self.library), "SLOW_DISK": str(self.control)}
        return super().spawn(arguments, **variables)

    @contextmanager
    def slow(self, read_us: int = 1000) -> Iterator[None]:
        with self.control.open("r+b", buffering=0) as control:
            control.write(struct.pack("q", read_us))
            yield
            control.seek(0)
            control.write(struct.pack("q", 0))

    def slow_reads(self) -> int:
        return struct.unpack("2q", self.control.read_bytes())[1]

    def compare(self, label: str, measure: Callable[[], float], unit: str, target: float | None = None) -> None:
        """Measures with slow and fast disks in turns."""
        slow, fast = medians(self.slow()(measure), measure)
        report(f"{label}, to a fast disk", slow, fast, unit, target)

    def send(self, commands: list[str], clients: int, count: int) -> None:
        """Sends `count` of each command for random keys to each node. The clients are divided equally."""
        loads = list(itertools.product(self.nodes.values(), commands))
        flags = f"--dbnum {LWW} -q -n {count} -c {clients // len(loads)} -r {KEYS} -d {VALUE_BYTES}"
        lines = [f"redis-benchmark -p {node.resp_port} {flags} -t {command}" for node, command in loads]
        quiet = subprocess.DEVNULL
        processes = [subprocess.Popen(line.split(), stdout=quiet, stderr=quiet) for line in lines]
        if {process.wait() for process in processes} != {0}:
            self.fail("a request has failed")

    def throughput(self, commands: list[str], clients: int = 64) -> float:
        """Returns the requests per second. A first, short run chooses the length of the second one."""
        count = int(500 * SECONDS / seconds(lambda: self.send(commands, clients, 500)))
        return count * len(commands) * len(self.nodes) / seconds(lambda: self.send(commands, clients, count))


def connect(port: int, level: str = "quorum") -> Connection:
    connection = Connection(port)
    connection.call("AUTH", level, "x")
    connection.call("SELECT", str(LWW))
    return connection


def get_p99_ms(port: int, keys: int = CACHED_KEYS, rate: int = 1000) -> float:
    """Sends gets at a fixed rate. Each get takes an idle connection, so a slow get delays no other in the client."""
    connect(port, "one").call("MGET", *(key_of(number).decode() for number in range(CACHED_KEYS)))
    idle = queue.SimpleQueue()
    for _ in range(PROBE_CONNECTIONS):
        idle.put(connect(port, "one"))

    def timed_get(due: float) -> float:
        connection = idle.get()
        connection.call("GET", key_of(random.randrange(keys)).decode())
        latency = time.monotonic() - due
        idle.put(connection)
        return latency

    start, gets = time.monotonic(), []
    with ThreadPoolExecutor(PROBE_CONNECTIONS) as pool:
        for index in range(rate * SECONDS):
            time.sleep(max(0, start + index / rate - time.monotonic()))
            gets.append(pool.submit(timed_get, time.monotonic()))
    return 1000 * statistics.quantiles([get.result() for get in gets], n=100)[-1]


async def outcomes_of_crowd(port: int) -> list[bool]:
    """Sends gets and puts over 1,500 connections for 10 s, and returns whether each has succeeded."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    streams = [await asyncio.open_connection("127.0.0.1", port) for _ in range(1500)]
    end = time.monotonic() + 10
    outcomes = []

    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"SELECT %d\r\n" % LWW)
        await reader.readline()
        while time.monotonic() < end:
            number = random.randrange(KEYS)
            writer.write(set_command(number, VALUE_BYTES) if random.random() < 0.5 else b"GET %s\r\n" % key_of(number))
            reply = await reader.readline()
            if reply.startswith(b"$"):
                await reader.readexactly(VALUE_BYTES + 2)
            outcomes.append(reply.startswith((b"$", b"+")))
        writer.close()

    await asyncio.gather(*itertools.starmap(client, streams))
    return outcomes


def disk(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Sends requests for cached and uncached keys to one node with 1 ms per read."""
    cluster = SlowDiskCluster(options.binary, cleanup, 1)
    node = cluster.first
    pool = cleanup.enter_context(ProcessPoolExecutor(2))

    def beside_uncached() -> float:
        cached, _ = pool.map(get_p99_ms, [node.resp_port] * 2, [CACHED_KEYS, KEYS], [1000, 400])
        return cached

    def cpu_us(count: int) -> float:
        before = cluster.cpu_seconds()
        cluster.send(["get"], 64, count)
        return (cluster.cpu_seconds() - before) / count * 1e6

    with cluster.slow():
        # The scrubber pauses after each pass, and the first pass was over an empty store.
        wait_until("the scrubber reads the disk", cluster.slow_reads)
    cluster.compare("p99 of cached keys beside the scrubber", partial(get_p99_ms, node.resp_port), "ms")
    cluster.compare("p99 of cached keys beside 400 uncached gets a second", beside_uncached, "ms")
    cluster.compare("gets over one connection", partial(cluster.throughput, ["get"], 1), "per s")
    cluster.compare("gets over 64 connections", partial(cluster.throughput, ["get"]), "per s")
    reads = cluster.slow_reads()
    fast, slow = medians(partial(cpu_us, 50_000), cluster.slow()(partial(cpu_us, 5000)))
    report("CPU of a get from the page cache, to a slow disk", fast, slow, "µs", None)
    report("disk reads, to the gets", cluster.slow_reads() - reads, TURNS * 5000, "reads", None)
    cluster.compare("overwrites over 64 connections", partial(cluster.throughput, ["set"]), "per s")
    report("peak memory with a slow disk, to --memory", cluster.peak_mib(), cluster.memory_mib, "MiB", 1)
    began = time.monotonic()
    waited, unscrubbed = node.metric("storage_read_wait_seconds_total"), node.metric("scrub_keys_remaining")
    with cluster.slow():
        outcomes = asyncio.run(outcomes_of_crowd(node.resp_port))
    elapsed = time.monotonic() - began
    report("failures with 1,500 connections, to all requests", outcomes.count(False), len(outcomes), "requests", 0)
    report("keys scrubbed meanwhile, to all keys", unscrubbed - node.metric("scrub_keys_remaining"), KEYS, "keys", None)
    waited = node.metric("storage_read_wait_seconds_total") - waited
    report("wait of the request thread meanwhile, to the duration", waited, elapsed, "s", 0.1)
    report("peak memory with 1,500 connections, to --memory", cluster.peak_mib(), cluster.memory_mib, "MiB", 1.25)


def disks(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Runs requests at quorum, listings, backups and rebuilds on three nodes with 1 ms per read."""
    cluster = SlowDiskCluster(options.binary, cleanup, 3)

    def p99_during(command: str) -> float:
        line = f"while {cluster.binary} {command} --connect {cluster.first.address}; do rm -f file*; done"
        quiet = subprocess.DEVNULL
        with subprocess.Popen(
            line, shell=True, cwd=cluster.directory, stdout=quiet, stderr=quiet, start_new_session=True
        ) as work:
            # The first scan blocks the node's thread, and shows the node that its disk has become slow.
            _, p99_ms = (get_p99_ms(cluster.first.resp_port) for _ in range(2))
            if work.poll() is not None:
                cluster.fail(f"`{command}` has failed")
            os.killpg(work.pid, signal.SIGKILL)
        for path in Path(cluster.directory).glob("file*"):
            path.unlink()
        return p99_ms

    def p99_during_rebuild() -> float:
        cluster.restart("n2", wipe=True)
        cluster.wait_until_stored("n2", 1)
        return get_p99_ms(cluster.first.resp_port)

    cluster.compare("gets and puts at quorum", partial(cluster.throughput, ["get", "set"]), "per s")
    for name, measure in [
        ("listing", partial(p99_during, "list --bucket lww")),
        ("backup", partial(p99_during, "cluster backup file")),
        ("rebuild", p99_during_rebuild),
    ]:
        cluster.compare(f"p99 of cached keys during a {name}", measure, "ms", 2)
    report("peak memory with slow disks, to --memory", cluster.peak_mib(), cluster.memory_mib, "MiB", 1)


def blobs(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Reads 400 values of 1 MiB over 32 connections from one node with 1 ms per read."""
    cluster = SlowDiskCluster(options.binary, cleanup, 1, CACHED_KEYS)
    cluster.load_large(400, 1 << 20)
    cluster.wait_until_compacted()
    node = cluster.restart("n0")
    cluster.killed_peak_mib = 0
    pool = cleanup.enter_context(ThreadPoolExecutor(32))

    def client(end: float) -> int:
        count = 0
        with (
            socket.create_connection(("127.0.0.1", node.resp_port)) as connection,
            connection.makefile("rb") as replies,
        ):
            connection.sendall(b"SELECT %d\r\n" % LWW)
            replies.readline()
            while time.monotonic() < end:
                connection.sendall(b"GET bench:%d\r\n" % random.randrange(400))
                if (reply := replies.readline()).startswith(b"$"):
                    replies.read(int(reply[1:]) + 2)
                    count += 1
        return count

    cluster.compare(
        "gets of 1 MiB", lambda: sum(pool.map(client, [time.monotonic() + SECONDS] * 32)) / SECONDS, "per s"
    )
    if waited := node.metric("storage_read_wait_seconds_total"):
        report("wait of the request thread for 1 MiB, to the duration", waited, TURNS * SECONDS, "s", 0.1)
    report("peak memory with values of 1 MiB, to --memory", cluster.peak_mib(), cluster.memory_mib, "MiB", 1)


def pause(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Stops a node with SIGSTOP, and fails if a write that has waited there replaces a newer one."""
    cluster = SlowDiskCluster(options.binary, cleanup, 3)
    node = cluster.restart_with_gateway_threads("n0", 2)

    def open_writer(protocol: str) -> Callable[[str], object]:
        """Connects, and returns a function that sends a put without waiting for its response."""
        if protocol == "quic":
            arguments = [cluster.binary, *f"console --bucket lww --timeout 60s --connect {node.address}".split()]
            pipe = subprocess.PIPE
            console = subprocess.Popen(
                arguments, cwd=cluster.directory, stdin=pipe, stdout=pipe, stderr=pipe, bufsize=0
            )
            consoles.enter_context(console)
            consoles.callback(console.kill)
            console.stdin.write(b"members\n")
            console.stdout.readline()
            return lambda key: console.stdin.write(f"put {key} late\n".encode())
        address, text = {
            "redis": (("127.0.0.1", node.resp_port), f"SELECT {LWW}\r\nSET {{}} late\r\n"),
            "http": (
                node.http_address.split(":"),
                "PUT /v1/buckets/lww/keys/{} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\nlate",
            ),
        }[protocol]
        connection = cleanup.enter_context(socket.create_connection(address))
        return lambda key: connection.sendall(text.format(key).encode())

    keys = [key_of(number).decode() for number in range(6)]
    # The consoles exit before the node resumes, because a client that still waits may repeat its write.
    with ExitStack() as consoles:
        writes = list(zip(map(open_writer, ["quic", "http", "redis"] * 2), keys, strict=True))
        # These reads show the node that its disk is slow.
        with cluster.slow(100):
            connect(node.resp_port).pipeline([("GET", key_of(number).decode()) for number in range(10, 20)])
        with cluster.slow(900_000):
            for write, key in writes[:3]:
                write(key)
            node.wait_for_metric("storage_waiting_requests", 3)
            node.process.send_signal(signal.SIGSTOP)
        for write, key in writes[3:]:
            write(key)
        # The pause must count as a stall.
        time.sleep(2)
    other = connect(cluster.nodes["n1"].resp_port)
    for key in keys:
        other.call("SET", key, "newer")
    node.process.send_signal(signal.SIGCONT)
    rejections = ["transport_stalled_writes_total", "transport_requests_rejected_total"]
    wait_until("all writes are rejected", lambda: sum(map(node.metric, rejections)) == len(keys))
    values = [connect(node.resp_port, "all").call("GET", key) for key in keys]
    if set(values) != {"newer"}:
        cluster.fail(f"a late write has replaced a newer one: {values}")
    print("on each protocol, a write that waited for the disk and one that waited in a socket were rejected")


PARTS = [disk, disks, blobs, pause]
