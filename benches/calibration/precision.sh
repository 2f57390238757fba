#!/usr/bin/env bash
# Measures the savings and the coverage of `--precision 0.5%` on the sweep `staleness`:
#
#     benches/calibration/precision.sh BINARY [SHARD]
#
# The savings are counted in runs, on a random twelfth of the configurations unless SHARD is 0/1.
set -euo pipefail
binary=$(realpath "${1:?give the chinwag binary}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$binary" experiment sweep staleness --precision 0.5% --shard "${2:-0/12}" --out "$work" >/dev/null
tail -n 1 "$work"/*.shard | jq '.results.sweep.results.points' >"$work/points.json"
jq -r 'map(.measured.runs | length) |
  "\(add) runs instead of \(length * max): \(length * max / add * 10 | round / 10) times fewer"' "$work/points.json"

# The configurations that needed at least 100 seeds are the long runs whose seeds are resampled.
jq -c '.[] | select(.measured.runs | length >= 100) | .measured + {configuration}' \
  "$work/points.json" >"$work/pools.jsonl"
cargo bench --quiet -p chinwag-observer --bench coverage -- "$work/pools.jsonl"
