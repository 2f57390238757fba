#!/usr/bin/env python3
"""Compares the CPU time and the peak memory of two chinwag binaries.

The binaries take turns, so that a change in the machine's load affects both. Each run has an empty working
directory, and both binaries get the same files and arguments. Both must be version 0.2.0 or later.

The exit status is 1 if a run fails, if the binaries did different amounts of work, if a node of the new
binary exceeds its memory limit, or if the case `fidelity` finds a significant difference.

Simulated cases:
  sweep                   45 of the 540 configurations of the sweep `staleness`
  storm                   one seed of the scenario `storm`, in a soak run
  quickstart              the scenario `quickstart`, with its report
  advise                  one candidate, for a target of 99.9 %
  100-idle, 500-idle      that many nodes for 10 s, at one operation per second
  100-loaded, 500-loaded  the same clusters, at five operations per second and node
  fidelity                stale rates for two delays and three rates of packet loss, compared seed by seed

Cases with real nodes, which need Linux and an idle machine. Under load, they report the nodes' CPU seconds per
million operations:
  node-idle               one node without requests, for 5 s
  node-loaded             three nodes, with 64 gets and puts in flight
  connections             three nodes, with gets on 1,000 connections
  million-keys            three nodes, with puts to a million keys
"""

import argparse
import itertools
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/scripts"))

import local_cluster
import real_nodes

SCENARIOS = Path(__file__).resolve().parents[2] / "scenarios"

# Arrivals and failures are random, so the operation counts of two builds agree only this closely.
WORK_TOLERANCE = 0.03
# The probability that the fidelity test reports any difference between builds that measure the same.
SIGNIFICANCE = 0.05

TEN_SECONDS = """
name = "ten-seconds"
seed = 1
duration = "10s"
links.latency.uniform = { min = "1ms", max = "3ms" }
"""


@dataclass(frozen=True)
class Cost:
    """The resources that one run used, and the work that it did."""

    cpu_seconds: float
    peak_mib: float
    operations: int


@dataclass(frozen=True)
class Run:
    """A finished process, whose working directory still exists."""

    directory: Path
    cpu_seconds: float
    peak_mib: float

    def output(self) -> Any:
        """Returns the JSON on the standard output."""
        return json.loads((self.directory / "stdout").read_text())

    def sweep_results(self) -> list[Any]:
        """Returns the results of each configuration of a sweep."""
        return [json.loads(line) for line in (self.directory / "out/results.jsonl").read_text().splitlines()]


@contextmanager
def execute(binary: Path, arguments: str, input_file: str) -> Iterator[Run]:
    """Runs `binary` in a new directory, in which input.toml contains `input_file`."""
    # A variable such as CHINWAG_CACHE would let a run skip its work.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CHINWAG_")}
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "input.toml").write_text(input_file)
        with open(directory / "stdout", "wb") as stdout, open(directory / "stderr", "wb") as stderr:
            command = [binary, *arguments.split()]
            process = subprocess.Popen(command, cwd=directory, env=environment, stdout=stdout, stderr=stderr)
            _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode != 0:
            errors = (directory / "stderr").read_text()
            sys.exit(f"`{binary} {arguments}` exited with {process.returncode}\n{errors}")
        peak_bytes = usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024)
        yield Run(directory, usage.ru_utime + usage.ru_stime, peak_bytes / 2**20)


@dataclass(frozen=True)
class Case:
    """A workload whose cost can be measured with any binary."""

    measure: Callable[[Path], Cost]
    # False if the case is so expensive that only the new binary runs it, once.
    has_baseline: bool = True
    # The peak memory that no run of the new binary may exceed.
    limit_mib: float = float("inf")


def simulation(arguments: str, input_file: str, count: Callable[[Run], int]) -> Callable[[Path], Cost]:
    """Returns the measurement of one command. `count` finds the number of operations in its results."""

    def measure(binary: Path) -> Cost:
        with execute(binary, arguments, input_file) as run:
            return Cost(run.cpu_seconds, run.peak_mib, count(run))

    return measure


def all_operations(run: Run) -> int:
    return run.output()["operations"]


