#!/usr/bin/env bash
# Measures the savings and the coverage of `--precision 0.5%` on the sweep `staleness`:
#
#     benches/precision.sh BINARY [SHARD [POOL_SEEDS]]
#
# The savings are counted in runs, on a random twelfth of the configurations unless SHARD is 0/1.
set -euo pipefail
binary=$(realpath "${1:?give the chinwag binary}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
sweep() { "$binary" experiment sweep staleness --out "$work" --cache "${CHINWAG_CACHE:-$work/cache}" "$@"; }

sweep --precision 0.5% --shard "${2:-0/12}" >/dev/null
tail -n 1 "$work"/*.shard | jq -r '[.results.sweep.results.points[].measured.runs | length] |
  "\(add) runs instead of \(length * max): \(length * max / add * 10 | round / 10) times fewer"'

# The pools have the most frequent crashes, which make the runs differ most.
sweep --n 5 --r 1 --w 1 --set nemesis.crash.per_minute=12 --set links.drop=0.1 \
  --set 'sweep.links.latency=["1ms", "5ms", "20ms"]' --seeds "${3:-400}" >/dev/null
cargo bench --quiet -p chinwag-observer --bench coverage -- "$work/results.jsonl"
