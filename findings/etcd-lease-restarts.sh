#!/usr/bin/env bash
# etcd 3.4.23: each server restart resets a lease's timer, so a 5 s lease can last 15 s or longer
#
# Guess:   The server stores when a lease ends, as Redis does for its keys.
# Instead: It stores how long a lease lives, and whoever becomes leader begins the whole time anew.
# Matters: Where the leader keeps changing, the locks of dead clients are not released at all: just when they matter.
. "$(dirname "$0")/lib/run.sh"
. "$lib/etcd.sh"

lease=$(etcdctl lease grant 5 | awk '{ print $2 }')
etcdctl put --lease="$lease" lock "of a dead client" >/dev/null
granted=$SECONDS
nearly_over() { etcdctl lease timetolive "$lease" | grep -q 'remaining([12]s)'; }
while ((SECONDS < granted + 15)); do
  await 60 nearly_over
  server=$(tail -n 1 servers)
  kill "$server"
  tail --pid "$server" -f /dev/null
  start_etcd
done
expect "after 15 s the key holds" "of a dead client" "$(etcdctl get --print-value-only lock)"
is_gone() { [ -z "$(etcdctl get lock)" ]; }
await 60 is_gone
echo "without restarts it goes"
