#!/usr/bin/env python3
"""Measures each store in three scenarios, and replaces the results and charts of the manual's comparison.

Use a release build and an idle machine. docs/reference/store-adapters.md lists the required programs.
"""

import csv
import json
import os
import platform
import statistics
import subprocess
import sys
import tomllib
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from matplotlib.figure import Figure

from runs import HERE, ROOT, SERVERS, Chinwag, Json, Run, RunFailed, argument_parser, version

PAGE = ROOT / "docs/reference/store-comparison.md"
MARKER = "<!-- benches/stores/compare.py generates the rest of this page. -->"
NANOSECONDS = 10**9
# A probe reads only after a successful write. In workload `a`, reads and writes do not depend on each other.
MIXED = "--workload a --records 32 --keys uniform --writes-until end --rate 60"
SCENARIOS = {
    "no-faults": "--workload probe --probe-until 0s --records 32 --clients 12 --rate 30 --duration 8s",
    "network-partition": f"{MIXED} --routing pinned",
    "leader-crash": f"{MIXED} --routing failover",
}
COLORS = {"ok": "#56b4e9", "stale": "#e69f00", "failed": "#333333"}
# Adapters report their own settings.
BUILT_IN_SETTINGS = {
    "chinwag": {"n": "3", "kind": "lww", "anti_entropy": "1s"},
    "valkey": {"appendonly": "yes", "appendfsync": "no"},
}


class Row(NamedTuple):
    store: str
    read: str
    write: str

    def __str__(self) -> str:
        return f"{self.store} `{self.read}` / `{self.write}`"


ROWS = [
    Row("chinwag", "one", "one"),
    Row("chinwag", "strict_quorum", "quorum"),
    Row("couchdb", "r2", "w2"),
    Row("etcd", "quorum", "quorum"),
    Row("mongodb", "local", "majority"),
    Row("mysql", "replica", "default"),
    Row("postgres", "standby", "on"),
    Row("valkey", "one", "one"),
]


class Request(NamedTuple):
    seconds: float
    """The time at which the request was due."""
    is_read: bool
    result: str
    """A key of `COLORS`."""


@dataclass(frozen=True)
class Measurement:
    run: Run

    @cached_property
    def requests(self) -> list[Request]:
        with (self.run.directory / "reads.csv").open() as lines:
            stale = {int(read["id"]) for read in csv.DictReader(lines) if read["stale"] == "true"}

        def result(op: Json) -> str:
            return "failed" if isinstance(op["outcome"], dict) else "stale" if op["id"] in stale else "ok"

        return [
            Request(op["intended"] / NANOSECONDS, op["kind"] == "get", result(op))
            for op in self.run.operations()
        ]

    @property
    def fault(self) -> tuple[float, float]:
        """Returns the start and the end of the fault, in seconds."""
        start, end = (event["at"] / NANOSECONDS for event in self.run.summary["events"][-2:])
        return start, end

    def percent_during_fault(self, is_read: bool, result: str) -> float:
        start, end = self.fault
        results = [it.result for it in self.requests if it.is_read == is_read and start <= it.seconds < end]
        return 100 * results.count(result) / len(results)


Results = dict[Row, list[Measurement]]
Column = Callable[[Measurement], float]
STEADY_COLUMNS: dict[str, Column] = {
    "Stale reads, %": lambda it: 100 * it.run.summary["stale"]["rate"],
    "Read, ms": lambda it: it.run.summary["service_time"]["reads"]["p50_ms"],
    "Write, ms": lambda it: it.run.summary["service_time"]["writes"]["p50_ms"],
}
FAULT_COLUMNS: dict[str, Column] = {
    "Stale reads, %": lambda it: it.percent_during_fault(True, "stale"),
    "Failed reads, %": lambda it: it.percent_during_fault(True, "failed"),
    "Failed writes, %": lambda it: it.percent_during_fault(False, "failed"),
}


def measure(chinwag: Chinwag, row: Row, scenario: str, seed: int) -> Measurement:
    """Runs an experiment, unless the output directory has its results already."""
    link = chinwag.out / "-".join([*row, scenario, str(seed)])
    if not link.exists():
        print(f"{row}, {scenario}, seed {seed}", file=sys.stderr)
        run = chinwag.run(row.store, scenario, row.read, row.write, f"{SCENARIOS[scenario]} --seed {seed}")
        check = [chinwag.binary, "experiment", "check", "history.jsonl", "--reads-out", "reads.csv"]
        subprocess.run(check, cwd=run.directory, stdout=subprocess.DEVNULL)
        link.symlink_to(run.directory.resolve())
    return Measurement(Run(json.loads((link / "summary.json").read_text()), link))


def table(headings: Iterable[str], rows: Iterable[Iterable[str]], alignment: str) -> list[str]:
    first, *others = headings
    lines = [f"| {' | '.join(cells)} |" for cells in ([first, *others], *rows)]
    return [lines[0], "|---|" + f"{alignment}|" * len(others), *lines[1:]]


def spread(values: list[float]) -> str:
    """Formats the median, and the range if the runs differ."""
    low, median, high = (f"{it:.1f}" for it in (min(values), statistics.median(values), max(values)))
    return median if low == high else f"{median} ({low}–{high})"


