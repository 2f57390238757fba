"""Runs experiments against local three-node stores, for the other scripts in this directory."""

import argparse
import json
import re
import shlex
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
SERVERS = {
    "valkey": "valkey-server",
    "etcd": "etcd",
    "postgres": "postgres",
    "mongodb": "mongod",
    "nats": "nats-server",
    "garage": "garage",
}
BUNDLED_ADAPTERS = {"couchdb", "garage", "mongodb", "mysql", "nats", "postgres"}
EXIT_CHECK_FAILED = 5
Json = dict[str, Any]

# Few keys make a read likely to follow a recent write. Pinned clients do not avoid a faulty node.
WORKLOAD = "--records 8 --keys uniform --routing pinned --writes-until end"


class RunFailed(Exception):
    """An experiment produced no results."""


@dataclass(frozen=True)
class Run:
    """The results of one experiment."""

    summary: Json
    directory: Path

    def operations(self) -> list[Json]:
        with (self.directory / "history.jsonl").open() as lines:
            return [record["op"] for record in map(json.loads, lines) if "op" in record]

    def violations(self) -> list[str]:
        return sorted({violation["invariant"] for violation in self.summary["violations"]})

    def stale_interval(self) -> tuple[float, float]:
        return self.summary["stale"]["low"], self.summary["stale"]["high"]


@dataclass(frozen=True)
class Chinwag:
    """A chinwag binary, and the directory for its results."""

    binary: str
    out: Path

    def run(self, store: str, scenario: str, read: str, write: str, flags: str) -> Run:
        """Runs the file `scenario`.toml. `store` is a value of `--store`, or `chinwag`."""
        self.out.mkdir(parents=True, exist_ok=True)
        out = Path(tempfile.mkdtemp(prefix=f"{scenario}-{read}-{write}-", dir=self.out))
        command = [self.binary, "experiment", "run", str(HERE / f"{scenario}.toml"), "--out", str(out)]
        command += ["--live", "--kind", "lww"] if store == "chinwag" else ["--store", target(store)]
        command += [] if "://" in store else ["--nodes", "3"]
        command += ["--consistency", read, "--write-consistency", write, "--json", *flags.split()]
        result = subprocess.run(command, capture_output=True, text=True)
        if result.returncode not in (0, EXIT_CHECK_FAILED):
            raise RunFailed(f"`{shlex.join(command)}` exited with {result.returncode}:\n{result.stderr}")
        return Run(json.loads(result.stdout), next(out.rglob("history.jsonl")).parent)


def adapter(name: str) -> str:
    """Returns the value of `--store` for an adapter in this checkout."""
    return "exec:" + shlex.join([sys.executable, str(ROOT / "crates/adapters/python" / f"{name}_adapter.py")])


def without_wait(store: str) -> str:
    """Returns the store for a run whose verdict on convergence does not matter."""
    script = HERE / "garage_without_wait.py"
    return "exec:" + shlex.join([sys.executable, str(script)]) if store == "garage" else store


def target(store: str) -> str:
    """Prefers the checkout's adapter to the binary's copy, so that an edit needs no rebuild."""
    return adapter(store) if store in BUNDLED_ADAPTERS else store


def version(program: str) -> str:
    """Returns the version of a program, or exits if the program is missing."""
    try:
        output = subprocess.check_output([program, "--version"], text=True)
    except FileNotFoundError:
        sys.exit(f"cannot find the program `{program}`\nhint: see docs/reference/store-adapters.md")
    match = re.search(r"\d+(\.\d+)+(-dev)?|git:\S+", output)
    return match[0] if match else "unknown"


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("binary", help="path to the chinwag binary")
    parser.add_argument("--out", type=Path, default="chinwag-out/stores", help="directory for the histories")
    return parser
