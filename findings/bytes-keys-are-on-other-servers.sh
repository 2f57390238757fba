#!/usr/bin/env bash
# pymemcache 4.0.0 and uhashring 2.5 (Python): the same key usually maps to different servers as str and as bytes
#
# Guess:   "user:1" and b"user:1" are the same key, as they are for a single server.
# Instead: With several servers the place of bytes is computed from how Python prints them, b'...' and all.
# Matters: Where one service encodes its keys first and another does not, each finds what it stored, neither what the
#          other did, and a delete leaves the old value where the other looks.
. "$(dirname "$0")/lib/run.sh"
pypi pymemcache==4.0.0 uhashring==2.5

python - >seen <<'PYTHON'
from pymemcache.client.hash import HashClient
from pymemcache.test.utils import MockMemcacheClient
from uhashring import HashRing

servers = ["a:11211", "b:11211", "c:11211"]
keys = [f"user:{id}" for id in range(1000)]


class InMemory(MockMemcacheClient):
    """The package's own stand-in for a server."""

    def __init__(self, server, **options):
        super().__init__(server)


class Cluster(HashClient):
    client_class = InMemory


one, three = Cluster(servers[:1]), Cluster(servers)
for label, cluster in ("pymemcache, one server   ", one), ("pymemcache, three servers", three):
    for key in keys:
        cluster.set(key, "value")
    print(f"{label}: {sum(cluster.get(key.encode()) is not None for key in keys)} of 1000 found as bytes")

ring = HashRing(servers, hash_fn="ketama")
same = sum(ring.get_node(key) == ring.get_node(key.encode()) for key in keys)
print(f"uhashring,  three servers: {same} of 1000 in the same place")
PYTHON
expect_lines seen <<'END'
pymemcache, one server   : 1000 of 1000 found as bytes
pymemcache, three servers: 332 of 1000 found as bytes
uhashring,  three servers: 341 of 1000 in the same place
END
