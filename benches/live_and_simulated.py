#!/usr/bin/env python3
"""Compares the stale rates of live and simulated runs.

For each link latency, the script runs three nodes with two hot keys on real sockets. It then simulates the same
requests with the link delay and the client delay that the live run measured. The script fails if two rates differ
by more than a quarter. Use an optimized build on an idle machine. The runs take about three minutes.
"""

import argparse
import json
import subprocess
import sys
import tempfile

# Each case is a link latency in milliseconds and a request rate. The rates keep the stale reads far from 100 %.
CASES = [(0.5, 600), (2, 600), (20, 200), (100, 50)]
FLAGS = "--nodes 3 --consistency one --workload a --records 2 --clients 6 --duration 30s --json".split()


def run(chinwag, rate, times_ms, *flags):
    """Returns the summary of one run. `times_ms` maps settings to their values in milliseconds."""
    settings = [f"--set={name}={round(ms * 1000)}us" for name, ms in times_ms.items()]
    with tempfile.TemporaryDirectory() as out:
        command = [chinwag, "experiment", "run", *FLAGS, f"--rate={rate}", f"--out={out}", *flags, *settings]
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("chinwag", help="the path of the chinwag executable")
    chinwag = parser.parse_args().chinwag
    print("| Link setting | Measured link | Measured client | Stale, live | Stale, simulated | Ratio |")
    print("|--:" * 6 + "|", flush=True)
    ratios = []
    for latency_ms, rate in CASES:
        live = run(chinwag, rate, {"links.latency": latency_ms}, "--live")
        link_ms, client_ms = live["delays"]["link_ms"], live["delays"]["client_ms"]
        simulated = run(chinwag, rate, {"links.latency": link_ms, "simulation.client_latency": client_ms})
        stale = [100 * summary["stale"]["rate"] for summary in (live, simulated)]
        ratios.append(stale[1] / stale[0])
        delays = f"{latency_ms} ms | {link_ms:.2f} ms | {client_ms:.2f} ms"
        print(f"| {delays} | {stale[0]:.1f} % | {stale[1]:.1f} % | {ratios[-1]:.2f} |", flush=True)
    if any(abs(ratio - 1) > 0.25 for ratio in ratios):
        sys.exit("A simulated rate differs from the live rate by more than a quarter.")


if __name__ == "__main__":
    main()
