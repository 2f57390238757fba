#!/usr/bin/env python3
"""Compares the predictions of `--like` with real Garage and CouchDB clusters, and prints a Markdown table.

The simulator and the store receive the same requests and the same faults. Each of the eight cases takes over
three minutes. The script needs the programs `garage` and `couchdb`, and the libraries in
crates/adapters/python/requirements.txt.
"""

import json
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import product
from pathlib import Path

from runs import HERE, Chinwag, Json, RunFailed, argument_parser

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

    def measure(self, chinwag: Chinwag, trace: Path) -> list[Json]:
        run = chinwag.run(self.store, SCENARIO, *LEVELS[self.store][self.w], self.flags(trace))
        print(f"{self}: {run.directory}", file=sys.stderr)
        return list(run.summary["phases"])

    def predict(self, chinwag: Chinwag, trace: Path) -> list[Json]:
        flags = (
            f"--like {self.store} --nodes {NODES} --r 1 --w {self.w} --repeat 5 --json {self.flags(trace)}"
        )
        command = [chinwag.binary, "experiment", "run", str(HERE / f"{SCENARIO}.toml"), *flags.split()]
        output = subprocess.check_output([*command, "--out", str(chinwag.out / "predicted")])
        return list(json.loads(output)["repetitions"]["phases"])


def write_trace(path: Path) -> None:
    """Writes requests in which each key has one writer. Client i appears i-th, and so uses node i."""
    rng = random.Random(1)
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


def meets_aim(predicted: float, measured: float, is_healthy: bool) -> bool:
    if is_healthy:
        return abs(predicted - measured) <= HEALTHY_TOLERANCE * measured
    return max(predicted, measured) <= FAULT_FACTOR * min(predicted, measured)


def row(case: Case, predicted: Json, measured: Json) -> str:
    """Formats one phase. A prediction that misses its aim is bold."""
    cells = [case.store, str(case.w), f"{case.latency_ms} ms", measured["name"]]
    for figure in "stale", "failed":
        rate, real = predicted[figure]["rate"] or 0, measured[figure]["rate"] or 0
        mark = "" if meets_aim(rate, real, is_healthy=measured["from_ms"] == 0) else "**"
        counts = "{count} of {n}".format_map(measured[figure])
        cells += [f"{mark}{100 * rate:.1f} %{mark}", f"{100 * real:.1f} % ({counts})"]
    return f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--store", choices=LEVELS, action="append", help="compare only this store")
    parser.add_argument(
        "--jobs", type=int, default=1, help="number of clusters at once, at most one per core"
    )
    arguments = parser.parse_args()
    chinwag = Chinwag(arguments.binary, arguments.out)
    chinwag.out.mkdir(parents=True, exist_ok=True)
    trace = chinwag.out / "requests.csv"
    write_trace(trace)
    cases = [Case(*values) for values in product(arguments.store or LEVELS, (1, 2), LATENCIES_MS)]
    predictions = [case.predict(chinwag, trace) for case in cases]
    print(HEADER, flush=True)
    with ThreadPoolExecutor(arguments.jobs) as pool:
        measurements = pool.map(lambda case: case.measure(chinwag, trace), cases)
        for case, predicted, measured in zip(cases, predictions, measurements, strict=True):
            for phase in zip(predicted, measured, strict=True):
                print(row(case, *phase), flush=True)


if __name__ == "__main__":
    try:
        main()
    except RunFailed as error:
        sys.exit(str(error))
