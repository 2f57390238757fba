#!/usr/bin/env bash
# CouchDB 3.3.1: a write with new_edits=false gets 201 although fewer than w copies have stored it
#
# Guess:   CouchDB responds with 202 whenever a write is stored below its quorum.
# Instead: With one of two nodes down and w=2, an ordinary write gets 202, but a write with new_edits=false gets 201.
# Matters: Replicating clients write with new_edits=false, and cannot tell from the response that only one copy exists.
. "$(dirname "$0")/lib/run.sh"
conda_forge couchdb=3.3.1
defaults=$(dirname "$(realpath "$(command -v couchdb)")")/../etc/default.ini
port=$(free_port)
cat >local.ini <<INI
[admins]
admin = secret
[chttpd]
port = $port
[couchdb]
database_dir = $PWD/data
view_index_dir = $PWD/data
[smoosh]
state_dir = $PWD/data
INI
echo "-name a@127.0.0.1 -setcookie secret -noinput -start_epmd false -erl_epmd_port $(free_port)" \
  "-kernel inet_dist_use_interface {127,0,0,1}" >vm.args
serve couchdb env COUCHDB_ARGS_FILE="$PWD/vm.args" COUCHDB_INI_FILES="$defaults $PWD/local.ini" couchdb
await 60 listens "$port"

status() {
  curl --silent --noproxy '*' --user admin:secret --header 'Content-Type: application/json' --output /dev/null \
    --write-out '%{http_code}' --request "$1" "http://127.0.0.1:$port$2" --data "$3"
}
# The second node is a member of the cluster, but never runs.
status PUT /_node/_local/_nodes/b@127.0.0.2 '{}' >/dev/null
status PUT '/shop?q=1&n=2' '' >/dev/null
{
  echo "ordinary write: $(status POST '/shop/_bulk_docs?w=2' '{"docs": [{"_id": "tea"}]}')"
  echo "new_edits=false: $(status POST '/shop/_bulk_docs?w=2' '{"new_edits": false, "docs": [{"_id": "milk", "_rev": "1-a"}]}')"
} >seen
expect_lines seen <<'EOF'
ordinary write: 202
new_edits=false: 201
EOF
