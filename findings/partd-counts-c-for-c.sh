#!/usr/bin/env bash
# partd 1.4.2 (Python): special characters are removed from keys, so C, C++ and C# collide
#
# Guess:   What is appended to the key "C++" is read from that key only.
# Instead: Each key is a file. Characters such as + and # are left out of its name, so three keys are one file.
# Matters: Groups of data are mixed, and counted more than once, without a word: also "3+4" and "34", or "a:b" and "ab".
#          partd.Dict, which keeps all in memory, has them apart. Make the keys of letters and digits.
. "$(dirname "$0")/lib/run.sh"
pypi partd==1.4.2

python - >seen <<'PYTHON'
import partd

for name, store in {"Dict": partd.Dict(), "File": partd.File("votes")}.items():
    votes = partd.Python(store)
    votes.append({"C": ["anna"], "C++": ["ben", "carl"], "C#": ["dora"]})
    print(f"{name}:", *(f"{key}: {' '.join(votes.get(key))}" for key in ("C", "C++", "C#")), sep=" | ")
PYTHON
expect_lines seen <<'END'
Dict: | C: anna | C++: ben carl | C#: dora
File: | C: anna ben carl dora | C++: anna ben carl dora | C#: anna ben carl dora
END
