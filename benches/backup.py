#!/usr/bin/env python3
"""Measures what a cluster backup costs the nodes and their clients, and restores it into a smaller cluster.

Three nodes store the keys, and clients send quorum gets and puts at a fixed rate. The script runs one backup in rounds
until it is complete. Each round measures the clients' 99th percentile latency while the backup is suspended, and then
while it runs. The script exits with 1 if the backup more than doubles that latency in the median round, if a node
exceeds its memory limit, or if a request fails or a key is missing. It needs Linux and an otherwise idle machine.
"""

import argparse
import json
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from real_nodes import MEMORY_LIMIT_MIB, MILLION, Cluster, start

CLIENT_KEYS = 2000
SLOWDOWN_MAX = 2


def spawn_json(cluster: Cluster, command: str) -> subprocess.Popen[str]:
    return cluster.spawn(f"{command} --connect {cluster.addresses[0]} --timeout 30s --json")


def run_json(cluster: Cluster, command: str) -> dict:
    return json.loads(cluster.finish(spawn_json(cluster, command)))


def p99_during(cluster: Cluster, rate: int, action: Callable[[], object]) -> dict[str, float]:
    """Returns the 99th percentile latencies of gets and puts while `action` runs, in milliseconds."""
    # The load generator first reads each key once.
    preloaded = cluster.operations() + CLIENT_KEYS
    flags = f"--bucket clients --records {CLIENT_KEYS} --rate {rate} --duration 1h"
    bench = cluster.spawn(f"cluster bench --connect {cluster.addresses[0]} --json {flags}")
    while cluster.operations() <= preloaded and bench.poll() is None:
        time.sleep(0.2)
    action()
    bench.send_signal(signal.SIGINT)
    results = json.loads(cluster.finish(bench))
    if failed := results["get"]["failed"] + results["put"]["failed"]:
        cluster.fail(f"{failed} operations failed")
    latencies = {operation: results[operation]["p99_ms"] for operation in ("get", "put")}
    if None in latencies.values():
        sys.exit("too few operations for a 99th percentile; raise --rate, --seconds or --keys")
    return latencies


def check_transfer(cluster: Cluster, label: str, summary: dict, keys: int, seconds: float) -> None:
    """Checks the key count in the summary of a backup or a restore, and prints its size and duration."""
    found = next(bucket for bucket in summary["buckets"] if bucket["name"] == "default")
    print(f"{label}: {found['keys']} keys, {found['bytes'] / 2**20:.0f} MiB, {seconds:.1f} s")
    if found["keys"] != keys:
        cluster.fail(f"expected {keys} keys")


def transfer(cluster: Cluster, label: str, command: str, keys: int) -> None:
    """Runs a backup or a restore without interruption."""
    began = time.monotonic()
    summary = run_json(cluster, command)
    check_transfer(cluster, label, summary, keys, time.monotonic() - began)


def backup_under_load(cluster: Cluster, keys: int, rate: int, seconds: int) -> list[float]:
    """Runs one backup, which is suspended for the first half of each round.

    Returns, for each round, the factor by which the backup raised the latency of the more affected operation.
    """
    backup = spawn_json(cluster, "cluster backup busy")
    backup.send_signal(signal.SIGSTOP)
    active_seconds = 0.0

    def continue_backup() -> None:
        nonlocal active_seconds
        began = time.monotonic()
        backup.send_signal(signal.SIGCONT)
        try:
            backup.wait(seconds)
        except subprocess.TimeoutExpired:
            backup.send_signal(signal.SIGSTOP)
        elapsed = time.monotonic() - began
        active_seconds += elapsed
        # The load generator needs a whole round for its percentiles, even if the backup has ended.
        time.sleep(max(0, seconds - elapsed))

    ratios = []
    while True:
        normal = p99_during(cluster, rate, lambda: time.sleep(seconds))
        during = p99_during(cluster, rate, continue_backup)
        # The last round does not count, because the backup ran for only a part of it.
        if backup.returncode is not None:
            break
        changes = ", ".join(f"{name} {normal[name]:.2f} and {during[name]:.2f} ms" for name in normal)
        print(f"p99 without and with the backup: {changes}")
        ratios.append(max(during[name] / normal[name] for name in normal))
    check_transfer(cluster, "backup under load", json.loads(cluster.finish(backup)), keys, active_seconds)
    if not ratios:
        sys.exit("the backup ended in the first round; raise --keys or lower --seconds")
    return ratios


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=lambda path: Path(path).resolve(), help="a release build of chinwag")
    parser.add_argument("--keys", type=int, default=MILLION, help="number of keys, with values of 100 bytes")
    parser.add_argument("--rate", type=int, default=2000, help="client operations per second")
    parser.add_argument("--seconds", type=int, default=5, help="duration of each half of a round")
    options = parser.parse_args()
    keys, rate = options.keys, options.rate

    with start(options.binary, size=3) as source:
        run_json(source, "bucket create clients")
        run_json(source, f"cluster bench --bucket clients --records {CLIENT_KEYS} --read-percent 100 --duration 100ms")
        run_json(source, f"cluster bench --records {keys} --clients 256 --read-percent 100 --duration 100ms")
        print(f"peak memory of a node after loading: {source.peak_mib():.0f} MiB")
        transfer(source, "backup of the idle cluster", "cluster backup idle", keys)
        ratios = backup_under_load(source, keys, rate, options.seconds)
        ratio, exceeded = statistics.median(ratios), sum(ratio > SLOWDOWN_MAX for ratio in ratios)
        print(f"p99 during the backup in the median round: {ratio:.2f} times normal")
        print(f"rounds above {SLOWDOWN_MAX} times normal: {exceeded} of {len(ratios)}")
        peaks = {"backups": source.peak_mib()}
        with start(options.binary, size=1) as target:
            transfer(target, "restore into one node", f"cluster restore {source.directory}/busy", keys)
            transfer(target, "backup of the restored cluster", "cluster backup restored", keys)
            peaks["restore"] = target.peak_mib()

    for phase, peak in peaks.items():
        print(f"peak memory of a node after the {phase}: {peak:.0f} MiB of {MEMORY_LIMIT_MIB} MiB")
    if ratio > SLOWDOWN_MAX or max(peaks.values()) > MEMORY_LIMIT_MIB:
        sys.exit("the latency or the memory exceeded its limit")


if __name__ == "__main__":
    main()
