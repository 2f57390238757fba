#!/usr/bin/env bash
# etcd 3.4.23: for a missing key, the comparisons value = "x" and value != "x" are both false
#
# Guess:   "Unless the job is done, take it", value("job") != "done", goes through for a job that has no key yet.
# Instead: Every comparison of an absent key's value fails, =, !=, < and > alike. Comparisons of its version do hold: it
#          is 0.
# Matters: The transaction takes its other branch without an error, and the first job is never taken.
. "$(dirname "$0")/lib/run.sh"
. "$lib/etcd.sh"

compared() { printf '%s\n\n\n\n\n' "$1" | etcdctl txn | head -n 1; }

expect 'value("job") != "done"' FAILURE "$(compared 'value("job") != "done"')"
expect 'value("job") = "done"' FAILURE "$(compared 'value("job") = "done"')"
expect 'version("job") != "7"' SUCCESS "$(compared 'version("job") != "7"')"
etcdctl put job open >/dev/null
expect 'value("job") != "done", with the key there' SUCCESS "$(compared 'value("job") != "done"')"
