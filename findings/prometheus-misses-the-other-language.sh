#!/usr/bin/env bash
# prometheus-client 0.27.0 (Python) and prom-client 15.1.3 (JavaScript): the libraries label the same bucket le="1.0" and le="1", so a query misses half of the requests
#
# Guess:   Services in two languages with the same histogram can be asked together how many requests took 1 s or less.
# Instead: That bucket has the label le="1.0" in Python and le="1" in JavaScript. To Prometheus 2 these are two texts,
#          and a query for one leaves out the other service.
# Matters: Half the requests seem to miss an objective that all meet. Percentiles do not show it, as histogram_quantile
#          reads the labels as numbers. Ask for le=~"1|1.0", or use limits that are not whole.
. "$(dirname "$0")/lib/run.sh"
debian prometheus=2.42.0+ds-5+deb12u1
pypi prometheus-client==0.27.0
npm_packages prom-client@15.1.3

cat >service.py <<'PYTHON'
import sys, threading
from prometheus_client import Histogram, start_http_server

latency = Histogram("latency_seconds", "Latency", buckets=[0.5, 1, 2])
for _ in range(100):
    latency.observe(0.7)
start_http_server(int(sys.argv[1]), "127.0.0.1")
threading.Event().wait()
PYTHON
cat >service.js <<'JS'
const { Histogram, register } = require("prom-client");

const latency = new Histogram({ name: "latency_seconds", help: "Latency", buckets: [0.5, 1, 2] });
for (let request = 0; request < 100; request++) latency.observe(0.7);
require("http").createServer(async (_, response) => response.end(await register.metrics()))
  .listen(process.argv[2], "127.0.0.1");
JS
one=$(free_port) other=$(free_port) prometheus=$(free_port)
serve python python service.py "$one"
serve node node service.js "$other"
cat >prometheus.yml <<END
global: { scrape_interval: 1s }
scrape_configs: [{ job_name: services, static_configs: [{ targets: ["127.0.0.1:$one", "127.0.0.1:$other"] }] }]
END
serve prometheus prometheus --config.file=prometheus.yml --storage.tsdb.path=data \
  --web.listen-address="127.0.0.1:$prometheus"

ask() { promtool query instant "http://127.0.0.1:$prometheus" "$1" | sed 's/.*=> \(.*\) @.*/\1/'; }
both() { [ "$(ask 'sum(latency_seconds_count)')" = 200 ]; }
await 60 both
for le in '="1"' '="1.0"' '=~"1|1.0"'; do
  query="sum(latency_seconds_bucket{le$le}) / sum(latency_seconds_count)"
  echo "$query: $(ask "$query")"
done >seen
expect_lines seen <<'END'
sum(latency_seconds_bucket{le="1"}) / sum(latency_seconds_count): 0.5
sum(latency_seconds_bucket{le="1.0"}) / sum(latency_seconds_count): 0.5
sum(latency_seconds_bucket{le=~"1|1.0"}) / sum(latency_seconds_count): 1
END
