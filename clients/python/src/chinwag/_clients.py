"""The blocking client and the asyncio client: the drivers that do the I/O for `_operations`."""

import asyncio
import functools
import inspect
import ssl
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from typing import Any, Concatenate, ParamSpec, Self, cast, get_args

from . import _apply as lists
from . import _operations as operations
from ._encoding import Data
from ._guards import AsyncKeyIterator, GuardedCoroutine, KeyIterator, mark_coroutine_function
from ._http import LongPollLimitReached, Request, TransportError
from ._pools import AsyncPool, BlockingPool, PoolRegistry
from ._requests import BaseClient, Operation, T
from ._results import Changes

P = ParamSpec("P")
_DEFAULT_URL = "http://127.0.0.1:8001"


def _copy_documentation(operation: Callable[..., Operation[Any]], method: Any) -> None:
    """Makes `help(method)` describe `operation`, with the generator's result as the return type."""
    functools.update_wrapper(method, operation)
    signature = inspect.signature(operation)
    *_, result = get_args(signature.return_annotation)
    method.__signature__ = signature.replace(return_annotation=result)
    method.__annotations__ = {**operation.__annotations__, "return": result}


def _blocking(
    operation: Callable[Concatenate[BaseClient, P], Operation[T]],
) -> Callable[Concatenate["Client", P], T]:
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        pool = self._pools.get()
        generator = operation(self, *args, **kwargs)
        outcome: object = None
        with pool.session_lock(self._session):
            while True:
                try:
                    action = generator.send(outcome)
                except StopIteration as stop:
                    return cast(T, stop.value)
                try:
                    if isinstance(action, Request):
                        outcome = pool.send(action)
                    else:
                        time.sleep(action)
                except (TransportError, LongPollLimitReached) as error:
                    outcome = error

    _copy_documentation(operation, method)
    return method


class Client(BaseClient):
    """A blocking client of the cluster behind `urls`.

    `urls` lists one or more gateways (by default http://127.0.0.1:8001). The client starts at a random URL,
    which it chooses again in a forked process, and stays at a URL until that URL fails. With `prefer_first`,
    the client starts at the first URL instead, and tries the others in their order.

    `token` comes from `chinwag auth credential create`. `timeout` (by default 5) is the number of
    seconds that the cluster may take for a request, and also for how long the client retries after the first
    failure. `verify` is True (the default) to verify https certificates against the system's certificate
    authorities, False to accept any certificate, or an `ssl.SSLContext` to use instead.

    A client that has never been connected raises `Unavailable` at once if all `urls` refuse the connection.

    A new client uses the bucket `default` and quorum consistency. Threads may share a client. After a fork,
    or after pickling, the client opens its own connections.

    Example:
        with Client("http://127.0.0.1:8001") as client:
            cart = client.get("cart")
            client.put("cart", "tea", cart.context)
    """

    def __init__(
        self,
        urls: str | Iterable[str] = _DEFAULT_URL,
        *,
        token: str | None = None,
        timeout: float = 5,
        verify: ssl.SSLContext | bool = True,
        prefer_first: bool = False,
    ) -> None:
        super().__init__(urls, token, timeout, prefer_first)
        self._pools = PoolRegistry(BlockingPool, verify)

    get = _blocking(operations.get)
    put = _blocking(operations.put)
    delete = _blocking(operations.delete)
    cas = _blocking(operations.cas)
    update = _blocking(operations.update)
    resolve = _blocking(operations.resolve)
    apply = _blocking(lists.apply)
    put_if = _blocking(lists.put_if)
    delete_if = _blocking(lists.delete_if)
    increment = _blocking(lists.increment)
    add_members = _blocking(lists.add_members)
    remove_members = _blocking(lists.remove_members)
    set_fields = _blocking(lists.set_fields)
    remove_fields = _blocking(lists.remove_fields)
    expire = _blocking(lists.expire)
    contains = _blocking(lists.contains)
    count = _blocking(lists.count)
    get_many = _blocking(operations.get_many)
    put_many = _blocking(operations.put_many)
    page = _blocking(operations.page)
    poll = _blocking(operations.poll)
    _complete_page = _blocking(operations.complete_page)
    _next_changes = _blocking(operations.next_changes)

    def keys(self, prefix: Data = "", *, conflicts: bool = False) -> Iterator[bytes]:
        """Yields all keys that begin with `prefix`, in byte order.

        With `conflicts`, yields only the keys that have several values or a conflicting delete.
        Raises `Incomplete` instead of omitting keys if too few replicas respond.
        """
        return KeyIterator(self._list_keys(prefix, conflicts))

    def _list_keys(self, prefix: Data, conflicts: bool) -> Iterator[bytes]:
        after: bytes | None = b""
        while after is not None:
            page = self._complete_page(prefix, after, conflicts)
            yield from page.keys
            after = page.next

    def watch(
        self, key: Data | None = None, *, prefix: Data | None = None, cursor: str | None = None
    ) -> Iterator[Changes]:
        """Yields the current values of `key`, or of all keys with `prefix`, and then every change.

        The latest value of each key is delivered at least once. Rapid updates may be coalesced, and a batch
        may be empty. To resume in another process, pass the `cursor` of the last batch.

        The watch outlives an outage. While it is disconnected, it yields empty batches whose `error` is set,
        and afterwards it resumes from its cursor. The watch raises the errors that waiting cannot cure:
        `Refused`, and `Unavailable` if the client has never been connected and all URLs refuse the
        connection.
        """
        changes = Changes(False, False, [], cursor, False)
        while True:
            changes = self._next_changes(key, prefix, changes)
            yield changes

    def close(self) -> None:
        """Closes the connections, which are shared with the clients that were derived from this one."""
        if pool := self._pools.remove():
            pool.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _awaitable(
    operation: Callable[Concatenate[BaseClient, P], Operation[T]],
) -> Callable[Concatenate["AsyncClient", P], Coroutine[Any, Any, T]]:
    async def run(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> T:
        pool = self._pools.get(asyncio.get_running_loop())
        generator = operation(self, *args, **kwargs)
        outcome: object = None
        async with pool.session_lock(self._session):
            while True:
                try:
                    action = generator.send(outcome)
                except StopIteration as stop:
                    return cast(T, stop.value)
                try:
                    if isinstance(action, Request):
                        outcome = await pool.send(action)
                    else:
                        await asyncio.sleep(action)
                except (TransportError, LongPollLimitReached) as error:
                    outcome = error
                except asyncio.CancelledError:
                    generator.close()
                    raise

    def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, T]:
        return GuardedCoroutine(run(self, *args, **kwargs))

    # Python's warning about a coroutine that was never awaited shows this name.
    run.__qualname__ = f"AsyncClient.{operation.__name__}"
    _copy_documentation(operation, method)
    mark_coroutine_function(method)
    return method


