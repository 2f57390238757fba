#!/usr/bin/env bash
# clandestined 1.1.0 (Python): with three replicas in two zones, two replicas are placed on the same server
#
# Guess:   A Cluster with replicas=3 names three servers for each key, as there are six.
# Instead: It goes round the zones and takes each zone's best server for the key. Where it comes to a zone again, that
#          is the same server again.
# Matters: A server that fails takes two of three copies with it, and a majority. Have as many zones as replicas, or
#          rank the servers yourself.
. "$(dirname "$0")/lib/run.sh"
pypi clandestined==1.1.0

python - >seen <<'PYTHON'
from clandestined import Cluster

servers = {f"{zone}{number}": {"zone": zone} for zone in ("east", "west") for number in (1, 2, 3)}
cluster = Cluster(servers, replicas=3)
for key in ("anna", "ben", "carla"):
    print(f"{key}:", *cluster.find_nodes(key))
distinct = [len(set(cluster.find_nodes(str(key)))) for key in range(1000)]
print("keys of 1000 that are on three servers:", distinct.count(3))
PYTHON
expect_lines seen <<'END'
anna: east3 west1 east3
ben: west1 east3 west1
carla: west3 east1 west3
keys of 1000 that are on three servers: 0
END
