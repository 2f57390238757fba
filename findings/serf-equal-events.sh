#!/usr/bin/env bash
# Serf 0.9.4: identical events that two members send at the same Lamport time are delivered as one event
#
# Guess:   Two members that each fire "restart web" make two restarts, as two different events would be heard.
# Instead: An event has no sender and no number. Two that agree in Lamport time, name and payload are one that came
#          twice.
# Matters: Whoever counts events, or sends "add 1" with them, needs something unique in the payload.
. "$(dirname "$0")/lib/run.sh"
debian serf=0.9.4~ds1-1+b13

# Two members that do not know each other yet, so that their clocks stand alike.
declare -A rpc gossip
for member in a b; do
  rpc[$member]=127.0.0.1:$(free_port) gossip[$member]=127.0.0.1:$(free_port)
  serve "$member" serf agent -node="$member" -profile=local -bind="${gossip[$member]}" -rpc-addr="${rpc[$member]}"
  await 60 serf info -rpc-addr="${rpc[$member]}"
  serve "heard-by-$member" serf monitor -rpc-addr="${rpc[$member]}"
  await 60 grep -q "Accepted client\|EventMemberJoin" "heard-by-$member.log"
done
for member in a b; do
  serf event -coalesce=false -rpc-addr="${rpc[$member]}" restart web >/dev/null
  serf event -coalesce=false -rpc-addr="${rpc[$member]}" "$member-only" web >/dev/null
done
serf join -replay -rpc-addr="${rpc[a]}" "${gossip[b]}" >/dev/null

heard() { grep -c "Name: \"$2\"" "heard-by-$1.log" || true; }
await 60 grep -q 'Name: "b-only"' heard-by-a.log
await 60 grep -q 'Name: "a-only"' heard-by-b.log
expect "a hears its own event and b's, which differ" "1 1" "$(heard a a-only) $(heard a b-only)"
expect "a hears of two restarts" 1 "$(heard a restart)"
expect "b hears of two restarts" 1 "$(heard b restart)"
