"""The parts that measure joins, and the costs of large clusters. Traffic is that of the whole loopback interface."""

import argparse
import json
import statistics
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from figures import TURNS, report, seconds
from nodes import ScaleCluster, load, wait_until

SIZES = [3, 12, 30, 60]
KEYS = 30_000
# The requests per second of the measured loads, which 60 nodes can serve on two cores.
RATE = 1000


def counters(cluster: ScaleCluster) -> Counter[str]:
    loopback = Path("/proc/net/dev").read_text().partition(" lo:")[2].split()
    return Counter(bytes=int(loopback[0]), packets=int(loopback[1]), cpu=cluster.cpu_seconds(), time=time.monotonic())


def cost(cluster: ScaleCluster, action: Callable[[], object]) -> Counter[str]:
    before = counters(cluster)
    action()
    return counters(cluster) - before


def costs_of(cluster: ScaleCluster) -> dict[str, float]:
    """Returns the rows of the table. The costs of the idle cluster are subtracted from all others."""
    idle = cost(cluster, lambda: time.sleep(5))

    def extra(unit: str, command: str) -> float:
        # A status reuses the probes of the last half second.
        time.sleep(1)
        used = cost(cluster, lambda: cluster.command(command, allowed_exits=(0, 5)))
        return used[unit] - idle[unit] * used["time"] / idle["time"]

    def median(unit: str, command: str) -> float:
        return statistics.median(extra(unit, command) for _ in range(TURNS))

    def request_us(bucket: str, reads: int) -> float:
        """Subtracts a short run from a long one, which removes the handshakes and the preload."""
        command = f"cluster bench --bucket {bucket} --reads {reads} --rate {RATE} --records 1000"
        _warm_up, short, long = (extra("cpu", f"{command} --duration {duration}s") for duration in (1, 1, 6))
        return (long - short) / (5 * RATE) * 1e6

    ranges = json.loads(cluster.command("cluster ring --json"))["partitions"]
    firsts = Counter(it["owners"][0] for it in ranges for _ in range(it["first"], it["last"] + 1))
    return {
        "CPU of an idle node, % of a core": 100 * idle["cpu"] / idle["time"] / len(cluster.nodes),
        "Packets of `cluster status`": median("packets", "cluster status"),
        "Packets of `cluster status --until-safe`": median("packets", "cluster status --until-safe"),
        f"KiB of a listing of {KEYS:,} keys": median("bytes", "list key: --bucket lww") / 1024,
        "Most first replicas of one node, to the mean": max(firsts.values()) * len(cluster.nodes) / firsts.total(),
        "CPU of a put on all nodes, µs": request_us("lww", 0),
        "CPU of a quorum get, µs": request_us("lww", 1),
        "CPU of a get with a maximum staleness of 2 s, µs": request_us("bounded", 1),
    }


def sizes(options: argparse.Namespace, _cleanup: ExitStack) -> None:
    """Prints a table of the costs of requests at 3, 12, 30 and 60 nodes."""
    columns = []
    for size in SIZES:
        print(f"measuring {size} nodes", flush=True)
        with ExitStack() as cleanup:
            cluster = ScaleCluster(options.binary, cleanup, size, memory_mib=128, replication_factor=3)
            cluster.command("bucket create bounded --kind lww --max-staleness 2s")
            load(cluster.first.resp_port, range(KEYS))
            columns.append(costs_of(cluster))
    print(f"| Nodes | {' | '.join(map(str, SIZES))} |\n|---|{'--:|' * len(SIZES)}")
    for row in columns[0]:
        print(f"| {row} | {' | '.join(f'{column[row]:,.{2 if column[row] < 10 else 0}f}' for column in columns)} |")


def joins(options: argparse.Namespace, _cleanup: ExitStack) -> None:
    """Adds one node, or three at once, to three loaded nodes."""
    for names in [["n3"], ["n3", "n4", "n5"]]:
        with ExitStack() as cleanup:
            cluster = ScaleCluster(options.binary, cleanup)
            loading = load(cluster.first.resp_port, range(options.keys))
            cluster.wait_until_compacted()
            added = [cluster.add(name, "--join manual") for name in names]
            wait_until("the nodes are known", lambda: all(name in cluster.command("cluster members") for name in names))
            joining = seconds(lambda: cluster.command(f"cluster join {' '.join(names)}"))
            report(f"join of {len(names)} to 3 nodes, to the load", joining, loading, "s", None)
            copied = sum(node.metric("repair_keys_total") for node in cluster.nodes.values())
            minimum = sum(node.metric("storage_keys") for node in added)
            report(f"keys copied in a join of {len(names)}, to the minimum", copied, minimum, "keys", 1.01)


def buckets(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Backs up 50 buckets with one key each."""
    cluster = ScaleCluster(options.binary, cleanup)
    for number in range(50):
        cluster.command(f"bucket create b{number}")
        cluster.command(f"put key{number} value --bucket b{number}")
    report("packets of a backup, to its buckets", cost(cluster, cluster.back_up)["packets"], 50, "", None)


PARTS = [sizes, joins, buckets]
