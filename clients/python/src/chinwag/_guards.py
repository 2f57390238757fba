"""Wrappers for coroutines and iterators, which Python would treat as true in a condition."""

import asyncio
import inspect
import sys
from collections.abc import AsyncIterator, Coroutine, Generator, Iterator
from types import CoroutineType
from typing import Any, NoReturn, TypeVar

from ._encoding import Data, to_bytes

T = TypeVar("T")


class GuardedCoroutine(Coroutine[Any, Any, T]):
    """A proxy of a coroutine that raises TypeError in a condition, where the caller has forgotten `await`."""

    def __init__(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._coroutine = coroutine

    def __bool__(self) -> NoReturn:
        raise TypeError("an operation of an AsyncClient has no truth value; `await` the operation first")

    def __await__(self) -> Generator[Any, None, T]:
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    # Libraries such as anyio check a coroutine with `inspect.iscoroutine`, and read its state.
    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return CoroutineType

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)


def mark_coroutine_function(function: Any) -> None:
    """Marks `function` as a coroutine function, for which `unittest.mock` creates an `AsyncMock`."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        function._is_coroutine = vars(asyncio.coroutines)["_is_coroutine"]


class _Listing:
    def __bool__(self) -> NoReturn:
        raise TypeError("a listing has no truth value; iterate over its keys")


class KeyIterator(_Listing, Iterator[bytes]):
    """The keys of a listing. The operator `in` also accepts a str."""

    def __init__(self, keys: Iterator[bytes]) -> None:
        self._keys = keys

    def __next__(self) -> bytes:
        return next(self._keys)

    def __contains__(self, key: Data) -> bool:
        return to_bytes(key, "key") in self._keys


class AsyncKeyIterator(_Listing, AsyncIterator[bytes]):
    """The keys of a listing."""

    def __init__(self, keys: AsyncIterator[bytes]) -> None:
        self._keys = keys

    async def __anext__(self) -> bytes:
        return await anext(self._keys)
