"""Runs experiments and sweeps with the program `chinwag`, and returns their results as pandas DataFrames.

The program validates the settings and computes the statistics. Its progress, its tables and its caveats are
printed as in a terminal. In every DataFrame, a value that was not measured is NaN or NA, a rate is a fraction
from 0 to 1, and a column whose name ends in `_ms` holds milliseconds.

Example:
    from chinwag import experiments

    result = experiments.sweep("quiet", {"links.latency": "20ms"}, over={"r": [1, 2]}, seeds=5)
    result.configurations[["consistency", "stale_rate", "low", "high"]]
"""

import hashlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, TypeVar

try:
    import pandas as pd
except ModuleNotFoundError as error:
    error.add_note(f"hint: chinwag.experiments needs pandas. Run `{sys.executable} -m pip install pandas`.")
    raise

from ._binary import find_binary, stop
from ._errors import Error
from ._settings import to_arguments, to_assignments
from ._simulation import CLUSTER, TIME_LIMIT, SeedRun, Settings, to_seeds
from ._simulator import Simulator

__all__ = [
    "ClientsResult",
    "ExperimentError",
    "RunResult",
    "SweepResult",
    "predict",
    "run",
    "run_clients",
    "sweep",
]

_UNDECIDED = 4
_VIOLATION = 5
_FINAL_READS_SESSION = 2**32 - 1
_PROGRESS_SECONDS = 2


@dataclass(frozen=True, eq=False)
class RunResult:
    """The results of `run`. A *treatment* is one of the consistency levels that the experiment compares.

    The columns are the fields of docs/reference/summary.md, with `_` in place of the dots.
    """

    report: Path
    """The HTML report. The other result files are in the same directory."""
    output: str = field(repr=False)
    """The command's standard error and standard output, which include all notes and warnings."""
    summary: pd.DataFrame = field(repr=False)
    """One row per treatment, over all seeds. The index is the treatment.

    `stale_low` and `stale_high` bound the 95 % confidence interval of `stale_rate`, and likewise for
    `failed_rate`. With one seed, the intervals are NaN. `stale_uncertain` counts further reads that may
    have been stale. `reads_censored` and `writes_censored` count the requests that timed out: a percentile
    that falls among these requests is only a lower bound.
    """
    runs: pd.DataFrame = field(repr=False)
    """One row per `treatment` and `seed`, with that seed's counts and rates."""
    timeline: pd.DataFrame = field(repr=False)
    """One row per `treatment`, `level` and period of the first seed. A period starts at `at_ms`."""
    details: Mapping[str, Any] = field(repr=False)
    """The parsed summary.json of each treatment, by the treatment's name."""
    phases: pd.DataFrame = field(repr=False)
    """One row per `treatment` and phase, over all seeds. A run without steps has no rows.

    A phase has a `name`, lasts from `from_ms` to `to_ms`, and has the columns `stale_*` and `failed_*`.
    After a fault, `agreement_after_ms` is the longest time until the replicas agreed again. That time is only
    a lower bound unless `agreement_is_reached`.
    """

    def operations(self, treatment: str, seed: int | None = None) -> pd.DataFrame:
        """Returns one row per operation of a treatment's run with `seed`, by default the first seed.

        The index is the operation's `id`, and the columns are those of docs/reference/history.md, with times
        in nanoseconds. `outcome` is "ok", "not_found", "rejected" or "unknown", and `reason` explains a
        failure. `measured` is false during the warm-up, and for the final reads of counters and sets.
        `stale`, `writes_missed` and `age_ms` are the verdicts of `chinwag experiment check` on successful
        reads. `stale` is also missing if the history does not decide.

        Raises:
            KeyError: The experiment has no such treatment.
            ExperimentError: The history cannot be read, for example because `seed` was not run.
        """
        if treatment not in self.details:
            raise KeyError(f"there is no treatment {treatment!r}; the treatments are {list(self.details)}")
        is_first = seed in (self.details[treatment]["seed"], None)
        directory = self.report.parent / (treatment if len(self.details) > 1 else "")
        history = directory / ("history.jsonl" if is_first else f"history-{seed}.jsonl")
        verdicts = _check_reads(history)
        return _read_operations(history).join(verdicts)


