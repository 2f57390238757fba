"""What the checks need from a store. No method uses chinwag."""

import secrets
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from urllib.parse import quote

from lab import HOSTS, Failure, Lab, Server, wait_until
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
    target_server: Address  # The address behind the relay of the target's clients.
    read_level: str  # The level at which an experiment reads a node's own data.
    needs_setup = True
    version: str
    lag_metric: str  # The name and unit of the figure that `own_lag` returns.
    errors: tuple[type[Exception], ...]  # The client library raises these while a node is unavailable.
    lists_stopped_replicas = True  # Otherwise, only the URL can tell chinwag about a stopped replica.

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.login = f"app:{quote(lab.password, safe='')}"
        self.link = Delay()  # From the primary to the target.
        self.replies = Delay()  # From the target to its clients.
        self.redirect: Address | None = None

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
        """Returns the names of the runs or keys in chinwag's data, and whether each expires."""

    def follow_hint(self, hint: str) -> None:
        """Runs the statements in chinwag's hint, as an administrator."""
        raise Failure(f"the store should need no setup: {hint}")

    def schema_changes(self) -> int | None:
        """Returns the server's count of DDL statements, or `None` if the store has no schema."""
        return None

    def add_member_without_reads(self) -> list[str] | None:
        """Returns the new member's addresses for a URL, or `None` if the store has no such members."""
        return None

    def application_urls(self) -> list[str]:
        """Returns the URL as the drivers of applications write it."""
        return []

    @contextmanager
    def redirected(self, address: Address) -> Iterator[None]:
        """Makes the target's address lead clients to `address`, as address translation can."""
        self.redirect = address
        try:
            yield
        finally:
            self.redirect = None

    def misleading_route(self, client: Address) -> Route | None:
        if self.redirect and not any(server.owns(client) for server in self.lab.servers):
            return Route(self.redirect)
        return None

    def route_to_target(self, client: Address) -> Route:
        return self.misleading_route(client) or Route(self.target_server, self.replies)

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
            return self.route_to_target(client) if node is self.target else Route((node.host, port))

        if node.host == HOSTS[2]:
            self.target_server = node.host, port
        self.lab.relay((node.host, node.port), route)
