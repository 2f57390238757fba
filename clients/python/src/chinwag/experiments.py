"""Runs experiments and sweeps with the program `chinwag`, and returns their results as pandas DataFrames.

The program validates the settings and computes the statistics. Its progress, its tables and its caveats are
printed as in a terminal. In every DataFrame, a value that was not measured is NaN or NA, a rate is a fraction
from 0 to 1, and a column whose name ends in `_ms` holds milliseconds.

Each result has the attribute `table`, with one row per configuration, seed, phase and measure, and wide
DataFrames with columns for each measure of docs/reference/measures.md. A rate such as `stale` has the columns
`stale_rate`, `stale_count`, `stale_uncertain` and `stale_n`. Another measure, such as `read_p99_ms`, has a
column with its own name, and the columns `read_p99_ms_n` and `read_p99_ms_is_lower_bound`. The suffixes
`_low` and `_high` give the 95 % confidence interval, which needs several seeds.

Example:
    from chinwag import experiments

    result = experiments.sweep("quiet", {"links.latency": "20ms"}, over={"r": [1, 2]}, seeds=5)
    result.configurations[["consistency", "stale_rate", "stale_low", "stale_high"]]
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
_FLAGS = {"is_lower_bound": False}
"""The defaults of the fields that a figure may omit."""


@dataclass(frozen=True, eq=False)
class _Figures:
    table: pd.DataFrame = field(repr=False)
    """One row per configuration, `seed`, `phase` and `measure`. `phase` counts from 0. `seed` is NA in the
    rows for all seeds, and `phase` in the rows for a whole run."""
    runs: pd.DataFrame = field(repr=False)
    """One row per configuration and `seed`."""
    phases: pd.DataFrame = field(repr=False)
    """One row per configuration and `phase`, over all seeds. A phase has a `name`, and lasts from `from_ms`
    to `to_ms`. An experiment without steps has no rows."""


@dataclass(frozen=True, eq=False)
class RunResult(_Figures):
    """The results of `run`. The column `treatment` names a configuration: one of the consistency levels."""

    summary: pd.DataFrame = field(repr=False)
    """One row per treatment, over all seeds, with the number of `violations`. The index is the treatment."""
    report: Path
    """The HTML report. The other result files are in the same directory."""
    output: str = field(repr=False)
    """The command's standard error and standard output, which include all notes and warnings."""
    timeline: pd.DataFrame = field(repr=False)
    """One row per `treatment`, `level` and period of the first seed. A period starts at `at_ms`."""
    details: Mapping[str, Any] = field(repr=False)
    """The parsed summary.json of each treatment, by the treatment's name."""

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
class SweepResult(_Figures):
    """The results of `sweep`, which checks no invariants. The column `configuration` has index labels of
    `configurations`."""

    configurations: pd.DataFrame = field(repr=False)
    """One row per configuration, over all seeds, with its `name` and its `treatment`.

    `stale_rate` covers only successful reads: read it together with `failed_rate`. `unreliable` is true if
    most reads or most writes failed, or if most operations were never sent. Each setting with several values
    has a column with its full name, such as `replication.r`. A column of durations has a timedelta dtype.
    """
    report: Path
    """The HTML report. The other result files are in the same directory."""
    output: str = field(repr=False)
    """The command's standard error and standard output, which include all notes and warnings."""


@dataclass(frozen=True, eq=False)
class ClientsResult(_Figures):
    """The results of `run_clients`. The column `treatment` names a configuration: one of the functions.

    The measures are stale reads, failures and response times. `failed_uncertain` counts the requests that
    were canceled. The latency of a failed or canceled request is a lower bound. `runs` also has the
    function's `result`.
    """

    summary: pd.DataFrame
    """One row per treatment, over all seeds and all consistency levels. The index is the treatment."""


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
    tables, returned = {}, []
    reported_at = time.monotonic()
    for treatment, function in treatments.items():
        samples = []
        for seed in plan.seeds:
            seed_run = _simulate_in_thread(SeedRun(function, plan, seed), binary)
            returned.append(seed_run.result)
            samples.append({**seed_run.samples, "seed": seed})
            if time.monotonic() - reported_at >= _PROGRESS_SECONDS:
                reported_at = time.monotonic()
                print(f"{treatment}: {len(samples)} of {len(plan.seeds)} seeds", file=sys.stderr)
        with Simulator(binary) as simulator:
            tables[treatment] = results = simulator.call(summarize=samples)
        if uncertain := results["all_seeds"]["whole_run"]["stale"]["uncertain"]:
            note = f"{treatment}: {uncertain} reads cannot be judged, so `stale_rate` is only a lower bound"
            print(note, file=sys.stderr)
        for phase, figures in zip(results["phases"], results["all_seeds"]["phases"], strict=True):
            if phase["has_fault"] and not figures["failed"]["n"]:
                print(f'{treatment}: no request was sent during "{phase["name"]}"', file=sys.stderr)
    table, runs, phases, summary = _to_frames("treatment", tables)
    return ClientsResult(table, runs.assign(result=pd.Series(returned)), phases, summary)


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
        result.configurations[["replication.n", "links.drop", "consistency", "stale_rate"]]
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
    table, runs, phases, summary = _to_frames(
        "treatment", {name: it["results"] for name, it in details.items()}
    )
    summary["violations"] = [len(it["violations"]) for it in details.values()]
    periods = [
        {"treatment": treatment, "level": level["level"], **period}
        for treatment, it in details.items()
        for level in it["levels"]
        for period in level["timeline"]
    ]
    return RunResult(table, runs, phases, summary, report, output, _to_frame(periods), details)


