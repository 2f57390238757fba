#!/usr/bin/env bash
# hdr-histogram-js 3.0.1 and hdrhistogram 0.10.8 (Python): 16-bit counters overflow at 65,536 requests, and the median becomes 0
#
# Guess:   A counter that is full is refused, as in the Java original, or stays where it is.
# Instead: It begins again at 0, while the total goes on. Percentiles then look for requests that are in no counter, and
#          answer 0.
# Matters: Narrow counters are how the JavaScript port advises to save memory, and fast requests share few counters: a
#          run gets better the longer it takes. Check that percentile 100 is the maximum.
. "$(dirname "$0")/lib/run.sh"
pypi hdrhistogram==0.10.8
npm_packages hdr-histogram-js@3.0.1

node - >seen <<'JS'
const latency = require("hdr-histogram-js").build({ bitBucketSize: 16 });
const show = () => console.log("JavaScript:", latency.totalCount, "requests, median", latency.getValueAtPercentile(50),
  "us, percentile 100", latency.getValueAtPercentile(100), "us, maximum", latency.maxValue, "us");
for (let i = 1; i < 65_536; i++) latency.recordValue(250);
show();
latency.recordValue(250);
show();
JS
python - >>seen <<'PYTHON'
from hdrh.histogram import HdrHistogram

latency = HdrHistogram(1, 3_600_000_000, 3, word_size=2)
for more in (65_535, 1):
    latency.record_value(250, more)
    print(f"Python: {latency.get_total_count()} requests, median {latency.get_value_at_percentile(50)} us,",
          f"percentile 100 {latency.get_value_at_percentile(100)} us, maximum {latency.get_max_value()} us")
PYTHON
expect_lines seen <<'END'
JavaScript: 65535 requests, median 250 us, percentile 100 250 us, maximum 250 us
JavaScript: 65536 requests, median 0 us, percentile 100 0 us, maximum 250 us
Python: 65535 requests, median 250 us, percentile 100 250 us, maximum 250 us
Python: 65536 requests, median 0 us, percentile 100 0 us, maximum 250 us
END
