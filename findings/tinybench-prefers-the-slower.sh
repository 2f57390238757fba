#!/usr/bin/env bash
# tinybench 6.2.3 (JavaScript): a task that takes five times as long can report five times the throughput
#
# Guess:   Throughput is how much was done in the time it took.
# Instead: It is the mean of one divided by each latency. Half the runs at 1 ms and half at 100 ms give 505 operations a
#          second; in fact 1,000 of them took 50 seconds.
# Matters: Of most stores some operations wait for a flush, a compaction or a repair. Compared by throughput the one
#          that stalls wins. Compare mean latencies.
. "$(dirname "$0")/lib/run.sh"
npm_packages tinybench@6.2.3

node --input-type=module - >seen <<'JS'
import { Bench } from "tinybench";

let ms = 0; // time is made up, so that every run is the same
let run = 0;
const bench = new Bench({ now: () => ms, time: 0, iterations: 1000, warmup: false });
bench.add("always 10 ms      ", () => { ms += 10; });
bench.add("1 ms, then 100 ms ", () => { ms += run++ % 2 ? 100 : 1; });
await bench.run();
for (const { name, result: { throughput, latency, totalTime } } of bench.tasks)
  console.log(`${name} throughput ${throughput.mean.toFixed(0)} a second, mean latency ${latency.mean.toFixed(1)} ms,`,
    `in all ${(totalTime / 1000).toFixed(1)} s`);
JS
expect_lines seen <<'END'
always 10 ms       throughput 100 a second, mean latency 10.0 ms, in all 10.0 s
1 ms, then 100 ms  throughput 505 a second, mean latency 50.5 ms, in all 50.5 s
END
