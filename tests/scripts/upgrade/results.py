"""The results of the steady load in the long mode: its checks, its spikes of latency, and its chart."""

from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from matplotlib.figure import Figure
from networks import expect

from load import Period, Sample, p99
from machine import UsageMonitor

INTERVAL_SECONDS = 10
# The p99 during a rebalance may be this many times the p99 at rest. An interval with a higher p99 is a spike.
SLOWDOWN_MAX = 5
REST = "rest"
# The label of each field of `Usage`.
MEASURES = {
    "busy": "cores busy",
    "stolen": "stolen",
    "running": "busiest thread",
    "core_wait": "wait for a core",
    "disk_wait": "for a disk",
}


@dataclass
class Timeline:
    monitor: UsageMonitor
    samples: list[Sample] = field(default_factory=list)
    steps: list[Period] = field(default_factory=list)
    faults: list[Period] = field(default_factory=list)
    """Each fault includes the time that the nodes get to notice its end."""
    rebalances: list[Period] = field(default_factory=list)

    def check(self) -> None:
        """Describes the rebalances and the spikes, and checks the load between the faults."""
        rest = self._between_faults(next(step for step in self.steps if step.title == REST))
        at_rest = p99(rest)
        print("\nThe rest, and the rebalances without the faults in them:")
        print(self._describe(REST, rest))
        slowdowns = []
        for rebalance in self.rebalances:
            # Fewer requests have no meaningful p99.
            if len(samples := self._between_faults(rebalance)) >= 500:
                slowdowns.append(p99(samples) / at_rest)
                print(self._describe(rebalance.title, samples), f"{slowdowns[-1]:5.1f} times the p99 at rest")
        print(f"The intervals between the faults whose p99 exceeds {SLOWDOWN_MAX} times that at rest:")
        spike_ms = SLOWDOWN_MAX * at_rest
        for minute, samples in self._intervals().items():
            if not any(map(self._is_in_fault, samples)) and p99(samples) > spike_ms:
                title = next((it.title for it in reversed(self.steps) if it.start <= samples[-1].due), "")
                print(self._describe(f"{minute:4.1f} min: {title}", samples))
                # A short pause disappears in the means of a whole interval.
                slow = [sample for sample in samples if sample.milliseconds > spike_ms]
                unsent = f"up to {max(sample.unsent_ms for sample in slow):.0f} ms before sending"
                print(self._describe("  only the slow requests", slow), unsent, sep=", ")
        failed = [sample for sample in self.samples if sample.error]
        print(f"{len(failed)} of the {len(self.samples)} requests of the steady load failed.")
        errors = [str(sample.error) for sample in failed if not self._is_in_fault(sample)]
        expect(not errors, "\n".join([f"{len(errors)} of them failed between the faults:", *errors[:10]]))
        expect(max(slowdowns) <= SLOWDOWN_MAX, f"a rebalance has raised the p99 {max(slowdowns):.1f} times")

    def draw(self, path: Path) -> None:
        """Draws the p99 of all requests, the wait for a core, and the share of failed requests."""
        start, intervals = self.samples[0].due, self._intervals()
        minutes, groups = list(intervals), intervals.values()
        figure = Figure(figsize=(10, 7.5), layout="constrained")
        latency, waits, failures = figure.subplots(3, sharex=True, height_ratios=[2, 1, 1])
        latency.plot(minutes, [p99(group) for group in groups])
        latency.set(ylabel="p99 latency (ms)", yscale="log", xmargin=0.01)
        latency.yaxis.set_major_formatter("{x:,g}")
        waits.plot(minutes, [100 * self.mean(group, "core_wait") for group in groups], color="seagreen")
        waits.set(ylabel="wait for a core (%)", ylim=(0, None))
        failed = [100 * sum(bool(sample.error) for sample in group) / len(group) for group in groups]
        failures.plot(minutes, failed, color="firebrick")
        highest = max(1, *failed)
        failures.set(ylabel="failed requests (%)", xlabel="minutes", ylim=(-0.04 * highest, 1.1 * highest))

        step_minutes = [(step.start - start) / 60 for step in self.steps]
        fault_minutes = [((fault.start - start) / 60, (fault.end - start) / 60) for fault in self.faults]
        for axes in latency, waits, failures:
            for minute in step_minutes:
                axes.axvline(minute, color="gray", linewidth=0.5)
            for first, last in fault_minutes:
                axes.axvspan(first, last, color="orange", alpha=0.25, linewidth=0)
        step_titles = [step.title for step in self.steps]
        fault_titles = [fault.title.replace(" ", "\n") for fault in self.faults]
        latency.secondary_xaxis("top").set_xticks(step_minutes, step_titles, rotation=40, ha="left", size=9)
        fault_middles = [sum(span) / 2 for span in fault_minutes]
        failures.secondary_xaxis("top").set_xticks(fault_middles, fault_titles, size=9)
        figure.savefig(path, metadata={"Date": None, "Creator": None})

    def mean(self, samples: list[Sample], measure: str) -> float:
        """Returns the mean of a field of `Usage` while any of `samples` was in flight."""
        return self.monitor.mean(measure, (sample.span for sample in samples))

    def _is_in_fault(self, sample: Sample) -> bool:
        return any(fault.covers(sample) for fault in self.faults)

    def _between_faults(self, period: Period) -> list[Sample]:
        return [sample for sample in self.samples if period.covers(sample) and not self._is_in_fault(sample)]

    def _intervals(self) -> dict[float, list[Sample]]:
        """Groups the samples by the middle of their interval, in minutes."""
        samples, intervals = sorted(self.samples, key=lambda sample: sample.due), defaultdict(list)
        for sample in samples:
            index = (sample.due - samples[0].due) // INTERVAL_SECONDS
            intervals[(index + 0.5) * INTERVAL_SECONDS / 60].append(sample)
        return intervals

    def _describe(self, title: str, samples: list[Sample]) -> str:
        usage = ", ".join(f"{label} {self.mean(samples, it):4.0%}" for it, label in MEASURES.items())
        return f"  {title:<36} {len(samples):6} requests, p99 {p99(samples):6.1f} ms, {usage}"
