#!/usr/bin/env bash
# Redis 7.0.15: WAIT as the first command of a connection counts replicas that have not received earlier writes
#
# Guess:   How many replicas have everything does not depend on what a connection that wrote nothing did before.
# Instead: WAIT compares with the moment of the connection's last command, be it a read or a PING. A new connection has
#          none, so each replica counts, even one that has stood still since before the write.
# Matters: "redis-cli set" followed by "redis-cli wait" always says yes. GET and then WAIT on one connection tells
#          whether what was read is safe.
. "$(dirname "$0")/lib/run.sh"
. "$lib/redis.sh"
with_replica

on "$redis" set key old >/dev/null
await 60 in_sync
standing=$(on "$replica" info server | sed -n 's/^process_id:\([0-9]*\).*/\1/p')
kill -STOP "$standing"
on "$redis" set key new >/dev/null
expect "replicas that have it, asked on a new connection" 1 "$(on "$redis" wait 1 300)"
expect "after reading it on the same connection" "new 0" \
  "$(printf 'get key\nwait 1 300\n' | on "$redis" | paste -sd' ')"
expect "after a ping" "PONG 0" "$(printf 'ping\nwait 1 300\n' | on "$redis" | paste -sd' ')"
kill -CONT "$standing"
