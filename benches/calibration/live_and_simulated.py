#!/usr/bin/env python3
"""Compares the stale rates of live and simulated runs.

For each link latency, the script runs three nodes with two hot keys on real sockets. It then simulates the same
requests with the link delay and the client delay that the live run measured. A second simulation also uses the
measured time of a write to the log. The script fails if the rate of that simulation differs from the live rate by
more than a quarter. Use a release build on an idle machine. The runs take about two minutes.
"""

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import mean

# Each case is a link latency in milliseconds and a request rate. The rates keep the stale reads far from 100 %.
CASES = [(0.5, 600), (2, 600), (20, 200), (100, 50)]
FLAGS = "--nodes 3 --consistency one --workload a --records 2 --clients 6 --duration 20s --json".split()


def run(chinwag, rate, times_ms, *flags):
    """Returns the summary and the operations of one run. `times_ms` maps settings to milliseconds."""
    settings = [f"--set={name}={round(ms * 1000)}us" for name, ms in times_ms.items()]
    with tempfile.TemporaryDirectory() as out:
        command = [chinwag, "experiment", "run", *FLAGS, f"--rate={rate}", f"--out={out}", *flags, *settings]
        summary = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
        lines = next(Path(out).rglob("history.jsonl")).read_text().splitlines()
    return summary, [record["op"] for record in map(json.loads, lines) if "op" in record]


def log_write_ms(operations):
    """Returns the mean time from a coordinator's applying a write until that write was in its log."""
    puts = [operation for operation in operations if operation["kind"] == "put" and operation["outcome"] == "ok"]
    local = [span for put in puts for span in put.get("spans", []) if span["replica"] == put["node"]]
    return mean(span["response_received"] - span["served"] for span in local) / 1e6


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("chinwag", help="the path of the chinwag executable")
    chinwag = parser.parse_args().chinwag
    print("| Link setting | Link | Client | Log write | Stale, live | Simulated | Simulated with the log write |")
    print("|--:" * 7 + "|", flush=True)
    ratios = []
    for latency_ms, rate in CASES:
        live, operations = run(chinwag, rate, {"links.latency": latency_ms}, "--live")
        times_ms = {
            "links.latency": live["delays"]["link_ms"],
            "simulation.client_latency": live["delays"]["client_ms"],
            "simulation.sync_time": log_write_ms(operations),
        }
        without_log, _ = run(chinwag, rate, times_ms | {"simulation.sync_time": 0})
        with_log, _ = run(chinwag, rate, times_ms)
        ratios.append(with_log["stale"]["rate"] / live["stale"]["rate"])
        cells = [f"{latency_ms} ms", *(f"{ms:.2f} ms" for ms in times_ms.values())]
        cells += [f"{100 * summary['stale']['rate']:.1f} %" for summary in (live, without_log, with_log)]
        print(f"| {' | '.join(cells)} |", flush=True)
    if any(abs(ratio - 1) > 0.25 for ratio in ratios):
        sys.exit("A simulated rate differs from the live rate by more than a quarter.")


if __name__ == "__main__":
    main()
