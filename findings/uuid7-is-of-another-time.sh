#!/usr/bin/env bash
# uuid7 0.1.0 (Python): the identifiers follow an early draft, so other libraries date them to the year 2199
#
# Guess:   A package of this name makes version 7 identifiers as RFC 9562 has them, with 48 bits of milliseconds first.
# Instead: It follows an early draft, which counts whole seconds and then their fractions. The version digit is 7, so
#          checks pass.
# Matters: Such identifiers are chosen to sort by time. Where one service uses this package and another any other, the
#          newest records are all of the first's.
. "$(dirname "$0")/lib/run.sh"
pypi uuid7==0.1.0 uuid7-standard==1.1.2 uuid-utils==1.3.0

python - >seen <<'PYTHON'
from datetime import datetime, timedelta, timezone
import uuid_extensions, uuid7, uuid_utils

noon = datetime(2026, 1, 1, 12, tzinfo=timezone.utc)
earlier = uuid_extensions.uuid7(int(noon.timestamp()) * 10**9)
later = uuid7.create(noon + timedelta(hours=1))
for label, id in ("uuid7, at 12:00         ", earlier), ("uuid7-standard, at 13:00", later):
    read = uuid_utils.UUID(str(id))
    time = datetime.fromtimestamp(read.timestamp / 1000, timezone.utc)
    print(f"{label} version {read.version}, read by uuid-utils as {time:%Y-%m-%d %H:%M}")
print("sorted by time:", str(earlier) < str(later))
PYTHON
expect_lines seen <<'END'
uuid7, at 12:00          version 7, read by uuid-utils as 2199-05-21 15:10
uuid7-standard, at 13:00 version 7, read by uuid-utils as 2026-01-01 13:00
sorted by time: False
END
