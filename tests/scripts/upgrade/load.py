"""The steady load of the long mode of upgrade.py, and its chart.

Requests arrive at a fixed rate over the Redis protocol. A latency counts from the time at which its request
was due, so a slow cluster receives no fewer requests. Every read is checked.
"""

import hashlib
import itertools
import math
import random
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import redis
from matplotlib.figure import Figure
from networks import expect
from redis.backoff import NoBackoff
from redis.retry import Retry

from workload import Workload

VALUE_BYTES = 4096
REQUESTS_PER_SECOND = 50
# Enough for every request to last 5 seconds, which is more than the gateway's timeout.
IN_FLIGHT_MAX = 5 * REQUESTS_PER_SECOND
BATCH_KEYS = 64
INTERVAL_SECONDS = 10


@dataclass
class Sample:
    due: float
    milliseconds: float
    has_failed: bool


@dataclass
class Period:
    title: str
    start: float
    end: float


def value_of(key: int, version: int) -> bytes:
    """Returns incompressible bytes."""
    return hashlib.shake_128(b"%d %d" % (key, version)).digest(VALUE_BYTES)


def p99(samples: list[Sample]) -> float:
    return sorted(sample.milliseconds for sample in samples)[math.ceil(0.99 * len(samples)) - 1]


class SteadyLoad:
    """Reads and overwrites an `lww` bucket at a strict quorum, with one request per key at a time."""

    def __init__(self, workload: Workload, port: int, key_count: int) -> None:
        self.samples: list[Sample] = []
        self._workload = workload
        self._client = redis.Redis.from_url(
            f"redis://quorum+strict:unused@127.0.0.1:{port}",
            retry=Retry(NoBackoff(), 0),
            max_connections=IN_FLIGHT_MAX,
            socket_timeout=60,
        )
        self._versions = [[0] for _ in range(key_count)]
        """For each key, the last acknowledged version, and the versions of the failed writes since."""
        self._busy_keys: set[int] = set()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._send_requests)

    def preload(self) -> None:
        for keys in self._batches():
            self._client.mset({str(key): value_of(key, 0) for key in keys})

    def start(self) -> None:
        self.started_at = time.monotonic()
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()
        self._client.connection_pool.disconnect()

    def verify(self) -> None:
        for keys in self._batches():
            for key, value in zip(keys, self._client.mget(map(str, keys)), strict=True):
                self._check(key, value)

    def undo_writes(self) -> None:
        """Plants a fault: the cluster appears to have lost the overwrites so far."""
        for key, versions in enumerate(self._versions):
            if versions[0]:
                self._client.set(str(key), value_of(key, 0))

    def _batches(self) -> list[range]:
        keys = range(len(self._versions))
        return [keys[start : start + BATCH_KEYS] for start in keys[::BATCH_KEYS]]

    def _send_requests(self) -> None:
        with ThreadPoolExecutor(IN_FLIGHT_MAX) as executor:
            for number in itertools.count(1):
                due = self.started_at + number / REQUESTS_PER_SECOND
                if self._stopping.wait(due - time.monotonic()):
                    return
                while (key := random.randrange(len(self._versions))) in self._busy_keys:
                    pass
                self._busy_keys.add(key)
                executor.submit(self._send, key, number, due)

    def _send(self, key: int, number: int, due: float) -> None:
        def read() -> None:
            self._check(key, self._client.get(str(key)))

        def write() -> None:
            self._versions[key].append(number)
            self._client.set(str(key), value_of(key, number))
            self._versions[key] = [number]

        has_succeeded = self._workload.attempt("steady load", write if number % 2 else read)
        self.samples.append(Sample(due, 1000 * (time.monotonic() - due), not has_succeeded))
        self._busy_keys.remove(key)

    def _check(self, key: int, value: object) -> None:
        versions = self._versions[key]
        is_current = any(value == value_of(key, version) for version in versions)
        expect(is_current, f"the key {key} has lost the acknowledged write {versions[0]}")


def draw_chart(path: Path, samples: list[Sample], steps: list[Period], faults: list[Period]) -> None:
    """Draws the p99 and the share of failed requests over time. The p99 includes the failed requests."""
    start = min(sample.due for sample in samples)
    intervals = defaultdict(list)
    for sample in sorted(samples, key=lambda sample: sample.due):
        intervals[(sample.due - start) // INTERVAL_SECONDS].append(sample)
    minutes = [(index + 0.5) * INTERVAL_SECONDS / 60 for index in intervals]
    failed = [100 * sum(sample.has_failed for sample in group) / len(group) for group in intervals.values()]

    figure = Figure(figsize=(10, 6), layout="constrained")
    latency, failures = figure.subplots(2, sharex=True, height_ratios=[2, 1])
    latency.plot(minutes, [p99(group) for group in intervals.values()])
    latency.set(ylabel="p99 latency (ms)", yscale="log", xmargin=0.01)
    latency.yaxis.set_major_formatter("{x:,g}")
    failures.plot(minutes, failed, color="firebrick")
    highest = max(1, *failed)
    failures.set(ylabel="failed requests (%)", xlabel="minutes", ylim=(-0.04 * highest, 1.1 * highest))

    step_minutes = [(step.start - start) / 60 for step in steps]
    fault_minutes = [((fault.start - start) / 60, (fault.end - start) / 60) for fault in faults]
    for axes in latency, failures:
        for minute in step_minutes:
            axes.axvline(minute, color="gray", linewidth=0.5)
        for first, last in fault_minutes:
            axes.axvspan(first, last, color="orange", alpha=0.25, linewidth=0)
    step_titles = [step.title for step in steps]
    fault_titles = [fault.title.replace(" ", "\n") for fault in faults]
    latency.secondary_xaxis("top").set_xticks(step_minutes, step_titles, rotation=40, ha="left", size=9)
    failures.secondary_xaxis("top").set_xticks(
        [sum(span) / 2 for span in fault_minutes], fault_titles, size=9
    )
    figure.savefig(path)
