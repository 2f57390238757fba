#!/usr/bin/env bash
# curl 7.88.1 of Debian 12: with --http2-prior-knowledge, every URL after the first fails with an HTTP/2 framing error
#
# Guess:   Several URLs of one server share a connection, as they do with HTTP/1.1.
# Instead: From the second on curl says "Error in the HTTP2 framing layer", and the server has seen no such request.
# Matters: It reads as the fault of the server, here that of nghttp2, the library that curl itself uses.
. "$(dirname "$0")/lib/run.sh"
debian curl=7.88.1-10+deb12u15 libcurl4=7.88.1-10+deb12u15 nghttp2-server=1.52.0-1+deb12u3

port=$(free_port)
mkdir pages && touch pages/{1,2,3}
serve server nghttpd --verbose --no-tls --address 127.0.0.1 --htdocs pages "$port"
await 10 listens "$port"

curl --silent --http2-prior-knowledge --write-out '%{http_code} %{exitcode} %{errormsg}\n' "http://127.0.0.1:$port/[1-3]" | sed 's/ $//' >seen || true
echo "requests that the server has seen: $(grep -c ' :path: ' server.log)" >>seen
expect_lines seen <<'END'
200 0
000 16 Error in the HTTP2 framing layer
000 16 Error in the HTTP2 framing layer
requests that the server has seen: 1
END
