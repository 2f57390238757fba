#!/usr/bin/env bash
# Builds the fastest chinwag, by profile-guided optimization, and prints its path: target/pgo/chinwag. It builds with the release profile and
# counters, lets that binary work for a minute on 127.0.0.1, and builds again by what was counted.
# Arguments go to rustc. Needs curl, openssl, and rustup's component llvm-tools, which it adds.
set -euo pipefail
cd "$(dirname "$0")/.."
out=$PWD/target/pgo host=$(rustc --print host-tuple) for_rustc=("$@")
chinwag=$out/$host/release/chinwag profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
hash curl openssl
[ -x "$profdata" ] || rustup component add llvm-tools
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT

# With a target, the flag is kept from what runs in the compiler.
build() {
  RUSTFLAGS="${RUSTFLAGS:-} $1" cargo rustc --locked --release --target "$host" --target-dir "$out" \
    --package chinwag --bin chinwag -- "${for_rustc[@]}"
}

# Starts a member and sets `address` and `url`. It has little memory, so that it soon reads from disk and merges its tables.
start() {
  local said
  mkfifo "$work/$1.out"
  "$chinwag" node --name "$1" --data "$work/$1" --listen 127.0.0.1:0 --http 127.0.0.1:0 --memory 64MiB --log error "${@:2}" >"$work/$1.out" &
  read -r said <"$work/$1.out"
  [[ $said =~ listens\ on\ ([^ ]+).*serves\ ([^,]+) ]]
  address=${BASH_REMATCH[1]} url=${BASH_REMATCH[2]%/}
}

ask() { curl --no-progress-meter --fail --fail-early --insecure --parallel --parallel-max 16 --oauth2-bearer "$token" "$@" >/dev/null; }

# What does not run here is optimized for size.
train() {
  unset "${!CHINWAG_@}"
  export LLVM_PROFILE_FILE=$work/counts/%p.profraw CHINWAG_SECRET=$work/secret
  "$chinwag" secret new --out "$CHINWAG_SECRET"
  start a
  export CHINWAG_CONNECT=$address
  start b --seed "$CHINWAG_CONNECT"
  # Debian's curl 7.88 sends many requests of HTTP/2 over TLS only.
  openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -out "$work/cert" -keyout "$work/key" 2>/dev/null
  start c --seed "$CHINWAG_CONNECT" --http-cert "$work/cert" --http-key "$work/key"
  "$chinwag" status --wait
  "$chinwag" bench --duration 12s
  "$chinwag" bench --duration 4s --sessions 1
  "$chinwag" bench --duration 2s --sessions 16 --records 100 --value-bytes 65536
  "$chinwag" bench --duration 8s --records 200000 --reads 20
  "$chinwag" bucket create registers --kind register
  token=$("$chinwag" token new --expires 1h)
  for version in --http1.1 --http2; do
    for keys in "$url"/v1/buckets/{default,registers}/keys/"${version#--}-[1-4000]"; do
      ask "$version" --request PUT --data value "$keys"
      for _ in 1 2 3; do ask "$version" "$keys"; done
    done
  done
  # shellcheck disable=SC2046
  kill $(jobs -p)
  wait
  for scenario in quickstart registers; do
    "$chinwag" observe "scenarios/$scenario.toml" --out "$work/$scenario" >/dev/null
    # It finds stale reads.
    "$chinwag" check "$work/$scenario" >/dev/null || [ $? = 1 ]
  done
}

build "-Cprofile-generate"
train >&2
"$profdata" merge --output "$out/chinwag.profdata" "$work/counts"
build "-Cprofile-use=$out/chinwag.profdata"
install "$chinwag" "$out/chinwag"
echo "$out/chinwag"
