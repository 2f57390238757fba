#!/usr/bin/env bash
# loadtest 8.2.1 (JavaScript): if 999 of 1,000 requests take under 1 ms and one takes 250 ms, the reported median is 250 ms
#
# Guess:   Percentiles of a load generator are those of its requests, here at worst rounded down to 0 ms.
# Instead: A percentile of 0 counts as not found yet, and the next latency that occurred takes its place.
# Matters: It hits who measures a fast server nearby: making it faster can raise its median. The histogram in the result
#          is right.
. "$(dirname "$0")/lib/run.sh"
npm_packages loadtest@8.2.1

node --input-type=module - >seen <<'JS'
// What measures its requests, fed by hand so that every run is the same.
import { Latency } from "loadtest/lib/latency.js";

function show(label, fast) {
  const latency = new Latency({ options: {}, countClients: () => 1 });
  for (let request = 1; request <= 1000; request++) latency.add(request === 500 ? 250 : fast);
  latency.totalRequests = 1000;
  latency.stop();
  const { percentiles, meanLatencyMs } = latency.getResult();
  console.log(label, "percentiles", JSON.stringify(percentiles), "mean", meanLatencyMs);
}
show("999 requests of 1 ms:  ", 1);
show("999 requests of 0.9 ms:", 0.9);
JS
expect_lines seen <<'END'
999 requests of 1 ms:   percentiles {"50":1,"90":1,"95":1,"99":1} mean 1.2
999 requests of 0.9 ms: percentiles {"50":250,"90":250,"95":250,"99":250} mean 1.1
END
