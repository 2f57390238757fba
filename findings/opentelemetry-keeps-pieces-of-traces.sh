#!/usr/bin/env bash
# OpenTelemetry 1.46.2 (Python) and 2.12.2 (JavaScript): the two SDKs sample different trace ids, so most sampled traces are incomplete
#
# Guess:   A sampler that goes by the id of a trace decides alike in every service that has the same ratio.
# Instead: Python looks at the last 64 bits of the id, JavaScript at its four parts of 32 bits joined by XOR. So they
#          agree only by chance.
# Matters: With OTEL_TRACES_SAMPLER=traceidratio in both and a ratio of 0.1, each keeps a tenth of the traces, and nine
#          of ten lack the other's part. With parentbased_traceidratio the first service decides for all.
. "$(dirname "$0")/lib/run.sh"
pypi opentelemetry-sdk==1.46.2
npm_packages @opentelemetry/api@1.9.1 @opentelemetry/sdk-trace-base@2.12.2

python - >python-keeps <<'PYTHON'
from hashlib import md5
from opentelemetry.sdk.trace.sampling import TraceIdRatioBased

sampler = TraceIdRatioBased(0.1)
with open("traces", "w") as traces:
    for number in range(10_000):
        trace = md5(str(number).encode()).hexdigest()
        print(trace, file=traces)
        if sampler.should_sample(None, int(trace, 16), "request").decision.is_sampled():
            print(trace)
PYTHON
node - >javascript-keeps <<'JS'
const { ROOT_CONTEXT } = require("@opentelemetry/api");
const { SamplingDecision, TraceIdRatioBasedSampler } = require("@opentelemetry/sdk-trace-base");

const sampler = new TraceIdRatioBasedSampler(0.1);
for (const trace of require("fs").readFileSync("traces", "utf8").trim().split("\n")) {
  const { decision } = sampler.shouldSample(ROOT_CONTEXT, trace);
  if (decision === SamplingDecision.RECORD_AND_SAMPLED) console.log(trace);
}
JS
expect "of 10000 traces Python keeps" 992 "$(wc -l <python-keeps)"
expect "JavaScript keeps" 937 "$(wc -l <javascript-keeps)"
expect "both keep" 106 "$(sort python-keeps javascript-keeps | uniq -d | wc -l)"
