#!/usr/bin/env python3
"""Compares the predictions of `--like` with real Garage and CouchDB clusters, and prints a Markdown table.

The simulator and the store receive the same requests and the same faults. Each run of the eight cases takes
over three minutes, and finished runs in --out are reused. The script needs the programs `garage` and
`couchdb`, and the libraries in crates/adapters/python/requirements.txt.
"""

import json
import random
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import product
from pathlib import Path

from runs import HERE, Chinwag, Json, RunFailed, argument_parser, without_wait

SCENARIO = "restart-and-partition"
SECONDS = 180
NODES = 3
READS_PER_SECOND = 20
# The number of keys of each class, and the bounds of the seconds between two writes of such a key. Busy keys
# show the delay of the links, and quiet keys show how missed writes are repaired.
KEY_CLASSES = {"busy": (3, 0.6, 1.2), "quiet": (30, 15, 30)}
LATENCIES_MS = (100, 200)
# The adapter's levels of reads and writes for R = 1, by W.
LEVELS = {
    "garage": {1: ("dangerous", "dangerous"), 2: ("degraded", "degraded")},
    "couchdb": {1: ("r1", "w1"), 2: ("r1", "w2")},
}
HEALTHY_TOLERANCE = 0.1
FAULT_FACTOR = 1.5
HEADER = """\
| Store | W | Links | Phase | Stale, predicted | Stale, measured | Failed, predicted | Failed, measured |
|---|--:|--:|---|--:|--:|--:|--:|"""


@dataclass(frozen=True)
class Case:
    store: str
    w: int
    latency_ms: int

    def flags(self, trace: Path) -> str:
        return f"--trace {trace} --routing pinned --set links.latency={self.latency_ms}ms"

    def measure(self, chinwag: Chinwag, trace: Path) -> Json:
        """Returns the table of results of one run on the real store, which `--out` may have already."""
        link = chinwag.out / f"{self.store}-{self.w}-{self.latency_ms}ms-{trace.stem}"
        if not link.exists():
            levels = LEVELS[self.store][self.w]
            run = chinwag.run(without_wait(self.store), SCENARIO, *levels, self.flags(trace))
            print(f"{self}: {run.directory}", file=sys.stderr)
            link.symlink_to(run.directory.resolve())
        return dict(json.loads((link / "summary.json").read_text())["results"])

    def predict(self, chinwag: Chinwag, trace: Path) -> Json:
        """Returns the table of results of one simulated run."""
        flags = f"--like {self.store} --nodes {NODES} --r 1 --w {self.w} --json {self.flags(trace)}"
        command = [chinwag.binary, "experiment", "run", str(HERE / f"{SCENARIO}.toml"), *flags.split()]
        output = subprocess.check_output([*command, "--out", str(chinwag.out / "predicted")])
        return dict(json.loads(output)["results"])


def write_trace(path: Path, seed: int) -> None:
    """Writes requests in which each key has one writer. Client i appears i-th, and so uses node i."""
    rng = random.Random(seed)
    rows = [(0.0, client, "get", "busy0") for client in range(NODES)]
    for name, (keys, shortest, longest) in KEY_CLASSES.items():
        for key in range(keys):
            time = rng.uniform(0, shortest)
            while time < SECONDS - 1:
                rows.append((time, key % NODES, "put", f"{name}{key}"))
                time += rng.uniform(shortest, longest)
        for _ in range(SECONDS * READS_PER_SECOND // len(KEY_CLASSES)):
            rows.append(
                (rng.uniform(0, SECONDS), rng.randrange(NODES), "get", f"{name}{rng.randrange(keys)}")
            )
    path.write_text(
        "".join(f"{time:.4f},{client},{kind},{key},20\n" for time, client, kind, key in sorted(rows))
    )


@dataclass(frozen=True)
class Estimate:
    """A rate over several runs, with the range of the runs' own rates."""

    rate: float
    lowest: float
    highest: float

    @staticmethod
    def of(runs: list[Json], phase: int, measure: str) -> "Estimate":
        figures = [run["all_seeds"]["phases"][phase][measure] for run in runs]
        rates = [figure["value"] or 0 for figure in figures]
        rate = sum(it["count"] for it in figures) / sum(it["n"] for it in figures)
        return Estimate(rate, min(rates), max(rates))

    def admits(self, predicted: float, is_healthy: bool) -> bool:
        if self.lowest <= predicted <= self.highest:
            return True
        if is_healthy:
            return abs(predicted - self.rate) <= HEALTHY_TOLERANCE * self.rate
        return max(predicted, self.rate) <= FAULT_FACTOR * min(predicted, self.rate)


def rows(case: Case, predicted: list[Json], measured: list[Json]) -> Iterator[str]:
    """Formats each phase. A prediction that misses its aim is bold."""
    for index, phase in enumerate(measured[0]["phases"]):
        cells = [case.store, str(case.w), f"{case.latency_ms} ms", phase["name"]]
        for measure in "stale", "failed":
            rate, real = Estimate.of(predicted, index, measure).rate, Estimate.of(measured, index, measure)
            mark = "" if real.admits(rate, is_healthy=index == 0) else "**"
            spread = f"{100 * real.lowest:.1f}–{100 * real.highest:.1f}"
            cells += [f"{mark}{100 * rate:.1f} %{mark}", f"{100 * real.rate:.1f} % ({spread})"]
        yield f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--store", choices=LEVELS, action="append", help="compare only this store")
    parser.add_argument(
        "--jobs", type=int, default=1, help="number of clusters at once, at most one per core"
    )
    parser.add_argument("--runs", type=int, default=3, help="runs of each case, each with its own requests")
    arguments = parser.parse_args()
    chinwag = Chinwag(arguments.binary, arguments.out)
    chinwag.out.mkdir(parents=True, exist_ok=True)
    traces = [chinwag.out / f"requests-{seed}.csv" for seed in range(1, arguments.runs + 1)]
    for seed, trace in enumerate(traces, 1):
        write_trace(trace, seed)
    cases = [Case(*values) for values in product(arguments.store or LEVELS, (1, 2), LATENCIES_MS)]
    predictions = {case: [case.predict(chinwag, trace) for trace in traces] for case in cases}
    print(HEADER, flush=True)
    with ThreadPoolExecutor(arguments.jobs) as pool:
        measurements = {case: [pool.submit(case.measure, chinwag, it) for it in traces] for case in cases}
        for case in cases:
            measured = [run.result() for run in measurements[case]]
            print(*rows(case, predictions[case], measured), sep="\n", flush=True)


if __name__ == "__main__":
    try:
        main()
    except RunFailed as error:
        sys.exit(str(error))
