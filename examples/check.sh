#!/usr/bin/env bash
# Runs every example and checks its output. Run `cargo build --bins --examples` and `pip install ./clients/python` first.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
export PATH="$root/target/debug:$root/target/debug/examples:$PATH" no_proxy='*'
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$work"' EXIT
cd "$work"

# Usage: expect REGEX COMMAND...
expect() {
  output=$("${@:2}")
  echo "$output"
  [[ $output =~ $1 ]] || { echo "the output of ${*:2} does not match: $1" >&2; exit 1; }
}

expect '^greeting = hello$' embedded_node
expect '^one: [1-9].*strict_quorum: 0 of [1-9]' experiment
stale='^R=1: [1-9].*R=3: 0 of [1-9]'
expect "$stale.*runs: 12 simulated, 0 from" sweep
expect "$stale.*runs: 0 simulated, 12 from" sweep

chinwag auth secret new --out cluster.secret
mkfifo announcement
chinwag node --name a --n 1 --listen 127.0.0.1:0 --http 127.0.0.1:0 --log warn >announcement &
exec 3<announcement
read -r line <&3
read -r quic _gossip http < <(grep -oE '127\.0\.0\.1:[0-9]+' <<<"$line" | xargs)
chinwag cluster init --connect "$quic"

cart='writes: 2.merged cart: eggs, tea.siblings after the merge: 1$'
expect "$cart" python3 "$root/examples/shopping_cart.py" "http://$http"
