#!/usr/bin/env bash
# Makes docs/images/report.png, the picture on the front page: the top of the report of the demo's scenario, simulated, so that
# it is the same every time. Needs Chromium.
set -euo pipefail
cd "$(dirname "$0")/.."
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
cargo run --release --locked -- demo --out "$out"
chromium --headless --no-sandbox --disable-gpu --hide-scrollbars --window-size=1000,1680 --virtual-time-budget=5000 \
  --screenshot=docs/images/report.png "file://$(echo "$out"/*/report.html)"
