#!/usr/bin/env python3
"""Compares the elapsed time of the shopping cart's test in the simulator and on `chinwag dev`.

    CHINWAG_BINARY=target/release/chinwag benches/python/simulated_application.py

Three devices make 20 edits each, under random faults. The script needs `pip install './clients/python[testing]'`.
"""

import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

TEST = f"{Path(__file__).parents[2]}/examples/test_shopping_cart.py::test_three_devices_lose_no_edit"
SEED = 2


def seconds_of_last_seed(*options: str) -> float:
    with tempfile.NamedTemporaryFile() as report:
        command = [sys.executable, "-m", "pytest", "--quiet", TEST, f"--junit-xml={report.name}", *options]
        subprocess.run(command, check=True, stdout=sys.stderr)
        return float(ElementTree.parse(report.name).findall(".//testcase")[-1].attrib["time"])


live = seconds_of_last_seed("--chinwag-live", f"--chinwag-seed={SEED}")
# The first seed of a run is not measured, because pytest repeats that seed in a second process.
simulated = seconds_of_last_seed(f"--chinwag-seeds={SEED}")
print(f"seed {SEED}: {live:.1f} s live, {simulated:.2f} s simulated, {live / simulated:.0f} times less")
