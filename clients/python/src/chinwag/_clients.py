"""Carries operations out: blocking, or with asyncio."""

import asyncio
import functools
import ssl
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from typing import Any, Concatenate, ParamSpec, Self, cast

import httpx

from . import _operations as operations
from ._operations import Base, Changes, Data, LongPoll, Operation, T
from ._pools import AsyncPool, BlockingPool, Pools

P = ParamSpec("P")
_URL = "http://127.0.0.1:8001"
# Seconds that one request of `watch` waits. A gateway that hangs is noticed only after that time.
_WATCH_WAIT = 5.0


def _blocking(
    operation: Callable[Concatenate[Base, P], Operation[T]],
) -> Callable[Concatenate["Client", P], T]:
    @functools.wraps(operation)
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        pool = self._pools.get()
        steps = operation(self, *args, **kwargs)
        outcome: object = None
        with pool.turn_of(self._session):
            while True:
                try:
                    step = steps.send(outcome)
                except StopIteration as end:
                    return cast(T, end.value)
                try:
                    if isinstance(step, httpx.Request):
                        outcome = pool.send(step)
                    elif isinstance(step, LongPoll):
                        outcome = pool.long_poll(step.request)
                    else:
                        time.sleep(step)
                except httpx.RequestError as error:
                    outcome = error

    return method


class Client(Base):
    """A client of the cluster behind `urls`: one or more gateways, of which the next is asked when one fails.

    `token` is from `chinwag token new`. `timeout` is how many seconds the cluster may take, and for how many
    more what has failed is tried again. `verify` names the authorities of https.

    Threads may share a client. After a fork, or after pickling, the client opens connections of its own.
    """

    def __init__(
        self,
        urls: str | Iterable[str] = _URL,
        *,
        token: str | None = None,
        timeout: float = 5,
        verify: ssl.SSLContext | bool = True,
    ) -> None:
        super().__init__(urls, token, timeout)
        self._pools = Pools(BlockingPool, verify)

    get = _blocking(operations.get)
    put = _blocking(operations.put)
    delete = _blocking(operations.delete)
    cas = _blocking(operations.cas)
    update = _blocking(operations.update)
    get_many = _blocking(operations.get_many)
    put_many = _blocking(operations.put_many)
    page = _blocking(operations.page)
    poll = _blocking(operations.poll)
    _complete_page = _blocking(operations.complete_page)

    def keys(self, prefix: Data = "") -> Iterator[bytes]:
        """All keys that begin with `prefix`, in order. Raises `Incomplete` rather than leave any out."""
        after: bytes | None = b""
        while after is not None:
            page = self._complete_page(prefix, after)
            yield from page.keys
            after = page.next

    def watch(
        self, key: Data | None = None, *, prefix: Data | None = None, cursor: str | None = None
    ) -> Iterator[Changes]:
        """What a key holds, or all keys with a prefix, and then whenever that changes.

        No change is missed, but of several quick writes the last alone may be told, and that twice. After
        an error, or in another process, go on with the last `cursor`.
        """
        while True:
            changes = self.poll(key, prefix=prefix, cursor=cursor, wait=_WATCH_WAIT)
            yield changes
            cursor = changes.cursor

    def close(self) -> None:
        """Ends the connections, also of the clients that were made from this one."""
        if pool := self._pools.remove():
            pool.http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _awaitable(
    operation: Callable[Concatenate[Base, P], Operation[T]],
) -> Callable[Concatenate["AsyncClient", P], Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> T:
        pool = self._pools.get(asyncio.get_running_loop())
        steps = operation(self, *args, **kwargs)
        outcome: object = None
        async with pool.turn_of(self._session):
            while True:
                try:
                    step = steps.send(outcome)
                except StopIteration as end:
                    return cast(T, end.value)
                try:
                    if isinstance(step, httpx.Request):
                        outcome = await pool.send(step)
                    elif isinstance(step, LongPoll):
                        outcome = await pool.long_poll(step.request)
                    else:
                        await asyncio.sleep(step)
                except httpx.RequestError as error:
                    outcome = error

    return method


class AsyncClient(Base):
    """As `Client`, for asyncio. Any operation may be cancelled; a cancelled write may still be applied."""

    def __init__(
        self,
        urls: str | Iterable[str] = _URL,
        *,
        token: str | None = None,
        timeout: float = 5,
        verify: ssl.SSLContext | bool = True,
    ) -> None:
        super().__init__(urls, token, timeout)
        self._pools = Pools(AsyncPool, verify)

    get = _awaitable(operations.get)
    put = _awaitable(operations.put)
    delete = _awaitable(operations.delete)
    cas = _awaitable(operations.cas)
    update = _awaitable(operations.update)
    get_many = _awaitable(operations.get_many)
    put_many = _awaitable(operations.put_many)
    page = _awaitable(operations.page)
    poll = _awaitable(operations.poll)
    _complete_page = _awaitable(operations.complete_page)

    async def keys(self, prefix: Data = "") -> AsyncIterator[bytes]:
        """As `Client.keys`."""
        after: bytes | None = b""
        while after is not None:
            page = await self._complete_page(prefix, after)
            for key in page.keys:
                yield key
            after = page.next

    async def watch(
        self, key: Data | None = None, *, prefix: Data | None = None, cursor: str | None = None
    ) -> AsyncIterator[Changes]:
        """As `Client.watch`."""
        while True:
            changes = await self.poll(key, prefix=prefix, cursor=cursor, wait=_WATCH_WAIT)
            yield changes
            cursor = changes.cursor

    async def close(self) -> None:
        """Ends the connections, also of the clients that were made from this one."""
        if pool := self._pools.remove(asyncio.get_running_loop()):
            await pool.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
