#!/usr/bin/env bash
# kazoo 2.11.0 (ZooKeeper for Python): a rejected transaction raises no exception
#
# Guess:   A transaction with a failed check() raises, as set() with an old version does.
# Instead: commit() returns the exceptions in its list of results, and leaving a "with client.transaction()" block
#          throws that list away.
# Matters: A compare-and-set written in the tidiest way cannot fail, and loses the update.
. "$(dirname "$0")/lib/run.sh"
. "$lib/zookeeper.sh"
pypi kazoo==2.11.0

python - "$zookeeper" >seen <<'PYTHON'
import sys

from kazoo.client import KazooClient
from kazoo.exceptions import BadVersionError

client = KazooClient(f"127.0.0.1:{sys.argv[1]}")
client.start()
client.create("/balance", b"100")
client.set("/balance", b"90")  # by somebody else: version 0 has gone

try:
    client.set("/balance", b"50", version=0)
except BadVersionError:
    print("set raises")

with client.transaction() as transaction:
    transaction.check("/balance", version=0)
    transaction.set_data("/balance", b"50")
print("the block leaves", client.get("/balance")[0].decode())

transaction = client.transaction()
transaction.check("/balance", version=0)
print("commit returns", type(transaction.commit()[0]).__name__)
client.stop()
PYTHON
expect_lines seen <<'END'
set raises
the block leaves 90
commit returns BadVersionError
END
