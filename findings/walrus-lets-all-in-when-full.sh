#!/usr/bin/env bash
# walrus 0.9.8 (Python): a list slice that ends at 0 returns the whole list
#
# Guess:   guests[:free] are as many guests as there are free seats, as with any list in Python.
# Instead: In a list that is kept in Redis, 0 as the end of a slice is taken for no end, and the slice is the whole list.
# Matters: How many to take is often computed: free workers, what is left of a limit, or what is in stock. It goes wrong
#          when there is nothing left. Ask for 0 before.
. "$(dirname "$0")/lib/run.sh"
. "$lib/redis.sh"
pypi walrus==0.9.8 redis==8.2.1

python - "$redis" >seen <<'PYTHON'
import sys
from walrus import Database

names = ["anna", "ben", "carl", "dora", "eve"]
guests = Database(port=int(sys.argv[1]), decode_responses=True).List("guests")
guests.extend(names)
for free in 2, 1, 0:
    print(f"free: {free}, in Python: {names[:free]}, in walrus: {guests[:free]}")
PYTHON
expect_lines seen <<'END'
free: 2, in Python: ['anna', 'ben'], in walrus: ['anna', 'ben']
free: 1, in Python: ['anna'], in walrus: ['anna']
free: 0, in Python: [], in walrus: ['anna', 'ben', 'carl', 'dora', 'eve']
END
