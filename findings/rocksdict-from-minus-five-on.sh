#!/usr/bin/env bash
# rocksdict 0.3.29 (Python): negative floating-point keys sort incorrectly, so range scans return the wrong keys
#
# Guess:   RocksDB keeps keys sorted, so keys(from_key=x) returns x and what is greater, whether whole numbers or not.
# Instead: Whole numbers are sorted by value, others by their bytes. A minus is a bit at the front, so that negative
#          numbers stand after all positive ones, and the smallest comes last.
# Matters: Ranges of measurements, coordinates or balances are right until the first negative one. Use whole numbers as
#          keys, such as thousandths.
. "$(dirname "$0")/lib/run.sh"
pypi rocksdict==0.3.29

python - >seen <<'PYTHON'
from rocksdict import Rdict

for temperatures in (-12, -3, 0, 4, 21), (-12.5, -3.0, 0.0, 4.5, 21.0):
    store = Rdict(f"of-{type(temperatures[0]).__name__}")
    for temperature in temperatures:
        store[temperature] = "measured"
    print("all:", *store.keys())
    for least in -5, 0:
        print(f"from {least} on:", *store.keys(from_key=type(temperatures[0])(least)))
PYTHON
expect_lines seen <<'END'
all: -12 -3 0 4 21
from -5 on: -3 0 4 21
from 0 on: 0 4 21
all: 0.0 4.5 21.0 -3.0 -12.5
from -5 on: -12.5
from 0 on: 0.0 4.5 21.0 -3.0 -12.5
END
