# Sourced by findings: a temporary folder that goes with the script, pinned packages in it, and comparisons that end it.
# The script goes on in that folder; what lies beside this file is in $lib.
# shellcheck shell=bash
set -euo pipefail
# shellcheck disable=SC2034 # used by findings
lib=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
tmp=$(mktemp -d)
cd "$tmp"
touch servers

clean_up() {
  # Clients before what they are connected to. A file, as servers may have been started in subshells.
  while read -r pid; do
    for signal in TERM INT KILL; do # PostgreSQL takes the first as "when all clients have gone"
      kill -s "$signal" "$pid" 2>/dev/null || break
      timeout 3 tail --pid "$pid" -f /dev/null && break
    done
  done < <(tac "$tmp/servers")
  rm -rf "$tmp"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

fail() { printf 'CHANGED OR NOT SHOWN: %s\n' "$*" >&2; exit 1; }

# expect WHAT WANTED SEEN: prints what was seen; ends the script if it is not what the finding says.
expect() {
  printf '%s: %s\n' "$1" "$3"
  [ "$2" = "$3" ] || fail "$1: the finding says $2"
}

# expect_lines FILE: the same for a whole file, with the lines that the finding says on standard input.
expect_lines() {
  cat "$1"
  diff - "$1" >&2 || fail "the finding says what is marked with <"
}

# await SECONDS COMMAND...: until the command succeeds.
await() {
  local end=$((SECONDS + $1)); shift
  until "$@" >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$end" ] || fail "this never came true: $*"
    sleep 0.05
  done
}

free_port() { python3 -c 'import socket; s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1])'; }

listens() { (exec 3<>"/dev/tcp/127.0.0.1/$1"); } # PORT

# serve NAME COMMAND...: starts a server that ends with the script; it logs to NAME.log (a slash becomes a dash).
serve() {
  local name=$1; shift
  "$@" >"$tmp/${name//\//-}.log" 2>&1 </dev/null &
  echo $! >>"$tmp/servers"
  disown
}

# debian PACKAGE=VERSION...: unpacked, not installed, with what else they need that is not here. These are Debian 12's.
debian() {
  mkdir -p "$tmp/debian/packages"
  local needed
  needed=$(apt-get install --simulate --no-install-recommends "$@" 2>/dev/null | awk '/^Inst/ { print $2 }') || true
  for package in "$@"; do needed=$(grep -vx "${package%%=*}" <<<"$needed" || true); done
  # shellcheck disable=SC2086 # a list of names
  (cd "$tmp/debian/packages" && apt-get download -qq -o APT::Sandbox::User=root "$@" $needed >/dev/null) ||
    fail "Debian no longer serves one of these, or apt-get update is due: $*"
  for package in "$tmp"/debian/packages/*.deb; do dpkg-deb -x "$package" "$tmp/debian"; done
  export PATH="$tmp/debian/usr/bin:$tmp/debian/usr/sbin:$PATH"
  LD_LIBRARY_PATH="$tmp/debian/usr/lib/$(uname -m)-linux-gnu"
  export LD_LIBRARY_PATH
}

# conda_forge PACKAGE=VERSION...: their programs are then at the front of PATH.
conda_forge() {
  micromamba create --yes --quiet --prefix "$tmp/conda" --override-channels --channel conda-forge "$@" >/dev/null
  export PATH="$tmp/conda/bin:$PATH"
}

# pypi PACKAGE==VERSION...: `python` is then the one that has them.
pypi() {
  python3 -m venv "$tmp/venv"
  "$tmp/venv/bin/pip" install --quiet --no-compile --disable-pip-version-check "$@"
  export PATH="$tmp/venv/bin:$PATH"
}

# npm_packages PACKAGE@VERSION...: `node` then finds them, also for a program on standard input.
npm_packages() { npm install --silent --no-audit --no-fund --prefix "$tmp" "$@" >/dev/null; }

# rust 'DEPENDENCY = "=VERSION"'...: builds and runs the program on standard input with these crates.
rust() {
  mkdir -p "$tmp/rust/src"
  cat >"$tmp/rust/src/main.rs"
  printf '%s\n' '[package]' 'name = "finding"' 'edition = "2024"' '[profile.dev]' 'debug = 0' '[dependencies]' "$@" \
    >"$tmp/rust/Cargo.toml"
  CARGO_TARGET_DIR="$tmp/target" cargo run --quiet --manifest-path "$tmp/rust/Cargo.toml"
}
