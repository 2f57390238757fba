#!/usr/bin/env bash
# crdts 0.0.4 (Python): a replicated list drops duplicate items, and its replicas can disagree on the order
#
# Guess:   An RGArray is a list: it has what was appended, equal items too, and the same order on every replica.
# Instead: It tells items apart by their value alone, although each also has a time and a writer. Of equal ones every
#          replica keeps the one that it saw first.
# Matters: Lists of letters, amounts or commands lose items, and replicas stay different once they know all updates.
#          Append values that are unique, or take the package's FIArray, which keeps both.
. "$(dirname "$0")/lib/run.sh"
pypi crdts==0.0.4

python - >seen <<'PYTHON'
from crdts import FIArray, RGArray

for kind in (FIArray, RGArray):
    word = kind()
    for letter in "hello":
        word.append(letter, "anna")
    print(f"{kind.__name__}:", *word.read())

anna = RGArray()
ben = RGArray.unpack(anna.pack())
of_anna = [anna.append("stop", "anna")]
of_ben = [ben.append("start", "ben"), ben.append("stop", "ben")]
for update in of_ben:
    anna.update(update)
for update in of_anna:
    ben.update(update)
print("anna:", *anna.read())
print("ben: ", *ben.read())
PYTHON
expect_lines seen <<'END'
FIArray: h e l l o
RGArray: h e l o
anna: stop start
ben:  start stop
END
