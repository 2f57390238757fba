#!/usr/bin/env bash
# crdt-merge 0.11.0 (Python): updating one column can restore an old value in another column on one replica
#
# Guess:   merge() gives the same table in whatever order three of them are merged, as its documentation says.
# Instead: A row has one time for all its columns. Merged with the row that has the address, the old number counts as
#          being as new as the address, and then wins against the new number.
# Matters: Replicas that know the same rows differ for good, and some have lost an update. A LWWMap in the same package
#          keeps a time for each field, and is right.
. "$(dirname "$0")/lib/run.sh"
pypi crdt-merge==0.11.0

python -W ignore - >seen <<'PYTHON'
from functools import reduce
from crdt_merge import LWWMap, merge

old = {"id": "ben", "_ts": 1, "phone": "111"}
new = {"id": "ben", "_ts": 2, "phone": "222"}
mail = {"id": "ben", "_ts": 3, "mail": "ben@home"}

def fields(row):
    fields = LWWMap()
    for name in row.keys() - {"id", "_ts"}:
        fields.set(name, row[name], row["_ts"])
    return fields

for order in [old, new, mail], [old, mail, new]:
    [ben] = reduce(lambda a, b: merge(a, b, key="id"), [[row] for row in order])
    print("merge:", ben["phone"], ben["mail"], end="; ")
    ben = reduce(LWWMap.merge, map(fields, order))
    print("LWWMap:", ben.get("phone"), ben.get("mail"))
PYTHON
expect_lines seen <<'END'
merge: 222 ben@home; LWWMap: 222 ben@home
merge: 111 ben@home; LWWMap: 222 ben@home
END
