"""The operations on the counters, sets and hashes of a typed bucket, as sans-IO generators.

Each operation is one POST. The request is sent again only if it was certainly not applied.
"""

import json
import operator
from collections.abc import Mapping
from typing import TypeVar

from ._encoding import Data, Ttl, encode, format_ttl, to_bytes
from ._errors import UnknownOutcome
from ._operations import BaseClient, Operation, send

_Field = TypeVar("_Field", bound=Data)


def increment(self: BaseClient, key: Data, by: int = 1, *, field: Data | None = None) -> Operation[int]:
    """Adds `by`, which may be negative, to a counter or to a `field` of a hash. A counter starts at 0.

    Returns the new value as the coordinator knows it, so concurrent increments may return the same value.
    Raises `UnknownOutcome` if the increment may or may not have been applied; the client never repeats it.
    Raises `Refused` if the value is not an integer, or if the result would not fit in 64 bits.
    """
    encoded_field = None if field is None else encode(field, "field")
    try:
        return (yield from _apply(self, key, "increment", by=operator.index(by), field=encoded_field))
    except UnknownOutcome as error:
        hint = "If you repeat the increment, it may count twice."
        raise UnknownOutcome(*error.args, code=error.code, hint=hint) from None


def add_members(self: BaseClient, key: Data, *members: Data) -> Operation[int]:
    """Adds members to a set, and returns how many were new. An add wins over a concurrent remove."""
    return _apply(self, key, "add_members", members=[encode(member, "member") for member in members])


def remove_members(self: BaseClient, key: Data, *members: Data) -> Operation[int]:
    """Removes members from a set, and returns how many were present. An empty set is deleted."""
    return _apply(self, key, "remove_members", members=[encode(member, "member") for member in members])


def set_fields(self: BaseClient, key: Data, fields: Mapping[_Field, Data]) -> Operation[int]:
    """Sets fields of a hash, and returns how many were new. The latest concurrent write of a field wins."""
    pairs = [[encode(field, "field"), encode(value, "value")] for field, value in fields.items()]
    return _apply(self, key, "set_fields", fields=pairs)


def remove_fields(self: BaseClient, key: Data, *fields: Data) -> Operation[int]:
    """Removes fields from a hash, and returns how many were present.

    Concurrent increments of a removed field are discarded. An empty hash is deleted.
    """
    return _apply(self, key, "remove_fields", fields=[encode(field, "field") for field in fields])


def expire(self: BaseClient, key: Data, ttl: Ttl) -> Operation[bool]:
    """Makes a key of a typed bucket expire after `ttl` seconds, or never if `ttl` is `math.inf`.

    Returns False if the key does not exist. Raises ValueError unless `ttl` is positive.
    """
    return bool((yield from _apply(self, key, "expire", ttl=format_ttl(ttl))))


def _apply(client: BaseClient, key: Data, op: str, **arguments: object) -> Operation[int]:
    response = yield from send(
        client,
        "POST",
        "key",
        query={"key": to_bytes(key, "key")},
        headers={"Content-Type": "application/json"},
        body=json.dumps({"op": op, **arguments}).encode(),
    )
    return int(response.json()["result"])
