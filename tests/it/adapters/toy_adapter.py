"""The adapter for `toy_server.py`. Each argument selects a variant or a deliberate mistake."""

import asyncio
import json
import os
import subprocess
import sys
import threading
from collections import defaultdict
from pathlib import Path

from chinwag_adapter import ManagedAdapter, NotApplied, ReadLevel, Server, Siblings, serve

OPTIONS = sys.argv[1:]
FAILURES = {
    "exit": lambda: os._exit(3),
    "hang": threading.Event().wait,
    "garbage": lambda: os.write(1, b"connected!\n"),
    "wrong-id": lambda: os.write(1, b'{"id": 1, "status": "ok"}\n'),
}


class Toy(ManagedAdapter):
    name = "toy"
    version = "1.2"
    model = "siblings" if "siblings" in OPTIONS else "register"
    read_levels = [ReadLevel("replica", pinned=True), ReadLevel("primary", pinned="unpinned" in OPTIONS)]
    write_levels = ["async"]

    def configure(self, nodes, levels):
        # Like a PostgreSQL backend, the server is a child process in its own session.
        command = ["setsid", "--fork", "--wait", sys.executable, "-S", Path(__file__).with_name("toy_server.py")]
        primary, second, third = nodes
        replicas = [primary.peers[second.name], third.advertised_port]
        return [Server([*command, node.port, *(replicas if node is primary else [])], node.port) for node in nodes]

    async def open(self, deployment):
        if "quote-url" in OPTIONS:
            raise NotApplied(f"cannot open {deployment.url.geturl()}")
        self.nodes = deployment.nodes
        self.primary = next(iter(self.nodes))
        self.idle = defaultdict(list)
        self.reads = 0
        self.failures = FAILURES.keys() & OPTIONS
        self.reused = None
        self.unreadable = self.nodes.keys() & OPTIONS
        if self.unreadable:
            self.convergence_timeout_s = 1
        await self.send(self.primary, key="connect-to-replicas", values=[], replaces=None)
        return self.primary

    async def get(self, request):
        if request.node in self.unreadable:
            raise ValueError("unreadable")
        node = self.primary if request.level == "primary" else request.node
        values, version = await self.send(node, key=request.key)
        request.store_order = version if "ordered" in OPTIONS else None
        self.reads += 1
        return Siblings(values, json.dumps(values)) if self.model == "siblings" else next(iter(values), None)

    async def put(self, request):
        if self.failures and self.reads >= 100:
            subprocess.Popen(["tail", "-f", "/dev/null"], stdout=subprocess.DEVNULL)
            print("failing during the put of", request.value, flush=True)
            FAILURES[self.failures.pop()]()
        try:
            await self.write(request, [request.value])
        except (EOFError, ConnectionError) as error:
            if "retry" in OPTIONS:
                return await self.write(request, [request.value])
            raise NotApplied(error) if "not-applied" in OPTIONS else error
        except asyncio.CancelledError as error:
            raise NotApplied("timed out") if "not-applied" in OPTIONS else error

    async def delete(self, request):
        await self.write(request, [])

    async def close(self):
        Path("closed").touch()

    async def write(self, request, values):
        request.node = self.primary
        replaces = json.loads(request.context or "[]") if self.model == "siblings" else None
        _, version = await self.send(self.primary, key=request.key, values=values, replaces=replaces)
        request.store_order = version if "ordered" in OPTIONS else None

    async def send(self, node, **request):
        idle = self.idle[node]
        reader, writer = idle.pop() if idle else await asyncio.open_connection(*self.nodes[node].split(":"))
        writer.write(json.dumps(request).encode() + b"\n")
        try:
            reply = await reader.readuntil()
        except asyncio.CancelledError:
            if "reuse" in OPTIONS and "values" not in request:
                self.reused = reader
                idle.append((reader, writer))
            raise
        if reader is not self.reused:  # Limits the mistake to one request.
            idle.append((reader, writer))
        return json.loads(reply)


serve(Toy())
