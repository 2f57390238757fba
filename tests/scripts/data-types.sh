#!/usr/bin/env bash
# Checks the invariants of typed buckets under network partitions, crashes, lost disks and rebalancing:
# tests/scripts/data-types.sh BINARY [SEEDS]. Counters and sets each get half of the seeds, which default to 1000.
set -euo pipefail
binary=${1:?missing path of the chinwag binary}
seeds=${2:-1000}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
failed=0

run() { # WORKLOAD SEEDS
  echo "== $1, seeds $2"
  "$binary" experiment soak data-types --workload "$1" --seeds "$2" --no-shrink --out "$work" || failed=1
}

run counters "1..$((seeds / 2))"
run sets "$((seeds / 2 + 1))..$seeds"
exit $failed
