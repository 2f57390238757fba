#!/usr/bin/env bash
# prometheus-api-client 0.7.2 (Python): the default time range ends when the package was imported, not at the time of the query
#
# Guess:   Without start_time and end_time, get_metric_range_data returns the ten minutes up to now, each time anew.
# Instead: "Now" is when the package was imported. It stays that for as long as the program runs.
# Matters: A service that looks at its metrics every minute sees the same old values for ever: no alarm ever starts, or
#          none ever ends. A short test does not show it. Give both times.
. "$(dirname "$0")/lib/run.sh"
debian prometheus=2.42.0+ds-5+deb12u1
pypi prometheus-api-client==0.7.2

port=$(free_port)
cat >prometheus.yml <<END
scrape_configs: [{ job_name: itself, scrape_interval: 1s, static_configs: [{ targets: ["127.0.0.1:$port"] }] }]
END
serve prometheus prometheus --config.file=prometheus.yml --storage.tsdb.path=data --web.listen-address="127.0.0.1:$port"
has_values() { promtool query instant "http://127.0.0.1:$port" up | grep up; }
await 60 has_values

python - "$port" >seen <<'PYTHON'
import sys, time
from datetime import datetime, timedelta
from prometheus_api_client import PrometheusConnect

started = time.time()
prometheus = PrometheusConnect(f"http://127.0.0.1:{sys.argv[1]}")


def newest(**times):
    (series,) = prometheus.get_metric_range_data("up", **times)
    at, _ = series["values"][-1]
    return "5 s after the start or later" if at >= started + 5 else "from before or around the start"


def last_ten_minutes():
    return {"start_time": datetime.now() - timedelta(minutes=10), "end_time": datetime.now()}


while "later" not in newest(**last_ten_minutes()):
    time.sleep(0.1)
print("newest value, asked for with both times:", newest(**last_ten_minutes()))
print("newest value, asked for without times:  ", newest())
PYTHON
expect_lines seen <<'END'
newest value, asked for with both times: 5 s after the start or later
newest value, asked for without times:   from before or around the start
END
