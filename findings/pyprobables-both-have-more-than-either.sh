#!/usr/bin/env bash
# pyprobables 0.7.1 (Python): one shop sold 3 lamps and another 2, and in common they have 5
#
# Guess:   The intersection of two counting Bloom filters counts an element as often as both have it: the lesser count, as
#          collections.Counter has it with &.
# Instead: It adds the counts, as the union does. Only what one of them lacks is 0.
# Matters: What replicas, caches or days have in common is estimated so, and is more than either of them holds.
. "$(dirname "$0")/lib/run.sh"
pypi pyprobables==0.7.1

python - >seen <<'PY'
from collections import Counter
from probables import CountingBloomFilter

sold = [Counter(lamp=3, chair=1), Counter(lamp=2)]
filters = [CountingBloomFilter(est_elements=100, false_positive_rate=0.001) for _ in sold]
for filter, counts in zip(filters, sold):
    for item, count in counts.items():
        filter.add(item, count)
one, other = filters
print("Counter:     in common", (sold[0] & sold[1])["lamp"], "lamps, in either", (sold[0] | sold[1])["lamp"])
print("pyprobables: in common", one.intersection(other).check("lamp"), "lamps, in either", one.union(other).check("lamp"))
PY
expect_lines seen <<'END'
Counter:     in common 2 lamps, in either 3
pyprobables: in common 5 lamps, in either 5
END
