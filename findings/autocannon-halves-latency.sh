#!/usr/bin/env bash
# autocannon 9.0.0 (JavaScript): at a fixed request rate, the reported median is half of the actual latency
#
# Guess:   Given a rate, latencies are corrected for coordinated omission: one that is longer than the interval also
#          counts for the requests that should have been sent meanwhile. Here there are none, and nothing is added.
# Instead: The interval is taken to be 1 ms at any rate. A request of 900 ms adds others of 899, 898, ... 1 ms.
# Matters: With -r or -R all percentiles of servers slower than a millisecond are far too low, by a feature that is
#          there to keep them from being so. Give --ignoreCoordinatedOmission, and mind what it ignores.
. "$(dirname "$0")/lib/run.sh"
npm_packages autocannon@9.0.0

node - >seen <<'JS'
const autocannon = require("autocannon");
const { createServer } = require("http");

const delay = 900; // ms that the server takes
const server = createServer((_, response) => setTimeout(() => response.end("done"), delay));
// To the nearest half, so that a busy machine prints the same.
const share = ms => (Math.round(2 * ms / delay) / 2).toFixed(1);
server.listen(0, "127.0.0.1", async () => {
  const url = `http://127.0.0.1:${server.address().port}`;
  for (const options of [{}, { connectionRate: 1 }, { connectionRate: 1, ignoreCoordinatedOmission: true }]) {
    const { latency, requests } = await autocannon({ url, connections: 1, amount: 4, ...options });
    const latencies = latency.totalCount > 100 ? "over 100 latencies" : latency.totalCount + " latencies";
    console.log(JSON.stringify(options).padEnd(54), requests.total, "requests, median", share(latency.p50),
      "of the delay,", latencies);
  }
  process.exit();
});
JS
expect_lines seen <<'END'
{}                                                     4 requests, median 1.0 of the delay, 4 latencies
{"connectionRate":1}                                   4 requests, median 0.5 of the delay, over 100 latencies
{"connectionRate":1,"ignoreCoordinatedOmission":true}  4 requests, median 1.0 of the delay, 4 latencies
END