@dataclass(frozen=True, eq=False)
class SweepResult:
    """The results of `sweep`. A sweep checks no invariants."""

    report: Path
    """The HTML report. The other result files are in the same directory."""
    output: str = field(repr=False)
    """The command's standard error and standard output, which include all notes and warnings."""
    configurations: pd.DataFrame = field(repr=False)
    """One row per configuration, with the columns of results.csv (see docs/how-to/sweep.md).

    `low` and `high` bound the 95 % confidence interval of `stale_rate`, which covers only successful reads:
    read it together with `failed_rate`. `unreliable` is true if most reads or most writes failed, or if most
    operations were never sent. Each setting with several values has a column with its full name, such as
    `replication.r`. A column of durations has a timedelta dtype.
    """
    runs: pd.DataFrame = field(repr=False)
    """One row per `configuration` and `seed`. `configuration` is an index label of `configurations`."""


@dataclass(frozen=True, eq=False)
class ClientsResult:
    """The results of `run_clients`. A *treatment* is one of the functions that it has run."""

    summary: pd.DataFrame
    """One row per treatment, over all seeds and all consistency levels. The index is the treatment.

    The columns `stale_*`, `failed_*`, `reads_*` and `writes_*` are those of `RunResult.summary`.
    `reads_mean_ms` is the mean of the seeds' means, with the 95 % confidence interval from
    `reads_mean_low_ms` to `reads_mean_high_ms`, and likewise for writes. `failed_uncertain` counts the
    requests that were canceled. The latency of a failed or canceled request is censored.
    """
    runs: pd.DataFrame = field(repr=False)
    """One row per `treatment` and `seed`, with that seed's figures and the `result` of the function."""
    phases: pd.DataFrame = field(repr=False)
    """The phases of the `experiment`, as in `RunResult.phases`. The time until agreement is not measured."""


class ExperimentError(Error):
    """The command did not succeed. The message and the `hint` are the command's own."""

    exit_code: int
    """2 if the command could not run, 4 if the result is undecided, and 5 if an invariant was violated or a
    `--fail-if` condition was true. The code is negative if a signal killed the command."""
    result: RunResult | SweepResult | None = None
    """The results, if the command wrote them all."""


def run(
    experiment: str | os.PathLike[str] = "quiet",
    settings: Mapping[str, object] | None = None,
    *,
    repeat: int = 1,
    out: str | os.PathLike[str] = "chinwag-out",
    flags: Sequence[str] = (),
) -> RunResult:
    """Runs `chinwag experiment run`, which measures each consistency level and checks the invariants.

    Args:
        experiment: An experiment file, or the name of a built-in experiment. "quiet" has no faults.
        settings: Overrides of the experiment's settings, by the paths that `--set` accepts. A value is a
            string, a number, a bool, a timedelta, a path, or an iterable or a mapping of such values.
        repeat: The number of consecutive seeds. Use at least 5 for confidence intervals.
        out: The directory in which the command creates a subdirectory for the results.
        flags: Other arguments of the command, such as `["--live"]`.

    Raises:
        ExperimentError: A setting is wrong, an invariant was violated, or the result is undecided.
        chinwag.BinaryError: The program is missing or is another version.
        TypeError: A setting has a value of an unsupported type, such as None.

    Example:
        result = run("halves", {"consistency": ["one", "strict_quorum"], "rate": 50}, repeat=5)
        result.summary.loc["one", "stale_rate"]
    """
    arguments = [os.fspath(experiment), *to_arguments(settings or {}), f"--repeat={repeat}", *flags]
    return _execute(["run", *arguments, f"--out={os.fspath(out)}"], _read_run)


