#!/usr/bin/env bash
# prom-client 15.1.3 (JavaScript): percentiles are summed across workers, so two workers report a p99 of 199 ms for latencies up to 100 ms
#
# Guess:   Quantiles cannot be merged, so a summary is refused or left out when the metrics of workers are combined.
# Instead: They are added up, as counters are: each worker more adds its own p99.
# Matters: Latency seems to grow with the number of processes. aggregator "average" divides the count and the sum too.
#          Use a histogram where there are workers.
. "$(dirname "$0")/lib/run.sh"
npm_packages prom-client@15.1.3

node - >seen <<'JS'
const { AggregatorRegistry, Registry, Summary } = require("prom-client");

async function worker(options) {
  const registry = new Registry();
  const percentiles = [0.5, 0.99];
  const latency = new Summary({ name: "latency_ms", help: "Latency", percentiles, registers: [registry], ...options });
  for (let ms = 1; ms <= 100; ms++) latency.observe(ms);
  return registry.getMetricsAsJSON();
}

async function show(label, workers, options) {
  const metrics = await Promise.all(Array.from({ length: workers }, () => worker(options)));
  const text = await AggregatorRegistry.aggregate(metrics).metrics();
  console.log(label + "\n" + text.split("\n").filter(line => line && !line.startsWith("#")).join("\n"));
}

(async () => {
  await show("one worker", 1);
  await show("two workers", 2);
  await show('two workers, aggregator "average"', 2, { aggregator: "average" });
})();
JS
expect_lines seen <<'END'
one worker
latency_ms{quantile="0.5"} 50.5
latency_ms{quantile="0.99"} 99.5
latency_ms_sum 5050
latency_ms_count 100
two workers
latency_ms{quantile="0.5"} 101
latency_ms{quantile="0.99"} 199
latency_ms_sum 10100
latency_ms_count 200
two workers, aggregator "average"
latency_ms{quantile="0.5"} 50.5
latency_ms{quantile="0.99"} 99.5
latency_ms_sum 5050
latency_ms_count 100
END
