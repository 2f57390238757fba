"""A CouchDB cluster of three nodes. The "primary" is the node through which chinwag writes."""

import itertools
import shlex
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from deployment import Deployment, Node
from lab import HOSTS, Lab, program, run, wait_until
from relay import Address, Delay, Route


class CouchDb(Deployment):
    lag_metric = "internal_replication_jobs"
    read_level = "local"
    errors = (httpx.HTTPError,)

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.port, self.tls_port, self.admin_port = lab.port(), lab.port(), lab.port()
        self.client = lab.enter_context(httpx.Client(auth=("admin", lab.secret), timeout=30, trust_env=False))
        # A node listens on its Erlang port, and calls its peers at the same port, where a relay listens.
        self.erlang_ports = {host: lab.port() for host in HOSTS[:3]}
        self.primary, self.spare, self.target = self.nodes = [self.start(host) for host in HOSTS[:3]]
        for caller, callee in itertools.permutations(self.nodes, 2):
            lab.relay((callee.host, self.erlang_ports[caller.host]), partial(self.route, caller, callee))
        for node in self.nodes:
            self.relay_to(node, self.tls_port)
            wait_until(f"{node.name} has started", partial(self.admin, node, "GET", "/_up"), *self.errors)
        for node in self.spare, self.target:
            self.admin(self.primary, "PUT", f"/_node/_local/_nodes/couchdb@{node.host}", json={})
        self.await_cluster()
        self.admin(self.primary, "PUT", "/app?q=1")
        self.admin(self.primary, "PUT", "/app/orders", json={"key": "lag"})
        self.version = f"CouchDB {self.admin(self.primary, 'GET', '/')['version']}"
        self.copy = self.copy_of("app")

    def start(self, host: str) -> Node:
        lab = self.lab
        settings = lab.write(
            f"{host}.ini",
            f"""[admins]
            admin = {lab.secret}
            app = {lab.password}
            [chttpd]
            bind_address = {host}
            port = {self.admin_port}
            [ssl]
            enable = true
            port = {self.tls_port}
            cert_file = {lab.certificate}
            key_file = {lab.key}
            [couchdb]
            database_dir = {lab.directory / host}
            view_index_dir = {lab.directory / host}
            [smoosh]
            state_dir = {lab.directory / host}""",
        )
        arguments = lab.write(
            f"{host}.args",
            f"""-name couchdb@{host} -setcookie {lab.secret} -noinput -start_epmd false
            -erl_epmd_port {self.erlang_ports[host]} -kernel prevent_overlapping_partitions false
            -kernel inet_dist_use_interface {{{host.replace(".", ",")}}}
            +sbwt none +sbwtdcpu none +sbwtdio none""",
        )
        defaults = Path(program("couchdb")).resolve().parents[1] / "etc/default.ini"
        environment = f"COUCHDB_ARGS_FILE={arguments}", f"COUCHDB_INI_FILES={defaults} {settings}"
        return Node(host, self.port, lab.start("env", *environment, "couchdb"))

    def route(self, caller: Node, callee: Node, _: Address) -> Route:
        """Delays everything that the target receives from either peer."""
        replies, requests = (self.link if node is self.target else Delay() for node in (caller, callee))
        return Route((callee.host, self.erlang_ports[callee.host]), replies, requests)

    def await_cluster(self) -> None:
        def connected() -> bool:
            views = [self.admin(node, "GET", "/_membership") for node in self.nodes]
            return all(len(names) == len(self.nodes) for view in views for names in view.values())

        wait_until("all nodes are connected", connected, *self.errors)

    def admin(self, node: Node, method: str, path: str, **options: Any) -> Any:
        url = f"http://{node.host}:{self.admin_port}{path}"
        return self.client.request(method, url, **options).raise_for_status().json()

    def replicas(self) -> list[Node]:
        """Includes the node that receives the writes, because its own copy may lag too."""
        return [*super().replicas(), self.primary]

    def url(self, *further_nodes: str) -> str:
        return f"couchdbs://{self.login}@{','.join([self.primary.name, *further_nodes])}"

    def write_marker(self, value: str) -> None:
        """Writes a new document, because an update could conflict with a lagging copy."""
        self.marker = value
        self.admin(self.primary, "PUT", f"/app/{value}", json={})

    def read_marker(self, node: Node) -> str | None:
        return str(self.admin(node, "GET", f"{self.copy}/{self.marker}")["_id"])

    def promote(self) -> None:
        """Every node accepts writes."""

    def restart_spare(self) -> None:
        super().restart_spare()
        self.await_cluster()

    def end_logins(self) -> int:
        """Stores the password with a new salt, which is how CouchDB ends a user's sessions."""
        for node in self.nodes:
            self.admin(node, "PUT", "/_node/_local/_config/admins/app", json=self.lab.password)
        return len(self.nodes)

    def own_lag(self) -> float | None:
        return float(self.admin(self.primary, "GET", "/_node/_local/_system")[self.lag_metric])

    def bystander(self) -> dict[str, object]:
        settings: dict[str, object] = self.admin(self.target, "GET", "/_node/_local/_config")
        del settings["admins"]
        return settings | {"orders": self.admin(self.primary, "GET", "/app/orders")}

    def run_data(self) -> dict[str, bool]:
        return {
            row["id"]: False
            for row in self.admin(self.primary, "GET", f"{self.copy_of('chinwag_data')}/_all_docs")["rows"]
        }

    def copy_of(self, database: str) -> str:
        """Returns the path at which a node serves its own copy of a database."""
        suffix = bytes(
            self.admin(self.primary, "GET", f"/_node/_local/_dbs/{database}")["shard_suffix"]
        ).decode()
        return f"/_node/_local/shards%2F00000000-ffffffff%2F{database}{suffix}"

    def follow_hint(self, hint: str) -> None:
        for command in hint.splitlines()[1:]:
            run(*shlex.split(command), "--fail", "--noproxy", "*", "-u", f"app:{self.lab.password}")

    def schema_changes(self) -> int:
        return int(self.admin(self.primary, "GET", "/_node/_local/_dbs")["update_seq"])
