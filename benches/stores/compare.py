#!/usr/bin/env python3
"""Measures every store under three scenarios, and replaces the results in the manual's comparison page.

docs/reference/store-adapters.md lists the required programs.
"""

import datetime
import json
import os
import platform
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from runs import HERE, ROOT, SERVERS, WORKLOAD, Chinwag, Run, RunFailed, argument_parser, version

PAGE = ROOT / "docs/reference/store-comparison.md"
MARKER = "<!-- benches/stores/compare.py generates the rest of this page. -->"
SCENARIOS = ["no-faults", "slow-replica", "network-partition"]
FAULTY_NODE = "node2"
ATTEMPTS = 8
MAX_LATE_SHARE = 0.25

# Pairs of a read level and a write level. Every level of an adapter occurs at least once.
LEVELS = {
    "chinwag": "one/one quorum/quorum one/all",
    "valkey": "one/one quorum/quorum one/all",
    "etcd": "one/quorum quorum/quorum",
    "postgres": "standby/off standby/local standby/remote_write standby/on standby/remote_apply primary/on",
    "mongodb": "local/w1 local/all majority/majority linearizable/majority",
    "nats": "direct/majority leader/majority",
    "garage": "dangerous/dangerous degraded/degraded consistent/consistent",
}
# Adapters report their own settings.
BUILT_IN_SETTINGS = {
    "chinwag": {"n": "3", "kind": "lww", "anti_entropy": "1s"},
    "valkey": {"appendonly": "yes", "appendfsync": "no"},
}


class Case(NamedTuple):
    store: str
    scenario: str
    read: str
    write: str


def was_overloaded(run: Run) -> bool:
    load = run.summary["load"]
    return bool(load["behind"] > MAX_LATE_SHARE * load["idle"])


def measure(chinwag: Chinwag, flags: str, resume: bool, case: Case) -> Run:
    """Runs a case, and repeats the run if the fault hit the leader, which etcd elects at random."""
    latest = chinwag.out / "-".join(case)
    if resume and latest.exists():
        return Run(json.loads((latest / "summary.json").read_text()), latest)
    latest.unlink(missing_ok=True)
    for _ in range(ATTEMPTS):
        run = chinwag.run(*case, flags)
        if case.scenario == "no-faults" or run.summary.get("leader") != FAULTY_NODE:
            latest.symlink_to(run.directory.resolve())
            print(case.scenario, result_row(case, run), file=sys.stderr)
            return run
    raise RunFailed(f"{FAULTY_NODE} was the leader of {case.store} in all {ATTEMPTS} runs")


def row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def result_row(case: Case, run: Run) -> str:
    summary = run.summary
    succeeded = summary["operations"] - summary["rejected"] - summary["unknown"]
    low, high = run.stale_interval()
    medians = [summary["service_time"][kind]["p50_ms"] for kind in ("reads", "writes")]
    return row(
        f"{case.store} `{case.read}` / `{case.write}`{' †' if was_overloaded(run) else ''}",
        f"{100 * summary['stale']['rate']:.1f} ({100 * low:.1f}–{100 * high:.1f})",
        f"{100 * succeeded / (summary['operations'] + summary['unsent']):.1f}",
        *("–" if median is None else f"{median:.1f}" for median in medians),
    )


def scenario_section(scenario: str, runs: dict[Case, Run]) -> list[str]:
    settings = tomllib.loads((HERE / f"{scenario}.toml").read_text())
    runs = {case: run for case, run in runs.items() if case.scenario == scenario}
    violations = [
        f"- {case.store} `{case.read}` / `{case.write}` violated the invariant `{invariant}`."
        for case, run in runs.items()
        for invariant in run.violations()
    ]
    return [
        f"\n## {scenario.replace('-', ' ').capitalize()}\n",
        f"{settings['description']}. Each run lasts {settings['duration'].replace('s', ' s')}.\n",
        row("Store, read / write level", "Stale %", "Success %", "Read ms", "Write ms"),
        "|---|--:|--:|--:|--:|",
        *(result_row(case, run) for case, run in runs.items()),
        "",
        *(violations or ["No run violated an invariant."]),
    ]


def settings_section(versions: dict[str, str], runs: dict[Case, Run]) -> list[str]:
    lines = ["\n## Versions and settings\n", row("Store", "Version", "Settings"), "|---|---|---|"]
    for store, run in {case.store: run for case, run in runs.items()}.items():
        settings = run.summary["configuration"].get("store_settings") or BUILT_IN_SETTINGS.get(store, {})
        text = ", ".join(f"`{name} = {value}`" for name, value in settings.items())
        lines.append(row(store, versions[store], text or "Defaults"))
    return lines


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--rate", type=int, default=30, help="operations per second (default: 30)")
    parser.add_argument("--jobs", type=int, default=1, help="concurrent runs (default: 1)")
    parser.add_argument("--note", default="", help="a remark on the machine or the builds, for the page")
    parser.add_argument("--resume", action="store_true", help="reuse the finished runs in --out")
    arguments = parser.parse_args()
    versions = {store: version(SERVERS.get(store, arguments.binary)) for store in LEVELS}
    flags = f"{WORKLOAD} --rate {arguments.rate}"
    cases = [
        Case(store, scenario, *pair.split("/"))
        for scenario in SCENARIOS
        for store, pairs in LEVELS.items()
        for pair in pairs.split()
    ]
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = pool.map(
            partial(measure, Chinwag(arguments.binary, arguments.out), flags, arguments.resume), cases
        )
        runs = dict(zip(cases, results, strict=True))
    lines = [
        PAGE.read_text().partition(MARKER)[0] + MARKER,
        "\n## Conditions\n",
        f"The runs took place on {datetime.date.today()}, up to {arguments.jobs} at a time, on a "
        f"{platform.system()} machine with {os.cpu_count()} cores.\n{arguments.note}".strip(),
        f"\n† marks a run during which the machine was overloaded. In such a run, over "
        f"{100 * MAX_LATE_SHARE:.0f} % of the requests were sent more than 2 ms late. This percentage "
        "leaves out requests that had to wait for their client's previous request.",
        f"\nThe [workload](workloads.md) is `mixed`, with `{flags}`.",
        *(line for scenario in SCENARIOS for line in scenario_section(scenario, runs)),
        *settings_section(versions, runs),
    ]
    PAGE.write_text("\n".join(lines) + "\n")
    print(f"Wrote {PAGE}")


if __name__ == "__main__":
    try:
        main()
    except RunFailed as error:
        sys.exit(str(error))
