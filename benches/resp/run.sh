#!/usr/bin/env bash
# Checks the Redis-protocol front end with outside software.
#
# Usage: benches/resp/run.sh clients|differential|tcl_suite|throughput BINARY [OPTIONS]
#
# The first run installs pinned tools into $RESP_TOOLS (default: target/resp-tools). It needs micromamba and
# Python 3.11. `clients` also needs npm, and `tcl_suite` needs tclsh and the package sources of Debian 12.
set -euo pipefail
[ $# -ge 2 ] || { sed -n '2,7s/^# \?//p' "$0" >&2; exit 2; }
benches=$(realpath "$(dirname "$0")/..")
RESP_TOOLS=$(realpath -m "${RESP_TOOLS:-$benches/../target/resp-tools}")

install_valkey() { micromamba create --yes --quiet --prefix "$PWD/env" --channel conda-forge valkey-server=9.1.0; }

install_clients() {
  python3 -m venv .
  bin/pip install --quiet --no-compile redis==8.2.1 valkey-glide-sync==2.6.0 Flask-Session==0.8.0
  npm install --silent --prefix . redis@6.4.0 ioredis@6.2.0
}

# Downloads Debian's source package without changing the system's configuration.
install_suite() {
  mkdir -p lists/partial sources
  sed 's/^Types: .*/Types: deb-src/' /etc/apt/sources.list.d/debian.sources >sources/debian.sources
  local apt=(apt-get -qq -o "Dir::Etc::SourceParts=$PWD/sources" -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD")
  "${apt[@]}" update
  "${apt[@]}" source --download-only redis
  tar --extract --strip-components 1 --file redis_7.0.15.orig.tar.gz
}

require() {
  [ -e "$RESP_TOOLS/$1/installed" ] && return
  echo "installing $RESP_TOOLS/$1" >&2
  mkdir -p "$RESP_TOOLS/$1"
  (cd "$RESP_TOOLS/$1"; "install_$1" >&2; touch installed)
}

require valkey
case $1 in
  clients) require clients ;;
  tcl_suite) require suite ;;
esac
# Valkey comes last, so that redis-cli and redis-benchmark are those of Redis if Redis is installed.
export PATH="$RESP_TOOLS/clients/bin:$PATH:$RESP_TOOLS/valkey/env/bin"
export RESP_TOOLS NODE_PATH="$RESP_TOOLS/clients/node_modules" PYTHONPATH="$benches"
exec python3 -m "resp.$1" "${@:2}"
