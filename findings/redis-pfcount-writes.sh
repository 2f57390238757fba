#!/usr/bin/env bash
# Redis 7.0.15: PFCOUNT modifies its key, which aborts other clients' transactions and makes replicas differ
#
# Guess:   PFCOUNT only reads: a replica that refuses writes answers it.
# Instead: It stores its answer in the key. A transaction that WATCHes the key fails because somebody counted it, and a
#          replica that was asked no longer holds the bytes of its master, although nobody wrote.
# Matters: Whoever compares replicas by their bytes finds differences that readers made.
. "$(dirname "$0")/lib/run.sh"
. "$lib/redis.sh"
with_replica

bytes() { on "$1" get visitors | md5sum; }
same_bytes() { if [ "$(bytes "$redis")" = "$(bytes "$replica")" ]; then echo yes; else echo no; fi; }
on "$redis" pfadd visitors ann bob eve >/dev/null
await 60 in_sync
expect "the replica has the master's bytes" yes "$(same_bytes)"
expect "distinct elements, asked of the replica" 3 "$(on "$replica" pfcount visitors)"
expect "the replica has the master's bytes after that" no "$(same_bytes)"

# One client watches the key, another counts, the first commits. Redis answers *-1 if it did not carry that out.
exec 3<>"/dev/tcp/127.0.0.1/$redis"
ask() { printf '%s\r\n' "$1" >&3 && IFS= read -r -t 5 answer <&3; }
on "$redis" pfadd visitors dan >/dev/null
ask "WATCH visitors"
on "$redis" pfcount visitors >/dev/null
ask MULTI && ask "SET total 4" && ask EXEC
expect "the transaction of the client that watched" "*-1" "${answer%$'\r'}"
