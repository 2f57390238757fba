"""Checks a binary that was built without the Cargo feature `study`.

Usage: CHINWAG_BINARY=BINARY pytest tests/scripts/test_store_alone.py
"""

import subprocess
from pathlib import Path

import pytest
from test_readme import BINARY, example, run_transcript


@pytest.mark.parametrize(
    "line",
    ["demo", "dev --nodes 3", "lab --help", "experiment run quiet", "simulate", "lag -h", "generate schema"],
)
def test_study_command_names_the_missing_feature(line: str) -> None:
    done = subprocess.run([BINARY, *line.split()], capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (2, "")
    assert "the Cargo feature `study`" in done.stderr and "cargo install" in done.stderr


def test_help_recommends_no_missing_command() -> None:
    text = subprocess.check_output([BINARY, "--help"], text=True)
    assert "chinwag demo" not in text and text.count("needs the Cargo feature `study`") == 5


def test_binary_has_no_seeded_handshake_no_vega_and_no_python_adapter() -> None:
    contents = BINARY.read_bytes()
    markers = [b"protocol/src/pinned", b"vega-lite", b"from chinwag_adapter import"]
    assert [marker for marker in markers if marker in contents] == []


def test_nodes_run_as_the_readme_shows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    run_transcript(example("Run nodes", "text"))
