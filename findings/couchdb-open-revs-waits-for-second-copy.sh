#!/usr/bin/env bash
# CouchDB 3.3.1: a read with open_revs=all waits for a second copy, although r is 1
#
# Guess:   With r=1, every read of a document returns the first response of a copy.
# Instead: While one of two nodes is paused, reads with conflicts=true or with a list of revisions return, and a read
#          with open_revs=all returns only after that node has been resumed.
# Matters: open_revs=all is the one request that returns all siblings. A benchmark that uses it measures neither the
#          latency nor the staleness of r=1.
. "$(dirname "$0")/lib/run.sh"
conda_forge couchdb=3.3.1
defaults=$(dirname "$(realpath "$(command -v couchdb)")")/../etc/default.ini
port=$(free_port) peer_port=$(free_port)
for node in 1 2; do
  cat >"$node.ini" <<INI
[admins]
admin = secret
[chttpd]
bind_address = 127.0.0.$node
port = $port
[couchdb]
database_dir = $PWD/data$node
view_index_dir = $PWD/data$node
[smoosh]
state_dir = $PWD/data$node
INI
  echo "-name n@127.0.0.$node -setcookie secret -noinput -start_epmd false -erl_epmd_port $peer_port" \
    "-kernel inet_dist_use_interface {127,0,0,$node}" >"$node.args"
  serve "node$node" env COUCHDB_ARGS_FILE="$PWD/$node.args" COUCHDB_INI_FILES="$defaults $PWD/$node.ini" couchdb
done
call() {
  curl --silent --fail --globoff --noproxy '*' --user admin:secret --header 'Accept: application/json' \
    "http://127.0.0.$1:$port$2" "${@:3}"
}
joined() { call "$1" /_membership | grep --quiet '"cluster_nodes":\["n@127.0.0.1","n@127.0.0.2"'; }
for node in 1 2; do await 60 call "$node" /_up --output /dev/null; done
call 1 /_node/_local/_nodes/n@127.0.0.2 --request PUT --data '{}' >/dev/null
for node in 1 2; do await 60 joined "$node"; done
call 1 '/shop?q=1&n=2' --request PUT >/dev/null
revision=$(call 1 '/shop/tea?w=2' --request PUT --data '{}' | grep --only-matching '1-[0-9a-f]*')

# Pauses the second node for three seconds, and prints when the read with the query $2 returned.
read_beside_pause() {
  rm -f resumed
  pkill -STOP --full "$PWD/2.ini"
  (sleep 3 && touch resumed && pkill -CONT --full "$PWD/2.ini") &
  call 1 "/shop/tea?r=1&$2" | grep --quiet "$revision"
  echo "$1: $([ -e resumed ] && echo after || echo during) the pause"
  wait $!
}
{
  read_beside_pause "conflicts" conflicts=true
  read_beside_pause "listed revisions" "open_revs=[%22$revision%22]"
  read_beside_pause "all revisions" open_revs=all
} >seen
expect_lines seen <<'EOF'
conflicts: during the pause
listed revisions: during the pause
all revisions: after the pause
EOF
