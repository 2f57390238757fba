#!/usr/bin/env bash
# pymemcache 4.0.0 (Python): the mock client keeps a key with a 31-day TTL, but memcached expires the key immediately
#
# Guess:   MockMemcacheClient, which comes with the client, keeps and returns what the client would.
# Instead: It adds any time to live to the present. Memcached does so up to 30 days, and takes more as a date, here one
#          in 1970. The mock also returns the objects it was given, where the client returns bytes.
# Matters: Code that caches for 31 days passes its tests and never finds anything in production, and "nobody", cached as
#          None, becomes b"None", which is true. Test with memcached itself.
. "$(dirname "$0")/lib/run.sh"
. "$lib/memcached.sh"
pypi pymemcache==4.0.0

python - "127.0.0.1:$memcached" >seen <<'PYTHON'
import sys

from pymemcache import Client
from pymemcache.test.utils import MockMemcacheClient

day = 24 * 60 * 60
for name, client in ("memcached", Client(sys.argv[1])), ("the mock", MockMemcacheClient()):
    for days in 30, 31:
        client.set(f"page-{days}", "text", expire=days * day)
    client.set("visits", 5)
    client.set("owner", None)
    print(f"{name}: for 30 days {client.get('page-30')}, for 31 days {client.get('page-31')},",
          f"5 is {client.get('visits')}, None is {client.get('owner')}")
PYTHON
expect_lines seen <<'END'
memcached: for 30 days b'text', for 31 days None, 5 is b'5', None is b'None'
the mock: for 30 days b'text', for 31 days b'text', 5 is 5, None is None
END
