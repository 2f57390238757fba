#!/usr/bin/env bash
# hdrhistogram 0.10.8 (Python) and hdr-histogram-js 3.0.1: the two libraries round differently, and report a p99 of 2 ms and 900 ms for the same histogram
#
# Guess:   Ports of HdrHistogram read the same percentile from the same bytes.
# Instead: Of 160 requests two took 900 ms. The 99th percentile is request 158.4: Python and C round to the 158th,
#          JavaScript rounds up to the 159th.
# Matters: A p99 of autocannon (JavaScript) cannot be held against one of wrk2 (C) where requests are few: in short
#          intervals, and of rare operations.
. "$(dirname "$0")/lib/run.sh"
pypi hdrhistogram==0.10.8
npm_packages hdr-histogram-js@3.0.1 native-hdr-histogram@1.0.0

python - >seen <<'PYTHON'
from hdrh.histogram import HdrHistogram

latency = HdrHistogram(1, 3_600_000_000, 3)  # microseconds
latency.record_value(2_000, 158)
latency.record_value(900_000, 2)
open("latency", "wb").write(latency.encode())
print("Python     p99", latency.get_value_at_percentile(99), "us of", latency.get_total_count())
PYTHON
node - >>seen <<'JS'
const encoded = require("fs").readFileSync("latency");
const c = require("native-hdr-histogram").decode(encoded);
const js = require("hdr-histogram-js").decodeFromCompressedBase64(encoded.toString());
console.log("C          p99", c.percentile(99), "us");
console.log("JavaScript p99", js.getValueAtPercentile(99), "us of", js.totalCount);
JS
expect_lines seen <<'END'
Python     p99 2000 us of 160
C          p99 2000 us
JavaScript p99 900095 us of 160
END
