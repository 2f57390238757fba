#!/usr/bin/env bash
# Tests a rolling upgrade of four nodes (see docs/how-to/upgrade.md) while clients of both versions write.
# The test fails if a write fails, or if an acknowledged write is lost.
#
# Usage: tests/scripts/upgrade.sh [NEW_BINARY [OLD_BINARY]]
# By default, the script builds the working tree as the new version, and the previous release as the old version.
set -euo pipefail
previous_release=cb4221a3 # 0.2.0
root=$(realpath "$(dirname "$0")/../..")

build() { # SOURCE_DIRECTORY; prints the path of the binary
  cargo build --locked --manifest-path "$1/Cargo.toml" --target-dir "$1/target" --bin chinwag && echo "$1/target/debug/chinwag"
}

build_previous_release() {
  local source=$root/target/releases/$previous_release
  mkdir -p "$source"
  git -C "$root" archive $previous_release | tar --extract --directory "$source" && build "$source"
}

new=${1:-$(build "$root")}
old=${2:-$(build_previous_release)}
new=$(realpath "$new") old=$(realpath "$old")
if cmp --silent "$old" "$new"; then
  echo "error: the old and the new binary are identical" >&2
  exit 1
fi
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

wait_for_writes() { # until 50 more puts to one bucket are acknowledged
  local goal=$(($(wc -l <default) + 50)) deadline=$((SECONDS + 120))
  until [ "$(wc -l <default)" -ge $goal ]; do
    [ $SECONDS -lt $deadline ] || { echo "error: the writes have stopped" && tail errors && exit 1; } >&2
    sleep 0.1
  done
}

"$old" auth secret new --out cluster.secret
start "$old" a --listen 127.0.0.1:0
for name in b c d; do start "$old" $name --listen 127.0.0.1:0 --seed-node "${address[a]}"; done
export CHINWAG_CONNECT=${address[a]},${address[b]},${address[c]},${address[d]}
"$new" cluster status --until-safe >/dev/null
for kind in lww typed register; do "$old" bucket create $kind --kind $kind >/dev/null; done
buckets=(default lww typed register)
touch "${buckets[@]}" errors
for binary in "$old" "$new"; do
  for bucket in "${buckets[@]}"; do
    write "$binary" "$bucket" &
    writers+=($!)
  done
done

for name in a b c d; do
  wait_for_writes
  { "$new" bucket set default --delete-retention 1h 2>&1 || true; } | grep 'version 0.2.0'
  "$new" bucket create "before-$name" >/dev/null
  stop $name
  start "$new" $name
  wait_for_writes
  for binary in "$old" "$new"; do "$binary" list --consistency all >/dev/null; done
  echo "$name runs the new version"
done
"$new" cluster status --until-safe >/dev/null
"$new" bucket set default --delete-retention 1h
"$old" bucket list >/dev/null
wait_for_writes
touch enough && wait "${writers[@]}"
echo "$(grep -c ^error errors) writes failed" && cat errors
for bucket in "${buckets[@]}"; do
  "$new" list --bucket "$bucket" --consistency all | sort >listed
  lost=$(sort "$bucket" | comm -23 - listed | wc -l)
  echo "$bucket: $(wc -l <"$bucket") acknowledged, $lost lost"
  [ -s "$bucket" ] && [ "$lost" = 0 ] || exit 1
done
if grep --quiet ^error errors; then exit 1; fi
stop d
echo "starting the old version on an upgraded data directory: $(timeout 5 "$old" node --name d 2>&1)"
