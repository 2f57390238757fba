#!/usr/bin/env bash
# kazoo 2.11.0 (ZooKeeper for Python): Lock.is_acquired stays true after the session expires and another client acquires the lock
#
# Guess:   A process that stood still for longer than its session lives finds out that its lock has gone once it is
#          connected again.
# Instead: is_acquired stays True: it remembers an acquire() and no release(). Only a listener on the client's state
#          learns that the session was lost.
# Matters: Work that asks the lock before each step is done by two, after a virtual machine has moved for instance.
. "$(dirname "$0")/lib/run.sh"
. "$lib/zookeeper.sh"
pypi kazoo==2.11.0

cat >worker.py <<'PYTHON'
import sys
import time

from kazoo.client import KazooClient

client = KazooClient(f"127.0.0.1:{sys.argv[1]}", timeout=2)
client.start()
session = client.client_id
lock = client.Lock("/job", sys.argv[2])
lock.acquire()
print("has the lock", flush=True)
while client.client_id == session or not client.connected:
    time.sleep(0.05)
print(lock.is_acquired, *lock.contenders(), flush=True)
PYTHON
serve first python worker.py "$zookeeper" first
first=$(tail -n 1 servers)
await 60 grep -q "has the lock" first.log
kill -STOP "$first"
serve second python worker.py "$zookeeper" second
await 60 grep -q "has the lock" second.log
kill -CONT "$first"
await 60 grep -Eq "^(True|False)" first.log
expect "the first one's is_acquired, and who holds the lock or waits for it" "True second" \
  "$(grep -E "^(True|False)" first.log)"
