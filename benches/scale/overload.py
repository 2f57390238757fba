"""The parts that overload real nodes: with too many requests, one hot key, one busy thread or many watches.

The parts `sweep`, `resend`, `heavy_writes` and `hot_key` limit each node's CPU time to `--cores` with a cgroup, and need
root and the cpu controller of cgroups version 1.
"""

import argparse
import asyncio
import itertools
import json
import random
import resource
import signal
import struct
import subprocess
import time
import urllib.request
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

from figures import report
from nodes import MIB, ScaleCluster
from resp.servers import Connection

CPU_CGROUPS = Path("/sys/fs/cgroup/cpu")
SECONDS = 8
# A client gives up after this long, so a later success does not count.
TIMEOUT_SECONDS = 5
LOAD_FACTORS = [2, 5, 10]
# The number of clients that measure the capacity, each of which waits for its response.
CAPACITY_CLIENTS = 900
KEYS = 10_000
WATCHES = 10_000


@contextmanager
def limited_cpu(cluster: ScaleCluster, cores: float) -> Iterator[None]:
    with ExitStack() as cleanup:
        for pid in cluster.pids:
            cgroup = CPU_CGROUPS / f"chinwag-{pid}"
            cgroup.mkdir()
            cleanup.callback(cgroup.rmdir)
            (cgroup / "cpu.cfs_quota_us").write_text(str(round(cores * 100_000)))
            (cgroup / "cgroup.procs").write_text(str(pid))
            cleanup.callback((CPU_CGROUPS / "cgroup.procs").write_text, str(pid))
        yield


class Client(asyncio.Protocol):
    """One connection, whose replies come in the order of its requests."""

    def __init__(self, request: Callable[[], bytes], outcomes: Counter[str], depth: int) -> None:
        self.request = request
        self.outcomes = outcomes
        self.depth = depth
        self.sent_at: deque[float] = deque()
        self.unparsed = b""

    def connection_made(self, transport: asyncio.Transport) -> None:
        self.transport = transport

    def send(self, count: int) -> None:
        self.sent_at.extend([time.monotonic()] * count)
        self.transport.write(b"".join(self.request() for _ in range(count)))

    def data_received(self, data: bytes) -> None:
        *lines, self.unparsed = (self.unparsed + data).split(b"\r\n")
        for outcome in filter(None, map(outcome_of, lines)):
            is_late = time.monotonic() - self.sent_at.popleft() > TIMEOUT_SECONDS
            self.outcomes["unknown" if is_late else outcome] += 1
        if not self.sent_at:
            self.send(self.depth)


def outcome_of(line: bytes) -> str | None:
    """Returns the outcome that a Redis reply or an HTTP status line reports."""
    if line.startswith((b":", b"+")) or b"HTTP/1.1 2" in line:
        return "ok"
    if line.startswith(b"-TRYAGAIN") or b"HTTP/1.1 503" in line:
        return "rejected"
    return "unknown" if line.startswith(b"-") or b"HTTP/1.1 " in line else None


async def connect(
    ports: Sequence[int], count: int, request: Callable[[], bytes], outcomes: Counter[str], depth: int = 0
) -> list[Client]:
    """Opens `count` connections. Each sends `depth` requests, and as many again once it has all their replies."""
    clients = [Client(request, outcomes, depth) for _ in range(count)]
    for client, port in zip(clients, itertools.cycle(ports)):
        await asyncio.get_running_loop().create_connection(lambda client=client: client, "127.0.0.1", port)
    for client in clients:
        client.send(depth)
    return clients


async def wait_for_replies(clients: Sequence[Client]) -> None:
    while any(client.sent_at and not client.transport.is_closing() for client in clients):
        await asyncio.sleep(0.05)


async def finish(clients: Sequence[Client]) -> None:
    """Waits for the outstanding replies, and closes the connections."""
    for client in clients:
        client.depth = 0
    await wait_for_replies(clients)
    for client in clients:
        client.transport.close()


async def closed_loop(
    ports: Sequence[int], count: int, depth: int, request: Callable[[], bytes]
) -> tuple[Counter, Counter]:
    """Returns the outcomes of the measured seconds, and those of all requests."""
    outcomes: Counter[str] = Counter()
    clients = await connect(ports, count, request, outcomes, depth)
    await asyncio.sleep(2)
    before = outcomes.copy()
    await asyncio.sleep(SECONDS)
    measured = outcomes - before
    await finish(clients)
    return measured, outcomes


