#!/usr/bin/env bash
# Tests a rolling upgrade of four nodes (see docs/how-to/upgrade.md) while clients of both versions write.
# Usage: benches/upgrade.sh OLD_BINARY NEW_BINARY. Both binaries must have the same protocol version.
set -euo pipefail
old=$(realpath "${1:?missing path of the old binary}") new=$(realpath "${2:?missing path of the new binary}")
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$work"' EXIT
cd "$work"
declare -A pid address

start() { # BINARY NAME FLAGS...
  rm -f banner && mkfifo banner
  "$1" node --name "${@:2}" >banner 2>>"$2.log" &
  pid[$2]=$!
  read -r _ _ _ _ "address[$2]" _ <banner
}

stop() { # NAME
  "$new" cluster status --until-safe --connect "${address[$1]}" >/dev/null
  kill "${pid[$1]}" && wait "${pid[$1]}"
}

write() { # BINARY BUCKET
  for ((count = 0; ; count++)); do
    [ ! -e enough ] || break
    key=$BASHPID-$count
    if "$1" put "$key" value --bucket "$2" >/dev/null 2>>errors; then echo "$key" >>"$2"; fi
  done
}

wait_for_writes() { # until 200 more puts are acknowledged
  local goal=$(($(wc -l <default) + 200))
  until [ "$(wc -l <default)" -ge $goal ]; do sleep 0.1; done
}

"$old" auth secret new --out cluster.secret
start "$old" a --listen 127.0.0.1:0
for name in b c d; do start "$old" $name --listen 127.0.0.1:0 --seed-node "${address[a]}"; done
export CHINWAG_CONNECT=${address[a]},${address[b]},${address[c]},${address[d]}
"$new" cluster status --until-safe >/dev/null
"$old" bucket create registers --kind register >/dev/null
touch default errors
for binary in "$old" "$new"; do
  write "$binary" default &
  writers+=($!)
  write "$binary" registers &
  writers+=($!)
done

for name in a b c d; do
  wait_for_writes
  stop $name
  start "$new" $name
  wait_for_writes
  echo "$name runs $("$new" --version). $("$new" list --consistency all 2>&1 >/dev/null && echo 'The list is complete.')"
done
touch enough && wait "${writers[@]}"
echo "$(grep -c ^error errors) writes failed" && cat errors
for bucket in default registers; do
  "$new" list --bucket $bucket --consistency all | sort >listed
  lost=$(sort $bucket | comm -23 - listed | wc -l)
  echo "$bucket: $(wc -l <$bucket) acknowledged, $lost lost"
  [ "$lost" = 0 ]
done
stop d
echo "starting the old version on an upgraded data directory: $(timeout 5 "$old" node --name d 2>&1)"