def draw(scenario: str, results: Results, seconds: int) -> None:
    """Draws the results of the reads and the writes of each second, summed over the runs."""
    figure = Figure(figsize=(9, 0.62 * len(results) + 1), layout="constrained")
    grid = figure.subplots(len(results), 2, sharex=True, sharey=True, squeeze=False)
    for (row, measurements), panels in zip(results.items(), grid, strict=True):
        start, end = measurements[0].fault
        for panel, is_read in zip(panels, (True, False), strict=True):
            counts = Counter(
                (int(request.seconds - it.fault[0] + 2), request.result)
                for it in measurements
                for request in it.requests
                if request.is_read == is_read
            )
            totals = [max(1, sum(counts[second, it] for it in COLORS)) for second in range(seconds)]
            bottom = [0.0] * seconds
            for result, color in reversed(COLORS.items()):
                shares = [counts[second, result] / total for second, total in enumerate(totals)]
                panel.bar(range(-2, seconds - 2), shares, 1, bottom, align="edge", color=color, label=result)
                bottom = [below + share for below, share in zip(bottom, shares, strict=True)]
            for time in (0, end - start):
                panel.axvline(time, color="white", linestyle="--", linewidth=1)
            panel.set(xlim=(-2, seconds - 2), ylim=(0, 1), yticks=[], xticks=range(0, seconds - 2, 2))
        panels[0].set_ylabel(f"{row.store}\n{row.read} / {row.write}", rotation=0, ha="right", va="center")
    for top, last, title in zip(grid[0], grid[-1], ("Share of reads", "Share of writes"), strict=True):
        top.set_title(title)
        last.set_xlabel("seconds since the start of the fault")
    figure.legend(*grid[0][0].get_legend_handles_labels(), loc="outside lower right", ncols=3, frameon=False)
    figure.savefig(ROOT / f"docs/images/stores-{scenario}.png", dpi=110)


def scenario_section(scenario: str, results: Results) -> list[str]:
    settings = tomllib.loads((HERE / f"{scenario}.toml").read_text())
    columns = FAULT_COLUMNS if "step" in settings else STEADY_COLUMNS
    rows = [
        [str(row), *(spread([column(it) for it in measurements]) for column in columns.values())]
        for row, measurements in results.items()
    ]
    lines = [
        f"\n## {scenario.replace('-', ' ').capitalize()}\n",
        f"{settings['description']}. The flags are `{SCENARIOS[scenario]}`.\n",
        *table(["Store, read / write level", *columns], rows, "--:"),
        "",
    ]
    if "step" in settings:
        draw(scenario, results, int(settings["duration"].removesuffix("s")))
        description = "The shares of successful, stale and failed requests in each second, for each store"
        lines.append(f"![{description}](../images/stores-{scenario}.png)\n")
    violations = [
        f"- {row} violated the invariant `{invariant}` in {count} of {len(measurements)} runs."
        for row, measurements in results.items()
        for invariant, count in Counter(name for it in measurements for name in it.run.violations()).items()
    ]
    return lines + (violations or ["No run violated an invariant."])


def settings_section(versions: dict[str, str], results: Results) -> list[str]:
    rows = {}
    for (store, _, _), (measurement, *_) in results.items():
        recorded = measurement.run.summary["configuration"].get("store_settings")
        settings = recorded or BUILT_IN_SETTINGS.get(store, {})
        text = ", ".join(f"`{name} = {value}`" for name, value in settings.items())
        store_version = measurement.run.summary["configuration"].get("store_version") or versions[store]
        rows[store] = [store, store_version, text or "Defaults"]
    return ["\n## Versions and settings\n", *table(["Store", "Version", "Settings"], rows.values(), "---")]


def main() -> None:
    parser = argument_parser(f"{__doc__}\nFinished runs in --out are reused.")
    parser.add_argument("--runs", type=int, default=3, help="runs of each experiment (default: 3)")
    parser.add_argument("--note", default="", help="a remark on the machine or the builds, for the page")
    arguments = parser.parse_args()
    chinwag = Chinwag(os.path.abspath(arguments.binary), arguments.out)
    versions = {store: version(SERVERS.get(store, chinwag.binary)) for store in ("chinwag", "etcd", "valkey")}
    results: dict[str, Results] = {scenario: {row: [] for row in ROWS} for scenario in SCENARIOS}
    # The repetitions are interleaved, so that a temporary load on the machine affects only one run of a row.
    for seed in range(1, arguments.runs + 1):
        for scenario in SCENARIOS:
            for row in ROWS:
                results[scenario][row].append(measure(chinwag, row, scenario, seed))
    lines = [
        PAGE.read_text().partition(MARKER)[0] + MARKER,
        "\n## Conditions\n",
        f"Each experiment ran {arguments.runs} times, one run at a time, on a "
        f"{platform.system()} machine with {os.cpu_count()} cores.\n{arguments.note}".strip(),
        *(line for scenario in SCENARIOS for line in scenario_section(scenario, results[scenario])),
        *settings_section(versions, results["no-faults"]),
    ]
    PAGE.write_text("\n".join(lines) + "\n")
    print(f"Wrote {PAGE}")


if __name__ == "__main__":
    try:
        main()
    except RunFailed as error:
        sys.exit(str(error))
