"""The steady load of the long mode of run.py.

Requests arrive at a fixed rate over the Redis protocol. A latency counts from the time at which its request
was due, so a slow cluster receives no fewer requests. Every read is checked.
"""

import hashlib
import itertools
import math
import random
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from multiprocessing.managers import BaseManager

import redis
from networks import Failure, expect
from redis.backoff import NoBackoff
from redis.retry import Retry

VALUE_BYTES = 1000
REQUESTS_PER_SECOND = 100
# Enough for every request to last 3 seconds, which is more than the gateway's timeout.
IN_FLIGHT_MAX = 3 * REQUESTS_PER_SECOND
BATCH_KEYS = 250


@dataclass
class Sample:
    due: float
    milliseconds: float
    unsent_ms: float
    """The part of the latency before sending. A node causes it only if `IN_FLIGHT_MAX` requests wait."""
    error: str | None
    is_wrong: bool
    """True if the error is not that of a failed request, but for example a read that has missed a write."""

    @property
    def span(self) -> tuple[float, float]:
        return self.due, self.due + self.milliseconds / 1000


@dataclass
class Period:
    title: str
    start: float
    end: float

    def covers(self, sample: Sample) -> bool:
        due, ended = sample.span
        return self.start <= ended and due <= self.end


def value_of(key: int, version: int) -> bytes:
    """Returns incompressible bytes."""
    return hashlib.shake_128(b"%d %d" % (key, version)).digest(VALUE_BYTES)


def p99(samples: list[Sample]) -> float:
    return sorted(sample.milliseconds for sample in samples)[math.ceil(0.99 * len(samples)) - 1]


class SteadyLoad:
    """Reads and overwrites an `lww` bucket at a strict quorum, with one request per key at a time."""

    def __init__(self, port: int, key_count: int) -> None:
        self._samples: deque[Sample] = deque()
        self._client = redis.Redis.from_url(
            f"redis://quorum+strict:unused@127.0.0.1:{port}",
            retry=Retry(NoBackoff(), 0),
            max_connections=IN_FLIGHT_MAX,
            socket_timeout=60,
        )
        # With a list for each key, a full run of Python's garbage collector would pause the load.
        self._versions: list[tuple[int, ...]] = [(0,)] * key_count
        """For each key, the last acknowledged version, and the versions of the failed writes since."""
        self._busy_keys: set[int] = set()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._send_requests)

    def preload(self) -> None:
        def write(keys: range) -> None:
            self._client.mset({str(key): value_of(key, 0) for key in keys})

        with ThreadPoolExecutor(2) as executor:
            list(executor.map(write, self._batches()))

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()
        self._client.connection_pool.disconnect()

    def take_samples(self) -> list[Sample]:
        """Returns the requests that have ended since the last call."""
        return [self._samples.popleft() for _ in range(len(self._samples))]

    def verify(self) -> None:
        def read(keys: range) -> None:
            for key, value in zip(keys, self._client.mget(map(str, keys)), strict=True):
                self._check(key, value)

        with ThreadPoolExecutor(2) as executor:
            list(executor.map(read, self._batches()))

    def undo_writes(self) -> None:
        """Plants a fault: the cluster appears to have lost the overwrites so far."""
        for key, versions in enumerate(self._versions):
            if versions[0]:
                self._client.set(str(key), value_of(key, 0))

    def _batches(self) -> list[range]:
        keys = range(len(self._versions))
        return [keys[start : start + BATCH_KEYS] for start in keys[::BATCH_KEYS]]

    def _send_requests(self) -> None:
        started_at = time.monotonic()
        with ThreadPoolExecutor(IN_FLIGHT_MAX) as executor:
            for number in itertools.count(1):
                due = started_at + number / REQUESTS_PER_SECOND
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
            self._versions[key] += (number,)
            self._client.set(str(key), value_of(key, number))
            self._versions[key] = (number,)

        unsent_ms, error, is_wrong = 1000 * (time.monotonic() - due), None, False
        try:
            (write if number % 2 else read)()
        except (redis.RedisError, Failure) as exception:
            error, is_wrong = str(exception), not isinstance(exception, redis.ResponseError)
        self._samples.append(Sample(due, 1000 * (time.monotonic() - due), unsent_ms, error, is_wrong))
        self._busy_keys.remove(key)

    def _check(self, key: int, value: object) -> None:
        versions = self._versions[key]
        is_current = any(value == value_of(key, version) for version in versions)
        expect(is_current, f"the key {key} has lost the acknowledged write {versions[0]}")


class LoadProcess(BaseManager):
    """Runs a `SteadyLoad` in its own process, where the other clients' threads do not delay its requests."""

    steady_load: Callable[[int, int], SteadyLoad]
    """Creates the load in that process, and returns a proxy for it."""


LoadProcess.register("steady_load", SteadyLoad)
