"""What the checks need from a store. No method uses chinwag."""

import secrets
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from urllib.parse import quote

from lab import Lab, Server, wait_until
from relay import Address, Delay, Route


@dataclass
class Node:
    host: str
    port: int
    server: Server

    @property
    def name(self) -> str:
        return f"{self.host}:{self.port}"


class Deployment(ABC):
    """A running store, with TLS and the login `app`. The constructor of a subclass starts the store."""

    primary: Node
    spare: Node  # The checks stop this replica, and a failover promotes it.
    target: Node  # The delays apply to this replica.
    others: Sequence[Node] = ()  # The replicas of other shards.
    version: str
    lag_metric: str  # The name and unit of the figure that `own_lag` returns.
    errors: tuple[type[Exception], ...]  # The client library raises these while a node is unavailable.
    lists_stopped_replicas = True  # Otherwise, only the URL can tell chinwag about a stopped replica.

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.login = f"app:{quote(lab.password, safe='')}"
        self.link = Delay()  # From the primary to the target.
        self.replies = Delay()  # From the target to its clients.

    @abstractmethod
    def url(self, *further_nodes: str) -> str:
        """Returns the URL that an application would use."""

    @abstractmethod
    def write_marker(self, value: str) -> None:
        """Writes to the primary."""

    @abstractmethod
    def read_marker(self, node: Node) -> str | None:
        """Reads the node's own copy."""

    @abstractmethod
    def promote(self) -> None:
        """Makes `self.primary`, which was the spare, the primary, or waits until the store has done so."""

    @abstractmethod
    def end_logins(self) -> int:
        """Ends every connection or login of `app`, and returns how many it ended."""

    @abstractmethod
    def own_lag(self) -> float | None:
        """Returns the store's own figure for the target."""

    @abstractmethod
    def bystander(self) -> dict[str, object]:
        """Returns the settings and data that another client sees, except the marker and chinwag's data."""

    @abstractmethod
    def run_data(self) -> dict[str, bool]:
        """Returns the names of chinwag's tables or keys, and whether each expires."""

    def replicas(self) -> list[Node]:
        return [self.target, self.spare, *self.others]

    def primary_name(self) -> str:
        """Returns the address at which clients reach the primary."""
        return self.primary.name

    def restart_spare(self) -> None:
        """Starts the stopped spare, which may be a former primary, as a replica."""
        self.spare.server.start()

    def fail_over(self) -> None:
        """Stops the primary, and returns when a write to the new primary has reached the target."""
        self.primary.server.stop()
        self.primary, self.spare = self.spare, self.primary
        self.promote()
        self.settle(self.target)

    def settle(self, *nodes: Node) -> None:
        """Waits until a new write has reached the nodes, by default the target and the spare."""
        value = secrets.token_hex(4)

        def write() -> bool:
            self.write_marker(value)
            return True

        def arrived(node: Node) -> bool:
            return self.read_marker(node) == value

        wait_until("the primary accepts a write", write, *self.errors)
        for node in nodes or (self.target, self.spare):
            wait_until(f"{node.name} has caught up", partial(arrived, node), *self.errors)

    def relay_to(self, node: Node, port: int) -> None:
        """Relays the node's address to `port`, for a store whose replicas connect to the client port."""

        def route(client: Address) -> Route:
            if self.target.server.owns(client):
                return Route((node.host, port), self.link)
            return Route((node.host, port), self.replies if node is self.target else Delay())

        self.lab.relay((node.host, node.port), route)
