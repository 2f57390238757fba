#!/usr/bin/env bash
# pycrdt 0.14.13 (Python): text reads use character offsets but writes use byte offsets, which corrupts non-ASCII text
#
# Guess:   If text[6:12] is "closed", then text[6:12] = "open" replaces that word.
# Instead: Reading counts characters, and writing counts the bytes of UTF-8. Each é, ü or ß before a place moves what is
#          written there to the left.
# Matters: Programs that edit a shared text damage it for everybody in most languages but English. Count the bytes
#          before the place.
. "$(dirname "$0")/lib/run.sh"
pypi pycrdt==0.14.13

python - >seen <<'PYTHON'
from pycrdt import Doc, Text

def size(text):
    return len(text.encode())

for sign in ("Bar: closed", "Café: closed"):
    text, counted = Text(sign), Text(sign)
    Doc({"text": text, "counted": counted})

    start = sign.index("closed")
    print("replacing", text[start:start + 6], end=": ")
    text[start:start + 6] = "open"

    start = size(sign[:start])
    counted[start:start + size("closed")] = "open"
    print(text, "- with bytes counted:", counted)
PYTHON
expect_lines seen <<'END'
replacing closed: Bar: open - with bytes counted: Bar: open
replacing closed: Café:opend - with bytes counted: Café: open
END
