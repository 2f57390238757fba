"""The pytest plugin. Only pytest imports this module, through the package's entry point."""

import itertools
import json
import os
import shlex
import subprocess
import sys
import tempfile
import warnings
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from ._binary import find_binary
from ._cluster import Cluster
from ._devices import SITUATIONS
from ._simulation import SeedRun, Settings, to_seeds
from ._simulator import SimulationError, Simulator

# In a process that repeats a seed, names the file that receives the events.
_REPLAY_FILE = "CHINWAG_REPLAY_FILE"
# For each simulated test that has run, the seed that failed, or None.
_FAILED_SEEDS = pytest.StashKey[dict[str, int | None]]()
# The property of a test's report that has the test's name and the situations that its seed has met.
_SEEN = "chinwag_seen"


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("chinwag", "tests with @simulated")
    group.addoption(
        "--chinwag-seed", type=int, metavar="SEED", help="run only SEED, and print all its events"
    )
    group.addoption("--chinwag-seeds", type=int, metavar="COUNT", help="run the seeds from 1 to COUNT")
    group.addoption("--chinwag-live", action="store_true", help="run one seed on `chinwag dev`, in real time")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "chinwag_simulated: a test with @chinwag.testing.simulated")
    config.stash[_FAILED_SEEDS] = {}


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if not (marker := metafunc.definition.get_closest_marker("chinwag_simulated")):
        return
    options = metafunc.config.option
    if options.chinwag_seed is not None:
        seeds = to_seeds([options.chinwag_seed])
    elif options.chinwag_seeds is not None:
        seeds = to_seeds(options.chinwag_seeds)
    else:
        seeds = marker.args[0].seeds[: 1 if options.chinwag_live else None]
    metafunc.parametrize("sim", seeds, indirect=True, ids="seed{}".format)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    counts: dict[str, Counter[str]] = defaultdict(Counter)
    for report in terminalreporter.getreports("passed") + terminalreporter.getreports("failed"):
        if seen := dict(getattr(report, "user_properties", ())).get(_SEEN):
            test_name, *situations = seen
            counts[test_name].update(["seeds", *situations])
    if counts:
        columns = ("seeds", *SITUATIONS)
        terminalreporter.section("chinwag: the seeds in which the application saw each result", sep="-")
        terminalreporter.line("  ".join([*columns, "test"]))
        for test_name, count in counts.items():
            terminalreporter.line("  ".join([*(f"{count[name]:{len(name)}}" for name in columns), test_name]))


@pytest.fixture
def chinwag_cluster() -> Iterator[Cluster]:
    """A new `chinwag.testing.Cluster` for each test: three nodes whose network the test controls."""
    with Cluster() as cluster:
        yield cluster


@pytest.fixture(scope="session")
def _chinwag_binary() -> str:
    return find_binary()


@pytest.fixture
def sim(request: pytest.FixtureRequest, _chinwag_binary: str) -> Callable[[Callable[[Any], Any]], None]:
    """The cluster of a test with `@chinwag.testing.simulated`. Other fixtures cannot use it."""
    if not (marker := request.node.get_closest_marker("chinwag_simulated")):
        pytest.fail("a test with the parameter `sim` needs `@chinwag.testing.simulated()`", pytrace=False)
    settings: Settings = marker.args[0]
    seed: int = request.param
    test_name = request.node.nodeid.replace(f"seed{seed}", "").removesuffix("[]")
    failed_seeds = request.config.stash[_FAILED_SEEDS]
    is_first = test_name not in failed_seeds
    if (failed_seed := failed_seeds.setdefault(test_name, None)) is not None:
        pytest.skip(f"seed {failed_seed} has failed")

    def run_seed(test: Callable[[Any], Any]) -> None:
        __tracebackhide__ = True
        run = SeedRun(test, settings, seed)
        if request.config.option.chinwag_live:
            return run.run_live()
        try:
            run.simulate(Simulator(_chinwag_binary, settings.time_limit))
            if is_first and (difference := _replay_difference(request.node, run)):
                request.node.warn(pytest.PytestWarning(difference))
        except (Exception, pytest.fail.Exception) as error:
            failed_seeds[test_name] = seed
            error.add_note(
                f"\nTo replay this seed: pytest {shlex.join(_replay_arguments(request.node, seed))}"
            )
            if not isinstance(error, SimulationError) and (
                difference := _replay_difference(request.node, run)
            ):
                error.add_note(f"However, {difference}")
            raise
        finally:
            request.node.user_properties.append((_SEEN, [test_name, *sorted(run.seen)]))
            if replay_file := os.environ.get(_REPLAY_FILE):
                Path(replay_file).write_text(json.dumps([run.digest, run.events]))
            elif request.config.option.chinwag_seed is not None:
                print(*run.events, sep="\n")

    return run_seed


def _replay_arguments(item: pytest.Item, seed: int) -> list[str]:
    path = os.path.relpath(item.path, item.config.invocation_params.dir)
    return [f"{path}::{item.nodeid.partition('::')[2]}", f"--chinwag-seed={seed}"]


def _replay_difference(item: pytest.Item, run: SeedRun) -> str | None:
    """Runs the seed again, and describes the first difference. Only a new process has other string hashes."""
    if not run.settings.check_replay or _REPLAY_FILE in os.environ:
        return None
    with tempfile.TemporaryDirectory() as directory:
        replay_file = Path(directory, "replay.json")
        command = [sys.executable, "-m", "pytest", *_replay_arguments(item, run.seed), "--tb=line"]
        command += [f"--basetemp={directory}/temp", f"--override-ini=cache_dir={directory}/cache"]
        command += ["-c", str(item.config.inipath)] if item.config.inipath else []
        process = subprocess.run(
            command,
            cwd=item.config.invocation_params.dir,
            env={**os.environ, _REPLAY_FILE: str(replay_file)},
            input="",
            capture_output=True,
            text=True,
            errors="replace",
        )
        if not replay_file.exists():
            output = process.stdout + process.stderr
            warnings.warn(f"cannot check that the test repeats; pytest printed:\n{output}", stacklevel=1)
            return None
        digest, events = json.loads(replay_file.read_text())
    if digest == run.digest:
        return None
    pairs = itertools.zip_longest(run.events, events, fillvalue="(the end)")
    differences = (f"first run:  {one}\nsecond run: {other}" for one, other in pairs if one != other)
    return (
        f"the test does not repeat: seed {run.seed} ran differently in a new process.\n"
        f"{next(differences, 'The runs differ in a part of a request that the log does not show.')}\n"
        "A failure of this test may therefore not replay.\n"
        "hint: sort each set before you iterate over it, keep no state between tests, and use `random` "
        "instead of `secrets`. To silence this warning, pass `check_replay=False`."
    )
