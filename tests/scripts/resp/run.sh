#!/usr/bin/env bash
# Checks the Redis-protocol front end with outside software.
#
# Usage: tests/scripts/resp/run.sh applications|clients|cluster_checks|differential|tcl_suite|throughput BINARY [OPTIONS]
#
# The first run installs pinned tools into $RESP_TOOLS (default: target/resp-tools). It needs micromamba and
# Python 3.11. `applications`, `clients` and `cluster_checks` also need npm. `applications` needs Debian 12 and
# redis-server. `tcl_suite` needs tclsh and the package sources of Debian 12.
set -euo pipefail
[ $# -ge 2 ] || { sed -n '2,8s/^# \?//p' "$0" >&2; exit 2; }
scripts=$(realpath "$(dirname "$0")/..")
RESP_TOOLS=$(realpath -m "${RESP_TOOLS:-$scripts/../../target/resp-tools}")

install_valkey() { micromamba create --yes --quiet --prefix "$PWD/env" --channel conda-forge valkey-server=9.1.0; }

install_clients() {
  python3 -m venv .
  bin/pip install --quiet --no-compile redis==8.2.1 valkey-glide-sync==2.6.0
  npm install --silent --prefix . redis@6.4.0 ioredis@6.2.0
}

# Unpacks Debian's packages, and those of their dependencies that the system lacks, without installing them.
install_applications() {
  python3 -m venv .
  bin/pip install --quiet --no-compile redis==8.2.1 Django==5.2.20 django-redis==7.0.0 Flask==3.1.3 cachelib==0.17.2 \
    Flask-Caching==2.5.1 Flask-Session==0.8.0 launchdarkly-server-sdk==9.21.1 limits==5.8.0 rq==3.1.0
  npm install --silent --prefix . redis@6.4.0 ioredis@6.2.0 keyv@5.6.0 @keyv/redis@5.1.6 express@5.3.0 \
    express-session@1.19.0 connect-redis@11.0.0 rate-limiter-flexible@11.7.1
  mkdir -p debs/partial
  apt-get -qq -o Debug::NoLocking=true -o "Dir::Cache::Archives=$PWD/debs" install --download-only --reinstall \
    --no-install-recommends php8.2-{cli,igbinary,mbstring,redis} php-illuminate-{cache,container,redis} \
    {,lib}ruby3.1 ruby-{activesupport,rack-attack,redis} prometheus-redis-exporter
  for package in debs/*.deb; do dpkg --extract "$package" .; done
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
packages=$RESP_TOOLS/clients
case $1 in
  applications) require applications; packages=$RESP_TOOLS/applications ;;
  clients | cluster_checks) require clients ;;
  tcl_suite) require suite ;;
esac
# Valkey comes last, so that redis-cli and redis-benchmark are those of Redis if Redis is installed.
export PATH="$packages/bin:$packages/usr/bin:$PATH:$RESP_TOOLS/valkey/env/bin"
export RESP_TOOLS NODE_PATH="$packages/node_modules" PYTHONPATH="$scripts"
exec python3 -m "resp.$1" "${@:2}"