def run_clients(
    clients: Callable[[Any], object] | Mapping[str, Callable[[Any], object]],
    *,
    seeds: int | Iterable[int] = 10,
    faults: bool = False,
    cluster: str = CLUSTER,
    experiment: str | os.PathLike[str] | None = None,
    settings: Mapping[str, object] | None = None,
    time_limit: float = TIME_LIMIT,
) -> ClientsResult:
    """Runs your own clients against simulated nodes, and measures their staleness, failures and latency.

    A request lasts from its first attempt to its last, as its device sees them. A read is stale if it misses
    a write whose acknowledgment had reached a device before the read began.
    Listings and watches do not count. The requests within `with sim.operation():` count as one.

    Args:
        clients: A function, or several functions by the names of their treatments. An `async def` receives
            a `chinwag.testing.Simulation`, and a plain `def` a `BlockingSimulation`.
        seeds: The number of seeds, which start at 1, or the seeds themselves. Use at least 5 for intervals.
        faults, cluster, time_limit: See `chinwag.testing.simulated`.
        experiment, settings: An experiment and its overrides, as for `run`, in place of `cluster` and
            `faults`. The experiment supplies the nodes, the default bucket, the links and the faults, which
            last for `sim.duration` seconds. Your clients replace its workload and choose their own levels.

    Raises:
        ValueError: An experiment is combined with `cluster` or `faults`.
        Exception: Any error of a function, with a note that has the seed and the preceding requests.
        chinwag.testing.SimulationError: A function cannot be simulated, or does not end.
        chinwag.BinaryError: The program is missing or is another version.

    Example:
        def read_after_write(sim):
            sim.client("a").consistency("one").put("key", "value")
            sim.client("b").consistency("one").get("key")

        run_clients(read_after_write, cluster="a b c latency=6ms", seeds=100).summary["stale_rate"]
    """
    treatments = (
        clients if isinstance(clients, Mapping) else {getattr(clients, "__name__", "clients"): clients}
    )
    plan = Settings(to_seeds(seeds), faults, cluster, time_limit)
    if experiment is not None or settings:
        if faults or cluster != CLUSTER:
            raise ValueError("an experiment has its own cluster and faults; remove `cluster` and `faults`")
        plan = replace(
            plan, experiment=os.fspath(experiment or "quiet"), overrides=to_assignments(settings or {})
        )
    binary = find_binary()
    totals, runs, phases = [], [], {}
    reported_at = time.monotonic()
    for treatment, function in treatments.items():
        results, samples = [], []
        for seed in plan.seeds:
            seed_run = _simulate_in_thread(SeedRun(function, plan, seed), binary)
            results.append(seed_run.result)
            samples.append(seed_run.samples)
            if time.monotonic() - reported_at >= _PROGRESS_SECONDS:
                reported_at = time.monotonic()
                print(f"{treatment}: {len(results)} of {len(plan.seeds)} seeds", file=sys.stderr)
        with Simulator(binary) as simulator:
            figures = simulator.call(summarize=samples)
        if uncertain := figures["total"]["stale"]["uncertain"]:
            note = f"{treatment}: {uncertain} reads cannot be judged, so `stale_rate` is only a lower bound"
            print(note, file=sys.stderr)
        phases[treatment] = figures["total"].pop("phases")
        for phase in phases[treatment]:
            if phase["has_fault"] and not phase["failed"]["n"]:
                print(f'{treatment}: no request was sent during "{phase["name"]}"', file=sys.stderr)
        totals.append({"treatment": treatment, "seeds": len(samples), **figures["total"]})
        rows = [
            {"treatment": treatment, "seed": seed, **row}
            for seed, row in zip(plan.seeds, figures["runs"], strict=True)
        ]
        runs.append(_to_frame(rows).assign(result=pd.Series(results)))
    summary = _to_frame(totals).set_index("treatment")
    bounds = summary.filter(regex="_low|_high").columns
    if len(plan.seeds) == 1:
        summary[bounds] = float("nan")
    by_seed = pd.concat(runs, ignore_index=True).drop(columns=[*bounds, "phases"])
    return ClientsResult(summary, by_seed, _phases_frame(phases))


