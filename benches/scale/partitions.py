"""The parts that measure copies and repairs, and how costs grow with the keys in one partition.

Partitions grow with the data: one partition of 4 million keys stands for a cluster of a billion. Each key is written
twice, so that the current versions do not have consecutive dots. Traffic is that of the whole loopback interface, and
includes the clients.
"""

import argparse
import http.client
import json
import random
import signal
import statistics
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from figures import TURNS, report
from nodes import MIB, Node, ScaleCluster, key_of, load, value_of, verify

# The smallest partitions have this many keys. A cluster has 256 of them, so that its start does not dominate the costs.
SMALL_KEYS = 1000
REQUESTS = 2000
# A catch-up misses the same share of the keys at each size, so that as many differences share a Merkle leaf.
MISSED_PERCENT = 5
FEW_MISSED_KEYS = 100
# Only the benchmark starts repairs.
FLAGS = "--anti-entropy off --hinted-handoff off"


def usage(cluster: ScaleCluster) -> Counter[str]:
    """Returns the running totals of the nodes: CPU seconds, bytes written and bytes sent."""
    running = {name: node for name, node in cluster.nodes.items() if node.process.poll() is None}
    totals = Counter({f"thread of {name}": node.request_thread_seconds() for name, node in running.items()})
    totals["cpu"] = sum(node.cpu_seconds() for node in running.values())
    totals["written"] = sum(node.io_mib("wchar") for node in running.values()) * MIB
    totals["sent"] = int(Path("/proc/net/dev").read_text().partition(" lo:")[2].split()[0])
    totals["time"] = time.monotonic()
    return totals


def cost(cluster: ScaleCluster, action: Callable[[], object], count: int) -> dict[str, float]:
    """Returns the costs of `action` for each of `count` keys or requests. CPU times are in microseconds."""
    before = usage(cluster)
    action()
    used = usage(cluster) - before
    scale = {"written": 1, "sent": 1}
    return defaultdict(float, {name: total / count * scale.get(name, 1e6) for name, total in used.items()})


def copy_cost(cluster: ScaleCluster, keys: int) -> dict[str, float]:
    """Rebuilds n2 on an empty disk, and returns the costs for each key."""
    with ExitStack() as down:
        down.enter_context(cluster.killed("n2", wipe=True))
        return cost(cluster, lambda: (down.close(), cluster.wait_until_rebuilt("n2", keys)), keys)


class HttpClient:
    """Sends requests for random keys of the bucket `lww`, one at a time."""

    def __init__(self, node: Node, keys: int, cleanup: ExitStack) -> None:
        self.connection = cleanup.enter_context(closing(http.client.HTTPConnection(node.http_address)))
        self.keys = keys
        self.session = "causal"

    def send(self, method: str, path: str, body: bytes | None = None, **headers: str) -> http.client.HTTPResponse:
        self.connection.request(method, f"/v1/buckets/lww/keys{path}", body, headers)
        response = self.connection.getresponse()
        text = response.read()
        if response.status >= 300 and response.status != 404:
            raise RuntimeError(f"{method} {path} failed: {text!r}")
        return response

    def path(self) -> str:
        return f"/{key_of(random.randrange(self.keys)).decode()}"

    def get(self) -> None:
        self.send("GET", self.path())

    def put(self) -> None:
        number = random.randrange(self.keys)
        self.send("PUT", f"/{key_of(number).decode()}", value_of(number))

    def get_in_session(self) -> None:
        self.session = self.send("GET", self.path(), **{"Chinwag-Session": self.session}).headers["Chinwag-Session"]

    def list_page(self) -> None:
        self.send("GET", f"?prefix={self.path()[1:-2]}")


@contextmanager
def repeating(action: Callable[[], object], pause_seconds: float) -> Iterator[None]:
    """Repeats `action` on another thread. A failure ends the benchmark."""
    is_done = threading.Event()

    def repeat() -> None:
        while not is_done.wait(pause_seconds):
            action()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            is_done.set()
        running.result()


def hundred_requests_per_second(client: HttpClient) -> AbstractContextManager[None]:
    return repeating(lambda: (client.get(), client.put()), 0.02)


