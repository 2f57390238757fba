"""Starts chinwag clusters and reference servers, and has a client that preserves the type of every reply."""

import argparse
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import real_nodes

# The database number of each bucket. The buckets are named after their kinds.
DATABASES = {"typed": 0, "lww": 1, "register": 2}

# A type marker, and the reply's contents.
Reply = tuple[str, Any]


def argument_parser(description: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("binary", type=lambda path: Path(path).resolve(), help="the chinwag executable")
    return parser


class RespCluster(real_nodes.Cluster):
    """Three nodes that serve the Redis protocol, with one database of each kind."""

    def __init__(self, binary: Path, cleanup: ExitStack, typed_flags: str = "") -> None:
        super().__init__(binary, 3, cleanup, "--resp 127.0.0.1:0")
        self.ports = [int(port) for port in re.findall(r"redis://127\.0\.0\.1:(\d+)", "".join(self.announcements))]
        for kind, number in DATABASES.items():
            flags = typed_flags if kind == "typed" else ""
            self.run(f"bucket create {kind} --kind {kind} --db {number} {flags} --connect {self.addresses[0]}")
        self.run(f"cluster status --wait --connect {self.addresses[0]}")


def start_reference(program: str, cleanup: ExitStack, *flags: str) -> int:
    """Starts redis-server or valkey-server, and returns its port. These servers cannot listen on port 0."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    directory = cleanup.enter_context(tempfile.TemporaryDirectory())
    command = [program, "--bind", "127.0.0.1", "--port", str(port), "--save", "", *flags]
    server = cleanup.enter_context(subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL))
    cleanup.callback(server.kill)

    def is_listening() -> bool:
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    wait_until(f"{program} listens", is_listening)
    return port


def wait_until(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited 60 s until {description}")
        time.sleep(0.05)


class Connection:
    def __init__(self, port: int) -> None:
        self.stream = socket.create_connection(("127.0.0.1", port), timeout=60).makefile("rwb")

    def call(self, *words: str) -> Any:
        """Returns the contents of the reply to a command that must succeed."""
        [(marker, contents)] = self.pipeline([words])
        if marker == "-":
            raise RuntimeError(f"{words} failed: {contents}")
        return contents

    def pipeline(self, commands: Sequence[Sequence[str]]) -> list[Reply]:
        for words in commands:
            text = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
            self.stream.write(text.encode("latin-1"))
        self.stream.flush()
        return [self.read() for _ in commands]

    def read(self) -> Reply:
        line = self.stream.readline().decode("latin-1")
        marker, rest = line[0], line[1:-2]
        if marker in "$=" and rest != "-1":
            return marker, self.stream.read(int(rest) + 2)[:-2].decode("latin-1")
        if marker in "*~%":
            return marker, [self.read() for _ in range(int(rest) * (2 if marker == "%" else 1))]
        return ("null", None) if marker == "$" else (marker, rest)
