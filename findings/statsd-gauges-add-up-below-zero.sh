#!/usr/bin/env bash
# hot-shots 18.0.0 and statsd-client 0.4.7 (JavaScript): setting a gauge to -5 three times results in -15
#
# Guess:   gauge() sets a value, gaugeDelta() changes it: they have one function for each.
# Instead: They send -5 as it is, and to a StatsD server a number with a sign is a change. Sending 0 first, as the
#          Python client does, sets it.
# Matters: The offset of a clock is such a gauge. One that stays 5 ms behind seems to run away, and to be right again as
#          soon as it is ahead. Send 0 before each value below zero.
. "$(dirname "$0")/lib/run.sh"
# Their optional parts would have to be compiled.
npm_packages --ignore-scripts statsd@0.9.0 hot-shots@18.0.0 statsd-client@0.4.7
pypi statsd==4.0.1

port=$(free_port) admin=$(free_port)
echo "{ port: $port, mgmt_port: $admin, backends: [] }" >config.js
serve statsd node node_modules/statsd/stats.js config.js
gauges() { (exec 3<>"/dev/tcp/127.0.0.1/$admin"; echo gauges >&3; sed /^END/q <&3); }
has() { gauges | grep "$1"; }
greets() { echo "ready:1|g" >"/dev/udp/127.0.0.1/$port"; has ready; }
await 10 greets

node - "$port" <<'JS'
const port = Number(process.argv[2]);
const HotShots = require("hot-shots");
const StatsdClient = require("statsd-client");

const hotShots = new HotShots({ port });
const client = new StatsdClient({ port });
for (const offset of [-5, -5, -5]) {
  hotShots.gauge("hot-shots.clock_offset_ms", offset);
  client.gauge("statsd-client.clock_offset_ms", offset);
}
hotShots.gauge("hot-shots.done", 1, () => hotShots.close());
client.gauge("statsd-client.done", 1);
client.close();
JS
python - "$port" <<'PYTHON'
import sys, statsd

client = statsd.StatsClient(port=int(sys.argv[1]))
for offset in -5, -5, -5:
    client.gauge("python.clock_offset_ms", offset)
client.gauge("python.done", 1)
PYTHON
for client in hot-shots statsd-client python; do await 10 has "$client.done"; done
gauges | grep clock >seen
expect_lines seen <<'END'
  'hot-shots.clock_offset_ms': -15,
  'statsd-client.clock_offset_ms': -15,
  'python.clock_offset_ms': -5,
END
