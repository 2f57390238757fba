#!/usr/bin/env bash
# Creates docs/images/report.png, the picture in the README, from the first chart of the demo's report. Requires Chromium.
#
#     docs/picture.sh [BINARY]
set -euo pipefail
cd "$(dirname "$0")/.."
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
"${1:-target/debug/chinwag}" demo --out "$out"
report=$(echo "$out"/*/report.html)
cat >>"$report" <<'HTML'
<style>
  [aria-label="rates by phase"] { position: fixed; inset: 0; z-index: 1; padding: 12px; background: white; }
  .export, .vega-bindings { display: none; }
</style>
HTML
flags=(--headless --disable-gpu --hide-scrollbars --window-size=900,530 --force-device-scale-factor=2 --virtual-time-budget=5000)
# Chromium's sandbox does not start as root.
if [ "$(id -u)" = 0 ]; then flags+=(--no-sandbox); fi
chromium "${flags[@]}" --screenshot=docs/images/report.png "file://$report"
