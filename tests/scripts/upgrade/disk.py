"""The disk of one node in the long mode of upgrade.py: a file system that can be slow or full."""

import os
import shutil
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from networks import Network, expect

from preload import Preload

SLOW_READS_SOURCE = Path(__file__).resolve().parents[3] / "benches/scale/slow_disk.c"
READ_MICROSECONDS = 5000
# A slow disk accepts no writes for this part of each second.
FROZEN_SECONDS = 0.3


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


class FaultyDisk:
    """An ext4 file system on a loop device, which exists for as long as the network."""

    def __init__(self, network: Network, size_bytes: int) -> None:
        self.path = network.directory / "faulty-disk"
        self.slow_reads = Preload(SLOW_READS_SOURCE, "SLOW_DISK", network.directory)
        """A node that uses the disk needs this library, whose setting is the delay in microseconds."""
        image = self.path.with_suffix(".img")
        run("truncate", "--size", str(size_bytes), image)
        run("mkfs.ext4", "-q", "-m", "0", image)
        self.path.mkdir()
        run("mount", "-o", "loop", image, self.path)
        network.callback(run, "umount", self.path)

    @contextmanager
    def slow(self) -> Iterator[None]:
        has_ended = threading.Event()

        def freeze_repeatedly() -> None:
            while not has_ended.wait(1 - FROZEN_SECONDS):
                run("fsfreeze", "--freeze", self.path)
                has_ended.wait(FROZEN_SECONDS)
                run("fsfreeze", "--unfreeze", self.path)

        with ThreadPoolExecutor() as executor:
            freezing = executor.submit(freeze_repeatedly)
            try:
                self.slow_reads.set(READ_MICROSECONDS)
                yield
            finally:
                has_ended.set()
                self.slow_reads.set(0)
        freezing.result()
        expect(self.slow_reads.count(), "no read was delayed; use a dynamically linked binary")

    @contextmanager
    def full(self) -> Iterator[None]:
        """Takes all free space, as another program might."""
        filler = self.path / "filler"
        # The allocation fails once it has taken the last block.
        with filler.open("wb") as file, suppress(OSError):
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(self.path).total)
        yield
        filler.unlink()