def soak_operations(run: Run) -> int:
    return int(re.findall(r"(\d+) operations", (run.directory / "stdout").read_text())[0])


def probe_reads(run: Run) -> int:
    return sum(candidate["probes"] for candidate in run.output()["candidates"])


def sweep_reads(run: Run) -> int:
    return sum(sent for configuration in run.sweep_results() for _, _, sent in read_counts(configuration))


def read_counts(configuration: Any) -> list[tuple[int, int, int]]:
    """Returns the stale, the successful, and the sent or unsent reads of each seed, from any release."""
    if "runs" in configuration:
        runs = configuration["runs"]
        return [(it["stale"], it["reads"], it["reads"] + it["failed_reads"] + it["unsent"]) for it in runs]
    seeds = (seed["whole_run"] for seed in configuration["results"]["seeds"])
    return [
        (it["stale"]["count"], it["stale"]["n"], it["failed_reads"]["n"] + it["unsent"]["count"])
        for it in seeds
    ]


def scenario(name: str) -> str:
    return (SCENARIOS / f"{name}.toml").read_text()


WORKLOAD = "--consistency one --clients 64 --routing pinned --arrivals fixed"
RUN = f"experiment run input.toml --json {WORKLOAD}"
STORM = f"experiment soak input.toml {WORKLOAD} --nodes 4 --rate 500 --seeds 1..1"
STALENESS = "experiment sweep input.toml --out out --routing pinned --n 3 --r 1"
# One of the twelve choices of N, R and W in scenarios/sweeps/staleness.toml.
SWEEP = f"{STALENESS} --w 2"
# About 10,000 reads for each latency and loss.
FIDELITY = (
    f"{STALENESS} --w 1 --seeds 10 --duration 31250ms"
    " --set nemesis.crash.per_minute=0 --set sweep.links.latency=['2ms','20ms']"
)
ADVISE = "experiment advise --json --fresh 99.9% --within 10ms --nodes 5 --only 3,1,1"


def cluster(nodes: int, rate: int) -> Callable[[Path], Cost]:
    return simulation(f"{RUN} --nodes {nodes} --rate {rate}", TEN_SECONDS, all_operations)


def on_real_nodes(measure: Callable[[Path], real_nodes.Usage]) -> Case:
    return Case(lambda binary: Cost(*measure(binary)), limit_mib=local_cluster.MEMORY_LIMIT_MIB)


CASES = {
    "sweep": Case(simulation(SWEEP, scenario("sweeps/staleness"), sweep_reads)),
    "storm": Case(simulation(STORM, scenario("storm"), soak_operations)),
    "quickstart": Case(simulation(f"{RUN} --rate 500", scenario("quickstart"), all_operations)),
    "advise": Case(simulation(ADVISE, "", probe_reads), has_baseline=False),
    "100-idle": Case(cluster(100, rate=1)),
    "100-loaded": Case(cluster(100, rate=500)),
    "500-idle": Case(cluster(500, rate=1), has_baseline=False),
    "500-loaded": Case(cluster(500, rate=2500), has_baseline=False),
    "node-idle": on_real_nodes(real_nodes.idle),
    "node-loaded": on_real_nodes(real_nodes.loaded),
    "connections": on_real_nodes(real_nodes.connections),
    "million-keys": on_real_nodes(real_nodes.million_keys),
}

COST_ROW = "{:<12}{:>9}{:>9}{:>9}{:>9}{:>9}{:>8}{:>9}{:>9}"


def median(costs: list[Cost]) -> Cost:
    return Cost(
        statistics.median(cost.cpu_seconds for cost in costs),
        statistics.median(cost.peak_mib for cost in costs),
        statistics.median_low(cost.operations for cost in costs),
    )