def _read_sweep(report: Path, output: str) -> SweepResult:
    lines = list(map(json.loads, report.with_name("results.jsonl").read_bytes().splitlines()))
    table, runs, phases, totals = _to_frames("configuration", dict(enumerate(it["results"] for it in lines)))
    swept = pd.DataFrame([line["swept"] for line in lines], index=totals.index)
    for name, column in swept.items():
        if column.str.fullmatch(r"[\d.]+(ns|us|ms|s|m|h)").all():
            swept[name] = pd.to_timedelta(column)
        elif column.str.fullmatch(r"[\d.]+(e-?\d+)?").all():
            swept[name] = pd.to_numeric(column)
    labels = pd.DataFrame(lines, columns=["name", "treatment", "unreliable", "precision_reached"])
    configurations = swept.join([labels.astype({"precision_reached": "boolean"}), totals])
    return SweepResult(table, runs, phases, configurations.rename_axis("configuration"), report, output)


def _to_frames(
    label: str, tables: Mapping[Any, Any]
) -> tuple[pd.DataFrame, pd.DataFrame, pd.DataFrame, pd.DataFrame]:
    """Returns the frames of `_Figures` and the totals, from the table of results of each configuration."""
    rows, runs, phases, totals = [], [], [], []
    for name, results in tables.items():
        pooled = results["all_seeds"]
        totals.append({label: name, "seeds": len(results["seeds"]), **_to_columns(pooled["whole_run"])})
        runs += [{label: name, "seed": it["seed"], **_to_columns(it["whole_run"])} for it in results["seeds"]]
        for index, (phase, figures) in enumerate(zip(results["phases"], pooled["phases"], strict=True)):
            phases.append({label: name, "phase": index, **phase, **_to_columns(figures)})
        indexes = [None, *range(len(results["phases"]))]
        for run in pooled, *results["seeds"]:
            for phase, figures in zip(indexes, [run["whole_run"], *run["phases"]], strict=True):
                place = {label: name, "seed": run.get("seed"), "phase": phase}
                rows += [{**place, "measure": measure, **_FLAGS, **it} for measure, it in figures.items()]
    table = _to_frame(rows).astype({"seed": "UInt64", "phase": "Int64", "count": "Int64"})
    by_seed = _to_frame(runs)
    by_seed = by_seed.drop(columns=by_seed.filter(regex="_(low|high)$").columns)
    return table, by_seed, _to_frame(phases), _to_frame(totals).set_index(label)


def _to_columns(figures: Mapping[str, Any]) -> dict[str, Any]:
    columns: dict[str, Any] = {}
    for measure, figure in figures.items():
        if "count" in figure and not measure.endswith("_per_request"):
            value, names = f"{measure}_rate", ["low", "high", "count", "uncertain", "n"]
        else:
            value, names = measure, ["low", "high", "n", "is_lower_bound"]
        columns |= {value: figure["value"], **{f"{measure}_{it}": (_FLAGS | figure)[it] for it in names}}
    return columns


def _to_frame(rows: list[dict[str, Any]]) -> pd.DataFrame:
    frame = pd.json_normalize(rows, sep="_")
    # Without this conversion, a figure that was never measured would be a column of None objects.
    # The copy joins the frame's many blocks, about which pandas would warn when a column is added.
    return frame.astype({name: float for name, column in frame.items() if column.isna().all()}).copy()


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
