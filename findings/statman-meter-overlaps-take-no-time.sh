#!/usr/bin/env bash
# statman-meter 1.2.1 (JavaScript): all meters share one stopwatch, so overlapping requests are timed incorrectly
#
# Guess:   startEvent() measures each request from its own start to its own stop().
# Instead: All meters of a program share one stopwatch, the one started last. Whatever ends is measured with that.
# Matters: The busier a server is, the faster it seems to be. Right is only what never overlaps, as in a test. Measure
#          the time yourself, and give it to record().
. "$(dirname "$0")/lib/run.sh"
npm_packages statman-meter@1.2.1

cat >seen.mjs <<'JS'
import Meter from "statman-meter";
import { setTimeout } from "node:timers/promises";

for (const overlap of [false, true]) {
  const meter = new Meter("requests");
  const slow = meter.startEvent();
  await setTimeout(300);
  if (!overlap) slow.stop();
  const quick = meter.startEvent();
  if (overlap) slow.stop();
  quick.stop();
  const average = meter.getAverage() > 100 ? "more than 100 ms" : "less than 100 ms";
  console.log(`the quick one begins ${overlap ? "before" : "after"} the end of the slow one: on average ${average}`);
}
JS
node seen.mjs >seen
expect_lines seen <<'END'
the quick one begins after the end of the slow one: on average more than 100 ms
the quick one begins before the end of the slow one: on average less than 100 ms
END
