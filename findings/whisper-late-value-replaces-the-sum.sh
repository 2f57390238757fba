#!/usr/bin/env bash
# whisper 1.1.10 (Python): a late data point replaces the aggregated sum of its interval
#
# Guess:   Graphite's files add up what belongs to one minute, so a late value is added, or refused.
# Instead: Sums are made on the way from the finest archive to the next. A value too old for the finest goes straight to
#          the next one, and takes the place of the sum that is there.
# Matters: Whoever sends values later, after an outage longer than the finest archive reaches back, destroys what was
#          right. Of several late values for a minute only the last is left. Add them up before sending.
. "$(dirname "$0")/lib/run.sh"
pypi whisper==1.1.10

python - >seen <<'PYTHON'
import whisper

noon = 1_700_049_600
# Ten-second values for an hour, then minutes for a day.
whisper.create("requests.wsp", [(10, 360), (60, 1440)], xFilesFactor=0, aggregationMethod="sum")
for second in range(0, 60, 10):
    whisper.update("requests.wsp", 10, noon + second, now=noon + second)


def show(label):
    now = noon + 2 * 3600
    (_, _, step), values = whisper.fetch("requests.wsp", noon - 60, noon, now=now)
    print(f"{label} {values[0]:.0f} requests in {step} s")


show("two hours later:       ")
whisper.update("requests.wsp", 1, noon + 30, now=noon + 2 * 3600)
show("after one late request:")
PYTHON
expect_lines seen <<'END'
two hours later:        60 requests in 60 s
after one late request: 1 requests in 60 s
END
