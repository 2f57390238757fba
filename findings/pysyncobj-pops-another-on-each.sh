#!/usr/bin/env bash
# pysyncobj 0.3.17 (Python): pop() on a replicated set removes a different element on each replica
#
# Guess:   ReplSet.pop() takes the same element out on every server, as Raft gives all of them the same operations in
#          the same order.
# Instead: The operation is "take any", and each server does that for itself. Which one it is depends on how Python
#          hashes text, and that differs from process to process.
# Matters: The replicas stay different. After a change of the leader, jobs that were done are done again, and others
#          never. Choose an element first, and then remove() that one.
. "$(dirname "$0")/lib/run.sh"
pypi pysyncobj==0.3.17

cat >server.py <<'PYTHON'
import os, sys, time
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.batteries import ReplCounter, ReplSet

how, me, *others = sys.argv[1:]
jobs, done = ReplSet(), ReplCounter()
patient = SyncObjConf(raftMinTimeout=1.5, raftMaxTimeout=3)
cluster = SyncObj(f"127.0.0.1:{me}", [f"127.0.0.1:{port}" for port in others], patient, consumers=[jobs, done])
if me < min(others):
    cluster.waitReady()
    for job in range(20):
        jobs.add(f"job {job}", sync=True)
    for _ in range(10):
        if how == "pop":
            jobs.pop(sync=True)
        else:
            jobs.remove(min(jobs.rawData()), sync=True)
    done.inc(sync=True)
while not done.get():
    time.sleep(0.01)
with open("part" + me, "w") as file:
    print(*sorted(jobs.rawData()), sep=", ", file=file)
os.rename(file.name, f"{how}/{me}")
while len(os.listdir(how)) < 3:
    time.sleep(0.01)
os._exit(0)
PYTHON
for how in pop remove; do
  mkdir "$how"
  ports=("$(free_port)" "$(free_port)" "$(free_port)")
  for i in 0 1 2; do serve "server-$how-$i" python server.py "$how" "${ports[@]:i}" "${ports[@]:0:i}"; done
  for port in "${ports[@]}"; do await 60 test -e "$how/$port"; done
  echo "$how(): jobs left on each server: $(tr , '\n' <"$how/$port" | wc -l), different sets of them:" \
    "$(sort -u "$how"/* | wc -l)"
done >seen
expect_lines seen <<'END'
pop(): jobs left on each server: 10, different sets of them: 3
remove(): jobs left on each server: 10, different sets of them: 1
END
