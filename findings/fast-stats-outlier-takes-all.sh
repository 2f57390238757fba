#!/usr/bin/env bash
# fast-stats 0.0.7 (JavaScript): of ten requests one is an outlier, and without outliers there is no request left
#
# Guess:   iqr() leaves out what lies far from the middle half of the values, and keeps the rest.
# Instead: What lies on the bounds goes too. If the middle half are all alike, the bounds are that value: all values go, and the
#          mean of the rest is NaN. One request that took 1 ms longer brings the others back.
# Matters: Latencies in whole milliseconds are mostly alike where a service is well, so its mean is missing just then.
. "$(dirname "$0")/lib/run.sh"
npm_packages fast-stats@0.0.7

node - >seen <<'JS'
const { Stats } = require("fast-stats");

for (const latencies of [
  [20, 20, 20, 20, 20, 20, 20, 20, 20, 900],
  [20, 20, 20, 20, 20, 20, 20, 21, 21, 900],
]) {
  const kept = new Stats().push(latencies).iqr();
  console.log(latencies.join(" "), "ms: kept", kept.length, "of", latencies.length, "with a mean of", kept.amean().toFixed(1));
}
JS
expect_lines seen <<'END'
20 20 20 20 20 20 20 20 20 900 ms: kept 0 of 10 with a mean of NaN
20 20 20 20 20 20 20 21 21 900 ms: kept 9 of 10 with a mean of 20.2
END
