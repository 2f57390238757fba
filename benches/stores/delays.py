#!/usr/bin/env python3
"""Measures the time that Garage and CouchDB need after a restart and after a healed network partition.

The results are the values of the table [simulation] in the stores' models. The script measures no stale rate:
it times the first response of the returning node, and the arrival of the first new write from another node.
"""

import statistics
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from runs import Chinwag, Run, RunFailed, argument_parser, without_wait

SCENARIO = "restart-and-partition"
SECONDS = 180
# The runs start this far apart, so that their servers do not restart at the same time.
STAGGER_SECONDS = 6
REQUESTS_PER_SECOND = 10
# With these levels, a request needs only its own node.
LEVELS = {"garage": ("dangerous", "dangerous"), "couchdb": ("r1", "w1")}
NANOSECONDS = 10**9


def write_trace(path: Path) -> None:
    """Writes requests for one key, which client 0 writes and the others read. Client i uses node i."""
    rows = (
        f"{number / REQUESTS_PER_SECOND},{client},{kind},key,20\n"
        for number in range(SECONDS * REQUESTS_PER_SECOND)
        for client, kind in enumerate(("put", "get", "get"))
    )
    path.write_text("".join(rows))


def delays(run: Run) -> dict[str, float]:
    """Returns the value of each setting in seconds."""
    operations = run.operations()
    *_, restart, _, heal = (event["at"] for event in run.summary["events"])

    def until_first_read(node: str, start: int, needs_new_write: bool) -> float:
        later = [op for op in operations if op["sent"] >= start and not isinstance(op["outcome"], dict)]
        written = {op["value"] for op in later if op["kind"] == "put"}
        reads = (op for op in later if op["node"] == node)
        if needs_new_write:
            reads = (op for op in reads if any(it["value"] in written for it in op.get("returned", [])))
        return float(min(op["done"] for op in reads) - start) / NANOSECONDS

    return {
        "startup_time": until_first_read("node2", restart, needs_new_write=False),
        "reconnect_after_restart": until_first_read("node2", restart, needs_new_write=True),
        "reconnect_after_heal": until_first_read("node1", heal, needs_new_write=True),
    }


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--runs", type=int, default=3, help="runs of each store, which share the machine")
    arguments = parser.parse_args()
    chinwag = Chinwag(arguments.binary, arguments.out)
    chinwag.out.mkdir(parents=True, exist_ok=True)
    trace = chinwag.out / "delays.csv"
    write_trace(trace)
    with ThreadPoolExecutor(len(LEVELS) * arguments.runs) as pool:
        started: dict[str, list[Future[Run]]] = {store: [] for store in LEVELS}
        for store in [*LEVELS] * arguments.runs:
            flags = f"--trace {trace} --routing pinned"
            started[store].append(
                pool.submit(chinwag.run, without_wait(store), SCENARIO, *LEVELS[store], flags)
            )
            time.sleep(STAGGER_SECONDS)
    for store, futures in started.items():
        runs = [delays(run.result()) for run in futures]
        for setting in runs[0]:
            times = [run[setting] for run in runs]
            each = ", ".join(f"{it:.1f}" for it in times)
            print(f"{store}: {setting} = {statistics.median(times):.1f} s (median of {each})", flush=True)


if __name__ == "__main__":
    try:
        main()
    except RunFailed as error:
        sys.exit(str(error))
