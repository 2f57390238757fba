"""State-based CRDTs whose siblings merge automatically, in the same JSON format as the Rust client's.

Each type is a map that merges by keeping the greater of two entries. Entries are never dropped, so a value
grows with everything it has ever contained until its key is deleted.
"""

import json
import operator
import secrets
from collections.abc import Callable, Iterable, Iterator, MutableMapping, MutableSet, Sequence
from typing import Any, ClassVar, Self


class _Crdt:
    _type_name: ClassVar[str]

    def __init__(self) -> None:
        self._entries: dict[str, Any] = {}

    @staticmethod
    def _sort_key(entry: Any) -> Any:
        return entry

    @classmethod
    def of(cls, siblings: Iterable[bytes]) -> Self:
        """Decodes and merges `siblings`. Raises ValueError if one of them is of another type."""
        merged = cls()
        for sibling in siblings:
            match json.loads(sibling):
                case {cls._type_name: dict(entries), **rest} if not rest:
                    for name, entry in entries.items():
                        merged._entries[name] = max(
                            entry, merged._entries.get(name, entry), key=cls._sort_key
                        )
                case _:
                    raise ValueError(f"the stored value is not a {cls._type_name}")
        return merged

    @classmethod
    def changing(cls, change: Callable[[Self], object]) -> Callable[[Sequence[bytes]], bytes]:
        """Returns a function for `update` that merges the siblings and applies `change` to the result."""

        def merge(siblings: Sequence[bytes]) -> bytes:
            value = cls.of(siblings)
            change(value)
            return bytes(value)

        return merge

    def __bytes__(self) -> bytes:
        return json.dumps(
            {self._type_name: self._entries}, ensure_ascii=False, separators=(",", ":"), sort_keys=True
        ).encode()


def _require_str(text: object) -> str:
    # JSON would also accept a number, but other clients could then no longer read the key.
    if not isinstance(text, str):
        raise TypeError(f"the items of a set or map must be str, not {type(text).__name__}")
    return text


class Set(_Crdt, MutableSet[str]):
    """A set of strings: the causal-length set of Yu and Rostad (PaPoC 2020).

    Among concurrent changes to one item, the one that has seen the most changes to that item wins.
    """

    _type_name = "set"
    _from_iterable = set

    def add(self, value: str) -> None:
        self._entries[value] = self._entries.get(_require_str(value), 0) | 1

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


class Map(_Crdt, MutableMapping[str, str]):
    """A map from strings to strings.

    Among concurrent changes to one name, the one that has seen the most changes to that name wins. Ties go to
    the greater string, and a removal loses every tie.
    """

    _type_name = "map"

    @staticmethod
    def _sort_key(entry: Any) -> Any:
        change_count, text = entry
        return change_count, text is not None, text or ""

    def __getitem__(self, name: str) -> str:
        text: str | None = self._entries[name][1]
        if text is None:
            raise KeyError(name)
        return text

    def __setitem__(self, name: str, text: str) -> None:
        self._entries[name] = [self._entries.get(_require_str(name), [0])[0] + 1, _require_str(text)]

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


class Counter(_Crdt):
    """A counter that is stored as the set of its increments, so that each counts exactly once.

    Each increment takes at least 17 bytes. For more than a few thousand increments, keep a number in a
    register instead.
    """

    _type_name = "counter"

    def add(self, amount: int = 1) -> None:
        """Adds `amount`, which may be negative. Raises OverflowError unless it fits a signed 64-bit int."""
        if not -(2**63) <= amount < 2**63:
            raise OverflowError(f"the increment {amount} does not fit in a signed 64-bit integer")
        self._entries[secrets.token_urlsafe(9)] = operator.index(amount)

    @property
    def value(self) -> int:
        return sum(self._entries.values())

    def __repr__(self) -> str:
        return f"Counter({self.value})"
