"""Takes measurements in turns, and prints them as ratios."""

import statistics
import time
from collections.abc import Callable

TURNS = 3
# The figures that were reported under each label, and their unit.
FIGURES: dict[tuple[str, str], list[float]] = {}


def report(label: str, measured: float, baseline: float, unit: str, target: float | None) -> None:
    FIGURES.setdefault((label, unit), []).append(measured)
    ratio = measured / baseline
    verdict = "" if target is None else f"{'missed' if ratio > target else 'target'} {target}"
    print(f"{label:<66}{ratio:6.2f}  {verdict:<12}{measured:.4g} and {baseline:.4g} {unit}", flush=True)


def seconds(action: Callable[[], object]) -> float:
    began = time.monotonic()
    action()
    return time.monotonic() - began


def medians(*cases: Callable[[], float]) -> list[float]:
    """Runs the cases in turns, so that a change in the machine's speed affects all of them."""
    turns = [[case() for case in cases] for _ in range(TURNS)]
    return [statistics.median(samples) for samples in zip(*turns, strict=True)]