def _simulate_in_thread(seed_run: SeedRun, binary: str) -> SeedRun:
    """In Jupyter, the calling thread already runs an event loop."""
    simulator = Simulator(binary, seed_run.settings.time_limit)
    with ThreadPoolExecutor() as executor:
        try:
            executor.submit(seed_run.simulate, simulator, is_measured=True).result()
        finally:
            # After Ctrl-C, this call ends the thread.
            simulator.kill()
    return seed_run


def sweep(
    experiment: str | os.PathLike[str] = "quiet",
    settings: Mapping[str, object] | None = None,
    *,
    over: Mapping[str, Iterable[object]] | None = None,
    seeds: int | None = None,
    out: str | os.PathLike[str] = "chinwag-out",
    flags: Sequence[str] = (),
) -> SweepResult:
    """Runs `chinwag experiment sweep`, which simulates every combination of the swept values.

    Finished runs are cached, so a repeated, interrupted or extended sweep simulates only the missing runs.

    Args:
        experiment: An experiment file, or the name of a built-in experiment or sweep.
        settings: The settings that have one value in all configurations, as for `run`. They take precedence
            over swept values.
        over: The values of each swept setting, in addition to the experiment's `[sweep]` table.
        seeds: The number of seeds per configuration. The default is the experiment's number, or 10.
        out: The directory in which the results get a subdirectory. A call with the same arguments replaces
            the files in that subdirectory.
        flags: Other arguments of the command, such as `["--precision", "0.5%"]`.

    Raises:
        ExperimentError: A setting is wrong, a simulation failed, or the precision was not reached.
        chinwag.BinaryError: The program is missing or is another version.
        TypeError: A setting has a value of an unsupported type, such as None.

    Example:
        result = sweep("quiet", {"duration": "5s"}, over={"n": range(1, 4), "links.drop": [0, 0.01]})
        result.configurations[["n", "links.drop", "consistency", "stale_rate", "low", "high"]]
    """
    swept = {f"sweep.{path}": values for path, values in (over or {}).items()}
    arguments = [os.fspath(experiment), *to_arguments({**(settings or {}), **swept}), *flags]
    if seeds is not None:
        arguments.append(f"--seeds={seeds}")
    # The command's default directory depends only on the experiment, so one sweep would replace another.
    digest = hashlib.sha256(repr(arguments).encode()).hexdigest()[:8]
    directory = Path(out, f"{Path(experiment).stem}-{digest}")
    return _execute(["sweep", *arguments, f"--out={directory}"], _read_sweep)


def predict(
    delays: str | tuple[float, float],
    *,
    n: int = 3,
    coordinator: str | None = None,
    trials: int = 100_000,
    seed: int = 1,
) -> pd.DataFrame:
    """Runs `chinwag experiment predict`, the model of probabilistically bounded staleness (Bailis, 2012).

    Args:
        delays: A published distribution ("lnkd-ssd", "lnkd-disk", "ymmr" or "wan"), or the means of
            exponential delays in milliseconds: of write requests, and of all other messages.
        n: The replication factor.
        coordinator: "other_replica" if two different replicas coordinate the write and the read,
            "random_replica", or "separate" for the paper's coordinators, which are not replicas. The default
            is "separate" for a published distribution, and otherwise "other_replica".
        trials: The number of Monte Carlo trials, at least 4,000.
        seed: The seed of the trials.

    Returns:
        One row per `r`, `w` and `t_ms`, with the `coordinator` and the `probability` that a read sent `t_ms`
        after a write's acknowledgment is fresh. Each curve starts at 0 ms, and ends at the probability 1.

    Raises:
        ExperimentError: An argument is wrong.
        chinwag.BinaryError: The program is missing or is another version.

    Example:
        predict((10, 10)).query("r == 1 and w == 1").plot(x="t_ms", y="probability")
    """
    fit = [f"--fit={delays}"] if isinstance(delays, str) else ["--exponential", *map(str, delays)]
    flags = [f"--n={n}", f"--trials={trials}", f"--seed={seed}", "--json"]
    if coordinator is not None:
        flags.append(f"--coordinator={coordinator}")
    command = [find_binary(), "experiment", "predict", *fit, *flags]
    process = subprocess.run(command, capture_output=True, encoding="utf-8")
    if process.returncode != 0:
        raise _to_error(process.returncode, process.stderr, process.stdout)
    [document] = json.loads(process.stdout)
    return pd.DataFrame(
        {"coordinator": document["coordinator"], "r": prediction["r"], "w": prediction["w"], **point}
        for prediction in document["predictions"]
        for point in prediction["curve"]
    )


