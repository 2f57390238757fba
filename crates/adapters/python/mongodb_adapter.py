#!/usr/bin/env python3
"""A MongoDB replica set. Read levels are read concerns, and write levels are write concerns."""

import asyncio
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any
from urllib.parse import parse_qsl, unquote, urlencode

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
    Tls,
    explore,
    find_program,
    join_address,
    requires,
    retry,
    serve,
    setup_hint,
)

with requires("pymongo>=4.13"):
    from pymongo import AsyncMongoClient, WriteConcern
    from pymongo.asynchronous.collection import AsyncCollection
    from pymongo.errors import OperationFailure, PyMongoError, ServerSelectionTimeoutError
    from pymongo.read_concern import ReadConcern
    from pymongo.uri_parser import parse_uri

CACHE_GB = 0.25
NOT_WRITABLE_PRIMARY = 10107
UNAUTHORIZED = 13
SETUP_TIMEOUT_S = 3


@dataclass(frozen=True)
class Status:
    """A member's response to `hello`."""

    hello: Message
    lag_s: dict[str, float | None]
    """A primary's figure for each member with data, if the login may run `replSetGetStatus`."""

    @property
    def neighbors(self) -> list[str]:
        """The members from which applications can read."""
        return [*self.hello.get("hosts", []), *self.hello.get("passives", [])]


