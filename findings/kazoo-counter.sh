#!/usr/bin/env bash
# kazoo 2.11.0 (ZooKeeper for Python): a Counter applies an increment twice when the reply is lost
#
# Guess:   The counter writes value + 1 only if the version is still the same, so that a repeated attempt is harmless.
# Instead: When the connection breaks after the write, the client reads again, finds its own write and adds to that.
# Matters: Who counts over a network that breaks counts too much. A compare-and-set protects against others, not against
#          oneself.
. "$(dirname "$0")/lib/run.sh"
. "$lib/zookeeper.sh"
pypi kazoo==2.11.0

# A request is its length, its number, its kind (5: set data), each in four bytes.
port=$(free_port)
serve lose python "$lib/lose_reply.py" "$port" "$zookeeper" '^.{8}\x00\x00\x00\x05'
await 60 listens "$port"
count='
import sys
from kazoo.client import KazooClient
client = KazooClient(f"127.0.0.1:{sys.argv[1]}")
client.start()
counter = client.Counter(sys.argv[2])
counter += 1
print(counter.value)
client.stop()'
expect "one += 1, nothing lost" 1 "$(python -c "$count" "$zookeeper" /undisturbed)"
expect "one += 1, its reply lost" 2 "$(python -c "$count" "$port" /disturbed 2>/dev/null)"
