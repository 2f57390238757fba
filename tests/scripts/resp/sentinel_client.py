"""The Python client of cluster_checks.py. Usage: sentinel_client.py DATABASE PORT PORT PORT

The client writes until it is killed. After each successful write, it prints the port of the node in use.
"""

import sys
import time

import redis

database, *ports = map(int, sys.argv[1:])
client = redis.Sentinel([("127.0.0.1", port) for port in ports]).master_for("mymaster", db=database)
while True:
    try:
        port = client.info("server")["tcp_port"]
        client.set("key", "value")
        print(port, flush=True)
    except redis.RedisError as error:
        print(f"redis-py: {error!r}", file=sys.stderr)
    time.sleep(0.02)
