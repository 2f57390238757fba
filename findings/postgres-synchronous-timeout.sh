#!/usr/bin/env bash
# PostgreSQL 15.20: statement_timeout does not end the wait for a synchronous standby, and a canceled commit reports success
#
# Guess:   While the synchronous standby is away, statement_timeout bounds how long a write waits, and the client gets
#          an error.
# Instead: The timeout is switched off before the commit begins. A client that gives up and cancels gets "INSERT 0 1",
#          with a warning beside it.
# Matters: Writes wait for as long as the standby is away, and what is then acknowledged is on one disk.
. "$(dirname "$0")/lib/run.sh"
. "$lib/postgres.sh"

on "$primary" "create table writes (name text)"
on "$primary" "alter system set synchronous_standby_names = 'elsewhere'"
on "$primary" "select pg_reload_conf()" >/dev/null
await 60 is elsewhere "$primary" "show synchronous_standby_names"

serve write env PGOPTIONS='-c statement_timeout=200ms' \
  psql --no-psqlrc --port="$primary" --command="insert into writes values ('x')"
waited="select state_change < clock_timestamp() - interval '2 s' from pg_stat_activity where wait_event = 'SyncRep'"
await 60 is t "$primary" "$waited"
expect "a write with a timeout of 0.2 s still waits after 2 s" t "$(on "$primary" "$waited")"

on "$primary" "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'" >/dev/null
await 60 grep -q INSERT write.log
expect "its client is told, once it cancels" "INSERT 0 1" "$(tail -n 1 write.log)"
