#!/usr/bin/env bash
# etcd 3.4.23: the lock backup waits for the lock backup/monday, but not the reverse
#
# Guess:   Two names are two locks, or else the tree excludes in both directions.
# Instead: A holder is a key under NAME/, and whoever comes waits for all older keys under NAME/, those of longer names
#          too. Elections do the same.
# Matters: A lock of the whole protects none of its parts, and still can be kept waiting by them.
. "$(dirname "$0")/lib/run.sh"
. "$lib/etcd.sh"

# asks HELD WANTED: takes the first lock and asks for the second. A holder's key is printed once it has the lock.
asks() {
  serve "$1" etcdctl lock "$1"
  await 60 grep -q . "${1//\//-}.log"
  if timeout 4 etcdctl lock "$2" true >/dev/null 2>&1; then echo given; else echo waits; fi
}

expect "reports-monday is held; reports" given "$(asks reports-monday reports)"
expect "backup/monday is held; backup" waits "$(asks backup/monday backup)"
expect "cleaning is held; cleaning/monday" given "$(asks cleaning cleaning/monday)"
