"""Formats Python values as the `--set` arguments of the program, which validates them."""

import json
import os
from collections.abc import Iterable, Mapping
from datetime import timedelta

import numpy

_UNITS = {"s": timedelta(seconds=1), "ms": timedelta(milliseconds=1)}


def to_arguments(settings: Mapping[str, object]) -> list[str]:
    return [f"--set={path}={value}" for path, value in to_assignments(settings)]


def to_assignments(settings: Mapping[str, object]) -> list[tuple[str, str]]:
    return [(path, _to_toml(value, path)) for path, value in settings.items()]


def _to_toml(value: object, path: str) -> str:
    match value:
        case numpy.timedelta64():
            return _to_toml(value.astype("timedelta64[us]").item(), path)
        case numpy.floating():
            return _to_toml(float(str(value)), path)  # `item` would add digits to a float32.
        case numpy.generic():
            return _to_toml(value.item(), path)
        case float():
            # NumPy returns whole numbers as floats, which a setting such as `n` would reject.
            return repr(value).removesuffix(".0")
        case bool() | int() | str():
            return json.dumps(value, ensure_ascii=False)
        case timedelta():
            whole = (f'"{value // length}{unit}"' for unit, length in _UNITS.items() if not value % length)
            return next(whole, f'"{value // timedelta(microseconds=1)}us"')
        case os.PathLike():
            return _to_toml(os.fsdecode(value), path)
        case Mapping():
            fields = (f"{_to_toml(name, path)}={_to_toml(field, path)}" for name, field in value.items())
            return f"{{{','.join(fields)}}}"
        case Iterable() if not isinstance(value, bytes):
            return f"[{','.join(_to_toml(item, path) for item in value)}]"
    raise TypeError(
        f"the setting `{path}` cannot be {value!r}; "
        "pass a string, a number, a bool, a timedelta, a path, or a list or a mapping of such values"
    )
