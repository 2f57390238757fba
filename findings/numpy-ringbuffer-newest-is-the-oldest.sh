#!/usr/bin/env bash
# numpy-ringbuffer 0.2.2 (Python): of 20, 30 and 40 ms the newest is 10 ms, which was taken out before
#
# Guess:   buffer[-1] is the last element, as list(buffer)[-1] and buffer[-1:] are.
# Instead: It counts back from the end of the memory, not of what is in it. That is right only while the buffer is full; otherwise it
#          answers with what has left, or with what was never put there.
# Matters: The newest measurement is what such a buffer is most often asked for, and one is not full at the start, nor after anything
#          was taken out.
. "$(dirname "$0")/lib/run.sh"
pypi numpy==2.3.5 numpy-ringbuffer==0.2.2

python - >seen <<'PY'
from numpy_ringbuffer import RingBuffer

latencies = RingBuffer(capacity=4, dtype=int)
for latency in (10, 20, 30, 40):
    latencies.append(latency)
for _ in range(2):
    print([int(it) for it in latencies], "newest:", int(latencies[-1]), "and by a slice:", int(latencies[-1:][0]))
    latencies.popleft()
PY
expect_lines seen <<'END'
[10, 20, 30, 40] newest: 40 and by a slice: 40
[20, 30, 40] newest: 10 and by a slice: 40
END
