#!/usr/bin/env bash
# etcd 3.4.23 and etcd3 for JavaScript and Python: the clients use different keys for the same lock name, so three clients can hold the lock at once
#
# Guess:   A lock's name locks out whoever uses the same etcd.
# Instead: etcdctl and Go's library keep the lock job in a key under job/, etcd3 1.1.2 for JavaScript in the key job
#          itself, and etcd3 0.12.0 for Python in /locks/job.
# Matters: A service in one language never waits for one in another, and nobody is told.
. "$(dirname "$0")/lib/run.sh"
. "$lib/etcd.sh"
pypi etcd3==0.12.0 protobuf==7.37.0
npm_packages etcd3@1.1.2

serve etcdctl etcdctl lock job
PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python serve python python -c "
import etcd3, time
print(etcd3.client(port=$etcd).lock('job', ttl=60).acquire(timeout=5), flush=True)
time.sleep(60)"
cat >lock.js <<JS
const { Etcd3 } = require('etcd3');
new Etcd3({ hosts: '127.0.0.1:$etcd' }).lock('job').ttl(60).acquire().then(() => console.log('True'), console.log);
JS
serve node node lock.js

await 60 grep -q . etcdctl.log
await 60 grep -q . python.log
await 60 grep -q . node.log
expect "etcdctl holds job with" "job/" "$(sed 's/[^/]*$//' etcdctl.log)"
expect "Python's etcd3 holds job" True "$(tail -n 1 python.log)"
expect "Node's etcd3 holds job" True "$(cat node.log)"
expect "keys at once" "/locks/job job job/" \
  "$(etcdctl get --from-key --keys-only '' | grep . | sed 's/^job\/.*/job\//' | paste -sd' ')"
