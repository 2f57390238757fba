"""Tests of how the package finds the program `chinwag`."""

import os
import site
import sysconfig
from pathlib import Path

import pytest

from chinwag import BinaryError, experiments
from chinwag._binary import find_binary
from chinwag.testing import Cluster


def test_variable_precedes_scripts_directory_which_precedes_path(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    programs = [tmp_path / name / "chinwag" for name in ("variable", "scripts", "path")]
    for program in programs:
        program.parent.mkdir()
        program.symlink_to(os.environ["CHINWAG_BINARY"])
    named, installed, on_path = programs
    monkeypatch.setenv("CHINWAG_BINARY", str(named))
    monkeypatch.setattr(sysconfig, "get_path", lambda _: str(installed.parent))
    monkeypatch.setattr(site, "ENABLE_USER_SITE", False)
    monkeypatch.setenv("PATH", str(on_path.parent))

    assert find_binary() == str(named)
    monkeypatch.delenv("CHINWAG_BINARY")
    assert find_binary() == str(installed)
    installed.unlink()
    assert find_binary() == str(on_path)
    on_path.unlink()
    with pytest.raises(BinaryError, match="cannot find the program `chinwag`"):
        find_binary()


@pytest.mark.parametrize(
    ("script", "message"),
    [
        (None, "cannot find the program"),
        ("for another machine", "cannot run .*: Exec format error"),
        ("#!/bin/sh\necho chinwag 0.1.0", "needs chinwag .* printed 'chinwag 0.1.0'"),
    ],
)
def test_unusable_program_is_reported_with_a_remedy(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, script: str | None, message: str
) -> None:
    program = tmp_path / "chinwag"
    if script:
        program.write_text(script)
        program.chmod(0o755)
    monkeypatch.setenv("CHINWAG_BINARY", str(program))
    for entry_point in (Cluster, experiments.run, experiments.sweep):
        with pytest.raises(BinaryError, match=f"(?s){message}.*hint: .*CHINWAG_BINARY"):
            entry_point()