async def open_loop(
    ports: Sequence[int],
    count: int,
    depth: int,
    request: Callable[[], bytes],
    rate: float,
    limit: AbstractContextManager,
) -> Counter[str]:
    """Returns the outcomes of the measured seconds. A request fails in the client if its connection has `depth` in flight.

    The `limit` begins once every connection has had a response, because accepting a connection costs more than a request.
    """
    outcomes: Counter[str] = Counter()
    clients = await connect(ports, count, request, outcomes)
    for client in clients:
        client.send(1)
    await wait_for_replies(clients)
    next_client = itertools.cycle(clients)

    async def offer_for(seconds: float) -> Counter[str]:
        began, offered, before = time.monotonic(), 0, outcomes.copy()
        while (elapsed := time.monotonic() - began) < seconds:
            for client in itertools.islice(next_client, due := int(elapsed * rate) - offered):
                if len(client.sent_at) < depth:
                    client.send(1)
            offered += due
            await asyncio.sleep(0.005)
        return outcomes - before

    with limit:
        await offer_for(TIMEOUT_SECONDS)
        measured = await offer_for(SECONDS)
    await finish(clients)
    return measured


def increment(prefix: str = "counter") -> bytes:
    return b"INCR %s:%d\r\n" % (prefix.encode(), random.randrange(KEYS))


def http_put() -> bytes:
    path = b"/v1/buckets/lww/keys/%d" % random.randrange(KEYS)
    return b"PUT %s HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 1\r\n\r\n1" % path


def http_ports(cluster: ScaleCluster) -> list[int]:
    return [int(node.http_address.partition(":")[2]) for node in cluster.nodes.values()]


def resp_ports(cluster: ScaleCluster) -> list[int]:
    return [node.resp_port for node in cluster.nodes.values()]


def bench(cluster: ScaleCluster, flags: str, seconds: int = SECONDS) -> dict:
    """Runs `cluster bench`, and returns the sums of its gets and puts. Requests that are overdue at the end are not sent."""
    process = cluster.spawn(
        f"cluster bench --json --bucket lww --records 100 --duration 1h --connect {cluster.first.address} {flags}"
    )
    time.sleep(seconds)
    process.send_signal(signal.SIGINT)
    result = json.loads(process.communicate()[0])
    return {field: result["get"][field] + result["put"][field] for field in ("succeeded", "failed", "per_second")}


def over_quic(cluster: ScaleCluster, cores: float, rate: float | None) -> Counter[str]:
    """Returns the outcomes of `SECONDS` seconds of puts at an offered `rate`. Without a rate, it measures the capacity."""

    def started() -> float:
        labels = [f'request="put",outcome="{outcome}"' for outcome in ("ok", "unknown")]
        return sum(node.metric("requests_total", label) for node in cluster.nodes.values() for label in labels)

    flags = f"--rate {rate:.0f} --connections 16" if rate else f"--clients {CAPACITY_CLIENTS}"
    bench(cluster, "--rate 1", 1)
    before = started()
    with limited_cpu(cluster, cores):
        result = bench(cluster, f"--reads 0 {flags}", TIMEOUT_SECONDS + SECONDS)
    ok = result["per_second"] * SECONDS
    return Counter(ok=ok, unknown=ok * ((started() - before) / max(result["succeeded"], 1) - 1))


