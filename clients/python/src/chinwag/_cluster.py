"""A disposable cluster of three real nodes, whose network a test controls. It runs `chinwag dev`."""

import json
import select
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Self

import urllib3

from ._binary import find_binary, stop
from ._clients import Client
from ._devices import LATENCY, Device, Devices, Latency

_START_SECONDS_MAX = 60


class ClusterError(Exception):
    """The cluster did not start, or a command was invalid or failed."""


@dataclass(frozen=True)
class Node:
    """The URLs of a node. They stay the same when the node restarts."""

    http: str
    redis: str


class FaultCommands(ABC):
    """The most common commands of a cluster, as methods."""

    @abstractmethod
    def command(self, command: str) -> str: ...

    def partition(self, *groups: str) -> None:
        """Splits the network into groups of nodes, as in `partition("a", "b c")`."""
        self.command(f"partition {' | '.join(groups)}")

    def heal(self) -> None:
        """Restores all links. Call `settle` to wait until the replicas agree."""
        self.command("heal")

    def latency(self, seconds: float, between: tuple[str, str] | None = None) -> None:
        """Sets the one-way delay between two nodes, or between all nodes. The minimum is 0.001."""
        self.command(f"latency {' '.join(between or ())} {round(1000 * seconds)}ms")

    def kill(self, node: str) -> None:
        """Crashes a node. Its ports close."""
        self.command(f"kill {node}")

    def restart(self, node: str) -> None:
        """Starts a node again, with its data and on the same ports."""
        self.command(f"restart {node}")

    def settle(self) -> None:
        """Waits until the connected replicas agree. Does not wait for failure detection."""
        self.command("settle")


class Cluster(FaultCommands):
    """Starts the nodes `a`, `b` and `c` on free loopback ports, and returns when they are ready.

    The program's log goes to standard error. The nodes stop and delete their data at `close`, or when this
    process ends in any way.

    Raises:
        chinwag.BinaryError: The program `chinwag` is missing or is another version.
        ClusterError: The cluster did not start.

    Example:
        with Cluster() as cluster:
            cluster.partition("a", "b c")
            cluster.client("a").consistency("one").put("cart", "tea")
    """

    nodes: Mapping[str, Node]
    """The nodes by name."""
    env: Mapping[str, str]
    """The environment variables with which other `chinwag` commands reach this cluster."""

    def __init__(self) -> None:
        with ExitStack() as cleanup:
            # The program stops at the end of its input. In a session of its own, it outlives a SIGKILL of
            # this process's group, and can still delete its data.
            process = subprocess.Popen(
                [find_binary(), "dev", "--port", "0", "--json"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                start_new_session=True,
            )
            # Closing the input is not enough, because a forked child of this process may keep the pipe open.
            cleanup.callback(stop, process)
            announcement = json.loads(_read_first_line(process))
            self.nodes = {name: Node(it["http"], it["redis"]) for name, it in announcement["nodes"].items()}
            self.env = announcement["env"]
            self._control = cleanup.enter_context(urllib3.connection_from_url(announcement["control"]))
            self._devices = Devices({name: node.http for name, node in self.nodes.items()}, seed=1)
            cleanup.callback(self._devices.close)
            self._cleanup = cleanup.pop_all()

    def client(self, *nodes: str, timeout: float = 5) -> Client:
        """Returns a client of the named nodes, or of all nodes, that starts at the first node.

        A client reaches its nodes even during a network partition. On the minority side, only the consistency
        level "one" succeeds. The cluster closes the client.
        """
        self._devices.check_nodes(nodes)
        urls = [self.nodes[name].http for name in nodes or self.nodes]
        return self._cleanup.enter_context(Client(urls, timeout=timeout, prefer_first=True))

    def device(self, name: str, *nodes: str, balanced: bool = False, latency: Latency = LATENCY) -> Device:
        """Creates a device. See `Device` for the arguments."""
        return self._devices.add(name, nodes, balanced, latency)

    def command(self, command: str) -> str:
        """Runs any command of the `chinwag dev` prompt, such as `loss 10%`, and returns its output."""
        response = self._control.request("POST", "/commands", body=command.encode(), retries=False)
        output = response.data.decode().rstrip()
        if response.status != 200:
            raise ClusterError(f"`{command}` failed: {output}")
        return output

    def close(self) -> None:
        """Closes the clients, and stops the nodes."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _read_first_line(process: subprocess.Popen[bytes]) -> bytes:
    assert process.stdout
    if not select.select([process.stdout], [], [], _START_SECONDS_MAX)[0]:
        raise ClusterError(f"`chinwag dev` did not start within {_START_SECONDS_MAX} seconds")
    if line := process.stdout.readline():
        return line
    raise ClusterError(f"`chinwag dev` exited with code {process.wait()}; see its log on standard error")
