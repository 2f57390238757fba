"""A library for LD_PRELOAD whose behaviour can be changed while its processes run."""

import struct
import subprocess
from pathlib import Path

# The control file holds a setting, and a count that the library may increment.
CONTROL = struct.Struct("2q")


class Preload:
    """Compiles `source` into `directory`. The library reads the path of its control file from `variable`."""

    def __init__(self, source: Path, variable: str, directory: Path) -> None:
        self.library = directory / f"{source.stem}.so"
        self._control = self.library.with_suffix(".control")
        self.assignment = f"{variable}={self._control}"
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", self.library, source], check=True)
        self._control.write_bytes(bytes(CONTROL.size))

    def set(self, setting: int) -> None:
        with self._control.open("r+b") as control:
            control.write(struct.pack("q", setting))

    def count(self) -> int:
        return int(CONTROL.unpack(self._control.read_bytes())[1])


def environment(preloads: list[Preload]) -> str:
    """Returns the arguments with which `env` loads the libraries."""
    libraries = ":".join(str(preload.library) for preload in preloads)
    return " ".join([f"LD_PRELOAD={libraries}", *(preload.assignment for preload in preloads)])