def longest_pause_ms(node: Node, cleanup: ExitStack, wait: Callable[[], object]) -> float:
    """Returns the most CPU time that the request thread uses while one small request waits, until `wait` returns."""
    client = HttpClient(node, 1, cleanup)
    pauses = [0.0]

    def probe() -> None:
        before = node.request_thread_seconds()
        client.send("GET", f"{client.path()}?local=true")
        pauses.append(node.request_thread_seconds() - before)

    with repeating(probe, 0.001):
        wait()
    return max(pauses) * 1000


def limit_bandwidth(cluster: ScaleCluster, bytes_per_second: int) -> None:
    cluster.config_file.write_text(f"repair_bandwidth = {bytes_per_second}\n")
    for node in cluster.nodes.values():
        node.process.send_signal(signal.SIGHUP)


def loaded_cluster(binary: Path, cleanup: ExitStack, partitions: int, keys: int, length: int = 100) -> ScaleCluster:
    """Writes each key twice to a single node, which is faster than to three, and then adds the other two."""
    flags = f"{FLAGS} --partitions {partitions}"
    cluster = ScaleCluster(binary, cleanup, size=1, replication_factor=3, flags=flags)
    load(cluster.first.resp_port, [number // 2 for number in range(2 * keys)], length, level="one")
    loaded_at = time.monotonic()
    for name in ("n1", "n2"):
        cluster.add(name)
        cluster.wait_until_rebuilt(name, keys)
    cluster.wait_until_stable()
    cluster.wait_until_compacted()
    # The Merkle trees do extra work for keys of the last 25 seconds, of which a large cluster has few.
    time.sleep(max(0, loaded_at + 25 - time.monotonic()))
    return cluster


def repair(cluster: ScaleCluster, name: str) -> int:
    """Repairs a node, and returns the number of keys that differed."""
    result = json.loads(cluster.run(f"cluster repair --json --connect {cluster.nodes[name].address} --timeout 10m"))
    return result["keys_received"] + result["keys_sent"]


def costs_at(binary: Path, cleanup: ExitStack, partitions: int, keys: int) -> dict[str, float]:
    """Returns one column of the table."""
    cluster = loaded_cluster(binary, cleanup, partitions, keys)
    column = {}

    def record(name: str, costs: dict[str, float]) -> None:
        for unit, label in [("cpu", "CPU, µs"), ("written", "bytes written"), ("sent", "bytes sent")]:
            column[f"{name}: {label}"] = costs[unit]
        print(f"  measured: {name}", file=sys.stderr, flush=True)

    def record_requests(suffix: str) -> None:
        client = HttpClient(cluster.first, keys, cleanup)
        kinds = {"Get": client.get, "Put": client.put, "Get in a session": client.get_in_session}
        for name, send in {**kinds, "Page of 100 listed keys": client.list_page}.items():
            record(name + suffix, cost(cluster, lambda send=send: [send() for _ in range(REQUESTS)], REQUESTS))

    def catch_up_cost(missed: int) -> dict[str, float]:
        stopped = cluster.nodes["n2"]
        stopped.process.terminate()
        stopped.process.wait()
        load(cluster.first.resp_port, random.sample(range(keys), missed))
        cluster.start("n2", stopped.flags)
        cluster.wait_until_stable()
        return cost(cluster, lambda: repair(cluster, "n2"), missed)

    record_requests("")
    record(f"Repair of {FEW_MISSED_KEYS} keys, for each", catch_up_cost(FEW_MISSED_KEYS))
    record(f"Catch-up on {MISSED_PERCENT} % of the keys, for each", catch_up_cost(keys * MISSED_PERCENT // 100))
    load(cluster.first.resp_port, random.choices(range(keys), k=100_000))
    column["Longest pause in a minute with a checkpoint, ms"] = longest_pause_ms(
        cluster.first, cleanup, lambda: time.sleep(65)
    )

    idle = copy_cost(cluster, keys)
    record("Copy, for each key", idle)
    column["Copy, for each key: the receiver's request thread, µs"] = idle["thread of n2"]
    with hundred_requests_per_second(HttpClient(cluster.first, keys, cleanup)):
        record("Copy beside 100 requests a second, for each key", copy_cost(cluster, keys))

    cluster.restart("n2", wipe=True)
    cluster.wait_until_stored("n2", 1)
    column["Longest pause during a copy, ms"] = longest_pause_ms(
        cluster.nodes["n2"], cleanup, lambda: cluster.wait_until_stored("n2", keys // 3)
    )
    limit_bandwidth(cluster, 1 << 10)
    cluster.wait_until_compacted()
    record_requests(" during a copy")
    if cluster.nodes["n2"].metric("storage_keys") >= keys:
        cluster.fail("the copy ended before the requests did")
    limit_bandwidth(cluster, 64 << 20)
    finish_copy_despite_kills(cluster, cleanup, keys)
    return column


def finish_copy_despite_kills(cluster: ScaleCluster, cleanup: ExitStack, keys: int) -> None:
    """Kills the receiver of a running copy and then each sender, and fails unless the copy ends with every key right."""
    for victim, contact, fifths in [("n2", "n0", 3), ("n1", "n0", 4), ("n0", None, 5)]:
        cluster.restart(victim)
        with ExitStack() as requests:
            if contact:
                cluster.wait_until_reachable()
                requests.enter_context(hundred_requests_per_second(HttpClient(cluster.nodes[contact], keys, cleanup)))
            cluster.wait_until_stored("n2", keys * fifths // 5)
    cluster.wait_until_rebuilt("n2", keys)
    cluster.wait_until_stable()
    # Equal Merkle roots cover every record.
    if repair(cluster, "n2") or any(node.metric("storage_keys") != keys for node in cluster.nodes.values()):
        cluster.fail("the rebuilt node differs from its peers")
    verify(cluster.nodes["n2"].resp_port, range(0, keys, 100))
    print(f"  a copy of {keys:,} keys survived a SIGKILL of each node", file=sys.stderr, flush=True)


def partitions(options: argparse.Namespace, _cleanup: ExitStack) -> None:
    """Prints the costs of requests, copies and repairs with 1,000 keys, a tenth of --keys, and --keys in a partition."""
    columns = {}
    for count, keys in [(256, SMALL_KEYS), (1, options.keys // 10), (1, options.keys)]:
        print(f"{keys:,} keys in a partition", file=sys.stderr, flush=True)
        with ExitStack() as cleanup:
            columns[keys] = costs_at(options.binary, cleanup, count, count * keys)
    print("| Keys in a partition |", *(f"{keys:,} |" for keys in columns), "Growth |\n|---|--:|--:|--:|--:|")
    for name in columns[SMALL_KEYS]:
        figures = [column[name] for column in columns.values()]
        growth = f"{figures[-1] / figures[0]:.2f}" if figures[0] else ""
        print(f"| {name} |", *(f"{figure:,.{int(figure < 100)}f} |" for figure in figures), growth, "|")


def copies(options: argparse.Namespace, _cleanup: ExitStack) -> None:
    """Measures the CPU time of copying small keys and values of 1 MiB, and of a restore. Use it with --baseline."""
    for name, keys, length in [("a small key", options.keys, 100), ("1 MiB", 300, MIB)]:
        with ExitStack() as turn:
            cluster = loaded_cluster(options.binary, turn, 256, keys, length)
            turns = [copy_cost(cluster, keys) for _ in range(TURNS)]
            costs = {unit: statistics.median(costs[unit] for costs in turns) for unit in turns[0]}
            senders = costs["thread of n0"] + costs["thread of n1"]
            report(
                f"copy of {name}: the receiver's request thread, to all threads",
                costs["thread of n2"],
                costs["cpu"],
                "µs",
                None,
            )
            report(f"copy of {name}: the senders' request threads, to all threads", senders, costs["cpu"], "µs", None)
            report(f"copy of {name}: all threads, to the time", costs["cpu"], costs["time"], "µs", None)
            report(f"copy of {name}: bytes written, to the value", costs["written"], length, "bytes", None)
            if length < MIB:
                target = ScaleCluster(options.binary, turn)
                costs = cost(target, partial(target.command, f"cluster restore {cluster.back_up()}"), keys)
                report(
                    "restore of a small key: the time, to the nodes' CPU time", costs["time"], costs["cpu"], "µs", None
                )
                report(
                    "restore of a small key: the nodes' CPU time, to the time", costs["cpu"], costs["time"], "µs", None
                )


PARTS = [partitions, copies]