def over_tcp(
    ports: Sequence[int],
    connections: int,
    request: Callable[[], bytes],
    cluster: ScaleCluster,
    cores: float,
    rate: float | None,
    capacity_clients: int = CAPACITY_CLIENTS,
) -> Counter[str]:
    """Like `over_quic`, with at most 9,000 requests in flight."""
    limit = limited_cpu(cluster, cores)
    if rate:
        return asyncio.run(open_loop(ports, connections, 9000 // connections, request, rate, limit))
    with limit:
        return asyncio.run(closed_loop(ports, capacity_clients, 1, request))[0]


def sweep(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Offers up to ten times the capacity for writes over each protocol, to nodes that have `--cores` each."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    cluster = ScaleCluster(options.binary, cleanup)
    protocols = {
        "QUIC": over_quic,
        "HTTP": partial(over_tcp, http_ports(cluster), 9000, http_put),
        "Redis": partial(over_tcp, resp_ports(cluster), 90, increment),
    }
    for protocol, outcomes_at in protocols.items():
        capacity = outcomes_at(cluster, options.cores, None)["ok"] / SECONDS
        for factor in LOAD_FACTORS:
            outcomes = outcomes_at(cluster, options.cores, factor * capacity)
            case, unknown = f"{protocol} at {factor} times the capacity", outcomes["unknown"]
            report(f"{case}: successes, to the capacity", outcomes["ok"] / SECONDS, capacity, "/s", None)
            report(f"{case}: unknown writes, to started ones", unknown, unknown + outcomes["ok"], "", 0.2)
            cluster.wait_until_compacted()
    report("the nodes' peak memory, to their limit", cluster.peak_mib(), cluster.memory_mib, "MiB", 1)


def resend(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Lets 90 Redis connections pipeline 100 increments and resend at once, to nodes that have `--cores` each."""
    cluster = ScaleCluster(options.binary, cleanup)
    with limited_cpu(cluster, options.cores):
        moderate, _ = asyncio.run(closed_loop(resp_ports(cluster), 90, 10, increment))
        heavy, total = asyncio.run(closed_loop(resp_ports(cluster), 90, 100, lambda: increment("heavy")))
    cluster.wait_until_compacted()
    replies = Connection(cluster.first.resp_port).pipeline([["GET", f"heavy:{number}"] for number in range(KEYS)])
    applied = sum(int(value or 0) for _, value in replies)
    report("successes under overload, to a moderate load", heavy["ok"] / SECONDS, moderate["ok"] / SECONDS, "/s", None)
    report(
        "rejections under overload, to the successes", heavy["rejected"] / SECONDS, heavy["ok"] / SECONDS, "/s", None
    )
    report("applied increments without a success, to all applied ones", applied - total["ok"], applied, "", 0.2)


def heavy_writes(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Offers five times the capacity for MSET of 200 keys, and for values of 30 KB, to nodes that have `--cores` each."""

    def mset(keys: int, length: int) -> bytes:
        pairs = (b"$5\r\n%05d\r\n$%d\r\n%s\r\n" % (random.randrange(KEYS), length, b"v" * length) for _ in range(keys))
        return b"*%d\r\n$4\r\nMSET\r\n%s" % (1 + 2 * keys, b"".join(pairs))

    cluster = ScaleCluster(options.binary, cleanup)
    for case, request in [("200 keys", partial(mset, 200, 1)), ("30 KB", partial(mset, 1, 30_000))]:
        outcomes_at = partial(over_tcp, resp_ports(cluster), 90, request, cluster, options.cores, capacity_clients=9)
        capacity = outcomes_at(None)["ok"] / SECONDS
        outcomes = outcomes_at(5 * capacity)
        unknown = outcomes["unknown"]
        report(f"{case}: successes, to the capacity", outcomes["ok"] / SECONDS, capacity, "/s", None)
        report(f"{case}: unknown writes, to started ones", unknown, unknown + outcomes["ok"], "", 0.2)
        cluster.wait_until_compacted()


def hot_key(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Measures the writes of other keys beside writers and readers of small sets, and of one set of 1,000 members."""
    cluster = ScaleCluster(options.binary, cleanup)
    ports = resp_ports(cluster)
    Connection(ports[0]).call("SADD", "large", *map(str, range(1000)))
    cleanup.enter_context(limited_cpu(cluster, options.cores))

    async def other_writes(writers: int, readers: int, member: Callable[[], bytes]) -> Counter[str]:
        *_, (measured, _) = await asyncio.gather(
            closed_loop(ports, writers, 1, lambda: b"SADD %s\r\n" % member()),
            closed_loop(ports, readers, 1, lambda: b"SISMEMBER %s\r\n" % member()),
            closed_loop(ports, 1, 1, increment),
        )
        return measured

    def small_member() -> bytes:
        return b"small:%d %d" % (random.randrange(64), random.randrange(10))

    for writers, readers in [(64, 0), (6, 0), (32, 32), (1, 63)]:
        small = asyncio.run(other_writes(writers, readers, small_member))
        large = asyncio.run(other_writes(writers, readers, lambda: b"large %d" % random.randrange(1000)))
        case = f"{writers} writers, {readers} readers"
        report(f"{case}: other writes, to small sets", large["ok"] / SECONDS, small["ok"] / SECONDS, "/s", None)
        report(f"{case}: failed other writes, to all", large.total() - large["ok"], large.total(), "", 0)


def large_hash(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Measures the CPU time and the bytes written for HSET on a hash of 1,000 fields, with 1 and with 16 in flight."""
    cluster = ScaleCluster(options.binary, cleanup)
    Connection(cluster.first.resp_port).call("HSET", "hash", *(str(number // 2) for number in range(2000)))

    def totals() -> tuple[float, float]:
        nodes = cluster.nodes.values()
        return sum(node.cpu_seconds() for node in nodes), sum(node.io_mib("wchar") for node in nodes) * MIB

    for in_flight in (1, 16):
        before = totals()
        load = closed_loop(
            [cluster.first.resp_port], in_flight, 1, lambda: b"HSET hash %d 1\r\n" % random.randrange(1000)
        )
        measured, total = asyncio.run(load)
        cpu, written = ((after - earlier) / total["ok"] for earlier, after in zip(before, totals(), strict=True))
        report(f"{in_flight} in flight: CPU time, to the time", cpu * 1e6, SECONDS / measured["ok"] * 1e6, "µs", None)
        report(f"{in_flight} in flight: bytes written, to one", written, 1, "bytes", None)


def busy_thread(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Counts the QUIC requests that fail while 200 connections pipeline PING to a node's only gateway thread."""
    cluster = ScaleCluster(options.binary, cleanup, size=1, flags="--gateway-threads 1")
    command = f"redis-benchmark -p {cluster.first.resp_port} -c 200 -P 10000 -n 2000000000 -q PING"
    pings = cleanup.enter_context(
        subprocess.Popen(command.split(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    )
    cleanup.callback(pings.kill)
    failed = 0
    for _ in range(20):
        time.sleep(0.5)
        failed += (
            cluster.spawn(f"put key value --bucket lww --timeout 1s --connect {cluster.first.address}").wait() != 0
        )
    report("failed QUIC requests, to all", failed, 20, "", 0)


def hasty_client(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Counts the gets with a timeout of 4 ms that an idle node rejects, beside gets with a timeout of 1 ms."""
    cluster = ScaleCluster(options.binary, cleanup, size=1)
    flags = f"--bucket lww --records 1 --reads 1 --connect {cluster.first.address}"
    cluster.spawn(f"cluster bench {flags} --clients 4000 --duration 100ms --timeout 1ms").wait()
    result = bench(cluster, "--reads 1 --rate 500 --timeout 4ms")
    report("failed gets, to all", result["failed"], result["succeeded"] + result["failed"], "", 0)


async def hold_watches(address: str, paths: Sequence[str], statuses: Counter[bool]) -> None:
    """Sends long polls over one HTTP/2 connection, as a proxy does. Counts the responses by whether they succeed."""

    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload

    def literal(name_index: int, value: str) -> bytes:
        """Encodes a header, by sections 5.1 and 6.2.2 of RFC 7541."""
        rest = len(value) - 127
        length = [len(value)] if rest < 0 else [127, rest] if rest < 128 else [127, rest & 127 | 128, rest >> 7]
        return bytes([name_index, *length]) + value.encode()

    headers, settings, window_update, status_200 = 1, 4, 8, b"\x88"
    reader, writer = await asyncio.open_connection(*address.split(":"))
    writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(settings, 0, 0, b"") + frame(settings, 1, 0, b""))
    writer.write(frame(window_update, 0, 0, struct.pack(">I", 1 << 30)))
    for index, path in enumerate(paths):
        writer.write(frame(headers, 5, 2 * index + 1, b"\x82\x86" + literal(1, address) + literal(4, path)))
    responses = 0
    while responses < len(paths):
        head = await reader.readexactly(9)
        payload = await reader.readexactly(int.from_bytes(head[:3]))
        if head[3] == headers:
            statuses[payload.startswith(status_200)] += 1
            responses += 1
    writer.close()


def many_watches(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Holds 10,000 long polls from one host for 20 s, and measures the node's memory and CPU time."""
    cluster = ScaleCluster(options.binary, cleanup)
    node = cluster.first

    def cursor_of(key: int) -> str:
        with urllib.request.urlopen(f"http://{node.http_address}/v1/buckets/lww/watch?key={key}&wait=0s") as response:
            return json.load(response)["cursor"]

    paths = [f"/v1/buckets/lww/watch?key={key}&wait=20s&cursor={cursor_of(key)}" for key in range(WATCHES)]
    statuses: Counter[bool] = Counter()

    async def hold_all() -> None:
        await asyncio.gather(
            *(hold_watches(node.http_address, paths[at : at + 100], statuses) for at in range(0, WATCHES, 100))
        )

    cpu_before, began = node.cpu_seconds(), time.monotonic()
    asyncio.run(hold_all())
    report("failed watches, to all", statuses[False], WATCHES, "", 0)
    report("the node's peak memory, to its limit", node.peak_mib(), cluster.memory_mib, "MiB", 1)
    report("the node's CPU time, to the time", node.cpu_seconds() - cpu_before, time.monotonic() - began, "s", None)


PARTS = [sweep, resend, heavy_writes, hot_key, large_hash, busy_thread, hasty_client, many_watches]
