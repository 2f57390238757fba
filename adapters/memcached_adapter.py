#!/usr/bin/env python3
from aiomcache import Client

from chinwag_adapter import Adapter, Deployment, ReadLevel, Request, serve


class Memcached(Adapter):
    name = "memcached"
    read_levels = [ReadLevel("get", pinned=True)]
    write_levels = ["set"]

    async def open(self, deployment: Deployment) -> None:
        self.prefix = deployment.namespace
        self.written: set[tuple[str, bytes]] = set()
        self.clients = {}
        for node, address in deployment.nodes.items():
            host, port = address.rsplit(":", 1)
            self.clients[node] = Client(host, int(port), pool_size=64, pool_minsize=1)

    def key(self, request: Request) -> bytes:
        return f"{self.prefix}:{request.key}".encode()

    async def get(self, request: Request) -> str | None:
        value = await self.clients[request.node].get(self.key(request))
        return None if value is None else value.decode()

    async def put(self, request: Request) -> None:
        self.written.add((request.node, self.key(request)))
        await self.clients[request.node].set(self.key(request), request.value.encode())

    async def delete(self, request: Request) -> None:
        await self.clients[request.node].delete(self.key(request))

    async def close(self) -> None:
        for node, key in self.written:
            await self.clients[node].delete(key)


serve(Memcached())
