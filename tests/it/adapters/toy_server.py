"""A toy replicated store for the tests of adapters: `toy_server.py PORT [REPLICA_PORT...]`.

A request and its reply are one line of JSON each. The primary forwards writes without waiting for the replicas.
"""

import asyncio
import json
import sys
from collections import defaultdict
from contextlib import suppress

data = defaultdict(list)
versions = defaultdict(int)
port, *replica_ports = map(int, sys.argv[1:])
replicas = {}


async def serve(reader, writer):
    with suppress(ConnectionError):
        async for line in reader:
            request = json.loads(line)
            key = request["key"]
            if "values" in request:
                replaces = data[key] if request["replaces"] is None else request["replaces"]
                data[key] = [value for value in data[key] if value not in replaces] + request["values"]
                versions[key] += 1
                for replica in replica_ports:
                    if replica not in replicas:
                        replicas[replica] = await asyncio.open_connection("127.0.0.1", replica)
                    replicas[replica][1].write(line)
            writer.write(json.dumps([data[key], versions[key]]).encode() + b"\n")


async def main():
    server = await asyncio.start_server(serve, "127.0.0.1", port)
    print("listening on port", server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


asyncio.run(main())
