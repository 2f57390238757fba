"""Connection pools that stay correct across forks, threads, event loops and canceled tasks."""

import asyncio
import contextlib
import os
import ssl
import threading
import weakref
from collections.abc import Callable
from typing import Any, Generic, TypeVar

import httpx

# A gateway accepts 256 connections from one address. Long polls have a limit of their own, so that they
# never delay other requests.
_REQUESTS_MAX = 64
_LONG_POLLS_MAX = 64
# The pools enforce these limits themselves, because a request that queues inside httpx can time out.
_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=32)

Verify = ssl.SSLContext | bool


class BlockingPool:
    """The connections of one process, shared by its threads."""

    def __init__(self, verify: Verify) -> None:
        self.http = httpx.Client(verify=verify, limits=_LIMITS)
        self._requests = threading.Semaphore(_REQUESTS_MAX)
        self._long_polls = threading.Semaphore(_LONG_POLLS_MAX)
        self._session_locks = weakref.WeakKeyDictionary[object, threading.RLock]()

    def send(self, request: httpx.Request) -> httpx.Response:
        with self._requests:
            return self.http.send(request)

    def long_poll(self, request: httpx.Request) -> httpx.Response | None:
        """Sends a long poll. Returns None, without sending it, if too many are open."""
        if not self._long_polls.acquire(blocking=False):
            return None
        try:
            return self.http.send(request)
        finally:
            self._long_polls.release()

    def session_lock(self, session: object | None) -> contextlib.AbstractContextManager[object]:
        """Returns the lock that serializes the operations of `session`."""
        if session is None:
            return contextlib.nullcontext()
        return self._session_locks.setdefault(session, threading.RLock())


class AsyncPool:
    """The connections of one event loop.

    httpx can leak a connection permanently when a request is canceled. Each request therefore runs to
    completion in its own task, and a cancellation only stops the caller from waiting for that task.
    """

    def __init__(self, verify: Verify) -> None:
        self.http = httpx.AsyncClient(verify=verify, limits=_LIMITS)
        self._requests = asyncio.Semaphore(_REQUESTS_MAX)
        self._long_polls = threading.Semaphore(_LONG_POLLS_MAX)
        self._session_locks = weakref.WeakKeyDictionary[object, asyncio.Lock]()
        self._tasks = set[asyncio.Task[httpx.Response]]()

    async def send(self, request: httpx.Request) -> httpx.Response:
        await self._requests.acquire()
        return await self._send_shielded(request, self._requests.release)

    async def long_poll(self, request: httpx.Request) -> httpx.Response | None:
        """Sends a long poll. Returns None, without sending it, if too many are open."""
        if not self._long_polls.acquire(blocking=False):
            return None
        return await self._send_shielded(request, self._long_polls.release)

    async def _send_shielded(self, request: httpx.Request, release: Callable[[], None]) -> httpx.Response:
        def finish(task: asyncio.Task[httpx.Response]) -> None:
            self._tasks.discard(task)
            release()
            if not task.cancelled():
                # Otherwise asyncio logs the error of a request that nobody waits for.
                task.exception()

        task = asyncio.create_task(self.http.send(request))
        self._tasks.add(task)
        task.add_done_callback(finish)
        await asyncio.wait([task])
        if task.cancelled():
            raise httpx.ReadError("the request was canceled, or the client was closed")
        return task.result()

    def session_lock(self, session: object | None) -> contextlib.AbstractAsyncContextManager[object]:
        """Returns the lock that serializes the operations of `session`."""
        if session is None:
            return contextlib.nullcontext()
        return self._session_locks.setdefault(session, asyncio.Lock())

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.http.aclose()


P = TypeVar("P", BlockingPool, AsyncPool)
_Loop = asyncio.AbstractEventLoop | None


class PoolRegistry(Generic[P]):
    """One pool for each process and event loop, created on first use.

    A forked child inherits its parent's sockets. If both used them, each would read the other's responses.
    """

    def __init__(self, create: Callable[[Verify], P], verify: Verify) -> None:
        self._create: Callable[[Verify], P] = create
        self._verify = verify
        self._pools: dict[tuple[int, _Loop], P] = {}

    def get(self, loop: _Loop = None) -> P:
        pool_key = (os.getpid(), loop)
        if (pool := self._pools.get(pool_key)) is not None:
            return pool
        for pid, other_loop in list(self._pools):
            if pid != pool_key[0] or (other_loop is not None and other_loop.is_closed()):
                self._pools.pop((pid, other_loop), None)
        return self._pools.setdefault(pool_key, self._create(self._verify))

    def remove(self, loop: _Loop = None) -> P | None:
        """Removes the pool of this process and `loop`, for the caller to close."""
        return self._pools.pop((os.getpid(), loop), None)

    def __reduce__(self) -> tuple[Any, ...]:
        return PoolRegistry, (self._create, self._verify)
