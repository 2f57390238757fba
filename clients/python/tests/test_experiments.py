"""Tests of `chinwag.experiments` against the real program."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import nbclient
import nbformat
import numpy as np
import pandas as pd
import pytest

from chinwag import experiments
from chinwag.experiments import ExperimentError, RunResult, SweepResult

PROJECT_ROOT = Path(__file__).parents[1]
SMALL = {"nodes": 3, "duration": "1s", "rate": 60, "workload": "a", "records": 2, "links.latency": "20ms"}
ENDLESS_SWEEP = """
import signal
from chinwag import experiments
signal.signal(signal.SIGINT, signal.default_int_handler)
experiments.sweep("quiet", {"duration": "2s", "rate": 100}, seeds=1000, flags=["--jobs=1"])
"""


@pytest.fixture(autouse=True)
def in_empty_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)


def run_command(name: str, *flags: str) -> subprocess.CompletedProcess[str]:
    settings = [f"--set={path}={value}" for path, value in SMALL.items()]
    command = ["chinwag", "experiment", name, "quiet", *settings, *flags]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


def test_sweep_agrees_with_quorum_theory_and_with_the_command(capsys: pytest.CaptureFixture[str]) -> None:
    result = experiments.sweep("quiet", SMALL | {"strict": True, "w": 1}, over={"r": [1, 3, 4]}, seeds=2)
    one, every = result.configurations.to_dict("records")
    # With R + W > N, no read is stale. A read of all replicas takes a round trip, and a local read does not.
    assert every["stale_count"] == 0 and every["stale_n"] > 0 and one["stale_count"] > 0
    assert every["read_p50_ms"] == pytest.approx(2 * 20, abs=0.5) and one["read_p50_ms"] < 1

    command = run_command("sweep", "--strict", "--w=1", "--set=sweep.r=[1,3]", "--seeds=2", "--json")
    lines = [json.loads(line) for line in command.stdout.splitlines()]
    assert result.configurations["replication.r"].tolist() == [1, 3]
    for column, name in {"stale_rate": "value", "stale_low": "low", "stale_high": "high"}.items():
        figures = [line["results"]["all_seeds"]["whole_run"]["stale"] for line in lines]
        assert result.configurations[column].tolist() == [figure[name] for figure in figures]
    assert result.runs[["configuration", "seed", "stale_count"]].to_numpy().tolist() == [
        [index, run["seed"], run["whole_run"]["stale"]["count"]]
        for index, line in enumerate(lines)
        for run in line["results"]["seeds"]
    ]
    columns = ["measure", "value", "low", "high", "uncertain", "n", "is_lower_bound"]
    exported = pd.read_csv(result.report.with_name("results.csv"))
    table, exported = (it[columns].sort_values(columns, ignore_index=True) for it in (result.table, exported))
    pd.testing.assert_frame_equal(table, exported)
    note = "note: combinations skipped because R or W exceeds N: 1"
    assert note in result.output and note in capsys.readouterr().err
    assert result.configurations["failed_rate"].dtype == float


@pytest.mark.parametrize("repeat", [1, 2])
def test_phases_divide_the_requests_of_all_seeds(repeat: int) -> None:
    steps = [{"at": "200ms", "pause": {"node": "node0", "for": "200ms"}}]
    result = experiments.run("quiet", SMALL | {"r": "one", "step": steps}, repeat=repeat)
    assert list(result.phases["name"]) == ["no faults", "node0 is paused", "no faults"]
    assert list(result.phases["recovery_ms"].notna()) == [False, False, True]
    for column in ("stale_count", "stale_n", "failed_n"):
        assert result.phases[column].sum() == result.summary.loc["one", column]


def test_run_covers_all_seeds_as_the_command_does() -> None:
    result = experiments.run("quiet", SMALL | {"consistency": ["one", "strict_quorum"]}, repeat=2)
    command = run_command("run", "--consistency=one,strict_quorum", "--repeat=2", "--json")
    assert list(result.summary.index) == ["one", "strict_quorum"]
    for treatment in json.loads(command.stdout)["treatments"]:
        for name, value in treatment["stale"].items():
            assert result.summary.loc[treatment["treatment"], f"stale_{name}"] == value
    assert result.summary["stale_count"].gt(0).tolist() == [True, False]
    assert result.report.is_file()

    first, second = result.runs.query("treatment == 'one'").to_dict("records")
    assert result.timeline.query("treatment == 'one'")["stale_count"].sum() == first["stale_count"]
    for run in (first, second):
        operations = result.operations("one", run["seed"]).query("measured")
        assert len(operations) == run["failed_n"]
        assert (operations["stale"].sum(), operations["stale"].count()) == (
            run["stale_count"],
            run["stale_n"],
        )
    with pytest.raises(ExperimentError, match="history-99.jsonl"):
        result.operations("one", 99)
    with pytest.raises(KeyError, match="strict_quorum"):
        result.operations("quorum")


def test_one_seed_has_the_figures_of_a_repetition_but_no_intervals() -> None:
    steps = [{"at": "300ms", "crash": "node0"}, {"at": "800ms", "restart": "node0"}]
    single, repeated = (experiments.run("quiet", SMALL | {"r": 3, "step": steps}, repeat=n) for n in (1, 2))
    intervals = single.summary.filter(regex="_(low|high)$")
    assert not intervals.empty and intervals.isna().all(axis=None)
    pd.testing.assert_frame_equal(single.runs, repeated.runs[single.runs.columns].head(1))
    assert set(single.summary) <= set(repeated.summary) and "--repeat" in single.output

    failed = single.operations("3").query("measured and outcome in ('rejected', 'unknown')")
    assert len(failed) == single.summary["failed_count"].item() > 0
    assert failed["reason"].notna().all() and failed["stale"].isna().all()


def test_unmeasured_figures_are_missing_and_marked(capsys: pytest.CaptureFixture[str]) -> None:
    latencies = [timedelta(milliseconds=1), timedelta(seconds=1)]
    settings = {"duration": "1s", "rate": 20, "r": "all"}
    result = experiments.sweep("quiet", settings, over={"links.latency": latencies}, seeds=2)
    assert result.configurations["links.latency"].tolist() == latencies
    assert result.configurations["stale_rate"].isna().tolist() == [False, True]
    assert result.configurations["unreliable"].tolist() == [False, True]
    assert all(reached is pd.NA for reached in result.configurations["precision_reached"])
    assert "? marks unreliable figures" in capsys.readouterr().out


def test_sweeps_of_one_experiment_keep_their_own_reports() -> None:
    first, second = (experiments.sweep("quiet", SMALL | {"r": r, "rate": 5}, seeds=2) for r in (1, 2))
    assert first.report.read_bytes() != second.report.read_bytes()


def test_python_values_reach_the_program() -> None:
    settings = {
        "name": 'a "naïve" name 🕰',
        "duration": pd.Timedelta(seconds=1),
        "timeout": np.timedelta64(250, "ms"),
        "read_fanout": "nearest",
        "speculative_retry": timedelta(microseconds=1500),
        "n": np.float64(2),
        "rate": np.int64(20),
        "reads": np.float32(0.1),
        "hinted_handoff": "off",
        "strict": np.True_,
        "consistency": range(1, 2),
        "pattern": "clustered",
        "lists": np.array([0, 1]),
        "links.latency": {"uniform": {"min": timedelta(0), "max": "3ms"}},
    }
    [summary] = experiments.run("quiet", settings).details.values()
    expected = {"timeout_ms": 250, "speculative_retry_ms": 1.5, "n": 2, "rate": 20, "reads": 0.1}
    expected |= {"hinted_handoff": False, "strict": True}
    assert {name: summary["configuration"][name] for name in expected} == expected
    assert (summary["treatment"], summary["configuration"]["lists"]) == ("strict_1", [0, 1])
    scenario = summary["configuration"]["scenario"]
    assert (scenario["name"], scenario["duration"]) == (settings["name"], "1s")
    assert scenario["links"]["latency"] == {"uniform": {"min": "0s", "max": "3ms"}}

    with pytest.raises(TypeError, match="`rate` cannot be None"):
        experiments.run("quiet", {"rate": None})


def test_experiment_and_trace_can_be_paths(tmp_path: Path) -> None:
    (experiment := tmp_path / "my experiment.toml").write_text("replication.consistency = 'all'")
    (trace := tmp_path / "trace.csv").write_text("time,operation,key\n0,put,k\n0.5,get,k\n")
    result = experiments.run(experiment, {"trace": trace}, out=tmp_path / "my results")
    assert result.operations("all").query("measured")["kind"].tolist()[-2:] == ["put", "get"]
    assert result.report.is_relative_to(tmp_path / "my results")


@pytest.mark.parametrize("function", [experiments.run, experiments.sweep])
@pytest.mark.parametrize(("path", "value"), [("nodez", 3), ("kind", "lwww"), ("n", 99)])
def test_wrong_setting_raises_the_error_of_the_command(
    function: Callable[..., object], path: str, value: object
) -> None:
    with pytest.raises(ExperimentError) as raised:
        function("quiet", SMALL | {path: value})
    error = raised.value
    command = run_command(function.__name__, f"--set={path}={value}")
    assert command.stderr == f"error: {error}\n" + (f"hint: {error.hint}\n" if error.hint else "")
    assert (error.exit_code, error.result) == (2, None)


def test_hint_is_separate_from_the_message() -> None:
    with pytest.raises(ExperimentError) as raised:
        experiments.run("quiet", {"nodes": 3, "n": 9})
    assert "hint" not in str(raised.value) and raised.value.hint == "raise `nodes` (--nodes)"


def test_violated_invariant_raises_with_the_results() -> None:
    settings = SMALL | {"r": 1, "step": [{"at": "500ms", "crash": "node0"}]}
    with pytest.raises(ExperimentError, match="seed 1 failed: converged") as raised:
        experiments.run("quiet", settings, flags=["--no-shrink", "--require-convergence"])
    assert raised.value.exit_code == 5 and isinstance(raised.value.result, RunResult)
    assert raised.value.result.summary["violations"].gt(0).all()


def test_missed_precision_raises_with_the_results() -> None:
    settings = SMALL | {"r": 1, "duration": "200ms"}
    with pytest.raises(ExperimentError, match="^undecided: precision not reached") as raised:
        experiments.sweep("quiet", settings, flags=["--precision=0.1%", "--max-seeds=20"])
    assert raised.value.exit_code == 4 and isinstance(raised.value.result, SweepResult)
    assert raised.value.result.configurations["precision_reached"].tolist() == [False]


def test_flag_that_suppresses_the_report_raises() -> None:
    with pytest.raises(ExperimentError, match="did not name a report"):
        experiments.run("quiet", SMALL | {"r": 1}, flags=["--json"])


@pytest.mark.parametrize(
    ("target", "message"), [("python", "KeyboardInterrupt"), ("chinwag", "ExperimentError: interrupted")]
)
def test_interrupted_sweep_raises_and_leaves_no_process(target: str, message: str) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", ENDLESS_SWEEP],
        env={**os.environ, "PYTHONPATH": str(PROJECT_ROOT / "src")},
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as python:
        try:
            # The progress arrives while the sweep is running.
            assert any(re.match(r"\d+ of \d+ configurations", line) for line in python.stderr or ())
            child = int(Path(f"/proc/{python.pid}/task/{python.pid}/children").read_text())
            os.kill(python.pid if target == "python" else child, signal.SIGINT)
            assert message in python.communicate(timeout=60)[1]
            assert not Path(f"/proc/{child}").exists()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(python.pid, signal.SIGKILL)


def test_missing_pandas_is_reported_with_a_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pandas", None)
    monkeypatch.delitem(sys.modules, "chinwag.experiments")
    with pytest.raises(ModuleNotFoundError, match="pip install pandas"):
        __import__("chinwag.experiments")


def test_examples_of_the_manual_run() -> None:
    page = (PROJECT_ROOT / "../../docs/how-to/notebook.md").read_text()
    names: dict[str, Any] = {}
    exec("\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL)), names)
    assert not names["stale_reads"].empty


def test_notebook_draws_a_figure_that_supports_its_conclusion() -> None:
    notebook = nbformat.read(PROJECT_ROOT / "staleness.ipynb", as_version=4)  # type: ignore[no-untyped-call]
    nbclient.execute(notebook)
    outputs = [output for cell in notebook.cells for output in cell.get("outputs", [])]
    assert sum("image/png" in output.get("data", {}) for output in outputs) == 1

    [results] = Path("chinwag-out").glob("*/results.csv")
    index = ["replication.r", "replication.write_consistency", "links.drop"]
    rows = pd.read_csv(results).query("seed == 'all'").pivot(index=index, columns="measure", values="value")
    rows = rows.reset_index()
    replicas = rows["replication.r"] + rows["replication.write_consistency"]
    neither, one_side, both = (rows[replicas == count] for count in (2, 3, 4))
    assert both["stale"].sum() == one_side.query("`links.drop` == 0")["stale"].sum() == 0
    assert 0 < one_side["stale"].max() < neither["stale"].min() / 2
    assert one_side["mean_ms"].mean() == pytest.approx(both["mean_ms"].mean() / 2, rel=0.1)


def test_prediction_is_the_whole_curve() -> None:
    curve = experiments.predict((10, 10), n=2, trials=20_000).query("r == 1 and w == 1")
    assert np.allclose(curve["probability"], 1 - np.exp(-curve["t_ms"] / 10), atol=0.015)
    assert curve["probability"].iloc[[0, -1]].tolist() == [0, 1]
    with pytest.raises(ExperimentError, match="unknown latency model"):
        experiments.predict("lan")


def test_final_reads_are_not_measured(tmp_path: Path) -> None:
    result = experiments.run("quiet", {**SMALL, "workload": "counters", "consistency": "one"}, out=tmp_path)
    operations = result.operations("one")
    assert operations["measured"].sum() == result.details["one"]["operations"] < len(operations)


def test_swept_matrix_stays_text(tmp_path: Path) -> None:
    regions = [{"name": name, "nodes": 2} for name in "ab"]
    settings = {"duration": "1s", "rate": 20, "consistency": "one", "regions": regions}
    matrices = [[[1, rtt], [rtt, 1]] for rtt in (10, 20)]
    result = experiments.sweep("quiet", settings, over={"rtt_ms": matrices}, seeds=2, out=tmp_path)
    assert [json.loads(cell) for cell in result.configurations["topology.rtt_ms"]] == matrices
