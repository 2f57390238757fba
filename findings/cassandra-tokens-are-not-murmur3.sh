#!/usr/bin/env bash
# cassandra-driver 3.30.1 and mmh3 5.3.2 (Python): standard MurmurHash3 matches Cassandra's token for "andrew", but not for "andré"
#
# Guess:   The token of Murmur3Partitioner is the first half of murmur3 x64 128 with seed 0, as any library computes it.
# Instead: Cassandra takes the bytes after the last full sixteen as signed, so most keys with a byte from 128 on among
#          those have another token. Of bigint keys the first is 32,768.
# Matters: Who places, splits or compares data by token with a general library passes every test with ASCII keys and
#          small numbers, and later looks for some rows on the wrong replicas.
. "$(dirname "$0")/lib/run.sh"
pypi cassandra-driver==3.30.1 mmh3==5.3.2

python - >seen <<'PYTHON'
import struct
import mmh3
from cassandra.metadata import Murmur3Token


def agree(key):
    return Murmur3Token.from_key(key).value == mmh3.hash64(key)[0]


for text in ("andrew", "andré"):
    print(f"text {text!r}: {'the same token' if agree(text.encode()) else 'another token'}")
bigint = [agree(struct.pack(">q", number)) for number in range(65_536)]
print(f"bigint: the first that differs is {bigint.index(False)}; {bigint.count(False)} of 65536 do")
PYTHON
expect_lines seen <<'END'
text 'andrew': the same token
text 'andré': another token
bigint: the first that differs is 32768; 32768 of 65536 do
END