_Result = TypeVar("_Result", RunResult, SweepResult)


def _execute(arguments: list[str], read: Callable[[Path, str], _Result]) -> _Result:
    """Runs `chinwag experiment`, prints its output, and reads the results that are next to its report."""
    with tempfile.TemporaryFile("w+", encoding="utf-8") as stdout_file, ExitStack() as cleanup:
        process = subprocess.Popen(
            [find_binary(), "experiment", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=stdout_file,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
        )
        cleanup.callback(stop, process)
        stderr = ""
        for line in process.stderr or ():
            print(line, end="", file=sys.stderr, flush=True)
            stderr += line
        exit_code = process.wait()
        stdout_file.seek(0)
        stdout = stdout_file.read()
    print(stdout, end="", flush=True)

    report = re.search(r"^(?:Report: )?(.*/report\.html)$", stdout, re.MULTILINE)
    result = read(Path(report[1]).absolute(), stderr + stdout) if report else None
    if exit_code == 0 and result:
        return result
    error = _to_error(exit_code, stderr, stdout)
    error.result = result
    raise error


def _to_error(exit_code: int, stderr: str, stdout: str) -> ExperimentError:
    prefix = "(?=undecided: )" if exit_code == _UNDECIDED else "error: "
    if found := re.search(rf"^{prefix}(.*?)(?:\nhint: (.*))?\Z", stderr.rstrip(), re.MULTILINE | re.DOTALL):
        error = ExperimentError(found[1], hint=found[2])
    elif exit_code == 0:
        hint = "Remove flags that change the output, such as --json or --shard."
        error = ExperimentError("the command did not name a report", hint=hint)
    else:
        meanings = {_UNDECIDED: "the result is undecided", _VIOLATION: "an invariant or a condition failed"}
        meaning = meanings.get(exit_code, f"the command exited with code {exit_code}")
        error = ExperimentError(f"{meaning}:\n{stderr}{stdout}".rstrip())
    error.exit_code = exit_code
    return error


def _read_run(report: Path, output: str) -> RunResult:
    document = json.loads(report.with_name("summary.json").read_bytes())
    details = {summary["treatment"]: summary for summary in document.get("treatments", [document])}
    totals, runs, periods, phases = [], [], [], {}
    for treatment, summary in details.items():
        pooled = dict(summary.get("repetitions") or _as_repetitions(summary))
        seeds = pooled.pop("runs")
        phases[treatment] = pooled.pop("phases")
        counts = {"seeds": len(seeds), "violations": len(summary["violations"])}
        totals.append({"treatment": treatment, **counts, **pooled})
        runs += [{"treatment": treatment, **seed} for seed in seeds]
        for level in summary["levels"]:
            periods += [{"treatment": treatment, "level": level["level"], **it} for it in level["timeline"]]
    summary = _to_frame(totals).set_index("treatment")
    by_seed = _to_frame(runs).drop(columns="phases")
    return RunResult(report, output, summary, by_seed, _to_frame(periods), details, _phases_frame(phases))


def _phases_frame(by_treatment: Mapping[str, list[dict[str, Any]]]) -> pd.DataFrame:
    unmeasured = {"is_reached": None, "after_ms": None}
    rows = [
        {"treatment": treatment, **phase, "agreement": phase["agreement"] or unmeasured}
        for treatment, phases in by_treatment.items()
        for phase in phases
    ]
    return _to_frame(rows)


def _as_repetitions(summary: dict[str, Any]) -> dict[str, Any]:
    """Gives the figures of a single seed the shape of `repetitions`, which only several seeds have."""

    def percentiles(kind: str) -> dict[str, Any]:
        return {name: summary["latency"][kind][name] for name in ("n", "censored", "p50_ms", "p99_ms")}

    failed, n = summary["rejected"] + summary["unknown"], summary["operations"]
    shared = {
        "stale": {name: summary["stale"][name] for name in ("rate", "count", "uncertain", "n")},
        "failed": {"rate": failed / n if n else None, "count": failed, "uncertain": 0, "n": n},
        "reads": percentiles("reads"),
        "writes": percentiles("writes"),
        **{name: summary[name] for name in ("local_reads", "stalest_ms", "phases", "lost_to_skew")},
    }
    seed = {name: summary[name] for name in ("seed", "traffic", "unsent")}
    # The interval of one seed ignores the variation between seeds, so the command's table omits it too.
    rates = {name: {**shared[name], "low": None, "high": None} for name in ("stale", "failed")}
    return {**shared, **rates, "runs": [seed | shared]}


def _read_sweep(report: Path, output: str) -> SweepResult:
    configurations = pd.read_csv(
        report.with_name("results.csv"),
        dtype={"consistency": "str", "write_consistency": "str", "precision_reached": "boolean"},
    ).rename_axis("configuration")
    for name, column in configurations.items():
        is_fraction = re.fullmatch(r"low|high|.*(drop|_rate|_ms|_per_request)", str(name))
        if is_fraction and pd.api.types.is_numeric_dtype(column):
            # These columns would be integers whenever all their values happen to be whole.
            configurations[name] = column.astype(float)
        elif column.astype(str).str.fullmatch(r"[\d.]+(ns|us|ms|s|m|h)", na=False).all():
            configurations[name] = pd.to_timedelta(column)
    lines = map(json.loads, report.with_name("results.jsonl").read_bytes().splitlines())
    runs = [{"configuration": index, **seed} for index, line in enumerate(lines) for seed in line["runs"]]
    return SweepResult(report, output, configurations, _to_frame(runs))


def _to_frame(rows: list[dict[str, Any]]) -> pd.DataFrame:
    frame = pd.json_normalize(rows, sep="_")
    # Without this conversion, a figure that was never measured would be a column of None objects.
    return frame.astype({name: float for name, column in frame.items() if column.isna().all()})


def _check_reads(history: Path) -> pd.DataFrame:
    with tempfile.TemporaryDirectory() as directory:
        reads = Path(directory, "reads.csv")
        command = [find_binary(), "experiment", "check", str(history), "--metrics=stale"]
        process = subprocess.run([*command, f"--reads-out={reads}"], capture_output=True, encoding="utf-8")
        if process.returncode not in (0, _UNDECIDED, _VIOLATION):
            raise _to_error(process.returncode, process.stderr, process.stdout)
        dtypes = {"stale": "boolean", "writes_missed": "Int64", "age_ms": "float64"}
        return pd.read_csv(reads, index_col="id")[list(dtypes)].astype(dtypes)


def _read_operations(history: Path) -> pd.DataFrame:
    operations, measured_from = [], 0
    with history.open("rb") as lines:
        for record in map(json.loads, lines):
            measured_from = record.get("measured_from", measured_from)
            if operation := record.get("op"):
                outcome, reason = operation["outcome"], None
                if isinstance(outcome, dict):
                    [(outcome, failure)] = outcome.items()
                    reason = failure["reason"]
                optional = {name: operation.get(name) for name in ("done", "basis", "store_order")}
                operations.append({**operation, **optional, "outcome": outcome, "reason": reason})
    frame = pd.DataFrame(operations).astype({"done": "Int64", "basis": "Int64"})
    # A timestamp has more digits than the float column that pandas infers.
    frame["store_order"] = pd.array([operation["store_order"] for operation in operations], dtype="UInt64")
    frame = frame.set_index("id").sort_index()
    return frame.assign(
        measured=(frame["sent"] >= measured_from) & (frame["session"] != _FINAL_READS_SESSION)
    )
