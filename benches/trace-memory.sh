#!/bin/sh
# Prints the peak memory of replaying a synthetic trace: 5,000 rows per second from 100 clients, of which 10 % are
# puts of 100 bytes. Needs GNU time. See docs/how-to/traces.md.
#
# Usage: benches/trace-memory.sh ROWS KEYS [EXPERIMENT_FLAGS...]
set -eu
rows=$1 keys=$2
shift 2
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
awk -v rows="$rows" -v keys="$keys" 'BEGIN {
  srand(1)
  for (i = 0; i < rows; i++)
    printf "%.4f,c%d,%s,user:%015d,100\n", i / 5000, i % 100, rand() < 0.1 ? "put" : "get", i % keys
}' >"$directory/trace.csv"
/usr/bin/time -f "$rows rows, $keys keys: %M KiB, %U s of CPU" "${CHINWAG:-target/release/chinwag}" experiment run \
  --trace "$directory/trace.csv" --nodes 3 --kind lww --consistency one --out "$directory/runs" "$@" >/dev/null
