#!/usr/bin/env bash
# Tests the Helm chart on a real one-node Kubernetes cluster, which runs in its own network, mount and PID namespaces
# and ends with this script.
#
# Usage: deploy/kubernetes/e2e/run.sh OLD_BINARY NEW_BINARY [COMMAND...]
#
# The binaries become the images chinwag:old and chinwag:new. COMMAND defaults to scenario.py; pass `bash` to explore.
# Tools and logs are kept in $E2E_DIR (default: target/e2e). Requires root on Debian, micromamba, gcc, openssl,
# iproute2 and Python 3.11.
set -euo pipefail
[ $# -ge 2 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
here=$(realpath "$(dirname "$0")")
old=$(realpath -e "$1")
new=$(realpath -e "$2")
cache=$(realpath -m "${E2E_DIR:-$here/../../../target/e2e}")
state=$cache/state
export PATH=$cache/env/bin:$cache/debian/usr/bin:$cache/debian/usr/sbin:$PATH
export KUBECONFIG=$state/kubeconfig CONTAINERD_NAMESPACE=k8s.io

install_tools() {
  mkdir -p "$cache"
  [ -x "$cache/env/bin/helm" ] || micromamba create --quiet --yes --prefix "$cache/env" --channel conda-forge \
    kubernetes-{server,node,client}=1.34.3 kubernetes-helm=4.2.0 etcd coredns=1.8.4
  [ -d "$cache/debian" ] || (
    cd "$cache"
    apt-get download -qq containerd runc containernetworking-plugins
    for package in *.deb; do dpkg --extract "$package" debian; done
  )
}

start() { "$@" >"$state/$1.log" 2>&1 & }

retry() {
  local deadline=$((SECONDS + 300))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || { echo "error: timed out waiting for '$*'; see the logs in $state" >&2 && exit 1; }
    sleep 2
  done
}

isolate() {
  # The kubelet would change these parameters for the whole machine, so it sees files with the values that it wants.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    install -D /dev/stdin "sysctl/${setting%=*}" <<<"${setting#*=}"
    [ ! -e "/proc/sys/${setting%=*}" ] || mount --bind {sysctl,/proc/sys}/"${setting%=*}"
  done
  for directory in /run /var/lib; do mount -t tmpfs none "$directory"; done
  mkdir log
  mount --bind log /var/log
  mount --make-rshared /
  ip link set lo up
  ip link add pods address 02:00:00:00:00:01 up type bridge
  ip address add 10.88.0.1/24 dev pods
  ip route add default dev pods
  # There is no kube-proxy, so the API server listens directly on the address of the `kubernetes` service.
  ip address add 10.89.0.1/32 dev lo
}

start_kubernetes() {
  local token
  token=$(openssl rand -hex 16)
  echo "$token,admin,1,system:masters" >tokens
  openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -addext subjectAltName=IP:10.89.0.1 \
    -addext basicConstraints=critical,CA:FALSE -keyout key -out cert 2>/dev/null
  for file in "$here"/config/*; do sed "s|@CACHE@|$cache|; s|@TOKEN@|$token|" "$file" >"${file##*/}"; done
  chmod 600 kubeconfig
  install -D -t cni pods.conflist

  start etcd --data-dir etcd --unsafe-no-fsync
  start containerd --config containerd.toml
  start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.88.0.1 --secure-port 443 \
    --tls-cert-file cert --tls-private-key-file key --token-auth-file tokens --authorization-mode RBAC \
    --service-account-key-file cert --service-account-signing-key-file key --service-account-issuer local \
    --service-cluster-ip-range 10.89.0.0/24 --kubelet-preferred-address-types InternalIP
  retry kubectl get --raw /readyz
  start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --root-ca-file cert \
    --service-account-private-key-file key --flex-volume-plugin-dir /run/volume-plugins
  start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
  start kubelet --kubeconfig kubeconfig --config kubelet.yaml --root-dir "$state/kubelet" --node-ip 10.88.0.1 \
    --hostname-override worker --node-labels topology.kubernetes.io/zone=east
  kubelet_pid=$!
  start coredns -conf Corefile
  retry kubectl wait --for=condition=Ready node/worker
  kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
  # There is no volume provisioner either.
  for index in {1..24}; do
    mkdir -p "volumes/$index"
    sed "s|@INDEX@|$index|" volume.yaml
  done | kubectl create --filename -
}

# Imports the image TAG, which runs BINARY and has the layout of the Dockerfile.
import_image() {
  local tag=$1 binary=$2 digest
  install -D "$binary" image/root/usr/local/bin/chinwag
  install -D /dev/stdin image/root/etc/nsswitch.conf <<<'hosts: files dns'
  { ldd "$binary" 2>/dev/null | grep -o '/[^ ]*' || true; } | xargs -r cp --dereference --parents -t image/root
  tar -C image/root -cf image/layer.tar .
  digest=$(sha256sum <image/layer.tar | cut -d' ' -f1)
  sed "s|@DIGEST@|$digest|; s|@ARCH@|$(dpkg --print-architecture)|" image.json >image/config.json
  printf '[{"Config": "config.json", "RepoTags": ["%s"], "Layers": ["layer.tar"]}]' "$tag" >image/manifest.json
  tar -C image -c manifest.json config.json layer.tar | ctr images import -
  rm -r image
}

# The cgroups of the containers would outlive the namespaces.
delete_containers() {
  kill "$kubelet_pid"
  ctr tasks list --quiet | xargs -r ctr tasks delete --force
}

if [ $$ != 1 ]; then
  install_tools
  exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$@"
fi

unset {http,https}_proxy {HTTP,HTTPS}_PROXY
rm -rf "$state"
install -d -m 700 "$state"
cd "$state"
isolate
start_kubernetes >setup.log
trap 'delete_containers >/dev/null 2>&1 || true' EXIT
{
  gcc -x c -static -o pause - <<<'int pause(void); int main(void) { for (;;) pause(); }'
  import_image localhost/pause:1 pause
  import_image chinwag:old "$old"
  import_image chinwag:new "$new"
} >>setup.log
echo "Kubernetes started in $SECONDS s. Its logs are in $state."
shift 2
cd "$OLDPWD"
"${@:-$here/scenario.py}"
