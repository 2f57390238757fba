#!/usr/bin/env bash
# Measures how long a Redis replica lags after a network partition of 14 s. Compares real packet loss between two network
# namespaces with the emulation of `chinwag experiment run --store redis`.
# Requires root, redis-server, iproute2, nftables, and chinwag on the PATH.
set -euo pipefail
out=$(mktemp -d)
namespaces=(chinwag-primary chinwag-replica)
clean_up() {
  for namespace in "${namespaces[@]}"; do
    ip netns pids "$namespace" | xargs --no-run-if-empty kill || true
    ip netns delete "$namespace"
  done
  rm -rf "$out"
} 2>/dev/null
trap clean_up EXIT
within() { ip netns exec "chinwag-$1" "${@:2}"; }

for namespace in "${namespaces[@]}"; do ip netns add "$namespace"; done
ip link add one netns chinwag-primary type veth peer name two netns chinwag-replica
for namespace in "${namespaces[@]}"; do ip -n "$namespace" link set lo up; done
ip -n chinwag-primary address add 10.77.0.1/24 dev one
ip -n chinwag-replica address add 10.77.0.2/24 dev two
ip -n chinwag-primary link set one up
ip -n chinwag-replica link set two up
redis=(redis-server --protected-mode no --save '' --dir "$out" --daemonize yes --logfile "$out/log")
within primary "${redis[@]}" --bind 10.77.0.1 --repl-diskless-sync-delay 0
within replica "${redis[@]}" --bind 10.77.0.2 --replicaof 10.77.0.1 6379
query() { within "$1" redis-cli -h "$2" "${@:3}"; }
write() { query primary 10.77.0.1 set key "$1" >/dev/null; }
until query replica 10.77.0.2 info replication | grep -q master_link_status:up; do sleep 0.1; done

write before
# Drop packets at the receiver, because a sender that sees a local drop retries immediately.
for namespace in "${namespaces[@]}"; do
  ip netns exec "$namespace" nft 'add table inet cut; add chain inet cut in { type filter hook input priority 0; };
    add rule inet cut in iifname { one, two } drop'
done
for ((second = 0; second < 14; second++)); do write "$second"; sleep 1; done
for namespace in "${namespaces[@]}"; do ip netns exec "$namespace" nft delete table inet cut; done
healed=$(date +%s%N)
until [ "$(query replica 10.77.0.2 get key)" = 13 ]; do sleep 0.01; done
echo "real partition:      the replica converged $((($(date +%s%N) - healed) / 1000000)) ms after the partition healed"

cat >"$out/cut.toml" <<'TOML'
name = "cut"
duration = "20s"

[[step]]
at = "3s"
partition = [["node0"], ["node1"]]

[[step]]
at = "17s"
heal = true
TOML
printf "emulated partition:  "
chinwag experiment run "$out/cut.toml" --store redis --nodes 2 --rate 50 --consistency one --verbose --out "$out" |
  grep "^Convergence"
