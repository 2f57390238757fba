"""Runs chinwag against a deployment, and prints each figure beside its target."""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

from deployment import Deployment
from lab import PATIENCE_SECONDS, Failure, wait_until

Json = dict[str, Any]


@dataclass
class Run:
    process: subprocess.Popen[bytes]
    directory: Path
    own_lags: list[float] = field(default_factory=list)
    last_metrics: str = ""

    def output(self, stream: str = "stderr") -> str:
        return (self.directory / stream).read_text()

    def report(self) -> Json:
        if not (report := self.output("stdout")):
            raise Failure(f"chinwag exited with {self.process.returncode} and no report: {self.output()}")
        return dict(json.loads(report))

    def replicas(self) -> dict[str, Json]:
        return {replica["name"]: replica for replica in self.report()["replicas"]}

    def metrics(self) -> dict[str, float]:
        def address() -> re.Match[str] | None:
            if self.process.poll() is not None:
                raise Failure(f"chinwag exited with {self.process.returncode}: {self.output()}")
            return re.search(r"http://\S+/metrics", self.output())

        url = wait_until("chinwag serves metrics", address)[0]
        with build_opener(ProxyHandler({})).open(url, timeout=PATIENCE_SECONDS) as response:
            self.last_metrics = response.read().decode()
        samples = re.findall(r"^(chinwag_lag_\S+) (\S+)$", self.last_metrics, re.MULTILINE)
        return {name.removeprefix("chinwag_lag_"): float(value) for name, value in samples}


class Runner:
    """Compares another client's view during and after every run, and searches all output for the password."""

    def __init__(self, binary: str, store: Deployment, any_speed: bool) -> None:
        self.binary, self.store, self.any_speed = binary, store, any_speed
        self.failures = 0
        self.before = store.bystander()
        self.comparisons = 0
        self.changes: set[str] = set()
        self.outputs: list[str] = []

    def expect(self, what: str, figure: object, target: object, passed: bool | None = None) -> None:
        """Prints one result. Without `passed`, the figure must equal the target."""
        passed = figure == target if passed is None else passed
        self.failures += not passed
        print(f"{'ok  ' if passed else 'FAIL'} {what}: {figure} (target: {target})")

    def compare_bystander(self) -> None:
        now = self.store.bystander()
        self.changes |= {name for name in now | self.before if now.get(name) != self.before.get(name)}
        self.comparisons += 1

    @contextmanager
    def start(self, *arguments: str) -> Iterator[Run]:
        directory = Path(tempfile.mkdtemp(dir=self.store.lab.directory))
        command = [self.binary, *arguments, "--json", "--tls-ca", self.store.lab.ca]
        environment = {
            "CHINWAG_PYTHON": sys.executable,
            "PYTHONPATH": str(self.store.lab.directory),
            **os.environ,
        }
        with (directory / "stdout").open("w") as stdout, (directory / "stderr").open("w") as stderr:
            process = subprocess.Popen(command, stdout=stdout, stderr=stderr, cwd=directory, env=environment)
        run = Run(process, directory)
        try:
            yield run
        finally:
            process.kill()
            process.wait()
        files = (path for path in directory.rglob("*") if path.is_file())
        self.outputs += [run.last_metrics, *(path.read_text(errors="replace") for path in files)]

    def finish(self, run: Run) -> None:
        """Waits until chinwag exits. The store's own figure is sampled while the run's data exists."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while run.process.poll() is None:
            if time.monotonic() > deadline:
                raise Failure(f"chinwag did not exit within {PATIENCE_SECONDS} s: {run.output()}")
            with suppress(subprocess.TimeoutExpired):
                run.process.wait(0.5)
            self.compare_bystander()
            if self.store.run_data() and (figure := self.store.own_lag()) is not None:
                run.own_lags.append(figure)

    def run(self, *arguments: str) -> Run:
        with self.start(*arguments) as run:
            self.finish(run)
        return run
