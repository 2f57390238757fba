#!/usr/bin/env bash
# Measures how often `chinwag experiment compare` finds a significant difference between runs that differ only in their seed.
# Usage: benches/compare.sh SEEDS EXPERIMENT_ARGUMENTS...
set -euo pipefail
chinwag=${CHINWAG:-target/release/chinwag}
seeds=$1
shift
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

pairs=0
significant=0
for seed in $(seq "$seeds"); do
  "$chinwag" experiment run "$@" --seed "$seed" --out "$out/$seed" >/dev/null
  for earlier in $(seq $((seed - 1))); do
    comparison=$("$chinwag" experiment compare "$out/$earlier"/* "$out/$seed"/*)
    pairs=$((pairs + 1))
    if grep 'yes, ' <<<"$comparison"; then significant=$((significant + 1)); fi
  done
done
echo "$significant of $pairs pairs had a significant difference"
