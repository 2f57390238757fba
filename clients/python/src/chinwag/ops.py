"""The operations on one key, for `Client.apply`. A function of this module sends no request.

A register bucket has `get`, `put`, `delete`, `expire`, and `increment` without a field. A typed bucket has
all operations, but not the conditions `if_value` and `unless_value`, and it has `if_exists` only with the
bucket setting `loose_conditions`.

Example:
    hits, _ = client.apply("hits", ops.increment(), ops.expire(60, only_if="persistent"))
"""

import operator
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from types import EllipsisType
from typing import Any, Generic, Literal, NoReturn, TypeVar, get_args

from ._encoding import Data, Ttl, decode, encode, format_ttl

__all__ = [
    "KeyOperation",
    "add_members",
    "contains",
    "count",
    "delete",
    "expire",
    "get",
    "increment",
    "put",
    "remove_fields",
    "remove_members",
    "set_fields",
]

_Result = TypeVar("_Result", covariant=True)
_Field = TypeVar("_Field", bound=Data)
_ExpiryCondition = Literal["persistent", "expiring", "later", "earlier"]


@dataclass(frozen=True)
class KeyOperation(Generic[_Result]):
    """An operation that `Client.apply` can send. The type parameter is the type of the operation's result."""

    _document: Mapping[str, object]
    _parse_result: Callable[[Any], _Result]
    _is_read: bool = False
    _has_condition: bool = False

    def __bool__(self) -> NoReturn:
        raise TypeError("an operation has no truth value; pass the operation to `apply`, and test its result")


def get() -> KeyOperation[bytes | None]:
    """Reads a string or a counter. The result is None if the key is absent."""
    return KeyOperation({"op": "get"}, _parse_value, _is_read=True)


def put(
    value: Data,
    *,
    ttl: Ttl | None = None,
    keep_ttl: bool = False,
    if_exists: bool | EllipsisType = ...,
    if_value: Data | EllipsisType = ...,
    unless_value: Data | EllipsisType = ...,
) -> KeyOperation[bool]:
    """Writes a string if the condition holds. The result is whether the string was written.

    The condition is at most one of these: the key exists (`if_exists=True`), is absent (`if_exists=False`),
    has the value `if_value`, or does not have the value `unless_value`. Several conditions raise TypeError.

    The value expires after `ttl` seconds, or never if `ttl` is `math.inf`. With `keep_ttl`, the key keeps its
    expiry instead. The default is the bucket's time to live, which a register bucket does not have.
    """
    condition = _condition(if_exists, if_value, unless_value)
    document = {"op": "set", "value": encode(value, "value"), **condition}
    if keep_ttl and ttl is not None:
        raise TypeError("pass either `ttl` or `keep_ttl`, not both")
    if keep_ttl:
        document["keep_ttl"] = True
    if ttl is not None:
        document["ttl"] = format_ttl(ttl)
    return KeyOperation(document, bool, _has_condition=bool(condition))


def delete(
    *, if_value: Data | EllipsisType = ..., unless_value: Data | EllipsisType = ...
) -> KeyOperation[bool]:
    """Deletes the key if the condition holds. The result is whether the key existed and was deleted.

    The condition is at most one of these: the key has the value `if_value`, or does not have the value
    `unless_value`. Two conditions raise TypeError.
    """
    condition = _condition(..., if_value, unless_value)
    return KeyOperation({"op": "delete", **condition}, bool, _has_condition=bool(condition))


def increment(by: int = 1, *, field: Data | None = None) -> KeyOperation[int]:
    """Adds `by`, which may be negative, to a counter or to a `field` of a hash. A counter starts at 0.

    The result is the new value. In a typed bucket, concurrent increments may have the same result. The
    operation fails with `Refused` if the value is not an integer, or if the result would not fit in 64 bits.
    """
    document: dict[str, object] = {"op": "increment", "by": operator.index(by)}
    if field is not None:
        document["field"] = encode(field, "field")
    return KeyOperation(document, int)


def expire(ttl: Ttl, *, only_if: _ExpiryCondition | None = None) -> KeyOperation[bool]:
    """Makes the key expire after `ttl` seconds, or never if `ttl` is `math.inf`.

    With `only_if`, the key must have no expiry ("persistent") or have one ("expiring"), or the new expiry
    must be "later" or "earlier" than the current one. The result is False if the key is absent, or if that
    condition does not hold. Raises ValueError unless `ttl` is positive.
    """
    document = {"op": "expire", "ttl": format_ttl(ttl)}
    if only_if is not None:
        if only_if not in get_args(_ExpiryCondition):
            raise ValueError(f"`only_if` must be one of {get_args(_ExpiryCondition)}, not {only_if!r}")
        document["only_if"] = only_if
    return KeyOperation(document, bool)


def add_members(*members: Data) -> KeyOperation[int]:
    """Adds members to a set. The result is the number of new members.

    An add wins over a concurrent remove.
    """
    return KeyOperation(
        {"op": "add_members", "members": [encode(member, "member") for member in members]}, int
    )


def remove_members(*members: Data) -> KeyOperation[int]:
    """Removes members from a set. The result is the number of removed members. An empty set is deleted."""
    encoded = [encode(member, "member") for member in members]
    return KeyOperation({"op": "remove_members", "members": encoded}, int)


def set_fields(fields: Mapping[_Field, Data]) -> KeyOperation[int]:
    """Sets fields of a hash. The result is the number of new fields.

    The latest concurrent write of a field wins.
    """
    pairs = [[encode(field, "field"), encode(value, "value")] for field, value in fields.items()]
    return KeyOperation({"op": "set_fields", "fields": pairs}, int)


def remove_fields(*fields: Data) -> KeyOperation[int]:
    """Removes fields from a hash. The result is the number of removed fields.

    Concurrent increments of a removed field are discarded. An empty hash is deleted.
    """
    return KeyOperation({"op": "remove_fields", "fields": [encode(field, "field") for field in fields]}, int)


def contains(member: Data) -> KeyOperation[bool]:
    """Tests whether a set has this member, or a hash has this field. An absent key has neither."""
    return KeyOperation({"op": "contains", "member": encode(member, "member")}, bool, _is_read=True)


def count() -> KeyOperation[int]:
    """Counts the members of a set, or the fields of a hash. The result is 0 for an absent key."""
    return KeyOperation({"op": "count"}, int, _is_read=True)


def _condition(
    if_exists: bool | EllipsisType, if_value: Data | EllipsisType, unless_value: Data | EllipsisType
) -> dict[str, object]:
    """None is not a default, because `if_value=entry.value` must not be unconditional for an absent key."""
    condition: dict[str, object] = {
        name: encode(value, f"argument `{name}`")
        for name, value in [("if_value", if_value), ("unless_value", unless_value)]
        if not isinstance(value, EllipsisType)
    }
    if if_exists is not ...:
        if not isinstance(if_exists, bool):
            raise TypeError(f"`if_exists` must be True or False, not {type(if_exists).__name__}")
        condition["if_exists"] = if_exists
    if len(condition) > 1:
        raise TypeError(f"pass at most one condition, not {' and '.join(condition)}")
    return condition


def _parse_value(result: Any) -> bytes | None:
    return None if result is None else decode(result)
