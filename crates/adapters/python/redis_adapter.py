#!/usr/bin/env python3
"""Redis or Valkey, with the levels and settings of the built-in driver, so that the two can be compared."""

from tempfile import NamedTemporaryFile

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

with requires("redis"):
    from redis.asyncio import Redis
    from redis.asyncio.retry import Retry
    from redis.backoff import NoBackoff
    from redis.exceptions import ReadOnlyError

# WAIT covers only the connection's own writes, and deleting an absent key writes nothing.
DELETE_SCRIPT = "redis.call('SET', KEYS[1], '') redis.call('DEL', KEYS[1])"


class RedisAdapter(ManagedAdapter):
    name = "redis"
    read_levels = [ReadLevel("one", pinned=True), ReadLevel("quorum", write_level="quorum")]
    write_levels = ["one", "quorum", "all"]
    lose_disk = True

    def configure(self, nodes: list[LocalNode], levels: Levels) -> list[Server]:
        program = find_program("redis-server", "valkey-server", install="Redis or Valkey")
        # A file in a node's directory would be lost with the node's disk.
        self.login = NamedTemporaryFile("w")
        print(f"requirepass {self.password}\nmasterauth {self.password}", file=self.login, flush=True)
        servers = []
        for node in nodes:
            command = [program, self.login.name, "--bind", "127.0.0.1", "--port", node.port, "--save", ""]
            command += ["--appendonly", "yes", "--appendfsync", "no", "--repl-diskless-sync-delay", 0]
            if node is not nodes[0]:
                command += ["--replicaof", "127.0.0.1", node.peers[nodes[0].name]]
            servers.append(Server(command, node.port))
        return servers

    async def open(self, deployment: Deployment) -> str:
        self.prefix = f"{deployment.namespace}:"
        self.primary = next(iter(deployment.nodes))
        password = self.password if deployment.managed else None
        self.clients = {
            node: Redis.from_url(
                deployment.node_url(node, "redis"), password=password, retry=Retry(NoBackoff(), 0)
            )
            for node in deployment.nodes
        }
        for client in self.clients.values():
            await retry("connect to every node", client.ping, seconds=5)
        if deployment.managed:
            # The first write may reach a replica in its snapshot. The second needs the replication stream.
            probe = Request(self.primary, "ready", "all", timeout_ms=1000)
            for _ in range(2):
                await retry("synchronize the replicas", lambda: self.delete(probe))
        return self.primary

    async def get(self, request: Request) -> str | None:
        if request.level == "quorum":
            request.node = self.primary
        value = await self.clients[request.node].get(self.prefix + request.key)
        return value.decode() if isinstance(value, bytes) else value

    async def put(self, request: Request) -> None:
        await self.write(request, "SET", self.prefix + request.key, request.value)

    async def delete(self, request: Request) -> None:
        await self.write(request, "EVAL", DELETE_SCRIPT, "1", self.prefix + request.key)

    async def write(self, request: Request, *command: str) -> None:
        request.node = self.primary
        replicas = {"one": 0, "quorum": len(self.clients) // 2, "all": len(self.clients) - 1}[request.level]
        pipeline = self.clients[self.primary].pipeline(transaction=False)
        pipeline.execute_command(*command)
        if replicas:
            pipeline.wait(replicas, 0)
        replies = await pipeline.execute(raise_on_error=False)
        # Only the write's own reply can show that the write was rejected. An error from WAIT cannot.
        if isinstance(replies[0], ReadOnlyError) or str(replies[0]).startswith("NOREPLICAS"):
            raise NotApplied(replies[0])
        for reply in replies:
            if isinstance(reply, Exception):
                raise reply

    async def close(self) -> None:
        for client in self.clients.values():
            if (await client.info("replication"))["role"] == "master":
                async for key in client.scan_iter(f"{self.prefix}*", count=1000):
                    await client.delete(key)
                return


if __name__ == "__main__":
    serve(RedisAdapter())
