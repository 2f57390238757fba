"""Values whose siblings merge by themselves (state-based CRDTs), in the same JSON as the Rust client's.

Each is a table in which the greater of two entries stays. No entry ever goes: a value grows with all that it
has held, until its key is deleted.
"""

import json
import operator
import secrets
from collections.abc import Callable, Iterable, Iterator, MutableMapping, MutableSet, Sequence
from typing import Any, ClassVar, Self


class _Table:
    _name: ClassVar[str]

    def __init__(self) -> None:
        self._entries: dict[str, Any] = {}

    @staticmethod
    def _rank(entry: Any) -> Any:
        return entry

    @classmethod
    def of(cls, siblings: Iterable[bytes]) -> Self:
        """The one value that these siblings make. Raises ValueError if one is of another type."""
        merged = cls()
        for sibling in siblings:
            match json.loads(sibling):
                case {cls._name: dict(entries), **rest} if not rest:
                    for name, entry in entries.items():
                        merged._entries[name] = max(entry, merged._entries.get(name, entry), key=cls._rank)
                case _:
                    raise ValueError(f"the key holds something else than a {cls._name}")
        return merged

    @classmethod
    def changing(cls, change: Callable[[Self], object]) -> Callable[[Sequence[bytes]], bytes]:
        """For `update`: merges the siblings, and applies `change` to the result."""

        def merge(siblings: Sequence[bytes]) -> bytes:
            value = cls.of(siblings)
            change(value)
            return bytes(value)

        return merge

    def __bytes__(self) -> bytes:
        return json.dumps(
            {self._name: self._entries}, ensure_ascii=False, separators=(",", ":"), sort_keys=True
        ).encode()


def _text(text: object) -> str:
    # JSON would take a number too, and other clients could no longer read the key.
    if not isinstance(text, str):
        raise TypeError(f"sets and maps hold str, not {type(text).__name__}")
    return text


class Set(_Table, MutableSet[str]):
    """A set of texts. Of concurrent changes to one item, that which has seen more changes to it wins."""

    _name = "set"
    _from_iterable = set

    def add(self, value: str) -> None:
        self._entries[value] = self._entries.get(_text(value), 0) | 1

    def discard(self, value: str) -> None:
        if value in self:
            self._entries[value] += 1

    def __contains__(self, value: Any) -> bool:
        return bool(self._entries.get(value, 0) % 2)

    def __iter__(self) -> Iterator[str]:
        return (item for item in sorted(self._entries) if item in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __repr__(self) -> str:
        return f"Set({list(self)})"


class Map(_Table, MutableMapping[str, str]):
    """Texts by name. Of concurrent changes to one name, that which has seen more changes to it wins, and then
    the greater text; a removal is the least."""

    _name = "map"

    @staticmethod
    def _rank(entry: Any) -> Any:
        changes, text = entry
        return changes, text is not None, text or ""

    def __getitem__(self, name: str) -> str:
        text: str | None = self._entries[name][1]
        if text is None:
            raise KeyError(name)
        return text

    def __setitem__(self, name: str, text: str) -> None:
        self._entries[name] = [self._entries.get(_text(name), [0])[0] + 1, _text(text)]

    def __delitem__(self, name: str) -> None:
        if name not in self:
            raise KeyError(name)
        self._entries[name] = [self._entries[name][0] + 1, None]

    def __iter__(self) -> Iterator[str]:
        return (name for name in sorted(self._entries) if name in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __repr__(self) -> str:
        return f"Map({dict(self)})"


class Counter(_Table):
    """A counter kept as the set of its increments, so that each counts once. Each takes 17 bytes or more: for
    more than some thousands, keep a number in a register."""

    _name = "counter"

    def add(self, amount: int = 1) -> None:
        """Adds an amount, which may be negative and must fit 64 bits."""
        if not -(2**63) <= amount < 2**63:
            raise OverflowError("an increment must fit 64 bits")
        self._entries[secrets.token_urlsafe(9)] = operator.index(amount)

    @property
    def value(self) -> int:
        return sum(self._entries.values())

    def __repr__(self) -> str:
        return f"Counter({self.value})"
