#!/usr/bin/env bash
# hdrhistogram 0.10.8 (Python): the histogram log writer drops tags
#
# Guess:   HistogramLogWriter writes what HistogramLogReader has read, with each interval's tag.
# Instead: The writer never writes one: two series become one in which every interval is there twice. The maximum is
#          divided by a million and cut to a whole number: of microseconds nothing is left below a second.
# Matters: Cutting or thinning out a log is the usual reason to do this. What reads the result merges both series.
. "$(dirname "$0")/lib/run.sh"
pypi hdrhistogram==0.10.8
npm_packages hdr-histogram-js@3.0.1

node - >written.hlog <<'JS'
const hdr = require("hdr-histogram-js");
const log = new hdr.HistogramLogWriter(text => process.stdout.write(text));
for (const [tag, us] of [["reads", 800], ["writes", 90_000]]) {
  const interval = hdr.build();
  Object.assign(interval, { tag, startTimeStampMsec: 5_000, endTimeStampMsec: 6_000 });
  interval.recordValue(us);
  log.outputIntervalHistogram(interval);
}
JS
python - >again.hlog <<'PYTHON'
import sys
from hdrh.histogram import HdrHistogram
from hdrh.log import HistogramLogReader, HistogramLogWriter

log = HistogramLogReader("written.hlog", HdrHistogram(1, 3_600_000_000, 3))
again = HistogramLogWriter(sys.stdout)
while interval := log.get_next_interval_histogram():
    print("# read with tag", interval.get_tag())
    again.output_interval_histogram(interval)
PYTHON
cut -d, -f1-4 written.hlog >seen # the fifth is the histogram
cut -d, -f1-3 again.hlog >>seen
expect_lines seen <<'END'
Tag=reads,5.000,1.000,0.800
Tag=writes,5.000,1.000,90.000
# read with tag reads
5.000000,1.000000,0.000000
# read with tag writes
5.000000,1.000000,0.000000
END
