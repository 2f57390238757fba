#!/usr/bin/env bash
# ddsketch 3.0.1 (Python) and @datadog/sketches-js 2.1.1: serialization drops the sum, so a mean of 500 ms becomes 0 ms
#
# Guess:   A sketch that was encoded and decoded answers as before, within its accuracy.
# Instead: Quantiles and counts do, but sum, minimum and maximum are not in the format, and begin anew at 0 and
#          infinity.
# Matters: The mean of a cluster, merged from what its members sent, is the coordinator's own sum divided by everybody's
#          requests: a plausible number. Send the sum beside the sketch.
. "$(dirname "$0")/lib/run.sh"
pypi ddsketch==3.0.1 protobuf==7.37.0
npm_packages @datadog/sketches-js@2.1.1 protobufjs@8.8.1

python - >seen <<'PYTHON'
from ddsketch import DDSketch
from ddsketch.pb.proto import DDSketchProto

member = DDSketch(0.01)
for ms in range(1, 1001):
    member.add(ms)
sent = DDSketchProto.from_proto(DDSketchProto.to_proto(member))
cluster = DDSketch(0.01)
cluster.add(500)
cluster.merge(sent)
for label, sketch in ("before", member), ("sent", sent), ("merged", cluster):
    median = sketch.get_quantile_value(0.5)
    print(f"Python {label:7} count {sketch.count:.0f}, median {median:.0f}, mean {sketch.avg:.2f}")
PYTHON
node - >>seen <<'JS'
const { DDSketch } = require("@datadog/sketches-js");
const member = new DDSketch();
for (let ms = 1; ms <= 1000; ms++) member.accept(ms);
const sent = DDSketch.fromProto(member.toProto());
for (const [label, sketch] of [["before", member], ["sent  ", sent]])
  console.log("JavaScript", label, "count", sketch.count, "sum", sketch.sum, "min", sketch.min, "max", sketch.max);
JS
expect_lines seen <<'END'
Python before  count 1000, median 498, mean 500.50
Python sent    count 1000, median 498, mean 0.00
Python merged  count 1001, median 498, mean 0.50
JavaScript before count 1000 sum 500500 min 1 max 1000
JavaScript sent   count 1000 sum 0 min Infinity max -Infinity
END
