#!/usr/bin/env python3
"""Regenerates the manual's charts in docs/images/charts/. Requires Chromium.

    docs/charts.py target/release/chinwag

The script runs the commands that the pages show, opens their reports, and presses the SVG button of each
chart. The script fails if a page no longer shows its command.
"""

import argparse
import html
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

DOCS = Path(__file__).resolve().parent
# In pixels. The labels of a chart of this width remain legible on a phone.
WIDTH = 420
MARGIN = 8


@dataclass(frozen=True)
class Experiment:
    """The commands of a page, and the charts that the page takes from their report."""

    page: str
    commands: list[str]
    # A glob pattern for the report, relative to the directory in which the commands ran.
    report: str
    # Maps the stem of each SVG file to the chart's name in the report, which is its `aria-label`.
    charts: dict[str, str]
    # The name of a file that the commands read, and that consists of the page's TOML blocks.
    input_file: str | None = None


PROBES = (
    "chinwag experiment run --nodes 3 --consistency one --rate 100 --workload probe --probe-until 50ms"
    " --set \"links.latency.exponential={mean='20ms',cap='1s'}\" --out probes"
)
AT_LATENCY = (
    "chinwag experiment run --nodes 3 --consistency one --rate 100 --records 10"
    " --set links.latency={0} --repeat 5 --out {0}"
)
EXPERIMENTS = [
    Experiment(
        "tutorials/measure.md",
        ["chinwag experiment run shop.toml --consistency one,quorum --out partitioned"],
        "partitioned/*/report.html",
        {
            "partition-stale-reads": "stale reads over time",
            "partition-failed-requests": "failed requests over time",
        },
        input_file="shop.toml",
    ),
    Experiment(
        "concepts/staleness.md",
        [PROBES],
        "probes/*/report.html",
        {"t-visibility": "Visibility"},
    ),
    Experiment(
        "how-to/predict.md", [PROBES], "probes/*/report.html", {"prediction": "Prediction: Without faults"}
    ),
    Experiment(
        "how-to/measure.md",
        ["chinwag demo"],
        "chinwag-out/*/report.html",
        {"demo-stale-reads": "stale reads over time"},
    ),
    Experiment(
        "how-to/regions.md",
        ["chinwag experiment run three-regions"],
        "chinwag-out/*/report.html",
        {"regions-stale-reads": "rates by phase"},
    ),
    Experiment(
        "how-to/compare.md",
        [
            AT_LATENCY.format("10ms"),
            AT_LATENCY.format("50ms"),
            "chinwag experiment compare 10ms 50ms --html comparison.html",
        ],
        "comparison.html",
        {"compare-stale-reads": "rates by phase"},
    ),
    Experiment(
        "how-to/sweep.md",
        ["chinwag experiment sweep regions --n 9"],
        "chinwag-out/*/report.html",
        {"sweep-stale-reads-by-r": "Stale reads by R", "sweep-trade-off": "Trade-off"},
    ),
    Experiment(
        "how-to/sweep.md",
        [
            "chinwag experiment sweep replication --r 1 --w 1 --seeds 4 --duration 2s"
            " --pattern different_lists --set links.drop=0 --set nemesis.crash.per_minute=0"
        ],
        "chinwag-out/*/report.html",
        {"sweep-stale-reads-by-n": "Stale reads by N"},
    ),
]

# Replaces the report's body with a JSON object that maps the names of the charts to their SVG.
EXPORT = """
<script>
addEventListener("load", async () => {
  const exported = {};
  HTMLAnchorElement.prototype.click = () => {};
  for (const name of NAMES) {
    const buttons = document.querySelectorAll(`.chart[aria-label="${name}" i] button`);
    const button = [...buttons].find(button => button.textContent === "SVG");
    if (!button) continue;
    const file = await new Promise(resolve => { URL.createObjectURL = resolve; button.click(); });
    exported[name] = await file.text();
  }
  document.body.innerHTML = "<output></output>";
  document.body.firstChild.textContent = JSON.stringify(exported);
});
</script>
"""

# An image cannot inherit the page's colors, so each chart gets its own background and text color.
THEME = (
    "<style>svg{color:#1c1e21;background:#fff}"
    "@media(prefers-color-scheme:dark){svg{color:#e6e5e1;background:#1d2024}}</style>"
)


def run(experiment: Experiment, binary: Path, directory: Path) -> Path:
    """Runs the commands in `directory`, and returns the path of their report."""
    page = (DOCS / experiment.page).read_text()
    if experiment.input_file:
        blocks = re.findall(r"```toml\n(.*?)```", page, re.DOTALL)
        (directory / experiment.input_file).write_text("\n".join(blocks))
    shown = [line.removeprefix("$ ") for line in re.sub(r" \\\n +", " ", page).splitlines()]
    for command in experiment.commands:
        if command not in shown:
            sys.exit(f"error: {experiment.page} lacks `{command}`\nhint: update EXPERIMENTS in {__file__}")
        print(f"$ {command}", flush=True)
        subprocess.run([binary, *shlex.split(command)[1:]], cwd=directory, check=True)
    [report] = directory.glob(experiment.report)
    return report


def export(report: Path, names: list[str]) -> dict[str, str]:
    """Returns the SVG of each named chart in a report."""
    page = report.with_name("export.html")
    style = f"<style>.chart {{ width: {WIDTH}px !important; }}</style></head>"
    script = EXPORT.replace("NAMES", json.dumps(names))
    page.write_text(report.read_text().replace("</head>", style, 1) + script)
    flags = ["--headless", "--disable-gpu", "--virtual-time-budget=60000", "--dump-dom"]
    # Chromium's sandbox does not start as root.
    if os.getuid() == 0:
        flags.append("--no-sandbox")
    result = subprocess.run(["chromium", *flags, page.as_uri()], capture_output=True, text=True, check=True)
    output = re.search(r"<output>(\{.*\})</output>", result.stdout)
    charts: dict[str, str] = json.loads(html.unescape(output[1])) if output else {}
    if missing := [name for name in names if name not in charts]:
        sys.exit(f"error: cannot export {missing}\nhint: compare the names with the report's aria-labels")
    return charts


def for_the_manual(svg: str) -> str:
    """Adds the theme and a margin, and removes the digits and labels that make no difference in an image."""
    svg = re.sub(r' (aria-[a-z]+|role|class)="[^"]*"', "", svg)
    svg = re.sub(r"<[^>]+>", lambda tag: re.sub(r"(\.\d\d)\d+", r"\1", tag[0]), svg)
    root, content = svg.split(">", 1)
    width, height = (
        float(re.findall(f' {side}="(.*?)"', root)[0]) + 2 * MARGIN for side in ("width", "height")
    )
    box = f'width="{width:g}" height="{height:g}" viewBox="-{MARGIN} -{MARGIN} {width:g} {height:g}"'
    return f'<svg xmlns="http://www.w3.org/2000/svg" {box}>{THEME}{content}\n'


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path, help="the chinwag binary that runs the experiments")
    binary = parser.parse_args().binary.resolve()
    for experiment in EXPERIMENTS:
        with tempfile.TemporaryDirectory() as directory:
            charts = export(run(experiment, binary, Path(directory)), list(experiment.charts.values()))
        for stem, name in experiment.charts.items():
            (DOCS / f"images/charts/{stem}.svg").write_text(for_the_manual(charts[name]))


if __name__ == "__main__":
    main()
