#!/usr/bin/env bash
# fakeredis 2.41.0 (Python): the expiry of a watched key does not abort a transaction, as it does in Redis
#
# Guess:   WATCH on a lease with a time to live is as safe in this stand-in as in Redis, which refuses the transaction
#          once the lease has expired.
# Instead: It ends the transaction if somebody writes or deletes the watched key, but not if the key expires.
# Matters: A test with a worker that is too slow sees it write over the result of the next one, and blames code that is
#          right. Test leases with Redis itself.
. "$(dirname "$0")/lib/run.sh"
. "$lib/redis.sh"
pypi fakeredis==2.41.0 redis==8.2.1

python - "$redis" >seen <<'PYTHON'
import sys

from fakeredis import FakeRedis
from redis import Redis, WatchError

for name, store in ("Redis", Redis(port=int(sys.argv[1]))), ("fakeredis", FakeRedis()):
    for end in "is deleted", "expires":
        store.set("lease", "worker 1", ex=2 if end == "expires" else None)
        transaction = store.pipeline()
        transaction.watch("lease")
        if end == "is deleted":
            store.delete("lease")
        while store.exists("lease"):  # the worker is slow
            pass
        transaction.multi()
        transaction.set("result", "by worker 1")
        try:
            transaction.execute()
            print(f"{name}: the lease {end}, the result is written")
        except WatchError:
            print(f"{name}: the lease {end}, the result is refused")
PYTHON
expect_lines seen <<'END'
Redis: the lease is deleted, the result is refused
Redis: the lease expires, the result is refused
fakeredis: the lease is deleted, the result is refused
fakeredis: the lease expires, the result is written
END
