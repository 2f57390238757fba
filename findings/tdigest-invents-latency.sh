#!/usr/bin/env bash
# tdigest 0.1.3 (JavaScript) and pytdigest 0.1.4 (Python): the reported p90 is 810 ms although 990 of 1,000 requests took 1 ms
#
# Guess:   A t-digest is off by a fraction of a percent, least at the ends, and exact for a handful of different values.
# Instead: Equal values are one centroid however many they are, and quantiles lie on a straight line between two
#          centroids. tdigest for Python and the summaries of prom-client do the same; fastdigest answers 1 ms.
# Matters: Latencies in whole milliseconds are of this kind: many equal ones and a few slow. A store that answers 99 %
#          at once looks as if every tenth request took most of a second. Use a histogram.
. "$(dirname "$0")/lib/run.sh"
pypi tdigest==0.5.2.2 pytdigest==0.1.4 fastdigest==0.12.0 numpy==2.4.6
npm_packages tdigest@0.1.3 prom-client@15.1.3

node - >seen <<'JS'
const { TDigest } = require("tdigest");
const { Summary } = require("prom-client");

const quantiles = [0.5, 0.9, 0.98];
const digest = new TDigest();
const summary = new Summary({ name: "latency_ms", help: "Latency", percentiles: quantiles });
for (let request = 1; request <= 1000; request++) {
  const latency = request % 100 === 0 ? 1000 : 1;
  digest.push(latency);
  summary.observe(latency);
}
digest.compress();
const print = (label, values) =>
  console.log(label, ...quantiles.map((q, i) => `p${q * 100} ${values[i].toFixed(0)} ms`));
print("tdigest (npm) ", digest.percentile(quantiles));
summary.get().then(({ values }) => print("prom-client   ", values.map(({ value }) => value)));
JS
python - >>seen <<'PYTHON'
import fastdigest, numpy, pytdigest, tdigest

latencies = numpy.array([1000.0 if request % 100 == 0 else 1.0 for request in range(1, 1001)])
digest = tdigest.TDigest()
digest.batch_update(latencies)
read = {
    "tdigest (PyPI)": lambda q: digest.percentile(q * 100),
    "pytdigest     ": pytdigest.TDigest.compute(latencies).inverse_cdf,
    "fastdigest    ": fastdigest.TDigest.from_values(latencies).quantile,
    "sorted        ": lambda q: numpy.quantile(latencies, q),
}
for label, quantile in read.items():
    print(label, *(f"p{q * 100:.0f} {float(quantile(q)):.0f} ms" for q in (0.5, 0.9, 0.98)))
PYTHON
expect_lines seen <<'END'
tdigest (npm)  p50 11 ms p90 810 ms p98 970 ms
prom-client    p50 11 ms p90 810 ms p98 970 ms
tdigest (PyPI) p50 11 ms p90 810 ms p98 970 ms
pytdigest      p50 11 ms p90 810 ms p98 970 ms
fastdigest     p50 1 ms p90 1 ms p98 1 ms
sorted         p50 1 ms p90 1 ms p98 1 ms
END
