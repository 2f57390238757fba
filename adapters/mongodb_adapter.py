#!/usr/bin/env python3
"""A MongoDB replica set. Read levels are read concerns, and write levels are write concerns."""

import asyncio
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from chinwag_adapter import (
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
    requires,
    retry,
    serve,
)

with requires("pymongo>=4.13"):
    from pymongo import AsyncMongoClient, WriteConcern
    from pymongo.asynchronous.collection import AsyncCollection
    from pymongo.errors import OperationFailure, PyMongoError, ServerSelectionTimeoutError
    from pymongo.read_concern import ReadConcern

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
        return [*self.hello.get("hosts", []), *self.hello.get("passives", []), *self.lag_s]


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
        self.set_name: str | None = None

    def configure(self, nodes: list[LocalNode], levels: Levels) -> list[Server]:
        command = [find_program("mongod", install="the MongoDB server"), "--replSet=chinwag", "--dbpath=."]
        command += ["--bind_ip=127.0.0.1", "--nounixsocket", f"--wiredTigerCacheSizeGB={CACHE_GB}"]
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
        self.deployment = deployment
        if deployment.discovery:
            members = await self.discover(list(deployment.nodes), SETUP_TIMEOUT_S)
            if not any(member.role == "primary" for member in members):
                reasons = "".join(f"\n  {it.name}: {it.error or 'is a secondary'}" for it in members)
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
            await self.create_collection()
        self.version = (await self.clients[self.primary()].server_info())["version"]
        return self.primary()

    def connect(self, node: str, timeout_s: float) -> None:
        with tls_options(self.deployment.tls) as options:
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

    async def create_collection(self) -> None:
        collection = self.collection(self.primary())
        self.needs_cleanup = True
        try:
            await collection.database.create_collection(
                collection.name, check_exists=False, write_concern=WriteConcern(w=1)
            )
        except OperationFailure as error:
            self.needs_cleanup = False
            hint = f"grant the login the role readWrite on the database {collection.database.name}"
            raise NotApplied(f"cannot create a collection: {error}", hint) from error

    async def discover(self, known: list[str], timeout_s: float) -> list[Member]:
        statuses, failures = await explore(known, partial(self.examine, timeout_s=timeout_s), timeout_s)
        for node in self.clients.keys() - {*statuses, *failures}:
            await self.clients.pop(node).close()
        primaries = [status for status in statuses.values() if status.hello["isWritablePrimary"]]
        primary = max(primaries, key=lambda status: str(status.hello.get("electionId")), default=None)
        members: dict[str, Member] = {}
        for node, status in statuses.items():
            name = status.hello.get("me", node)
            if status is primary:
                members.setdefault(name, Member(node, "primary"))
            elif status.hello.get("secondary"):
                lag_s = primary.lag_s.get(name) if primary else None
                members.setdefault(name, Member(node, "replica", reported_lag_s=lag_s))
            elif not status.hello.get("arbiterOnly"):
                members.setdefault(name, Member(node, error="the member is not a secondary"))
        # A member that the URL names under another address has been found already.
        for node, error in failures.items():
            members.setdefault(node, Member(node, error=error))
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
        self.set_name = self.set_name or hello.get("setName")
        if hello.get("setName") != self.set_name:
            raise NotApplied(f"the server is not a member of the replica set {self.set_name}")
        if not (hello["isWritablePrimary"] and self.set_name and self.may_read_status):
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
            document = await collection.find_one({"_id": request.key}, max_time_ms=server_timeout_ms(request))
        return document["value"] if document else None

    async def put(self, request: Request) -> None:
        await self.write(request, request.value)

    async def delete(self, request: Request) -> None:
        await self.write(request, None)

    async def write(self, request: Request, value: str | None) -> None:
        if not self.deployment.discovery:
            request.node = self.primary()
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
            await collection.update_one({"_id": request.key}, update, upsert=True)

    @contextmanager
    def translate_errors(self, node: str) -> Iterator[None]:
        """Tells which errors mean that a request was not applied, and removes PyMongo's lengthy details."""
        try:
            yield
        except PyMongoError as error:
            message = re.split(r" \(configured timeouts|, Timeout: |, full error: ", str(error))[0]
            if is_logged_out(error):
                self.logged_out.add(node)  # PyMongo does not log in again on an open connection.
            # PyMongo also raises NotPrimaryError for writes that a step-down or a shutdown interrupted.
            details = getattr(error, "details", None)
            is_rejected = isinstance(details, dict) and details.get("code") in (
                NOT_WRITABLE_PRIMARY,
                UNAUTHORIZED,
            )
            if is_rejected or isinstance(error, ServerSelectionTimeoutError):
                raise NotApplied(message) from error
            raise RuntimeError(message) from error

    async def close(self) -> None:
        async def drop_collection() -> None:
            await self.collection(self.primary()).with_options(write_concern=WriteConcern(w=1)).drop()

        if self.needs_cleanup:
            await retry(f"drop the collection {self.deployment.namespace}", drop_collection, seconds=15)
        with suppress(PyMongoError, TimeoutError):
            await asyncio.wait_for(asyncio.gather(*(client.close() for client in self.clients.values())), 2)

    def collection(self, node: str) -> AsyncCollection[Message]:
        return self.clients[node].get_default_database("chinwag")[self.deployment.namespace]

    def primary(self) -> str:
        """Returns the most recently elected primary that PyMongo's monitors know."""
        primaries = [
            (server.election_id, node)
            for node, client in self.clients.items()
            for server in client.topology_description.known_servers
            if server.is_writable
        ]
        if not primaries:
            raise NotApplied("none of the nodes is a primary")
        return max(primaries, key=lambda primary: str(primary[0]))[1]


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
