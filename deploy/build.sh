#!/usr/bin/env bash
# Builds the store with profile-guided optimization (PGO), and prints the binary's path: target/pgo/chinwag.
# The script builds an instrumented binary, runs a training workload on 127.0.0.1 for about a minute, and rebuilds with the profile.
#
# Usage: deploy/build.sh [--study] [RUSTC_ARGUMENT...]
#
# With --study, the binary also has the study tools, and its path is target/pgo/study/chinwag. The other arguments are passed
# to rustc for the final binary. Requires curl and openssl, and installs the rustup component llvm-tools if it is missing.
set -euo pipefail
cd "$(dirname "$0")/.."
out=$PWD/target/pgo host=$(rustc --print host-tuple) features=
if [ "${1:-}" = --study ]; then
  out+=/study features=study
  shift
fi
chinwag=$out/$host/release/chinwag profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
hash curl openssl
[ -x "$profdata" ] || rustup component add llvm-tools
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT

# Usage: build PROFILE_FLAG [RUSTC_ARGUMENT...]
# An explicit --target keeps RUSTFLAGS from applying to build scripts and procedural macros.
build() {
  RUSTFLAGS="${RUSTFLAGS:-} $1" cargo rustc --locked --release --target "$host" --target-dir "$out" \
    --package chinwag --bin chinwag --no-default-features --features "$features" -- "${@:2}"
}

# Starts a node and sets `address` and `url`. The low memory limit makes the training cover disk reads and compaction.
start() {
  local banner
  mkfifo "$work/$1.out"
  "$chinwag" node --name "$1" --data "$work/$1" --listen 127.0.0.1:0 --http 127.0.0.1:0 --memory 64MiB --log error "${@:2}" >"$work/$1.out" &
  read -r banner <"$work/$1.out"
  [[ $banner =~ listens\ on\ ([^ ]+).*serves\ ([^,]+) ]]
  address=${BASH_REMATCH[1]} url=${BASH_REMATCH[2]%/}
}

request() { curl --no-progress-meter --fail --fail-early --insecure --parallel --parallel-max 16 --oauth2-bearer "$token" "$@" >/dev/null; }

# Runs the training workload. The compiler optimizes code that this workload does not reach for size.
train() {
  unset "${!CHINWAG_@}"
  export LLVM_PROFILE_FILE=$work/counts/%p.profraw CHINWAG_SECRET=$work/secret
  "$chinwag" auth secret new --out "$CHINWAG_SECRET"
  start a
  export CHINWAG_CONNECT=$address
  start b --seed-node "$CHINWAG_CONNECT"
  # Debian's curl 7.88 can reuse an HTTP/2 connection only over TLS.
  openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -out "$work/cert" -keyout "$work/key" 2>/dev/null
  start c --seed-node "$CHINWAG_CONNECT" --http-cert "$work/cert" --http-key "$work/key"
  "$chinwag" cluster init
  "$chinwag" cluster status --wait
  "$chinwag" cluster bench --duration 12s
  "$chinwag" cluster bench --duration 4s --clients 1
  "$chinwag" cluster bench --duration 2s --clients 16 --records 100 --value-bytes 65536
  "$chinwag" cluster bench --duration 8s --records 200000 --reads 0.2
  "$chinwag" bucket create registers --kind register
  token=$("$chinwag" auth credential create training --role read-write)
  for version in --http1.1 --http2; do
    for keys in "$url"/v1/buckets/{default,registers}/keys/"${version#--}-[1-4000]"; do
      request "$version" --request PUT --data value "$keys"
      for _ in 1 2 3; do request "$version" "$keys"; done
    done
  done
  # shellcheck disable=SC2046
  kill $(jobs -p)
  wait
  [ -n "$features" ] || return 0
  for scenario in quickstart registers; do
    "$chinwag" experiment run "scenarios/$scenario.toml" --out "$work/$scenario" >/dev/null
    # Exit code 5 is expected, because the check finds stale reads.
    "$chinwag" experiment check "$work/$scenario" >/dev/null || [ $? = 5 ]
  done
}

# The instrumented binary must be linked dynamically. Instrumentation keeps unused functions, and some of those refer
# to versioned glibc symbols, which a static link cannot resolve, such as cfsetospeed@GLIBC_2.2.5.
build "-Cprofile-generate"
train >&2
"$profdata" merge --output "$out/chinwag.profdata" "$work/counts"
build "-Cprofile-use=$out/chinwag.profdata" "$@"
install "$chinwag" "$out/chinwag"
echo "$out/chinwag"
