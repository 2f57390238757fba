#!/usr/bin/env python3
"""A NATS key-value bucket. No read is pinned, because any replica may answer a direct get."""

import asyncio
import hashlib
import json
import re
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from chinwag_adapter import (
    Deployment,
    Levels,
    LocalNode,
    ManagedAdapter,
    NotApplied,
    ReadLevel,
    Request,
    Server,
    find_program,
    requires,
    retry,
    serve,
)

with requires("nats-py"):
    from nats.aio.client import DEFAULT_RECONNECT_TIME_WAIT, Client
    from nats.aio.client import Server as KnownServer
    from nats.errors import NoRespondersError
    from nats.js.errors import NoStreamResponseError, NotFoundError
    from nats.js.kv import KV_DEL, KV_OP

NO_MESSAGE_FOUND = 10037
USER = "chinwag"


class Nats(ManagedAdapter):
    name = "nats"
    read_levels = [ReadLevel("direct"), ReadLevel("leader")]
    write_levels = ["majority"]

    def __init__(self) -> None:
        self.clients: dict[str, Client] = {}
        self.needs_cleanup = False

    def configure(self, nodes: list[LocalNode], levels: Levels) -> list[Server]:
        program = find_program("nats-server", "/usr/sbin/nats-server", install="the NATS server")
        login = {"user": USER, "password": self.password}
        for node in nodes:
            settings: dict[str, Any] = {
                "server_name": node.name,
                "listen": f"127.0.0.1:{node.client_port}",
                "authorization": login,
                "jetstream": {"store_dir": "."},
            }
            if peers := [peer for peer in nodes if peer is not node]:
                settings["cluster"] = {
                    "name": "chinwag",
                    "listen": f"127.0.0.1:{node.port}",
                    "authorization": login,
                    # Servers tell each other about their peers, so each advertises the address with faults.
                    "advertise": f"127.0.0.1:{node.advertised_port}",
                    "no_advertise": True,
                    "routes": [self.local_url(f"127.0.0.1:{peer.advertised_port}") for peer in peers],
                }
            Path(node.directory, "nats.conf").write_text(json.dumps(settings, indent=2))
        return [Server([program, "-c", "nats.conf"], node.client_port) for node in nodes]

    def local_url(self, address: str) -> str:
        return f"nats://{USER}:{self.password}@{address}"

    async def open(self, deployment: Deployment) -> str | None:
        self.bucket = deployment.namespace
        self.stream = f"KV_{self.bucket}"
        for node, address in deployment.nodes.items():
            url = self.local_url(address) if deployment.managed else deployment.node_url(node, "nats")
            self.clients[node] = await connect(node, url)
        first, client = next(iter(self.clients.items()))
        version = client.connected_server_version
        self.version = f"{version.major}.{version.minor}.{version.patch}"
        self.jetstream = client.jetstream(timeout=2)
        replicas = min(len(self.clients), 5)  # The limit of JetStream.
        self.settings = {"num_replicas": replicas, "allow_direct": "true"}
        create = partial(self.jetstream.create_key_value, bucket=self.bucket, replicas=replicas, direct=True)
        await retry("create the bucket", create, seconds=60 if deployment.managed else 5)
        self.needs_cleanup = not deployment.managed
        if deployment.managed and 1 < replicas == len(self.clients):
            await retry(f"make {first} the leader", partial(self.require_leader, first))
        for node in self.clients:
            await retry(f"read through {node}", partial(self.get, Request(node, "ready", "direct", 1000)))
        leader = await self.leader()
        return leader if leader in self.clients else None

    async def leader(self) -> str | None:
        cluster = (await self.jetstream.stream_info(self.stream)).cluster
        return cluster.leader if cluster else None

    async def require_leader(self, node: str) -> None:
        """Asks any other leader to step down, so that a scenario can aim its faults at a known role."""
        if (leader := await self.leader()) != node:
            if leader:
                await self.clients[node].request(f"$JS.API.STREAM.LEADER.STEPDOWN.{self.stream}", timeout=2)
                await asyncio.sleep(1)  # A second request during the election would depose the winner.
            raise NotApplied(f"the leader is {leader}")

    async def get(self, request: Request) -> str | None:
        # KeyValue.get cannot choose between direct and leader reads.
        jetstream = self.clients[request.node].jetstream()
        try:
            message = await jetstream.get_last_msg(
                self.stream, self.subject(request), request.level == "direct"
            )
        except NoRespondersError as error:
            raise NotApplied(error) from error
        except NotFoundError as error:
            if error.err_code in (None, NO_MESSAGE_FOUND):
                return None
            raise
        request.store_order = message.seq
        return None if KV_OP in (message.headers or {}) else (message.data or b"").decode()

    async def put(self, request: Request) -> None:
        await self.publish(request, request.value.encode(), None)

    async def delete(self, request: Request) -> None:
        await self.publish(request, b"", {KV_OP: KV_DEL})

    async def publish(self, request: Request, payload: bytes, headers: dict[str, str] | None) -> None:
        # A disconnected client buffers the write, and sends it after the reconnect even if it has timed out.
        try:
            acknowledgment = await (
                self.clients[request.node]
                .jetstream()
                .publish(self.subject(request), payload, headers=headers)
            )
        except NoStreamResponseError as error:
            raise NotApplied(error) from error
        request.store_order = acknowledgment.seq

    async def close(self) -> None:
        if self.needs_cleanup:
            await retry(
                f"delete the bucket {self.bucket}", partial(self.jetstream.delete_key_value, self.bucket), 15
            )
        await asyncio.gather(*(client.close() for client in self.clients.values()), return_exceptions=True)

    def subject(self, request: Request) -> str:
        """Replaces a trace's key with its hash if the key could be a wildcard, or could end the subject."""
        is_plain = re.fullmatch(r"[A-Za-z0-9_=-]{1,255}", request.key)
        key = request.key if is_plain else f"sha256.{hashlib.sha256(request.key.encode()).hexdigest()}"
        return f"$KV.{self.bucket}.{key}"


async def connect(node: str, url: str) -> Client:
    """Returns a client that reconnects indefinitely, and only to the server at `url`."""
    reason = "the server did not respond"
    parts = urlsplit(url)

    async def record_error(error: Exception) -> None:
        nonlocal reason
        reason = str(error)

    def select_server(servers: list[KnownServer], info: object) -> tuple[KnownServer, float]:
        own = next(server for server in servers if server.uri.netloc == parts.netloc)
        return own, DEFAULT_RECONNECT_TIME_WAIT

    client = Client()
    try:
        async with asyncio.timeout(5):
            await client.connect(
                url,
                # The client does not decode percent escapes in a URL.
                user=parts.username and unquote(parts.username),
                password=parts.password and unquote(parts.password),
                token=unquote(parts.username) if parts.username and parts.password is None else None,
                error_cb=record_error,
                max_reconnect_attempts=-1,
                reconnect_to_server_handler=select_server,
            )
    except TimeoutError:
        raise NotApplied(f"cannot connect to {node}: {reason}") from None
    return client


if __name__ == "__main__":
    serve(Nats())
