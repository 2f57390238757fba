"""The machine of the long mode: the use of its cores, and its nodes' wait for a core or a disk."""

import statistics
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path


@dataclass
class Usage:
    """The state of the machine in the second before `at`. All other fields are shares of that second."""

    at: float
    busy: float
    """The use of all cores, including the time that the hypervisor has taken."""
    core_wait: float
    """The longest time for which one of the watched threads was ready, but had no core."""
    disk_wait: float
    """The time for which any thread of the machine waited for a disk."""


class UsageMonitor:
    """Records a `Usage` every second. `threads` returns the directories of the watched threads in /proc."""

    def __init__(self, threads: Callable[[], list[Path]]) -> None:
        self._usages: list[Usage] = []
        self._threads = threads
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._record)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()

    def mean(self, measure: str, times: Iterable[float]) -> float:
        """Returns the mean of a field of `Usage` over the seconds that contain any of `times`."""
        seconds = set(map(int, times))
        values = [getattr(usage, measure) for usage in self._usages if int(usage.at - 0.5) in seconds]
        return statistics.fmean(values or [0])

    def _record(self) -> None:
        before = self._counters()
        while not self._stopping.wait(1):
            now = self._counters()
            change = defaultdict(
                float, {name: now[name] - before[name] for name in now.keys() & before.keys()}
            )
            core_wait = max((change[name] for name in change if isinstance(name, Path)), default=0)
            busy, seconds = 1 - change["idle"] / change["ticks"], change["time"]
            self._usages.append(Usage(time.monotonic(), busy, core_wait / seconds, change["disk"] / seconds))
            before = now

    def _counters(self) -> dict[str | Path, float]:
        """See proc_stat(5), and the kernel's documents sched-stats.rst and psi.rst."""
        ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
        disk_us = int(Path("/proc/pressure/io").read_text().split()[4].removeprefix("total="))
        counters: dict[str | Path, float] = {"idle": sum(ticks[3:5]), "ticks": sum(ticks)}
        counters |= {"time": time.monotonic(), "disk": disk_us / 1e6}
        for thread in self._threads():
            with suppress(OSError):
                counters[thread] = int((thread / "schedstat").read_text().split()[1]) / 1e9
        return counters


def request_thread(process: subprocess.Popen[bytes]) -> list[Path]:
    """Returns the directory of a node's request thread in /proc, or nothing if the node does not run."""
    with suppress(OSError):
        threads = Path(f"/proc/{process.pid}/task").iterdir()
        return [thread for thread in threads if (thread / "comm").read_text() == "chinwag-member\n"]
    return []
