#!/usr/bin/env python3
"""A CouchDB cluster. A key is a document, and its siblings are the document's conflicting revisions."""

import asyncio
import json
import re
import secrets
import shlex
import socket
import ssl
import struct
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from chinwag_adapter import (
    SHARED_TABLE,
    Deployment,
    DiscoveringAdapter,
    Levels,
    LocalNode,
    ManagedAdapter,
    Member,
    Message,
    NotApplied,
    ReadLevel,
    Request,
    Server,
    Siblings,
    explore,
    find_program,
    join_address,
    requires,
    retry,
    serve,
    setup_hint,
)

with requires("httpx"):
    import httpx

COPIES = 3
SETUP_TIMEOUT_S = 3
COMPACTION_INTERVAL_S = 30
# Each write stores the document's list of revisions again. CouchDB's default length is 1000.
REVISIONS = 100
DATABASE = f"/{SHARED_TABLE}"
LOGIN = "check the URL's hosts, and use the login of a server administrator"
CONFIGURATION = """\
[admins]
admin = {password}
[chttpd]
port = {node.client_port}
require_valid_user = true
[couchdb]
database_dir = {directory}/data
view_index_dir = {directory}/data
[smoosh]
state_dir = {directory}/data
"""
ERLANG_ARGUMENTS = """\
-name {node.name}@127.0.0.1 -noinput -start_epmd false
-kernel inet_dist_use_interface {{127,0,0,1}} -kernel prevent_overlapping_partitions false
-kernel inet_dist_listen_min {node.port} -kernel inet_dist_listen_max {node.port}
+sbwt none +sbwtdcpu none +sbwtdio none
"""


@dataclass(frozen=True)
class Status:
    name: str
    """The node's Erlang name, such as `couchdb@db1`."""
    cluster: dict[str, str]
    """The probable address of each node of the cluster, by name."""

    @property
    def neighbors(self) -> Iterable[str]:
        return self.cluster.values()