class MongoDB(ManagedAdapter, DiscoveringAdapter):
    name = "mongodb"
    read_levels = [
        ReadLevel("local", pinned=True),
        ReadLevel("majority", pinned=True),
        ReadLevel("linearizable"),
    ]
    write_levels = ["majority", "w1", "all"]
    supports_tls = True
    lag_metric = "optimeDate"

    def __init__(self) -> None:
        self.clients: dict[str, AsyncMongoClient[Message]] = {}
        self.needs_cleanup = False
        self.may_read_status = True
        self.logged_out: set[str] = set()
        self.needs_setup = False
        self.collection_id: object = None
        """The UUID of the shared collection. Two replica sets may have the same name."""

    def configure(self, nodes: list[LocalNode], levels: Levels) -> list[Server]:
        command = [find_program("mongod", install="the MongoDB server"), "--replSet=chinwag", "--dbpath=."]
        command += ["--bind_ip=127.0.0.1", "--nounixsocket", f"--wiredTigerCacheSizeGB={CACHE_GB}"]
        # With the localhost exception, any local user could create the first administrator.
        command += ["--keyFile=keyfile", "--setParameter=enableLocalhostAuthBypass=0"]
        for node in nodes:
            key_file = Path(node.directory, "keyfile")
            key_file.touch(0o600)
            key_file.write_text(self.password)
        # The first node has priority, so that a scenario can aim its faults at the primary or a secondary.
        self.members = [
            {"_id": index, "host": f"127.0.0.1:{node.advertised_port}", "priority": 1 if index else 2}
            for index, node in enumerate(nodes)
        ]
        self.settings = {
            "wiredTigerCacheSizeGB": CACHE_GB,
            "priority": [member["priority"] for member in self.members],
        }
        return [Server([*command, f"--port={node.port}"], node.port) for node in nodes]

    async def open(self, deployment: Deployment) -> str:
        self.srv_name = None
        if deployment.url.scheme == "mongodb+srv":
            self.srv_name = deployment.url.netloc.rpartition("@")[2]
            deployment = await asyncio.to_thread(resolve_srv, deployment)
        self.deployment = deployment
        self.database = unquote(deployment.url.path.strip("/")) or "chinwag"
        self.data_nodes = list(deployment.nodes)
        if deployment.discovery:
            members = await self.discover([], SETUP_TIMEOUT_S)
            if not any(member.role == "primary" for member in members):
                reasons = "".join(f"\n  {it.name}: {it.error or 'is a secondary'}" for it in members)
                if self.needs_setup:
                    raise NotApplied(f"cannot use the collection:{reasons}", self.setup_hint())
                raise NotApplied(f"no primary was found:{reasons}", "check the URL's addresses and login")
        else:
            for node in deployment.nodes:
                self.connect(node, timeout_s=0.5)
                await retry(
                    f"connect to {node}", partial(self.clients[node].admin.command, "ping"), seconds=10
                )
        if deployment.managed:
            await self.form_replica_set()
        else:
            await self.check_setup()
        self.version = (await self.clients[self.primary()].server_info())["version"]
        return self.primary()

    def connect(self, node: str, timeout_s: float) -> None:
        with tls_options(self.deployment.tls) as options:
            if self.deployment.managed:  # The members' own user is the only one that exists from the start.
                options |= {"username": "__system", "password": self.password, "authSource": "local"}
            self.clients[node] = AsyncMongoClient(
                self.deployment.node_url(node, "mongodb"),
                directConnection=True,
                replicaSet=None,  # A name from the URL would hide the cause of connection errors.
                retryReads=False,
                retryWrites=False,
                serverSelectionTimeoutMS=timeout_s * 1000,
                maxConnecting=8,  # With the default of 2, a request waits for another to connect.
                heartbeatFrequencyMS=1000,
                **options,
            )

    async def check_setup(self) -> None:
        node, nothing = self.primary(), {"_id": ""}
        try:
            await self.check_collection(node)
            for command in (
                {"find": SHARED_TABLE, "filter": nothing},
                {"update": SHARED_TABLE, "updates": [{"q": nothing, "u": {}, "upsert": True}]},
                {"delete": SHARED_TABLE, "deletes": [{"q": nothing, "limit": 1}]},
            ):
                with self.translate_errors(node):
                    await self.clients[node][self.database].command("explain", command)
        except NotApplied as error:
            raise NotApplied(f"cannot use the collection: {error}", self.setup_hint()) from error

    async def check_collection(self, node: str) -> None:
        with self.translate_errors(node):
            cursor = await self.clients[node][self.database].list_collections(filter={"name": SHARED_TABLE})
            found = await cursor.to_list()
        if not found:
            self.needs_setup = True
            raise NotApplied(f"the server lacks the collection {self.database}.{SHARED_TABLE}")
        self.collection_id = self.collection_id or found[0]["info"]["uuid"]
        if found[0]["info"]["uuid"] != self.collection_id:
            raise NotApplied("the server belongs to another replica set")

    def setup_hint(self) -> str:
        commands: list[tuple[str, Message]] = [(self.database, {"create": SHARED_TABLE})]
        if user := unquote(self.deployment.url.username or ""):
            privileges = [
                {"resource": resource, "actions": actions.split()}
                for resource, actions in (
                    ({"db": self.database, "collection": SHARED_TABLE}, "find insert update remove"),
                    ({"db": self.database, "collection": ""}, "listCollections"),
                    ({"cluster": True}, "replSetGetStatus"),
                )
            ]
            url, role = parse_uri(self.deployment.url.geturl()), f"chinwag_{self.database}"
            source = url["options"].get("authSource") or url["database"] or "admin"
            commands.append(("admin", {"createRole": role, "privileges": privileges, "roles": []}))
            commands.append((source, {"grantRolesToUser": user, "roles": [{"role": role, "db": "admin"}]}))
        calls = (f"db.getSiblingDB({json.dumps(name)}).runCommand({json.dumps(it)})" for name, it in commands)
        return setup_hint("in mongosh", *calls)

    async def discover(self, known: list[str], timeout_s: float) -> list[Member]:
        known = [node for node in [*self.deployment.nodes, *known] if node != self.srv_name]
        statuses, failures = await explore(known, partial(self.examine, timeout_s=timeout_s), timeout_s)
        for node in self.clients.keys() - {*statuses, *failures}:
            await self.clients.pop(node).close()
        # An address that is not the member's own may belong to a load balancer.
        addresses: dict[str, str] = {}
        for node in sorted(statuses, key=lambda node: statuses[node].hello.get("me") != node):
            addresses.setdefault(statuses[node].hello.get("me", node), node)
        servers = [statuses[node] for node in addresses.values()]
        primaries = [status for status in servers if status.hello["isWritablePrimary"]]
        primary = max(primaries, key=lambda status: str(status.hello.get("electionId")), default=None)
        members: dict[str, Member] = {}
        for name, node in addresses.items():
            if statuses[node] is primary:
                members[name] = Member(node, "primary")
            elif statuses[node].hello.get("secondary"):
                members[name] = Member(
                    node, "replica", reported_lag_s=primary.lag_s.get(name) if primary else None
                )
            else:
                members[name] = Member(node, error="the member is not a secondary")
        if primary:
            for name in primary.hello.get("arbiters", []):
                members[name] = Member(name, error="the member is an arbiter", excluded=True)
            for name in primary.lag_s.keys() - {*primary.neighbors, *members, *known}:
                members[name] = Member(name, error="the member is hidden", excluded=True)
        # A member that the URL names under another address has been found already.
        for name in [*failures, *(primary.neighbors if primary else [])]:
            error = failures.get(name, "the member's address leads to another server")
            members.setdefault(name, Member(name, error=error))
        self.data_nodes = [member.name for member in members.values() if member.role] or self.data_nodes
        return list(members.values())

    async def examine(self, node: str, timeout_s: float) -> Status:
        if node in self.logged_out and node in self.clients:
            await self.clients.pop(node).close()
        self.logged_out.discard(node)
        if node not in self.clients:
            # PyMongo names the cause of a failed connection only when its own timeout ends.
            self.connect(node, timeout_s * 0.8)
        admin = self.clients[node].admin
        with self.translate_errors(node):
            hello = await admin.command("hello")
        if hello.get("msg") == "isdbgrid":
            raise NotApplied(
                "mongos chooses the server of each read; pass the URL of one shard's replica set"
            )
        if not hello.get("arbiterOnly"):
            await self.check_collection(node)
        if not (hello["isWritablePrimary"] and "setName" in hello and self.may_read_status):
            return Status(hello, {})
        try:
            members = (await admin.command("replSetGetStatus"))["members"]
        except OperationFailure as error:
            self.may_read_status = error.code != UNAUTHORIZED or is_logged_out(error)
            return Status(hello, {})
        # `rs.printSecondaryReplicationInfo()` prints the same difference.
        newest = next(member["optimeDate"] for member in members if member.get("self"))
        lag_s = {
            member["name"]: (newest - member["optimeDate"]).total_seconds() if member["health"] else None
            for member in members
            if "optimeDate" in member
        }
        return Status(hello, lag_s)

    async def form_replica_set(self) -> None:
        first, client = next(iter(self.clients.items()))
        await client.admin.command("replSetInitiate", {"_id": "chinwag", "members": self.members})

        async def check_ready() -> None:
            if self.primary() != first:
                raise NotApplied(f"{first} is not the primary")
            await self.delete(Request(first, "ready", "all", timeout_ms=5000))
            for node in self.clients:
                await self.get(Request(node, "ready", "majority", timeout_ms=5000))

        await retry("form the replica set", check_ready, seconds=90)

    async def get(self, request: Request) -> str | None:
        if request.level == "linearizable":
            request.node = self.primary()
        collection = self.collection(request.node).with_options(read_concern=ReadConcern(request.level))
        with self.translate_errors(request.node):
            document = await collection.find_one(
                self.document(request), max_time_ms=server_timeout_ms(request)
            )
        return document["value"] if document else None

    async def put(self, request: Request) -> None:
        await self.write(request, request.value)

    async def delete(self, request: Request) -> None:
        await self.write(request, None)

    async def write(self, request: Request, value: str | None) -> None:
        if not self.deployment.discovery:
            request.node = self.primary()
        self.needs_cleanup = not self.deployment.managed
        concern = {
            "default": None,
            "w1": WriteConcern(w=1),
            "majority": WriteConcern(w="majority", wtimeout=server_timeout_ms(request)),
            "all": WriteConcern(w=len(self.clients), j=True, wtimeout=server_timeout_ms(request)),
        }[request.level]
        collection = self.collection(request.node).with_options(write_concern=concern)
        # The counter makes every write change the document, so that every write is replicated.
        update = {"$set": {"value": value}, "$inc": {"writes": 1}}
        with self.translate_errors(request.node):
            await collection.update_one(self.document(request), update, upsert=True)

    @contextmanager
    def translate_errors(self, node: str) -> Iterator[None]:
        """Tells which errors mean that a request was not applied, and removes PyMongo's lengthy details."""
        try:
            yield
        except PyMongoError as error:
            message = re.split(
                r" \(configured timeouts|, Timeout: |, full error: | to execute command ", str(error)
            )[0]
            if is_logged_out(error):
                self.logged_out.add(node)  # PyMongo does not log in again on an open connection.
            # PyMongo also raises NotPrimaryError for writes that a step-down or a shutdown interrupted.
            details = getattr(error, "details", None)
            code = details.get("code") if isinstance(details, dict) else None
            self.needs_setup |= code == UNAUTHORIZED and not is_logged_out(error)
            if code in (NOT_WRITABLE_PRIMARY, UNAUTHORIZED) or isinstance(error, ServerSelectionTimeoutError):
                raise NotApplied(message) from error
            raise RuntimeError(message) from error

    async def close(self) -> None:
        async def delete_documents() -> None:
            collection = self.collection(self.primary()).with_options(write_concern=WriteConcern(w=1))
            await collection.delete_many({"_id": {"$regex": f"^{self.deployment.namespace}:"}})

        if self.needs_cleanup:
            await retry(f"delete the run's documents from {SHARED_TABLE}", delete_documents, seconds=15)
        with suppress(PyMongoError, TimeoutError):
            await asyncio.wait_for(asyncio.gather(*(client.close() for client in self.clients.values())), 2)

    def collection(self, node: str) -> AsyncCollection[Message]:
        return self.clients[node][self.database][SHARED_TABLE]

    def document(self, request: Request) -> Message:
        return {"_id": f"{self.deployment.namespace}:{request.key}"}

    def primary(self) -> str:
        """Returns the most recently elected primary that PyMongo's monitors know."""
        primaries = [
            (server.election_id, node)
            for node, client in self.clients.items()
            for server in client.topology_description.known_servers
            if server.is_writable and node in self.data_nodes
        ]
        if not primaries:
            raise NotApplied("none of the nodes is a primary")
        return max(primaries, key=lambda primary: str(primary[0]))[1]


