#!/usr/bin/env bash
# Measures how often `chinwag compare` finds a significant difference between runs that differ only in their seed.
# Usage: benches/compare.sh SEEDS ARGUMENTS_OF_OBSERVE...
set -euo pipefail
chinwag=${CHINWAG:-target/debug/chinwag}
seeds=$1
shift
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

pairs=0
significant=0
for seed in $(seq "$seeds"); do
  "$chinwag" observe "$@" --seed "$seed" --out "$out/$seed" >/dev/null
  for earlier in $(seq $((seed - 1))); do
    comparison=$("$chinwag" compare "$out/$earlier"/* "$out/$seed"/*)
    pairs=$((pairs + 1))
    if grep 'yes, ' <<<"$comparison"; then significant=$((significant + 1)); fi
  done
done
echo "$significant of $pairs pairs had a significant difference"
