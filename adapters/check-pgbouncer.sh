#!/usr/bin/env bash
# Checks that the PostgreSQL adapter leaves no setting and no prepared statement on a pooled connection.
# Usage: adapters/check-pgbouncer.sh CHINWAG. Needs Debian's packages postgresql and pgbouncer.
set -euo pipefail
chinwag=$(realpath "$1")
PATH=$(printf '%s:' /usr/lib/postgresql/*/bin)$PATH:/usr/sbin
work=$(mktemp -d)
cd "$work"
unprivileged=()
if [ "$(id -u)" = 0 ]; then
  chown 65534 .
  unprivileged=(setpriv --reuid=65534 --regid=65534 --clear-groups)
fi
trap 'jobs -p | xargs -r kill; "${unprivileged[@]}" pg_ctl stop -s -D data -m immediate; rm -rf "$work"' EXIT

# The synchronous standby never connects, so a write succeeds only if the level `local` applies to it.
"${unprivileged[@]}" initdb -D data -U postgres -A trust --no-sync >/dev/null
"${unprivileged[@]}" pg_ctl start -s -D data -l log -o "-h '' -k $work --synchronous_standby_names=absent"

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
cat >pgbouncer.ini <<EOF
[databases]
postgres = host=$work user=postgres
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = $port
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = 1
EOF
"${unprivileged[@]}" pgbouncer --quiet pgbouncer.ini &
url=postgres://postgres@127.0.0.1:$port/postgres
until pg_isready -q -d "$url"; do kill -0 $! && sleep 0.1 || exit 1; done

"$chinwag" experiment run --store "$url" --out run --duration 2s --rate 40 --records 4 --clients 4 \
  --consistency primary --write-consistency local --fail-if 'stale.n < 10'
found=$(psql "$url" -Atc "SELECT current_setting('synchronous_commit'), count(*) FROM pg_prepared_statements")
echo "synchronous_commit and prepared statements of the next client: $found"
[ "$found" = "on|0" ]
