#!/usr/bin/env bash
# measured-core 2.0.0 (JavaScript): a meter with a 1 s tick interval reports five times the actual rate
#
# Guess:   A meter with a shorter tickInterval follows the rate more closely; the rate itself stays what it is.
# Instead: The meter divides by that interval, but still ticks every 5 s. With 1 s all averages are five times too high,
#          with 10 s they are half.
# Matters: Whoever wants a finer graph gets a wrong one. The count and the overall mean beside it stay right. Leave the
#          interval out.
. "$(dirname "$0")/lib/run.sh"
npm_packages measured-core@2.0.0

node --no-warnings - >seen <<'JS'
const { mock } = require("node:test");
const { Meter } = require("measured-core");

mock.timers.enable({ apis: ["setInterval", "Date"] }); // half an hour passes at once, and is the same every time
for (const tickInterval of [undefined, 1000, 10000]) {
  const meter = new Meter({ tickInterval, getTime: Date.now });
  for (let second = 0; second < 1800; second++) {
    meter.mark(10);
    mock.timers.tick(1000);
  }
  const { mean, "1MinuteRate": lastMinute } = meter.toJSON();
  console.log(`tickInterval ${tickInterval}:`.padEnd(24), `mean ${mean} a second, in the last minute`,
    lastMinute.toFixed(0));
  meter.end();
}
JS
expect_lines seen <<'END'
tickInterval undefined:  mean 10 a second, in the last minute 10
tickInterval 1000:       mean 10 a second, in the last minute 50
tickInterval 10000:      mean 10 a second, in the last minute 5
END
