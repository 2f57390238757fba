#!/usr/bin/env bash
# Runs the disk fault scenarios on every bucket kind: tests/scripts/disk-faults.sh BINARY [FAULT_SEEDS [OUTAGE_SEEDS]].
# The seeds are divided among the kinds: half for registers, and a quarter each for siblings and last-writer-wins.
set -euo pipefail
binary=$(realpath "${1:?missing path of the chinwag binary}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
failed=0

run() { # SCENARIO FIRST LAST FLAGS...
  echo "== $1, seeds $2..$3, ${*:4}"
  "$binary" experiment soak "$1" --seeds "$2..$3" --records 100 --deletes 0.2 --no-shrink --out "$work" "${@:4}" || failed=1
}

run_all_kinds() { # SCENARIO SEEDS FLAGS...
  local quarter=$(($2 / 4))
  ((quarter > 0)) || return 0
  run "$1" 1 $((2 * quarter)) "${@:3}" --workload registers
  run "$1" $((2 * quarter + 1)) $((3 * quarter)) "${@:3}" --consistency mixed --kind siblings --strict
  run "$1" $((3 * quarter + 1)) "$2" "${@:3}" --consistency mixed --kind lww
}

run_all_kinds disk-outage "${3:-500}" --rate 60 --clients 12
run_all_kinds disk-faults "${2:-2000}" --rate 20 --clients 6
exit $failed
