#!/usr/bin/env bash
# parse-prometheus-text-format 1.1.1 (JavaScript): parsing a labeled histogram keeps only the buckets of the last label value
#
# Guess:   One entry per combination of labels, as the same parser gives for counters and gauges.
# Instead: All are written into one entry: the buckets of "put" replace those of "get", and count and sum are gone.
# Matters: Latency by kind of request is the usual histogram of a store. A p99 read from it is that of another kind.
. "$(dirname "$0")/lib/run.sh"
npm_packages parse-prometheus-text-format@1.1.1

node - >seen <<'JS'
const parse = require("parse-prometheus-text-format").default ?? require("parse-prometheus-text-format");
const metrics = parse(`
# TYPE requests counter
requests{kind="get"} 9
requests{kind="put"} 2
# TYPE seconds histogram
seconds_bucket{kind="get",le="0.1"} 9
seconds_bucket{kind="get",le="+Inf"} 9
seconds_sum{kind="get"} 0.4
seconds_count{kind="get"} 9
seconds_bucket{kind="put",le="0.1"} 0
seconds_bucket{kind="put",le="+Inf"} 2
seconds_sum{kind="put"} 1.7
seconds_count{kind="put"} 2
`);
for (const metric of metrics) console.log(metric.name, JSON.stringify(metric.metrics));
JS
expect_lines seen <<'END'
requests [{"value":"9","labels":{"kind":"get"}},{"value":"2","labels":{"kind":"put"}}]
seconds [{"buckets":{"0.1":"0","+Inf":"2"}}]
END
