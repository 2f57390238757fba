#!/usr/bin/env python3
"""Measures the CPU time that the Python client spends on one get.

The script starts one node, and prints two ratios: the asyncio client with 64 tasks to the same client with one
task, and the blocking client to plain `http.client`. It exits with 1 if a ratio exceeds its target by more than
20 %. Run `pip install ./clients/python` first.
"""

import argparse
import asyncio
import http.client
import json
import re
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/scripts"))

from local_cluster import Cluster

import chinwag

TASKS = 64
GETS_PER_TURN = 10 * TASKS
KEY = "python-client-benchmark"
VALUE = b"v" * 100
CONCURRENCY_RATIO_TARGET = 1
BLOCKING_RATIO_TARGET = 2.5
TOLERANCE = 1.2


@dataclass(frozen=True)
class GetCosts:
    """The CPU time of the client process for one get, in microseconds, in the median turn."""

    http_client_us: float
    blocking_us: float
    one_task_us: float
    many_tasks_us: float

    @property
    def concurrency_ratio(self) -> float:
        """The cost of the asyncio client with 64 tasks, divided by its cost with one task."""
        return self.many_tasks_us / self.one_task_us

    @property
    def blocking_ratio(self) -> float:
        """The cost of the blocking client, divided by the cost of plain `http.client`."""
        return self.blocking_us / self.http_client_us


def measure(address: str, turns: int = 7) -> GetCosts:
    """Measures gets of one key in the default bucket of the node whose HTTP address is `address` (IP:PORT).

    The four cases take turns, so that a change in the machine's load affects all of them. The CPU time is that of
    the whole process, so the caller's other threads must be idle.
    """
    with (
        closing(http.client.HTTPConnection(address)) as connection,
        chinwag.Client(f"http://{address}") as client,
        asyncio.Runner() as runner,
    ):
        async_client = chinwag.AsyncClient(f"http://{address}")
        client.update(KEY, lambda _: VALUE)

        def get_with_http_client() -> None:
            for _ in range(GETS_PER_TURN):
                connection.request("GET", f"/v1/buckets/default/key?key={KEY}&consistency=quorum&timeout=5000ms")
                check(json.load(connection.getresponse())["siblings"][0]["value"].encode())

        def get_blocking() -> None:
            for _ in range(GETS_PER_TURN):
                check(client.get(KEY).value)

        async def get_in_one_task(gets: int) -> None:
            for _ in range(gets):
                check((await async_client.get(KEY)).value)

        async def get_in_many_tasks() -> None:
            await asyncio.gather(*(get_in_one_task(GETS_PER_TURN // TASKS) for _ in range(TASKS)))

        cases = [
            get_with_http_client,
            get_blocking,
            lambda: runner.run(get_in_one_task(GETS_PER_TURN)),
            lambda: runner.run(get_in_many_tasks()),
        ]
        # The first turn opens the connections, and does not count.
        samples = [[microseconds_per_get(case) for case in cases] for _ in range(1 + turns)][1:]
        runner.run(async_client.close())
    return GetCosts(*map(statistics.median, zip(*samples, strict=True)))


def check(value: bytes | None) -> None:
    if value != VALUE:
        raise RuntimeError(f"a get returned {value!r} instead of the stored value")


def microseconds_per_get(run_turn: Callable[[], None]) -> float:
    began = time.process_time()
    run_turn()
    return (time.process_time() - began) / GETS_PER_TURN * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=lambda path: Path(path).resolve(), help="a release build of chinwag")
    parser.add_argument("--turns", type=int, default=7, help=f"turns of {GETS_PER_TURN} gets for each case")
    options = parser.parse_args()

    with ExitStack() as cleanup:
        cluster = Cluster(options.binary, 1, cleanup, node_flags="--http 127.0.0.1:0")
        # A node announces its HTTP address last.
        costs = measure(re.findall(r"127\.0\.0\.1:\d+", cluster.announcements[0])[-1], options.turns)

    print(
        f"asyncio, {TASKS} tasks to one task: {costs.concurrency_ratio:.2f} "
        f"({costs.many_tasks_us:.0f} and {costs.one_task_us:.0f} µs), target {CONCURRENCY_RATIO_TARGET}"
    )
    print(
        f"blocking client to http.client: {costs.blocking_ratio:.2f} "
        f"({costs.blocking_us:.0f} and {costs.http_client_us:.0f} µs), target {BLOCKING_RATIO_TARGET}"
    )
    if (
        max(costs.concurrency_ratio / CONCURRENCY_RATIO_TARGET, costs.blocking_ratio / BLOCKING_RATIO_TARGET)
        > TOLERANCE
    ):
        sys.exit("a ratio exceeded its target")


if __name__ == "__main__":
    main()
