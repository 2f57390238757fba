"""The cases of run.py that start real nodes and load them with `chinwag cluster bench`. They need Linux.

Each case returns the CPU seconds of all nodes together, the peak memory of the largest node in MiB, and the
operations that the CPU time stands for. The load generator is the same binary as the nodes, and is not counted.
"""

import json
import resource
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/scripts"))

from local_cluster import Cluster

MILLION = 1_000_000
WARM_UP_SECONDS = 3

Usage = tuple[float, float, int]


@contextmanager
def start(binary: Path, size: int) -> Iterator[Cluster]:
    with ExitStack() as cleanup:
        yield Cluster(binary, size, cleanup)


def reads_flag(cluster: Cluster, reads: float) -> str:
    """Returns the flag that sets the fraction of gets. The baseline may be 0.2.0, which takes a percentage."""
    if "--read-percent" in cluster.run("cluster bench --help"):
        return f"--read-percent {round(reads * 100)}"
    return f"--reads {reads}"


def under_load(binary: Path, flags: str, reads: float, keys: int, seconds: int) -> Usage:
    """Measures three nodes once the keys are written, and scales their CPU time to a million operations."""
    with start(binary, size=3) as cluster:
        flags += f" {reads_flag(cluster, reads)}"
        command = f"cluster bench --connect {cluster.addresses[0]} --json --duration 1h --timeout 30s --records {keys} {flags}"
        # With huge pages, the receive buffers of 1,000 clients would take 2.2 GiB.
        bench = cluster.spawn(command, MIMALLOC_ALLOW_THP="0")
        # The load generator first reads and writes each key once.
        while cluster.operations() <= 2 * keys:
            if bench.poll() is not None:
                cluster.fail("the load generator stopped early")
            time.sleep(0.5)
        time.sleep(WARM_UP_SECONDS)
        operations_before, cpu_before = cluster.operations(), cluster.cpu_seconds()
        time.sleep(seconds)
        operations = cluster.operations() - operations_before
        cpu_seconds = cluster.cpu_seconds() - cpu_before
        bench.send_signal(signal.SIGINT)
        results = json.loads(cluster.finish(bench))
        if failed := results["get"]["failed"] + results["put"]["failed"]:
            cluster.fail(f"{failed} operations failed")
        return cpu_seconds / operations * MILLION, cluster.peak_mib(), MILLION


def idle(binary: Path) -> Usage:
    with start(binary, size=1) as cluster:
        time.sleep(5)
        # The kernel reports less than one clock tick as 0.
        return max(cluster.cpu_seconds(), 0.01), cluster.peak_mib(), 0


def loaded(binary: Path) -> Usage:
    return under_load(binary, "--clients 64", reads=0.5, keys=4000, seconds=5)


def connections(binary: Path) -> Usage:
    # Each client has its own socket.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    return under_load(binary, "--connections 334 --clients 1000", reads=1, keys=4000, seconds=5)


def million_keys(binary: Path) -> Usage:
    # The Merkle trees remember 25 seconds of writes.
    return under_load(binary, "--clients 256", reads=0, keys=MILLION, seconds=30)
