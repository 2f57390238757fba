#!/usr/bin/env python3
"""Compares the CPU time that two chinwag binaries need for one operation, alone and among many.

Each binary runs three nodes that sync each write. The clusters take turns, so that a change in the machine's
load affects both. The script needs Linux, an otherwise idle machine, redis-cli and redis-benchmark.
"""

import argparse
import http.client
import json
import random
import statistics
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[2] / folder) for folder in ("benches", "tests/scripts")]

from nodes import LWW, VALUE_BYTES, ScaleCluster, key_of, load

TYPED = 0
REGISTER = 2
KEYS = 20_000
BATCH = 100
VALUE = "v" * VALUE_BYTES
RANDOM_KEY = "key:__rand_int__"

# Loads a cluster, and returns the number of operations.
Workload = Callable[[ScaleCluster], int]


def redis(database: int, command: str, requests: int, *, keys: int = 1, pipeline: int = 1) -> Workload:
    """Returns the workload of one connection, in whose command the arguments are repeated `keys` times."""
    name, *arguments = command.split()

    def run(cluster: ScaleCluster) -> int:
        options = (
            f"-p {cluster.first.resp_port} --dbnum {database} -c 1 -r {KEYS} -n {requests} -P {pipeline} -q"
        )
        subprocess.run(
            ["redis-benchmark", *options.split(), name, *arguments * keys], check=True, capture_output=True
        )
        return requests * keys

    return run


def put_many(cluster: ScaleCluster) -> int:
    """Sends the HTTP requests of the Python client's `put_many`."""
    requests = 200
    with closing(http.client.HTTPConnection(cluster.first.http_address)) as connection:
        for _ in range(requests):
            puts = [
                {"key": key_of(number).decode(), "value": VALUE}
                for number in random.sample(range(KEYS), BATCH)
            ]
            connection.request(
                "POST", "/v1/buckets/lww/batch/put", json.dumps(puts), {"Content-Type": "application/json"}
            )
            response = connection.getresponse()
            body = response.read()
            if response.status != 200 or b'"error"' in body:
                raise RuntimeError(f"a batch failed: {body[:500]!r}")
    return requests * BATCH


WORKLOADS: dict[str, Workload] = {
    "get": redis(LWW, f"GET {RANDOM_KEY}", 4000),
    "set": redis(LWW, f"SET {RANDOM_KEY} {VALUE}", 1000),
    "set-typed": redis(TYPED, f"SET {RANDOM_KEY} {VALUE}", 1000),
    "incr": redis(TYPED, "INCR counter", 1000),
    "incr-register": redis(REGISTER, "INCR counter", 1000),
    "incr-pipeline": redis(TYPED, "INCR counter", 3000, pipeline=BATCH),
    "mget": redis(LWW, f"MGET {RANDOM_KEY}", 400, keys=BATCH),
    "mset": redis(LWW, f"MSET {RANDOM_KEY} {VALUE}", 200, keys=BATCH),
    "mset-typed": redis(TYPED, f"MSET {RANDOM_KEY} {VALUE}", 200, keys=BATCH),
    "put-many": put_many,
}


def start(binary: Path, cleanup: ExitStack) -> ScaleCluster:
    cluster = ScaleCluster(binary.resolve(), cleanup, flags="--durability fsync")
    cluster.command(f"bucket create register --kind register --db {REGISTER}")
    load(cluster.first.resp_port, range(KEYS))
    return cluster


def microseconds(cluster: ScaleCluster, workload: Workload) -> float:
    """Returns the CPU time of all nodes for one operation."""
    before = sum(node.cpu_seconds() for node in cluster.nodes.values())
    operations = workload(cluster)
    return (sum(node.cpu_seconds() for node in cluster.nodes.values()) - before) / operations * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the baseline binary")
    parser.add_argument("new", type=Path, help="the binary to compare with the baseline")
    parser.add_argument("cases", nargs="*", help=f"any of {', '.join(WORKLOADS)} (default: all)")
    parser.add_argument(
        "--rounds", type=int, default=9, help="turns of each binary; the median counts (default: 9)"
    )
    options = parser.parse_intermixed_args()
    if unknown := set(options.cases) - set(WORKLOADS):
        parser.error(f"unknown case {min(unknown)}; the cases are {', '.join(WORKLOADS)}")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    with ExitStack() as cleanup:
        clusters = [start(options.old, cleanup), start(options.new, cleanup)]
        print(f"{'case':<14}{'old us':>9}{'new us':>9}{'speedup':>9}")
        for name in options.cases or WORKLOADS:
            turns = [[microseconds(it, WORKLOADS[name]) for it in clusters] for _ in range(options.rounds)]
            old, new = map(statistics.median, zip(*turns, strict=True))
            speedup = statistics.median(before / after for before, after in turns)
            print(f"{name:<14}{old:>9.1f}{new:>9.1f}{speedup:>9.2f}", flush=True)


if __name__ == "__main__":
    main()