def resolve_srv(deployment: Deployment) -> Deployment:
    """Replaces a `mongodb+srv` URL with the addresses and the options from its DNS records."""
    url = deployment.url
    try:
        resolved = parse_uri(url.geturl())
    except PyMongoError as error:
        raise NotApplied(f"cannot resolve the URL: {error}", "check the URL's host and options") from error
    options = [
        (name, value)
        for name, value in parse_qsl(url.query)
        if not re.match("(?i)srv|(tls|ssl|authSource)$", name)
    ]
    options.append(("tls", json.dumps(resolved["options"]["tls"])))
    if source := resolved["options"].get("authSource"):
        options.append(("authSource", source))
    seeds = [join_address(*address) for address in resolved["nodelist"]]
    nodes = {seed: seed for seed in seeds} if deployment.discovery else deployment.nodes
    return replace(deployment, nodes=nodes, url=url._replace(scheme="mongodb", query=urlencode(options)))


@contextmanager
def tls_options(tls: Tls | None) -> Iterator[dict[str, Any]]:
    """Provides the options for `--tls-ca`. PyMongo reads a certificate and its key from a single file."""
    if not (tls and tls.cert and tls.key):
        yield {"tls": True, "tlsCAFile": tls.ca} if tls else {}
        return
    with NamedTemporaryFile() as combined:
        Path(combined.name).write_bytes(Path(tls.cert).read_bytes() + b"\n" + Path(tls.key).read_bytes())
        yield {"tls": True, "tlsCAFile": tls.ca, "tlsCertificateKeyFile": combined.name}


def is_logged_out(error: PyMongoError) -> bool:
    return "requires authentication" in str(error)


def server_timeout_ms(request: Request) -> int:
    """Lets the server time out first, because PyMongo closes the connection of a canceled request."""
    return max(1, request.timeout_ms * 9 // 10)


if __name__ == "__main__":
    serve(MongoDB())
