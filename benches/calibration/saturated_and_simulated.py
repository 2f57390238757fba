#!/usr/bin/env python3
"""Compares the stale rate of three real nodes under a growing load with simulations at the same throughput.

Clients in a closed loop use ten keys at `one`. The first simulation has the default service time, and sends
requests at the measured rate. The second has the same clients, and the service time that gives that rate. Use a
release build on an idle machine. The runs take about a minute.
"""

import argparse
import json
import sys
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/scripts"))
from local_cluster import Cluster

CLIENTS = (12, 96)
SECONDS = 1
RUN = f"experiment run --consistency one --records 10 --duration {SECONDS}s --json"
SIMULATION = "--nodes 3 --set links.latency=50us"
FITTING_ROUNDS = 2
# In the default workload, a read precedes nearly all of the 40 % of operations that write.
REQUESTS_PER_OPERATION = 1.38


def throughput(summary):
    return sum(level["operations"] for level in summary["levels"]) / SECONDS


def measure(binary, clients):
    """Returns the summaries of the real run and of the two simulations, by the names of their rows."""
    with ExitStack() as cleanup:
        cluster = Cluster(binary, 3, cleanup)

        def run(flags):
            return json.loads(cluster.run(f"{RUN} --clients {clients} {flags}"))

        real = run(f"--closed --store chinwag://{cluster.addresses[0]}")
        default = run(f"{SIMULATION} --rate {throughput(real) / REQUESTS_PER_OPERATION:.0f}")
        service_ns = 1e9 / throughput(real)
        for _ in range(FITTING_ROUNDS):
            fitted = run(f"{SIMULATION} --closed --set simulation.service_time={service_ns:.0f}ns")
            service_ns *= throughput(fitted) / throughput(real)
    return {"real": real, "simulated, default service time": default, "simulated, fitted service time": fitted}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("chinwag", type=Path, help="the path of the chinwag executable")
    binary = parser.parse_args().chinwag.resolve()
    print("| Clients | Nodes | Requests per second | Utilization | Stale |\n|--:|---|--:|--:|--:|")
    for clients in CLIENTS:
        for name, summary in measure(binary, clients).items():
            utilization = summary["results"]["all_seeds"]["whole_run"].get("utilization")
            busy = f"{100 * utilization['value']:.0f} %" if utilization else ""
            stale = f"{100 * summary['stale']['rate']:.2f} %"
            print(f"| {clients} | {name} | {throughput(summary):,.0f} | {busy} | {stale} |", flush=True)


if __name__ == "__main__":
    main()
