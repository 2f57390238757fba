"""Conversions between Python values and their forms in the HTTP API."""

import base64
import math
from datetime import timedelta

Data = str | bytes
Ttl = float | timedelta


def to_bytes(data: Data, name: str) -> bytes:
    """Encodes a str as UTF-8, or copies a bytes-like object. `name` describes `data` in the error."""
    try:
        return data.encode() if isinstance(data, str) else bytes(memoryview(data))
    except TypeError:
        error = TypeError(f"the {name} must be bytes or str, not {type(data).__name__}")
        error.add_note("hint: Serialize the object first, for example with `json.dumps`.")
        raise error from None


def encode(data: Data, name: str) -> object:
    """Returns the JSON form of arbitrary bytes. `name` describes `data` in the error."""
    return {"base64": base64.b64encode(to_bytes(data, name)).decode()}


def decode(data: str | dict[str, str]) -> bytes:
    return data.encode() if isinstance(data, str) else base64.b64decode(data["base64"])


def format_ttl(ttl: Ttl) -> str:
    return format_limit(ttl, "time to live")


def format_limit(limit: float | timedelta, name: str) -> str:
    """Formats a positive duration for a query. `math.inf` stands for no limit."""
    seconds = limit.total_seconds() if isinstance(limit, timedelta) else limit
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(
            f"the {name} must be a number of seconds, a timedelta, or math.inf for no limit, not {limit!r}"
        )
    if not seconds > 0:
        raise ValueError(f"the {name} must be positive, not {limit}")
    return "off" if math.isinf(seconds) else f"{max(1, round(1000 * seconds))}ms"
