#!/usr/bin/env bash
# rolling 0.5.0 (Python): the most frequent state of each window, collected in a list, is none at all
#
# Guess:   Mode yields the set of the most frequent values of each window, and a list of them has all.
# Instead: Each set goes on being used for the windows that follow: once they are over it is empty, unless its values were frequent
#          at the end. Whoever looks at each set at once sees what is right.
# Matters: The states of a member over time, or the codes of its answers, are summed up so, and a list, a data frame or a file is
#          made of the result.
. "$(dirname "$0")/lib/run.sh"
pypi rolling==0.5.0

python - >seen <<'PY'
from rolling import Mode

states = ["up", "up", "up", "down", "down", "down"]
print("each at once:  ", [sorted(modes) for modes in Mode(states, 3)])
print("list, and then:", [sorted(modes) for modes in list(Mode(states, 3))])
PY
expect_lines seen <<'END'
each at once:   [['up'], ['up'], ['down'], ['down']]
list, and then: [[], [], [], ['down']]
END
