#!/usr/bin/env bash
# vectorclock 0.5.3 (Python): tie-breaking is not transitive, so the winning version depends on the arrival order
#
# Guess:   compare(other, tiebreak=True) orders versions the same way everywhere, so all replicas keep the same winner.
# Instead: Two versions have one order, three may have none: a is before b, b before c, and c before a. Ties go to the
#          higher counter and then to the clock as text; causal order knows nothing of either.
# Matters: Replicas that keep "the later one" of what arrives differ for good, and one keeps a although b was written in
#          the knowledge of a. Break ties of siblings, never of a running winner.
. "$(dirname "$0")/lib/run.sh"
pypi vectorclock==0.5.3

python - >seen <<'PYTHON'
from functools import reduce
from vectorclock.vectorclock import VectorClock

versions = {
    "a": VectorClock({"x": 50, "y": 9}),
    "b": VectorClock({"x": 50, "y": 10}),
    "c": VectorClock({"x": 50, "y": 5, "z": 3}),
}


def later(kept, arrived):
    return kept if versions[kept].compare(versions[arrived], tiebreak=True) > 0 else arrived


print("b was written knowing a:", versions["a"] < versions["b"])
for arrival in ("abc", "acb", "bca"):
    print("arrived as", *arrival, "- kept:", reduce(later, arrival))
PYTHON
expect_lines seen <<'END'
b was written knowing a: True
arrived as a b c - kept: c
arrived as a c b - kept: b
arrived as b c a - kept: a
END
