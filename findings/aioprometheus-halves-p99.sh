#!/usr/bin/env bash
# aioprometheus 23.12.0 (Python): the reported p99 of latencies from 1 to 100 ms is 51 ms
#
# Guess:   A summary's percentiles are right, but for the error it allows, which is 0.1 % for the 99th.
# Instead: A value larger than all that are stored is stored twice, and counted once. Values are sorted before they are
#          stored, so nearly all are such. The 99th of 100 is then the 50th.
# Matters: Half the requests take longer than the time that 99 % are said to keep to. Count and sum are right. Use a
#          histogram, or prometheus-summary, where each value counts as often as it is stored.
. "$(dirname "$0")/lib/run.sh"
pypi aioprometheus==23.12.0 quantile-python==1.1 prometheus-summary==0.1.6 quantile-estimator==0.1.3

python - >seen <<'PYTHON'
import random

import aioprometheus
import prometheus_summary

latencies = list(range(1, 101))
random.Random(1).shuffle(latencies)

one = aioprometheus.Summary("one", "Latency in ms")
other = prometheus_summary.Summary("other", "Latency in ms")
for ms in latencies:
    one.observe({}, ms)
    other.observe(ms)

text = "median {:.0f} ms, p90 {:.0f} ms, p99 {:.0f} ms"
print("aioprometheus:     ", text.format(*list(one.get({}).values())[:3]))
print("prometheus-summary:", text.format(*(sample.value for sample in other.collect()[0].samples[:3])))
PYTHON
expect_lines seen <<'END'
aioprometheus:      median 27 ms, p90 45 ms, p99 51 ms
prometheus-summary: median 55 ms, p90 91 ms, p99 100 ms
END
