"""The results of the operations, and their conversion from the documents of the HTTP API.

A result has a truth value only where that value is the one that a reader of `if result:` expects.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, NoReturn

from ._encoding import Data, decode
from ._errors import Conflict, Unavailable
from ._http import Response


@dataclass(frozen=True)
class Sibling:
    """One of a key's concurrent versions."""

    value: bytes | None
    """The value, or None for a delete that conflicts with the other siblings."""
    written_at: datetime | None
    """The time of the write by its coordinator's clock, in UTC. None for a register."""


@dataclass(frozen=True)
class Entry:
    """A key and its values. An entry is true if the key exists."""

    key: bytes
    siblings: Sequence[Sibling]
    """The versions: none if the key is absent, a set or a hash, and several after concurrent writes."""
    context: str | None = None
    """The causal context, in a siblings bucket. A put or delete with this context replaces the values."""
    version: int | None = None
    """The version, if the key is a register that has a value."""
    members: frozenset[bytes] = frozenset()
    """The members, if the key is a set in a typed bucket. The operator `in` also accepts a str."""
    fields: Mapping[bytes, bytes] = field(default_factory=dict)
    """The fields and their values, if the key is a hash in a typed bucket. A lookup also accepts a str."""
    ttl: float | None = None
    """The seconds until the key expires. None if the key does not expire."""
    staleness_bound: float | None = None
    """The proven limit of the entry's staleness in seconds, if the read had a maximum staleness."""

    def __bool__(self) -> bool:
        return self.exists

    def __eq__(self, other: object) -> bool:
        if isinstance(other, str | bytes):
            raise TypeError("an entry cannot be compared with a value; compare its `value`, which is bytes")
        return vars(self) == vars(other) if isinstance(other, Entry) else NotImplemented

    @property
    def values(self) -> Sequence[bytes]:
        """The values of the siblings, without any conflicting delete."""
        return [sibling.value for sibling in self.siblings if sibling.value is not None]

    @property
    def has_conflicting_delete(self) -> bool:
        """Whether the key was deleted concurrently with the writes of its values."""
        return any(sibling.value is None for sibling in self.siblings)

    @property
    def exists(self) -> bool:
        """Whether the key has a value of any type."""
        return bool(self.siblings or self.members or self.fields)

    @property
    def value(self) -> bytes | None:
        """The only value, or None if the key is absent.

        Raises `Conflict` if the key has several values or a conflicting delete, and ValueError for a set or a
        hash.
        """
        if self.members or self.fields:
            kind, attribute = ("set", "members") if self.members else ("hash", "fields")
            raise ValueError(f"the key is a {kind}; use `{attribute}` instead of `value`")
        if len(self.siblings) > 1:
            cause = "a conflicting delete" if self.has_conflicting_delete else "several values"
            raise Conflict(f"the key has {cause}", hint="Use `siblings` instead of `value`.")
        return self.siblings[0].value if self.siblings else None


@dataclass(frozen=True)
class Receipt:
    """The result of a write: the new causal context in a siblings bucket, or a register's new version."""

    context: str | None = None
    version: int | None = None
    sibling_count: int | None = None
    """The number of values and conflicting deletes that the coordinator has after a write in a siblings
    bucket. The key is in conflict if the number is above 1."""

    def __bool__(self) -> NoReturn:
        raise TypeError(
            "a receipt has no truth value: a failed write raises an error, and a delete succeeds even if the "
            "key is absent; to learn whether the key existed, use `apply(key, ops.delete())`"
        )


@dataclass(frozen=True)
class Page:
    """One page of a listing: keys that have a value, in byte order."""

    keys: Sequence[bytes]
    next: bytes | None
    """The `after` argument for the next page. It is None on the last page, and only there."""
    incomplete: str | None
    """The reason why keys may be missing; None if enough replicas of every partition responded."""

    def __bool__(self) -> NoReturn:
        raise TypeError(
            "a page has no truth value; test its `keys`, or test `next` for the end of the listing"
        )


@dataclass(frozen=True)
class Changes:
    """A batch of changes that a watch reports. A batch is true if it has a reset or an entry."""

    reset: bool
    """If true, discard all earlier state: every key that has a value is reported again."""
    listing: bool
    """Whether the listing that follows the last reset has more keys to come."""
    entries: Sequence[Entry]
    cursor: str | None
    """The position from which to resume once these changes are applied. None until a node has responded."""
    caught_up: bool
    """Whether the watch has now reported every write that a listing at its level is guaranteed to find."""
    error: Unavailable | None = None
    """The reason why the watch is disconnected; None while connected. With an error, a batch is empty."""

    def __bool__(self) -> bool:
        return self.reset or bool(self.entries)


class OperationResults(list[Any]):
    """The result of each operation of a list."""

    def __bool__(self) -> NoReturn:
        raise TypeError("the results of `apply` have no truth value; test the result of one operation")


class _Members(frozenset[bytes]):
    def __contains__(self, member: object) -> bool:
        return super().__contains__(_encode_if_str(member))

    def __repr__(self) -> str:
        return repr(frozenset(self))


class _Fields(dict[bytes, bytes]):
    def __contains__(self, name: object) -> bool:
        return super().__contains__(_encode_if_str(name))

    def __getitem__(self, name: Data) -> bytes:
        return super().__getitem__(_encode_if_str(name))

    def get(self, name: Data, default: Any = None) -> Any:
        return super().get(_encode_if_str(name), default)


def _encode_if_str(name: Any) -> Any:
    return name.encode() if isinstance(name, str) else name


def parse_entry(item: dict[str, Any]) -> Entry:
    fields = item.get("fields", {})
    pairs = fields.items() if isinstance(fields, dict) else fields
    return Entry(
        decode(item["key"]),
        [_parse_sibling(sibling) for sibling in item["siblings"]],
        item.get("context"),
        item.get("version"),
        _Members(map(decode, item.get("members", []))),
        _Fields({decode(name): decode(value) for name, value in pairs}),
        parse_millis(item.get("ttl_ms")),
        parse_millis(item.get("staleness_bound_ms")),
    )


def _parse_sibling(item: dict[str, Any]) -> Sibling:
    timestamp = parse_millis(item.get("written_at_ms"))
    return Sibling(
        None if item["value"] is None else decode(item["value"]),
        None if timestamp is None else datetime.fromtimestamp(timestamp, UTC),
    )


def parse_millis(milliseconds: str | int | None) -> float | None:
    return None if milliseconds is None else int(milliseconds) / 1000


def parse_receipt(response: Response) -> Receipt:
    # A proxy that compresses the response marks the tag as weak.
    tag = response.headers.get("ETag")
    version = int(tag.removeprefix("W/").strip('"')) if tag else None
    count = response.headers.get("Chinwag-Sibling-Count")
    return Receipt(response.headers.get("Chinwag-Context"), version, int(count) if count else None)
