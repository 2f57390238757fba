#!/usr/bin/env python3
from asyncio import to_thread

from pymemcache import PooledClient

from chinwag_adapter import Adapter, Deployment, ReadLevel, Request, serve


class Memcached(Adapter):
    name = "memcached"
    read_levels = [ReadLevel("get", pinned=True)]
    write_levels = ["set"]

    async def open(self, deployment: Deployment) -> None:
        self.written: set[tuple[str, str]] = set()
        self.clients = {
            node: PooledClient(address, key_prefix=deployment.namespace, default_noreply=False, timeout=2)
            for node, address in deployment.nodes.items()
        }

    async def get(self, request: Request) -> str | None:
        value = await to_thread(self.clients[request.node].get, request.key)
        return None if value is None else value.decode()

    async def put(self, request: Request) -> None:
        self.written.add((request.node, request.key))
        await to_thread(self.clients[request.node].set, request.key, request.value)

    async def delete(self, request: Request) -> None:
        await to_thread(self.clients[request.node].delete, request.key)

    async def close(self) -> None:
        for node, key in self.written:
            await to_thread(self.clients[node].delete, key)


serve(Memcached())
