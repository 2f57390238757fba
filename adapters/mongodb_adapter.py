#!/usr/bin/env python3
"""A MongoDB replica set. Read levels are read concerns, and write levels are write concerns."""

import asyncio
from contextlib import suppress
from functools import partial

from chinwag_adapter import (
    Deployment,
    Levels,
    LocalNode,
    ManagedAdapter,
    Message,
    NotApplied,
    ReadLevel,
    Request,
    Server,
    find_program,
    requires,
    retry,
    serve,
)

with requires("pymongo>=4.13"):
    from pymongo import AsyncMongoClient, WriteConcern
    from pymongo.asynchronous.collection import AsyncCollection
    from pymongo.errors import NotPrimaryError, PyMongoError, ServerSelectionTimeoutError
    from pymongo.read_concern import ReadConcern

CACHE_GB = 0.25
NOT_WRITABLE_PRIMARY = 10107


class MongoDB(ManagedAdapter):
    name = "mongodb"
    read_levels = [
        ReadLevel("local", pinned=True),
        ReadLevel("majority", pinned=True),
        ReadLevel("linearizable"),
    ]
    write_levels = ["majority", "w1", "all"]

    def __init__(self) -> None:
        self.clients: dict[str, AsyncMongoClient[Message]] = {}
        self.needs_cleanup = False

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
        self.namespace = deployment.namespace
        for node in deployment.nodes:
            self.clients[node] = AsyncMongoClient(
                deployment.node_url(node, "mongodb"),
                directConnection=True,
                replicaSet=None,  # A name from the URL would hide the cause of connection errors.
                retryReads=False,
                retryWrites=False,
                serverSelectionTimeoutMS=500,
                heartbeatFrequencyMS=1000,
            )
            await retry(f"connect to {node}", partial(self.clients[node].admin.command, "ping"), seconds=10)
        if deployment.managed:
            await self.form_replica_set()
        else:
            await self.collection(self.primary()).database.create_collection(self.namespace)
            self.needs_cleanup = True
        self.version = (await self.clients[self.primary()].server_info())["version"]
        return self.primary()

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
        try:
            document = await collection.find_one({"_id": request.key}, max_time_ms=server_timeout_ms(request))
        except (ServerSelectionTimeoutError, NotPrimaryError) as error:
            raise NotApplied(error) from error
        return document["value"] if document else None

    async def put(self, request: Request) -> None:
        await self.write(request, request.value)

    async def delete(self, request: Request) -> None:
        await self.write(request, None)

    async def write(self, request: Request, value: str | None) -> None:
        request.node = self.primary()
        concern = {
            "w1": WriteConcern(w=1),
            "majority": WriteConcern(w="majority", wtimeout=server_timeout_ms(request)),
            "all": WriteConcern(w=len(self.clients), j=True, wtimeout=server_timeout_ms(request)),
        }[request.level]
        collection = self.collection(request.node).with_options(write_concern=concern)
        # The counter makes every write change the document, so that every write is replicated.
        update = {"$set": {"value": value}, "$inc": {"writes": 1}}
        try:
            await collection.update_one({"_id": request.key}, update, upsert=True)
        except ServerSelectionTimeoutError as error:
            raise NotApplied(error) from error
        except NotPrimaryError as error:
            # PyMongo also raises this class for writes that a step-down or a shutdown interrupted.
            if isinstance(error.details, dict) and error.details.get("code") == NOT_WRITABLE_PRIMARY:
                raise NotApplied(error) from error
            raise

    async def close(self) -> None:
        if self.needs_cleanup:
            goal = f"drop the collection {self.namespace}"
            await retry(goal, lambda: self.collection(self.primary()).drop(), seconds=15)
        with suppress(PyMongoError, TimeoutError):
            await asyncio.wait_for(asyncio.gather(*(client.close() for client in self.clients.values())), 2)

    def collection(self, node: str) -> AsyncCollection[Message]:
        return self.clients[node].get_default_database("chinwag")[self.namespace]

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
        return max(primaries)[1]


def server_timeout_ms(request: Request) -> int:
    """Lets the server time out first, because PyMongo closes the connection of a canceled request."""
    return max(1, request.timeout_ms * 9 // 10)


if __name__ == "__main__":
    serve(MongoDB())
