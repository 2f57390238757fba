#!/usr/bin/env bash
# hey 0.1.4: the fastest and slowest connection times that it reports are those of the whole request
#
# Guess:   Of "DNS+dialup", "resp wait" and the other phases hey prints the average, the fastest and the slowest.
# Instead: For DNS+dialup the last two are those of the whole request.
# Matters: A server that thinks for 0.3 s looks like a network that needs 0.3 s to connect. Only the average is true; it
#          is below the "fastest". "-o csv" has the phases of each request.
. "$(dirname "$0")/lib/run.sh"
debian hey=0.1.4-2+b4

port=$(free_port)
cat >server.py <<'PYTHON'
import http.server, sys, time


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.3)
        self.send_response(200)
        self.end_headers()


http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
PYTHON
serve server python3 server.py "$port"
await 10 listens "$port"

hey -n 3 -c 1 "http://127.0.0.1:$port" >summary
hey -n 3 -c 1 -o csv "http://127.0.0.1:$port" >requests.csv
{
  grep -E 'Details|DNS.dialup|resp wait' summary
  echo "Each request, from -o csv:"
  cut -d, -f1,2,5 requests.csv
} | sed -E 's/([0-9]\.[0-9])[0-9]+/\1/g' >seen # tenths of a second, so that a busy machine prints the same
expect_lines seen <<'END'
Details (average, fastest, slowest):
  DNS+dialup:	0.0 secs, 0.3 secs, 0.3 secs
  resp wait:	0.3 secs, 0.3 secs, 0.3 secs
Each request, from -o csv:
response-time,DNS+dialup,Response-delay
0.3,0.0,0.3
0.3,0.0,0.3
0.3,0.0,0.3
END
