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
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(
            f"the time to live must be a number of seconds, a timedelta, or math.inf for never, not {ttl!r}"
        )
    if not seconds > 0:
        raise ValueError(f"the time to live must be positive, not {ttl}")
    return "off" if math.isinf(seconds) else f"{max(1, round(1000 * seconds))}ms"
