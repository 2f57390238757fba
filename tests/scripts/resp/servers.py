"""Starts chinwag clusters and reference servers, and has a client that preserves the type of every reply."""

import argparse
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import local_cluster

# The database number of each bucket. The buckets are named after their kinds.
DATABASES = {"typed": 0, "lww": 1, "register": 2}

# A type marker, and the reply's contents.
Reply = tuple[str, Any]


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("binary", type=lambda path: Path(path).resolve(), help="the chinwag executable")
    return parser


class RespCluster(local_cluster.Cluster):
    """Three nodes that serve the Redis protocol, and their metrics over HTTP."""

    def __init__(self, binary: Path, cleanup: ExitStack) -> None:
        super().__init__(binary, 3, cleanup, "--resp 127.0.0.1:0 --http 127.0.0.1:0")
        announcements = "".join(self.announcements)
        self.ports = [int(port) for port in re.findall(r"redis://[\d.]+:(\d+)", announcements)]
        self.http_urls = re.findall(r"http://[\d.]+:\d+", announcements)

    def administer(self, arguments: str, allowed_exits: tuple[int, ...] = (0,)) -> str:
        """Runs a chinwag command that connects to the cluster, and returns its output."""
        return self.finish(self.spawn(arguments, CHINWAG_CONNECT=self.addresses[0]), allowed_exits)

    def create_databases(self, typed_flags: str = "") -> None:
        for kind, number in DATABASES.items():
            flags = typed_flags if kind == "typed" else ""
            self.administer(f"bucket create {kind} --kind {kind} --db {number} {flags}")
        self.administer("cluster status --wait")

    def suggested_command(self) -> str:
        """Returns the arguments of the command that the default bucket's error for SET NX names."""
        [(_, error)] = Connection(self.ports[0]).pipeline([["SET", "lock", "me", "NX", "EX", "60"]])
        suggestion = re.match(r"WRONGKIND .*?`chinwag (.*?)`", error)
        if suggestion is None:
            sys.exit(f"the reply to SET NX names no command: {error}")
        return suggestion[1]

    def replace_default_database(self, command: str) -> None:
        """Runs a command that gives database 0 to a new bucket, and waits until all nodes use that bucket."""
        connections = [Connection(port) for port in self.ports]
        for connection in connections:
            connection.call("SET", "marker", "old bucket")
        self.administer(command)
        wait_until("database 0 is empty", lambda: all(node.call("DBSIZE") == "0" for node in connections))

    def kill(self, index: int) -> None:
        os.kill(self.pids[index], signal.SIGKILL)
        os.waitid(os.P_PID, self.pids[index], os.WEXITED | os.WNOWAIT)

    def restart(self, index: int) -> None:
        """Starts a killed node with its previous Redis port, and waits until any node may stop."""
        self.pids[index] = self.spawn(f"node --name n{index} --resp 127.0.0.1:{self.ports[index]}").pid
        wait_until_listening(self.ports[index])
        for address in self.addresses:
            self.run(f"cluster status --until-safe --connect {address}")


def start_reference(program: str, cleanup: ExitStack, *flags: str) -> int:
    """Starts redis-server or valkey-server, and returns its port."""
    port = free_port()
    directory = cleanup.enter_context(tempfile.TemporaryDirectory())
    command = [program, "--bind", "127.0.0.1", "--port", str(port), "--save", "", *flags]
    server = cleanup.enter_context(subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL))
    cleanup.callback(server.kill)
    wait_until_listening(port)
    return port


def free_port() -> int:
    """Returns a port for a server that cannot listen on port 0."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def wait_until_listening(port: int) -> None:
    def is_listening() -> bool:
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    wait_until(f"a server listens on port {port}", is_listening)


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