class CouchDB(ManagedAdapter, DiscoveringAdapter):
    name = "couchdb"
    model = "siblings"
    read_levels = [
        ReadLevel("local", pinned=True, write_level="w2"),
        *(ReadLevel(f"r{count}", write_level=f"w{count}") for count in (1, 2, 3)),
    ]
    write_levels = ["w2", "w1", "w3"]
    supports_tls = True

    def __init__(self) -> None:
        self.tasks: list[asyncio.Task[None]] = []
        self.names: dict[str, str] = {}
        """The Erlang name of the node at each address."""
        self.shard: str | None = None
        """The name of the database's shard. The time of creation in this name identifies a cluster."""
        self.written: set[str] = set()
        self.remedy = LOGIN

    def configure(self, nodes: list[LocalNode], levels: Levels) -> list[Server]:
        if len(nodes) > COPIES:
            raise NotApplied(f"only {COPIES} nodes would have a copy of the data", f"use --nodes {COPIES}")
        program = Path(find_program("couchdb", install="CouchDB 3")).resolve()
        servers = []
        for node in nodes:
            directory = Path(node.directory).resolve()
            if re.search(r"[;\r\n]", str(directory)):
                raise NotApplied(
                    f"CouchDB cannot use the path {str(directory)!r}", "set TMPDIR to another path"
                )
            # The contents of vm.args become a command line, so the cookie is in the home directory.
            files = {"local.ini": CONFIGURATION, "vm.args": ERLANG_ARGUMENTS, ".erlang.cookie": "{password}"}
            for file, text in files.items():
                (directory / file).touch(0o600)
                (directory / file).write_text(
                    text.format(node=node, directory=directory, password=self.password)
                )
            listener = socket.create_server(("127.0.0.1", 0))
            self.tasks.append(asyncio.create_task(map_ports(listener, node.peers)))
            environment = [
                f"ERL_EPMD_PORT={listener.getsockname()[1]}",
                f"ERL_CRASH_DUMP={directory}/erl_crash.dump",
                f"COUCHDB_ARGS_FILE={directory}/vm.args",
                f"HOME={directory}",
            ]
            settings = "-couch_ini", program.parents[1] / "etc/default.ini", directory / "local.ini"
            servers.append(Server(["env", *environment, program, *settings], node.client_port))
        return servers

    async def open(self, deployment: Deployment) -> None:
        self.deployment, url = deployment, deployment.url
        self.scheme = "https" if deployment.tls or url.scheme == "couchdbs" else "http"
        context = deployment.tls.context() if deployment.tls else ssl.create_default_context()
        login = unquote(url.username or ""), unquote(url.password or "")
        self.client = httpx.AsyncClient(
            auth=("admin", self.password) if deployment.managed else login,
            headers={"Accept": "application/json"},
            verify=context,
            timeout=None,
            limits=httpx.Limits(max_connections=None, max_keepalive_connections=32),
            trust_env=False,
        )
        if deployment.managed:
            await self.form_cluster()
        statuses, errors = await explore(deployment.nodes, self.examine, SETUP_TIMEOUT_S)
        if not statuses or (errors and not deployment.discovery):
            raise NotApplied("; ".join(f"{node}: {error}" for node, error in errors.items()), self.remedy)
        self.names = {node: status.name for node, status in statuses.items()}
        first = next(iter(statuses))
        if deployment.discovery:
            self.tasks.append(asyncio.create_task(self.compact_regularly()))
            return
        self.version = (await self.call(first, "GET", "/"))["version"]
        self.settings = {"n": len(self.owners), "q": 1}
        for node, name in self.names.items():
            if name not in self.owners:
                raise NotApplied(f"{node} has no copy of the data", "use a cluster of at most n nodes")
            await retry(f"read the copy on {node}", partial(self.call, node, "GET", self.copy(node)))

    async def form_cluster(self) -> None:
        async def check_joined(node: str) -> None:
            membership = await self.call(node, "GET", "/_membership")
            if any(len(names) < len(self.deployment.nodes) for names in membership.values()):
                raise NotApplied(f"the membership is {membership}")

        for node in self.deployment.nodes:
            await retry(f"connect to {node}", partial(self.call, node, "GET", "/_up"))
        first, *others = self.deployment.nodes
        for node in others:
            await self.call(first, "PUT", f"/_node/_local/_nodes/{node}@127.0.0.1", json={})
        for node in self.deployment.nodes:
            await retry(f"join {node} to the cluster", partial(check_joined, node))
        await self.call(first, "PUT", f"{DATABASE}?q=1")
        for node in self.deployment.nodes:
            await retry(f"find the database on {node}", partial(self.check_database, node))

    async def check_database(self, node: str) -> None:
        response = await self.send(node, "GET", f"/_node/_local/_dbs{DATABASE}")
        if response.status_code == httpx.codes.NOT_FOUND or len(body(response)["by_range"]) != 1:
            user = shlex.quote(unquote(self.deployment.url.username or ""))
            url = f"{self.scheme}://{self.deployment.address(node)}{DATABASE}"
            put = f"curl -u {user} -X PUT"
            if self.deployment.tls:
                put += f" --cacert {shlex.quote(self.deployment.tls.ca)}"
            create, limit = shlex.quote(f"{url}?q=1"), shlex.quote(f"{url}/_revs_limit")
            self.remedy = setup_hint("in a shell", f"{put} {create}", f"{put} -d {REVISIONS} {limit}")
            raise NotApplied(f"the cluster has no database {SHARED_TABLE} with a single shard")
        shard_map = body(response)
        [(keys, owners)] = shard_map["by_range"].items()
        shard = quote(f"shards/{keys}{DATABASE}{bytes(shard_map['shard_suffix']).decode()}", safe="")
        if self.shard not in (None, shard):
            raise NotApplied("the node belongs to another cluster")
        self.shard, self.owners = shard, owners

    async def get(self, request: Request) -> Siblings:
        query = {"revs": "true"}
        if request.level == "local":
            database = self.copy(request.node)
        else:
            database, query["r"] = DATABASE, request.level.removeprefix("r")
        path = f"{database}/{quote(self.document_id(request), safe='')}"
        read = self.read_first_copy if request.level == "r1" else self.read_revisions
        siblings = await read(request.node, path, query)
        values = [sibling["value"] for sibling in siblings if sibling["value"] is not None]
        return Siblings(values, json.dumps([sibling["_revisions"] for sibling in siblings]))

    async def read_revisions(self, node: str, path: str, query: Message, which: str = "all") -> list[Message]:
        response = await self.send(node, "GET", path, params=query | {"open_revs": which})
        leaves = [] if response.status_code == httpx.codes.NOT_FOUND else body(response)
        if any("missing" in leaf for leaf in leaves):
            raise NotApplied("the copy that responded lacks a conflicting revision")
        return [leaf["ok"] for leaf in leaves if "_deleted" not in leaf["ok"]]

    async def read_first_copy(self, node: str, path: str, query: Message) -> list[Message]:
        """Reads the siblings without `open_revs=all`, which waits for a second copy even if r is 1."""
        response = await self.send(node, "GET", path, params=query | {"conflicts": "true"})
        if response.status_code == httpx.codes.NOT_FOUND:
            return []
        winner = body(response)
        if conflicts := winner.get("_conflicts"):
            return [winner, *await self.read_revisions(node, path, query, json.dumps(conflicts))]
        return [winner]

    async def put(self, request: Request) -> None:
        await self.write(request, request.value)

    async def delete(self, request: Request) -> None:
        # A deleted document that is created again while a copy lags would get a second revision.
        await self.write(request, None)

    async def write(self, request: Request, value: str | None) -> None:
        w = len(self.owners) // 2 + 1 if request.level == "default" else int(request.level.removeprefix("w"))
        self.written.add(self.document_id(request))
        parents = json.loads(request.context or "[]")
        write = self.update if request.context and len(parents) <= 1 else self.add_revisions
        await write(request.node, {"_id": self.document_id(request), "value": value}, parents, w)

    async def update(self, node: str, document: Message, parents: list[Message], w: int) -> None:
        """Creates a document or replaces its only sibling, as an application does."""
        if parents:
            document["_rev"] = f"{parents[0]['start']}-{parents[0]['ids'][0]}"
        response = await self.send(node, "POST", f"{DATABASE}?w={w}", json=document)
        if response.status_code == httpx.codes.CONFLICT:
            raise NotApplied("409: the revision is outdated")
        body(response)
        if response.status_code == httpx.codes.ACCEPTED:
            raise RuntimeError(f"202: fewer than {w} copies stored the write")

    async def add_revisions(self, node: str, document: Message, parents: list[Message], w: int) -> None:
        """Adds a sibling or replaces several siblings at once, as a replicating client does."""
        first, *others = parents or [{"start": 0, "ids": []}]
        deletions = [{"_id": document["_id"], "_deleted": True} | child(parent) for parent in others]
        batch = {"new_edits": False, "docs": [document | child(first), *deletions]}
        if errors := await self.call(node, "POST", f"{DATABASE}/_bulk_docs?w={w}", json=batch):
            raise RuntimeError(f"CouchDB rejected revisions: {errors}")
        # CouchDB waits for w copies, but responds to this request with 201 even if too few are connected.
        if w > 1:
            connected = (await self.call(node, "GET", "/_membership"))["all_nodes"]
            if len(set(connected) & set(self.owners)) < w:
                raise RuntimeError(f"fewer than {w} copies are connected")

    async def close(self) -> None:
        async def delete_at(node: str) -> None:
            call, ids = partial(self.call, node, "POST"), [{"id": id} for id in self.written]
            results = (await call(f"{DATABASE}/_bulk_get?revs=true", json={"docs": ids}))["results"]
            leaves = [leaf["ok"] for result in results for leaf in result["docs"] if "ok" in leaf]
            deletions = [
                {"_id": leaf["_id"], "_deleted": True} | child(leaf["_revisions"])
                for leaf in leaves
                if "_deleted" not in leaf
            ]
            await call(f"{DATABASE}/_bulk_docs", json={"new_edits": False, "docs": deletions})

        async def delete_documents() -> None:
            # A node that cannot reach a quorum may not respond, so each attempt uses the next node.
            await asyncio.wait_for(delete_at(next(nodes)), 5)

        for task in self.tasks:
            task.cancel()
        if self.written and not self.deployment.managed:
            nodes = cycle(self.names)
            await retry(f"delete the run's documents from {SHARED_TABLE}", delete_documents, seconds=15)

    async def discover(self, known: list[str], timeout_s: float) -> list[Member]:
        statuses, errors = await explore(known, self.examine, timeout_s)
        addresses = {name: node for status in statuses.values() for name, node in status.cluster.items()}
        # A node's own address takes precedence over an address from the URL, which may be a load balancer's.
        for node, status in statuses.items():
            own = statuses.get(addresses.get(status.name, ""))
            if not own or own.name != status.name:
                addresses[status.name] = node
        self.names |= {node: status.name for node, status in statuses.items()}
        self.names = {node: name for node, name in self.names.items() if node in statuses or node in errors}
        members = {node: Member(node, error=error) for node, error in errors.items() if node in known}
        # The nodes of the URL come first, because they are the nodes through which the application writes.
        for name, node in sorted(addresses.items(), key=lambda item: item[1] not in self.deployment.nodes):
            if node in errors:
                members[node] = Member(node, error=errors[node])
            elif statuses[node].name != name:
                members[name] = Member(name, error="the node's address is unknown; add it to the URL")
            elif name not in self.owners:
                members[node] = Member(node, error=f"the node has no copy of {SHARED_TABLE}")
            else:
                members[node] = Member(node, "peer")
        return list(members.values())

    async def compact_regularly(self) -> None:
        """Bounds the size of each copy, even if the cluster's automatic compaction is turned off."""

        async def compact(node: str) -> None:
            call, copy = partial(self.call, node), self.copy(node)
            # Each replaced sibling leaves a deleted revision, which only a purge removes.
            for id in self.written:
                leaves = await call("GET", f"{copy}/{quote(id, safe='')}?open_revs=all")
                if deleted := [leaf["ok"]["_rev"] for leaf in leaves if "_deleted" in leaf["ok"]]:
                    await call("POST", f"{copy}/_purge", json={id: deleted})
            await call("POST", f"{copy}/_compact", json={})

        while True:
            await asyncio.sleep(COMPACTION_INTERVAL_S)
            attempts = (asyncio.wait_for(compact(node), COMPACTION_INTERVAL_S) for node in self.names)
            await asyncio.gather(*attempts, return_exceptions=True)

    async def examine(self, node: str) -> Status:
        identity, membership, _ = await asyncio.gather(
            self.call(node, "GET", "/_node/_local"),
            self.call(node, "GET", "/_membership"),
            self.check_database(node),
        )
        names = membership["cluster_nodes"]
        # The address of a load balancer keeps standing for one node, so that its results have one meaning.
        name = self.names[node] if self.names.get(node) in names else identity["name"]
        if not self.deployment.discovery:
            return Status(name, {})
        # CouchDB publishes no HTTP addresses, but the nodes of a cluster normally use the same port.
        port = self.deployment.address(node).rpartition(":")[2]
        return Status(name, {it: join_address(it.partition("@")[2], port) for it in names})

    def document_id(self, request: Request) -> str:
        return f"{self.deployment.namespace}:{request.key}"

    def copy(self, node: str) -> str:
        """Returns the path of a node's own copy of the database."""
        return f"/_node/{quote(self.names[node], safe='@')}/{self.shard}"

    async def call(self, node: str, method: str, path: str, **options: Any) -> Any:
        return body(await self.send(node, method, path, **options))

    async def send(self, node: str, method: str, path: str, **options: Any) -> httpx.Response:
        url = f"{self.scheme}://{self.deployment.address(node)}{path}"
        try:
            return await self.client.request(method, url, **options)
        except httpx.ConnectError as error:
            raise NotApplied(f"cannot connect: {str(error) or 'the connection closed'}") from error


