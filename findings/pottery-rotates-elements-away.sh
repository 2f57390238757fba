#!/usr/bin/env bash
# pottery 3.0.1 (Python): rotating a queue by more than its length loses elements
#
# Guess:   A RedisDeque does what Python's deque does, for which four steps are one more than a full turn.
# Instead: It appends the first four, of which there are only three, and then cuts off four at the front.
# Matters: Whoever takes turns by turning a queue as far as the work went loses workers, for every client and for good.
#          Take the number of steps modulo the length.
. "$(dirname "$0")/lib/run.sh"
. "$lib/redis.sh"
pypi pottery==3.0.1 redis==8.2.1

python -W ignore - "$redis" >seen <<'PYTHON'
import sys
from collections import deque
from pottery import RedisDeque
from redis import Redis

names = ["anna", "ben", "carla"]
for steps in (1, 4, 7):
    here = deque(names)
    shared = RedisDeque(names, redis=Redis(port=int(sys.argv[1])), key=f"turns-{steps}")
    here.rotate(-steps)
    shared.rotate(-steps)
    print(steps, "to the left: deque", list(here), "RedisDeque", list(shared))
PYTHON
expect_lines seen <<'END'
1 to the left: deque ['ben', 'carla', 'anna'] RedisDeque ['ben', 'carla', 'anna']
4 to the left: deque ['ben', 'carla', 'anna'] RedisDeque ['ben', 'carla']
7 to the left: deque ['ben', 'carla', 'anna'] RedisDeque []
END
