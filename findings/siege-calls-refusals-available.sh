#!/usr/bin/env bash
# siege 4.0.7: availability is reported as 100% when the server rejects every request with status 429
#
# Guess:   A refusal counts against the server: as unavailable, or at least as a failed transaction.
# Instead: Only 408 and 500 to 509 count as failed. 429 (Too Many Requests), 403 and 404 are neither successful nor
#          failed, but transactions all the same, and these make up availability and the transaction rate.
# Matters: A rate limit, which a load test soon runs into, makes a server look both available and fast. So does a wrong
#          address. Compare successful_transactions with transactions.
. "$(dirname "$0")/lib/run.sh"
debian siege=4.0.7-1+b1

port=$(free_port)
cat >server.py <<'PYTHON'
import http.server, sys


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(int(self.path[1:]))
        self.send_header("Content-Length", "0")
        self.end_headers()


http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
PYTHON
serve server python3 server.py "$port"
await 10 listens "$port"

for status in 200 429 503; do
  # Its settings are in the home folder.
  HOME=$tmp siege --benchmark --concurrent=1 --reps=20 "http://127.0.0.1:$port/$status" >report 2>/dev/null
  echo "every answer is $status:" "$(grep -E 'transactions"|availability' report | tr -d '{\t ' | xargs)"
done >seen
expect_lines seen <<'END'
every answer is 200: transactions:20, availability:100.00, successful_transactions:20, failed_transactions:0,
every answer is 429: transactions:20, availability:100.00, successful_transactions:0, failed_transactions:0,
every answer is 503: transactions:0, availability:0.00, successful_transactions:0, failed_transactions:20,
END