def compare_cost(name: str, old_binary: Path, new_binary: Path, rounds: int) -> bool:
    """Prints the row of one case. Returns false if the work differed or the memory limit was exceeded."""
    case = CASES[name]
    if not case.has_baseline:
        new = case.measure(new_binary)
        cells = ["-", f"{new.cpu_seconds:.1f}", "-", "-", f"{new.peak_mib:.0f}", "-", "-", new.operations]
        print(COST_ROW.format(name, *cells), flush=True)
        return True
    turns = [(case.measure(old_binary), case.measure(new_binary)) for _ in range(rounds)]
    old, new = (median(list(costs)) for costs in zip(*turns))
    cpu = [f"{old.cpu_seconds:.1f}", f"{new.cpu_seconds:.1f}", f"{old.cpu_seconds / new.cpu_seconds:.2f}"]
    memory = [f"{old.peak_mib:.0f}", f"{new.peak_mib:.0f}", f"{new.peak_mib / old.peak_mib:.2f}"]
    is_same_work = abs(new.operations - old.operations) <= WORK_TOLERANCE * old.operations
    row = COST_ROW.format(name, *cpu, *memory, old.operations, new.operations)
    print(row if is_same_work else f"{row}  different work", flush=True)
    peak_mib = max(cost.peak_mib for _, cost in turns)
    if peak_mib > case.limit_mib:
        print(f"{name}: a node used {peak_mib:.0f} MiB, but its limit is {case.limit_mib} MiB", flush=True)
    return is_same_work and peak_mib <= case.limit_mib


def paired_p_value(differences: list[float]) -> float:
    """Returns the two-sided p-value of the exact permutation test for paired samples (Fisher, 1935)."""
    observed = abs(sum(differences))
    assignments = itertools.product(*((difference, -difference) for difference in differences))
    return statistics.fmean(abs(sum(signed)) >= observed - 1e-12 for signed in assignments)


def stale_rates(binary: Path) -> dict[tuple[str, float], list[float]]:
    """Returns the stale rate of each seed, for each delay and loss of the fidelity grid."""
    with execute(binary, FIDELITY, scenario("sweeps/staleness")) as run:
        rates = {}
        for cell in run.sweep_results():
            links = cell["configuration"]["scenario"]["links"]
            rates[links["latency"]["fixed"], links.get("drop", 0.0)] = [
                stale / reads for stale, reads, _ in read_counts(cell)
            ]
        return rates


def compare_fidelity(old_binary: Path, new_binary: Path) -> bool:
    """Prints the stale rates of both binaries. Returns false if they differ significantly in any cell.

    The reads of one run are correlated, so each seed counts as one sample.
    """
    old, new = stale_rates(old_binary), stale_rates(new_binary)
    threshold = SIGNIFICANCE / len(old)
    differing = 0
    print(f"{'delay':<6}{'loss':>6}{'old stale':>11}{'new stale':>11}{'p':>8}")
    for delay, loss in sorted(old, key=lambda cell: (int(cell[0].removesuffix("ms")), cell[1])):
        before, after = old[delay, loss], new[delay, loss]
        p_value = paired_p_value([one - other for one, other in zip(before, after, strict=True)])
        differing += p_value < threshold
        print(f"{delay:<6}{loss:>6.0%}{statistics.fmean(before):>11.2%}{statistics.fmean(after):>11.2%}{p_value:>8.3f}")
    print(f"{differing} of {len(old)} cells differ significantly (Bonferroni correction: p < {threshold:.4f})")
    return differing == 0


def executable(text: str) -> Path:
    path = Path(text).resolve()
    if not (path.is_file() and os.access(path, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return path


def main() -> int:
    names = [*CASES, "fidelity"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", type=executable, help="the baseline binary")
    parser.add_argument("new", type=executable, help="the binary to compare with the baseline")
    parser.add_argument("cases", nargs="*", default=names, help=f"any of {', '.join(names)} (default: all)")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each binary; the median counts (default: 3)")
    arguments = parser.parse_intermixed_args()
    if unknown := [name for name in arguments.cases if name not in names]:
        parser.error(f"unknown case {unknown[0]}; the cases are {', '.join(names)}")
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")

    passed = []
    if selected := [name for name in arguments.cases if name in CASES]:
        print(
            COST_ROW.format("case", "old s", "new s", "speedup", "old MiB", "new MiB", "memory", "old ops", "new ops")
        )
        passed += [compare_cost(name, arguments.old, arguments.new, arguments.rounds) for name in selected]
    if "fidelity" in arguments.cases:
        passed.append(compare_fidelity(arguments.old, arguments.new))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
