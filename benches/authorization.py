#!/usr/bin/env python3
"""Measures the cost of authorization: runs `chinwag cluster bench` with the cluster secret and with tokens.

The cluster has one node, so that replication does not hide the cost. The cases alternate, and the table shows the
median and the range of the node's CPU time per operation. The script needs Linux.
"""

import argparse
import json
from pathlib import Path
from statistics import median

from real_nodes import Cluster, start


def token_flags(cluster: Cluster, grants: int) -> str:
    """Creates a credential whose last grant covers the benchmark's keys, and returns the flags that use it."""
    name = f"grants-{grants}"
    connect = f"--connect {cluster.addresses[0]}"
    unrelated = " ".join(f"write:default/t{index}/" for index in range(grants - 1))
    cluster.run(f"auth role set {name} {unrelated} write:default/bench: {connect}")
    Path(cluster.directory, name).write_text(cluster.run(f"auth credential create {name} --role {name} {connect}"))
    Path(cluster.directory, "ca.pem").write_text(cluster.run("auth secret ca"))
    return f"--token-file {name} --tls-ca ca.pem"


def measure(cluster: Cluster, flags: str, seconds: int) -> tuple[float, float]:
    """Returns the gets per second, and the node's CPU microseconds per operation."""
    operations, cpu_seconds = cluster.operations(), cluster.cpu_seconds()
    load = f"--duration {seconds}s --records 1000 --read-percent 100"
    gets = json.loads(cluster.run(f"cluster bench --connect {cluster.addresses[0]} --json {load} {flags}"))["get"]
    if gets["failed"]:
        cluster.fail(f"{gets['failed']} gets failed")
    return gets["per_second"], (cluster.cpu_seconds() - cpu_seconds) * 1e6 / (cluster.operations() - operations)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--rounds", type=int, default=5, help="runs of each case (default: 5)")
    parser.add_argument("--seconds", type=int, default=2, help="duration of one run (default: 2)")
    arguments = parser.parse_args()
    with start(arguments.binary.resolve(), size=1) as cluster:
        cases = {"secret": "", "1 grant": token_flags(cluster, 1), "100 grants": token_flags(cluster, 100)}
        rounds = [
            {case: measure(cluster, flags, arguments.seconds) for case, flags in cases.items()}
            for _ in range(arguments.rounds)
        ]
    print(f"{'client':12}{'gets/s':>10}{'CPU µs':>9}  range")
    for case in cases:
        rates, costs = zip(*(results[case] for results in rounds), strict=True)
        print(f"{case:12}{median(rates):10,.0f}{median(costs):9.2f}  {min(costs):.2f} to {max(costs):.2f}")


if __name__ == "__main__":
    main()
