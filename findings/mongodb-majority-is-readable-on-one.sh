#!/usr/bin/env bash
# MongoDB 8.3.7 with PyMongo 4.20.3: after a write with w="majority", two of three members can return the old value
#
# Guess:   With three members, w="majority" is at least as strong as w=2, so one secondary returns the new value.
# Instead: w="majority" waits until a secondary has logged the write, and w=2 until a secondary has applied it.
#          How often a read falls between the two depends on the load: 205 of 500 tries on a busy two-core machine.
# Matters: Reading a majority of the members can miss a majority write, so R + W > N does not guarantee a fresh read.
. "$(dirname "$0")/lib/run.sh"
conda_forge mongodb=8.3.7
pypi pymongo==4.20.3
ports=()
for member in a b c; do
  port=$(free_port)
  ports+=("$port")
  mkdir "$member"
  serve "$member" mongod --replSet set --bind_ip 127.0.0.1 --port "$port" --dbpath "$member" --nounixsocket \
    --wiredTigerCacheSizeGB 0.25
  await 60 listens "$port"
done

python - "${ports[@]}" >seen <<'EOF'
import itertools, sys
from pymongo import MongoClient, WriteConcern

hosts = [f"127.0.0.1:{port}" for port in sys.argv[1:]]
members = [MongoClient(host, directConnection=True) for host in hosts]
configuration = [{"_id": i, "host": host, "priority": int(i == 0)} for i, host in enumerate(hosts)]
members[0].admin.command("replSetInitiate", {"_id": "set", "members": configuration})
items = MongoClient(hosts, replicaSet="set", serverSelectionTimeoutMS=90_000).shop.items

values = itertools.count()

def both_secondaries_miss_a_write(w):
    value = next(values)
    concern = WriteConcern(w=w, wtimeout=60_000)
    items.with_options(write_concern=concern).replace_one({"_id": 1}, {"value": value}, upsert=True)
    return all(secondary.shop.items.find_one()["value"] != value for secondary in members[1:])

both_secondaries_miss_a_write(3)  # Creates the document on every member.
for w in 2, "majority":
    misses = sum(both_secondaries_miss_a_write(w) for _ in range(500))
    print(f"w={w}: {misses} of 500", file=sys.stderr)
    print(f"after w={w}, both secondaries return an old value:", "sometimes" if misses else "never")
EOF
expect_lines seen <<'EOF'
after w=2, both secondaries return an old value: never
after w=majority, both secondaries return an old value: sometimes
EOF
