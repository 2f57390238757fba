#!/usr/bin/env bash
# pymemcache 4.0.0 (Python): by default, add() returns True for an existing key, so every client acquires a lock built on add()
#
# Guess:   Memcached's add stores only what is absent, so the second client to add a lock is told False, as pylibmc
#          tells it.
# Instead: By default writes ask for no reply, and True is the answer to all: to an add that was refused, a delete that
#          found nothing and a set that was too large.
# Matters: Work under such a lock is done by all at once. noreply=False asks.
. "$(dirname "$0")/lib/run.sh"
. "$lib/memcached.sh"
pypi pymemcache==4.0.0 pylibmc==1.8.0

python - "127.0.0.1:$memcached" >seen <<'PYTHON'
import sys

import pylibmc
from pymemcache import Client

first, second = Client(sys.argv[1]), Client(sys.argv[1])
# The gets are answered, so the first add has arrived before the second is sent.
print("the first adds the lock:", first.add("lock", "first"), "- it is held by", first.get("lock").decode())
print("the second adds it:", second.add("lock", "second"), "- it is held by", second.get("lock").decode())
print("the second, with noreply=False:", second.add("lock", "second", noreply=False))
print("pylibmc adds it:", pylibmc.Client([sys.argv[1]]).add("lock", "third"))
print("a value over the limit is set:", first.set("large", "x" * 2_000_000), "- it reads", first.get("large"))
PYTHON
expect_lines seen <<'END'
the first adds the lock: True - it is held by first
the second adds it: True - it is held by first
the second, with noreply=False: False
pylibmc adds it: False
a value over the limit is set: True - it reads None
END