class AsyncClient(BaseClient):
    """An asyncio client, with the arguments, defaults and operations of `Client`.

    Any operation may be canceled. A canceled write may still be applied.
    """

    def __init__(
        self,
        urls: str | Iterable[str] = _DEFAULT_URL,
        *,
        token: str | None = None,
        timeout: float = 5,
        verify: ssl.SSLContext | bool = True,
        prefer_first: bool = False,
    ) -> None:
        super().__init__(urls, token, timeout, prefer_first)
        self._pools = PoolRegistry(AsyncPool, verify)

    get = _awaitable(operations.get)
    put = _awaitable(operations.put)
    delete = _awaitable(operations.delete)
    cas = _awaitable(operations.cas)
    update = _awaitable(operations.update)
    resolve = _awaitable(operations.resolve)
    apply = _awaitable(lists.apply)
    put_if = _awaitable(lists.put_if)
    delete_if = _awaitable(lists.delete_if)
    increment = _awaitable(lists.increment)
    add_members = _awaitable(lists.add_members)
    remove_members = _awaitable(lists.remove_members)
    set_fields = _awaitable(lists.set_fields)
    remove_fields = _awaitable(lists.remove_fields)
    expire = _awaitable(lists.expire)
    contains = _awaitable(lists.contains)
    count = _awaitable(lists.count)
    get_many = _awaitable(operations.get_many)
    put_many = _awaitable(operations.put_many)
    page = _awaitable(operations.page)
    poll = _awaitable(operations.poll)
    _complete_page = _awaitable(operations.complete_page)
    _next_changes = _awaitable(operations.next_changes)

    def keys(self, prefix: Data = "", *, conflicts: bool = False) -> AsyncIterator[bytes]:
        """Yields all keys that begin with `prefix`, in byte order.

        With `conflicts`, yields only the keys that have several values or a conflicting delete.
        Raises `Incomplete` instead of omitting keys if too few replicas respond.
        """
        return AsyncKeyIterator(self._list_keys(prefix, conflicts))

    async def _list_keys(self, prefix: Data, conflicts: bool) -> AsyncIterator[bytes]:
        after: bytes | None = b""
        while after is not None:
            page = await self._complete_page(prefix, after, conflicts)
            for key in page.keys:
                yield key
            after = page.next

    async def watch(
        self, key: Data | None = None, *, prefix: Data | None = None, cursor: str | None = None
    ) -> AsyncIterator[Changes]:
        """Yields the current values of `key`, or of all keys with `prefix`, and then every change.

        The latest value of each key is delivered at least once. Rapid updates may be coalesced, and a batch
        may be empty. To resume in another process, pass the `cursor` of the last batch.

        The watch outlives an outage. While it is disconnected, it yields empty batches whose `error` is set,
        and afterwards it resumes from its cursor. The watch raises the errors that waiting cannot cure:
        `Refused`, and `Unavailable` if the client has never been connected and all URLs refuse the
        connection.
        """
        changes = Changes(False, False, [], cursor, False)
        while True:
            changes = await self._next_changes(key, prefix, changes)
            yield changes

    async def close(self) -> None:
        """Closes the connections of the running event loop, which are shared with derived clients."""
        if pool := self._pools.remove(asyncio.get_running_loop()):
            await pool.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
