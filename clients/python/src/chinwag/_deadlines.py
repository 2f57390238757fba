"""The deadlines of writes, after which no node orders a write that the network has delayed.

A deadline is in the cluster's ordering time, which the header `Chinwag-Time` of each response has. The
client's wall clock plays no part.
"""

import math
import time

# The target of the request with which a new or idle client learns the time.
TIME_TARGET = "/health/live"
# The share of a timeout in which a write may be ordered. The rest covers the nodes' differing clocks.
_TIMEOUT_SHARE = 7 / 8
# The estimate runs this much slower than the client's clock, which exceeds the drift of a working clock.
_RATE = 0.999
# After this many seconds, the estimate lags by a noticeable part of the shortest timeout.
_READING_AGE_MAX = 300


class OrderingClock:
    """A lower bound on the ordering time. A deadline can therefore pass too early, but not too late."""

    def __init__(self) -> None:
        # Whether a gateway has responded, even one that does not know the time.
        self._has_response = False
        # A time in milliseconds that the cluster had reached at a value of `time.monotonic`.
        self._reading: tuple[float, float] | None = None

    def needs_response(self) -> bool:
        """Returns True if the client should ask for the time before it writes."""
        if self._reading is None:
            return not self._has_response
        return time.monotonic() - self._reading[1] > _READING_AGE_MAX

    def record(self, header: str | None, sent_at: float) -> None:
        """Records the header `Chinwag-Time` of a response that has just arrived.

        The ordering time is now between the header's time and that time plus the round trip. An estimate in
        this range stays, so a delayed response does not set the estimate back.
        """
        if header and header.isdecimal():
            now, earliest = time.monotonic(), int(header)
            estimate = self._time_ms(now)
            if estimate is None or not earliest <= estimate <= earliest + 1000 * (now - sent_at):
                estimate = earliest
            self._reading = (estimate, now)
        self._has_response = True

    def deadline_header(self, timeout: float) -> dict[str, str]:
        """Returns the header for a write whose sender gives up in `timeout` seconds, if the time is known."""
        now_ms = self._time_ms(time.monotonic())
        if now_ms is None or math.isinf(timeout):
            return {}
        return {"Chinwag-Deadline": str(int(now_ms + 1000 * _TIMEOUT_SHARE * timeout))}

    def _time_ms(self, now: float) -> float | None:
        if self._reading is None:
            return None
        time_ms, read_at = self._reading
        return time_ms + 1000 * _RATE * (now - read_at)
