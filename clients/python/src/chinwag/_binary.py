"""Finds and stops the program `chinwag`, for `chinwag.testing` and `chinwag.experiments`."""

import os
import re
import shutil
import site
import subprocess
import sysconfig
from importlib import metadata
from typing import Any

from ._errors import BinaryError

_STOP_SECONDS_MAX = 30


def find_binary() -> str:
    """Returns the program's path, or raises `BinaryError` if the program is missing or is another version."""
    name = os.environ.get("CHINWAG_BINARY") or "chinwag"
    # A Jupyter kernel often runs without its environment's scripts directory on the PATH.
    directories = [sysconfig.get_path("scripts")]
    if site.ENABLE_USER_SITE:
        directories.append(sysconfig.get_path("scripts", sysconfig.get_preferred_scheme("user")))
    binary = shutil.which(name, path=os.pathsep.join([*directories, *os.get_exec_path()]))

    version = re.findall(r"^\d+\.\d+", metadata.version("chinwag"))[0]
    hint = (
        "Install the platform wheel that deploy/release.sh builds, which contains the program, or set "
        f"CHINWAG_BINARY to the path of chinwag {version}."
    )
    if not binary:
        raise BinaryError(f"cannot find the program `{name}`", hint=hint)
    try:
        process = subprocess.run([binary, "--version"], input="", capture_output=True, text=True)
    except OSError as error:
        raise BinaryError(f"cannot run {binary}: {error.strerror}", hint=hint) from error
    if not process.stdout.startswith(f"chinwag {version}."):
        printed = (process.stdout or process.stderr).partition("\n")[0]
        message = f"this package needs chinwag {version}, but `{binary} --version` printed {printed!r}"
        raise BinaryError(message, hint=hint)
    return binary


def stop(process: subprocess.Popen[Any]) -> None:
    """Asks the program to shut down, and kills the program if it does not exit in time."""
    process.terminate()
    with process:
        try:
            process.wait(_STOP_SECONDS_MAX)
        finally:
            process.kill()
