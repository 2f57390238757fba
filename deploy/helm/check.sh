#!/usr/bin/env bash
# Checks the Helm chart without a cluster. Requires helm and kubernetes-validate.
set -euo pipefail
cd "$(dirname "$0")/chinwag"
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

fail() { echo "error: $*" >&2 && exit 1; }
contains() { grep -qF -- "$2" "$1" || fail "$1 does not contain: $2"; }
lacks() { if grep -E -- "$2" "$1"; then fail "$3"; fi; }
render() { helm template chinwag . --values ci/all-values.yaml "$@"; }
rejects() {
  if render --set "$1" >"$out/error" 2>&1; then fail "the chart accepts $1"; fi
  contains "$out/error" "$2"
}

version=$(sed -n 's/^version = "\(.*\)"/\1/p' ../../../Cargo.toml)
[ "$(grep -cxE "(version|appVersion): $version" Chart.yaml)" = 2 ] || fail "Chart.yaml does not have the version $version"

helm lint . --strict --quiet --values ci/all-values.yaml
helm template chinwag . >"$out/default.yaml"
# The validator has no schema for the ServiceMonitor, which is a custom resource.
render --set serviceMonitor.enabled=false >"$out/all.yaml"
kubernetes-validate --strict --quiet "$out"/*.yaml

contains "$out/all.yaml" 'CHINWAG_MEMORY, value: 1075MiB'
contains "$out/all.yaml" 'read_repair = \"off\"\nrepair_bandwidth = 33554432\n'
lacks "$out/all.yaml" '0\.0\.0\.0' "a listener is unreachable over IPv6"
diff <(render --set replicas=3 | grep -v ' replicas:') <(render --set replicas=9 | grep -v ' replicas:') ||
  fail "scaling changes more than the replica count, and would restart the pods"

# deploy/kubernetes/e2e/scenario.py checks when the Job runs, which depends on the objects in a cluster.
render --show-only templates/job.yaml >"$out/job"
for part in 'name: chinwag-init-1' 'resource-policy: keep' 'automountServiceAccountToken: false' own-secret CHINWAG_TLS_KEY nodeAffinity; do
  contains "$out/job" "$part"
done
lacks "$out/job" helm.sh/hook "with --wait, a hook would wait for the pods, which wait for the hook"
lacks "$out/job" ttlSecondsAfterFinished "the record of the cluster's creation would expire"
lacks "$out/job" '^ {8}app.kubernetes.io/name: chinwag$|podAntiAffinity' "the Job's pod is treated as a node"
diff "$out/job" <(render --show-only templates/job.yaml --set replicas=9,settings.log=debug) ||
  fail "scaling or a setting changes the Job, which Kubernetes rejects"
render --set createCluster=false >"$out/existing"
lacks "$out/existing" '^kind: Job' "createCluster=false does not omit the Job"

rejects replicas=2 'at least replicationFactor'
rejects replicaCount=5 replicaCount
rejects resources.limits.memory=1G memory
rejects settings.n=5 'set replicationFactor'
rejects serviceMonitor.tokenSecret= tokenSecret
