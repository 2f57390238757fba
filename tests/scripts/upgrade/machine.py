"""The machine of the long mode: the use of its cores, and its servers' wait for a core or a disk."""

import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

# A pause of 50 ms is a spike of latency, but disappears in the mean of a whole second.
SLOT_SECONDS = 0.1
THREAD_SEARCH_SECONDS = 1


@dataclass
class Usage:
    """The state of the machine between two measurements. Each field is a share of that time."""

    busy: float
    """The use of all cores, including `stolen`."""
    stolen: float
    """The share of all cores that the hypervisor has taken."""
    running: float
    """The longest time for which one of the watched threads ran."""
    core_wait: float
    """The longest time for which one of the watched threads was ready, but had no core."""
    disk_wait: float
    """The time for which any thread of the machine waited for a disk."""


class UsageMonitor:
    """Records a `Usage` every `SLOT_SECONDS`. `threads` returns the watched threads' directories in /proc."""

    def __init__(self, threads: Callable[[], list[Path]]) -> None:
        self._usages: dict[int, Usage] = {}
        self._threads = threads
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._record)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()

    def mean(self, measure: str, spans: Iterable[tuple[float, float]]) -> float:
        """Returns the mean of a field of `Usage` over the slots that overlap any of `spans`."""
        slots = {slot for start, end in spans for slot in range(slot_at(start), slot_at(end) + 1)}
        values = [getattr(self._usages[slot], measure) for slot in slots if slot in self._usages]
        return statistics.fmean(values or [0])

    def _record(self) -> None:
        threads, searched_at = self._threads(), time.monotonic()
        before = read_counters(threads)
        while not self._stopping.wait(SLOT_SECONDS - time.monotonic() % SLOT_SECONDS):
            now = read_counters(threads)
            change = {name: now[name] - before[name] for name in now.keys() & before.keys()}
            # The kernel counts ticks only every 10 ms.
            if not change["ticks"]:
                continue
            # A late measurement covers several slots.
            slots = range(slot_at(before["time"]), slot_at(now["time"]))
            self._usages |= dict.fromkeys(slots, usage_of(change, threads))
            before = now
            if now["time"] >= searched_at + THREAD_SEARCH_SECONDS:
                threads, searched_at = self._threads(), now["time"]


def slot_at(instant: float) -> int:
    return int(instant // SLOT_SECONDS)


def read_counters(threads: list[Path]) -> dict[str, float]:
    """See proc_stat(5), and the kernel's documents sched-stats.rst and psi.rst."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    disk_us = int(Path("/proc/pressure/io").read_text().split()[4].removeprefix("total="))
    counters = {"time": time.monotonic(), "disk": disk_us / 1e6}
    counters |= {"ticks": sum(ticks), "idle": sum(ticks[3:5]), "stolen": ticks[7]}
    for thread in threads:
        with suppress(OSError):
            running_ns, waiting_ns, _ = map(int, (thread / "schedstat").read_text().split())
            counters |= {f"{thread} running": running_ns / 1e9, f"{thread} waiting": waiting_ns / 1e9}
    return counters


def usage_of(change: dict[str, float], threads: list[Path]) -> Usage:
    """Converts the change of the counters to shares."""

    def longest(state: str) -> float:
        return max((change.get(f"{thread} {state}", 0) for thread in threads), default=0)

    return Usage(
        busy=1 - change["idle"] / change["ticks"],
        stolen=change["stolen"] / change["ticks"],
        running=longest("running") / change["time"],
        core_wait=longest("waiting") / change["time"],
        disk_wait=change["disk"] / change["time"],
    )


def threads_of(process: subprocess.Popen[bytes], name: str | None = None) -> list[Path]:
    """Returns the directories in /proc of all threads of a running process, or of those with `name`."""
    with suppress(OSError):
        threads = Path(f"/proc/{process.pid}/task").iterdir()
        return [it for it in threads if name is None or (it / "comm").read_text() == f"{name}\n"]
    return []
