"""Runs the examples of the README and of two guides, and requires every line that they show.

Usage: CHINWAG_BINARY=target/release/chinwag pytest tests/scripts/test_readme.py
"""

import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
README = (ROOT / "README.md").read_text()
BINARY = Path(os.environ.get("CHINWAG_BINARY") or ROOT / "target/debug/chinwag").resolve()
ADDRESS = re.compile(r"127\.0\.0\.1:\d+")


@pytest.fixture(autouse=True)
def empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CHINWAG_BINARY", str(BINARY))


def example(heading: str, language: str) -> str:
    """Returns the first code block of `language` after `heading`."""
    return README.split(f"# {heading}\n")[1].split(f"```{language}\n")[1].split("```")[0]


def run_transcript(transcript: str) -> None:
    # The system chooses the ports. This table maps the README's addresses to the real ones.
    addresses: dict[str, str] = {}
    output = ""
    with ExitStack() as nodes:
        for line in transcript.replace("\\\n", "").splitlines():
            if not line.startswith("$ chinwag "):
                assert line in output.splitlines(), output
                continue
            real = ADDRESS.sub(lambda address: addresses.get(address[0], "127.0.0.1:0"), line)
            command = real.replace("$ chinwag", f"exec {shlex.quote(str(BINARY))}", 1)
            if not command.endswith("&"):
                output = subprocess.check_output(command, shell=True, text=True, timeout=600)
                continue
            node = subprocess.Popen(command[:-1], shell=True, stdout=subprocess.PIPE, text=True)
            nodes.callback(nodes.enter_context(node).kill)
            assert node.stdout
            addresses[ADDRESS.findall(line)[0]] = ADDRESS.findall(node.stdout.readline())[0]


def test_demo_prints_the_table() -> None:
    table = example("chinwag", "text")
    run_transcript(f"$ chinwag demo\n{table}")


def test_prediction_is_a_row_of_the_published_table() -> None:
    [(links, predicted, measured)] = re.findall(r"on (\d+ ms) links.*predicted (\S+ %).*had (\S+ %)", README)
    table = (ROOT / "docs/reference/store-predictions.md").read_text()
    assert f"| garage | 1 | {links} | healthy | {predicted} | {measured} " in table


@pytest.mark.parametrize("heading", ["Measure staleness", "Run nodes"])
def test_commands_print_the_shown_output(heading: str) -> None:
    run_transcript(example(heading, "text"))


@pytest.mark.parametrize("guide", ["like.md", "lost-writes.md"])
def test_guide_shows_the_real_answers(guide: str) -> None:
    transcripts = re.findall(r"```text\n(.*?)```", (ROOT / "docs/how-to" / guide).read_text(), re.DOTALL)
    assert len(transcripts) >= 3
    for transcript in transcripts:
        run_transcript(transcript)


def test_simulated_test_passes() -> None:
    Path("test_list.py").write_text(example("Reconcile siblings", "python"))
    output = subprocess.check_output([sys.executable, "-m", "pytest", "test_list.py"], text=True)
    assert "3 passed" in output