def body(response: httpx.Response) -> Any:
    if not response.is_success:
        raise RuntimeError(f"CouchDB responded with {response.status_code}: {response.text.strip()}")
    return response.json()


def child(parent: Message) -> Message:
    """Returns a new revision with its ancestry, which tells a lagging copy what the revision replaces."""
    return {"_revisions": {"start": parent["start"] + 1, "ids": [secrets.token_hex(16), *parent["ids"]]}}


async def map_ports(listener: socket.socket, peers: dict[str, int]) -> None:
    """Acts as one node's Erlang port mapper (EPMD), so that the node reaches its peers through proxies."""
    register, registered, look_up, found = 120, 118, 122, 119

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(EOFError, ConnectionError, asyncio.CancelledError):
            request = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
            if request[0] == register:
                writer.write(struct.pack(">BBI", registered, 0, secrets.randbits(31) + 4))
                await reader.read()  # A registration lasts as long as its connection.
            elif request[0] == look_up and (port := peers.get((name := request[1:]).decode())):
                # The reply describes a normal node (77) that uses TCP (0) and protocol versions 6 to 5.
                writer.write(
                    struct.pack(">BBHBBHHH", found, 0, port, 77, 0, 6, 5, len(name)) + name + b"\0\0"
                )
        writer.close()

    await (await asyncio.start_server(answer, sock=listener)).serve_forever()


if __name__ == "__main__":
    serve(CouchDB())
