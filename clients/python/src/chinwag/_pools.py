"""Connection pools that stay correct across forks, threads, event loops and canceled tasks.

A pool sends each request at most once and unchanged. It does not follow redirects, store cookies, ask for
compression or use the proxies that the environment names.
"""

import asyncio
import contextlib
import functools
import http.client
import io
import os
import ssl
import threading
import time
import weakref
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import Any, Generic, TypeVar

import aiohttp
import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection
from yarl import URL

from ._http import (
    ConnectError,
    ConnectTimeout,
    LongPollLimitReached,
    PoolClosed,
    Request,
    Response,
    TransportError,
)

# A gateway limits the connections from one address. Long polls have a limit of their own, so that they never
# delay other requests.
_REQUESTS_MAX = 64
_LONG_POLLS_MAX = 64
CONNECT_SECONDS = 1.0
# A gateway closes a connection that has been idle for 15 seconds. A write that is sent at that moment has an
# unknown outcome, so the pools stop reusing a connection well before.
_IDLE_SECONDS_MAX = 5.0
# A gateway's limit on the head of a request, and therefore on a context or a session token.
_HEADER_BYTES_MAX = 64 << 10

Verify = ssl.SSLContext | bool
L = TypeVar("L")


def session_locks(create: Callable[[], L]) -> Callable[[object | None], L]:
    """Returns a function that maps a session to the lock that serializes the session's operations.

    An operation without a session gets a lock of its own.
    """
    locks = weakref.WeakKeyDictionary[object, L]()
    return lambda session: create() if session is None else locks.setdefault(session, create())


class BlockingPool:
    """The connections of one process, shared by its threads.

    This class uses urllib3's connections without urllib3's pool. That pool reports a failed TLS handshake
    like a lost response, applies the connect timeout to the upload, and never expires an idle connection.
    """

    def __init__(self, verify: Verify) -> None:
        self._tls = _lazy_tls_context(verify)
        # For each gateway, the idle connections and the monotonic times at which they expire.
        self._idle = defaultdict[str, list[tuple[HTTPConnection, float]]](list)
        self._is_closed = False
        self._requests = threading.Semaphore(_REQUESTS_MAX)
        self._long_polls = threading.Semaphore(_LONG_POLLS_MAX)
        self.session_lock = session_locks(threading.RLock)

    def send(self, request: Request) -> Response:
        with _admit_long_poll(self._long_polls) if request.is_long_poll else self._requests:
            connection = self._take_idle(request.gateway_url) or self._connect(URL(request.gateway_url))
            try:
                response = self._send_on(connection, request)
            except BaseException:
                connection.close()
                raise
            self._idle[request.gateway_url].append((connection, time.monotonic() + _IDLE_SECONDS_MAX))
            if self._is_closed:
                self.close()
            return response

    def _take_idle(self, gateway_url: str) -> HTTPConnection | None:
        with contextlib.suppress(IndexError):
            while True:
                connection, expires_at = self._idle[gateway_url].pop()
                if time.monotonic() < expires_at and connection.is_connected:
                    return connection
                connection.close()
        return None

    def _connect(self, url: URL) -> HTTPConnection:
        address = (url.raw_host or "", url.port)
        if url.scheme == "https":
            tls = self._tls()
            # Without `assert_hostname`, urllib3 checks the host name even if the context does not.
            connection: HTTPConnection = HTTPSConnection(
                *address, ssl_context=tls, assert_hostname=None if tls.check_hostname else False
            )
        else:
            connection = HTTPConnection(*address)
        connection.timeout = CONNECT_SECONDS
        try:
            connection.connect()
        except (OSError, urllib3.exceptions.HTTPError) as error:
            connection.close()
            raise _connect_error(error.__cause__ or error) from error
        return connection

    @staticmethod
    def _send_on(connection: HTTPConnection, request: Request) -> Response:
        target = URL(request.gateway_url).raw_path.rstrip("/") + request.target
        connection.timeout = request.timeout
        try:
            # A gateway that rejects a request may respond and disconnect before it has read the body.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                connection.request(request.method, target, request.body, request.headers)
            response = connection.getresponse()
        except (OSError, http.client.HTTPException, urllib3.exceptions.HTTPError) as error:
            raise TransportError(_describe(error)) from error
        # http.client accepts a response that ends within its headers, and reports an empty body.
        if not response.data and response.length_remaining is None and not response.chunked:
            raise TransportError("the response is incomplete")
        return Response(response.status, response.reason, response.headers, response.data)

    def close(self) -> None:
        """Closes the idle connections now, and each other connection when its request ends."""
        self._is_closed = True
        for gateway_url in list(self._idle):
            while connection := self._take_idle(gateway_url):
                connection.close()


class AsyncPool:
    """The connections of one event loop. They are closed when that loop shuts down, at the latest."""

    def __init__(self, verify: Verify) -> None:
        self._tls = _lazy_tls_context(verify)
        self._http = aiohttp.ClientSession(
            # The semaphores limit the connections, because a request that queues inside aiohttp can time out.
            connector=_ForkSafeConnector(limit=0, keepalive_timeout=_IDLE_SECONDS_MAX, use_dns_cache=False),
            middlewares=[_send_once],
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=["Accept-Encoding", "Content-Type"],
            max_field_size=_HEADER_BYTES_MAX,
        )
        self._responses = weakref.WeakSet[aiohttp.ClientResponse]()
        self._finalizer = _close_at_loop_shutdown(self._http)
        # Starting the generator registers it with the running event loop.
        with contextlib.suppress(StopIteration):
            self._finalizer.asend(None).send(None)
        self._requests = asyncio.Semaphore(_REQUESTS_MAX)
        self._long_polls = threading.Semaphore(_LONG_POLLS_MAX)
        self.session_lock = session_locks(asyncio.Lock)

    async def send(self, request: Request) -> Response:
        if request.is_long_poll:
            with _admit_long_poll(self._long_polls):
                return await self._send_admitted(request)
        async with self._requests:
            return await self._send_admitted(request)

    async def _send_admitted(self, request: Request) -> Response:
        if self._http.closed:
            raise PoolClosed("the client was closed")
        tls: Verify = self._tls() if request.gateway_url.startswith("https:") else True
        try:
            # aiohttp's read timeout begins only after the upload.
            async with asyncio.timeout(CONNECT_SECONDS + request.timeout):
                response = await self._http.request(
                    request.method,
                    URL(request.gateway_url + request.target, encoded=True),
                    headers=request.headers,
                    # aiohttp warns about a large body of the type `bytes`.
                    data=io.BytesIO(request.body) if request.body else None,
                    allow_redirects=False,
                    ssl=tls,
                    timeout=aiohttp.ClientTimeout(connect=CONNECT_SECONDS, sock_read=request.timeout),
                )
            async with response:
                if self._http.closed:
                    raise TransportError("the client was closed")
                self._responses.add(response)
                return Response(response.status, response.reason, response.headers, await response.read())
        except (OSError, aiohttp.ClientError) as error:
            raise TransportError(_describe(error)) from error

    async def close(self) -> None:
        # Closing the session alone would leave a task that reads a body waiting forever.
        for response in self._responses:
            response.close()
        await self._http.close()


class _ForkSafeConnector(aiohttp.TCPConnector):
    def __del__(self, _warnings: object = None) -> None:
        """Does nothing. In a forked child, aiohttp would remove the parent's sockets from their selector."""


async def _send_once(
    request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Replaces aiohttp's connection errors, after which aiohttp would send a PUT or DELETE again."""
    try:
        return await handler(request)
    except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
        raise _connect_error(error.__cause__ or error) from error
    except aiohttp.ClientError as error:
        raise TransportError(_describe(error)) from error


async def _close_at_loop_shutdown(session: aiohttp.ClientSession) -> AsyncGenerator[None, None]:
    """Closes `session` when this generator is closed. An event loop closes its started generators."""
    try:
        yield
    finally:
        await session.close()


@contextlib.contextmanager
def _admit_long_poll(long_polls: threading.Semaphore) -> Iterator[None]:
    if not long_polls.acquire(blocking=False):
        raise LongPollLimitReached
    try:
        yield
    finally:
        long_polls.release()


def _lazy_tls_context(verify: Verify) -> Callable[[], ssl.SSLContext]:
    """Defers the loading of the system's certificates, which is slow and which plain HTTP does not need."""
    return functools.cache(lambda: _tls_context(verify))


def _tls_context(verify: Verify) -> ssl.SSLContext:
    if isinstance(verify, ssl.SSLContext):
        return verify
    context = ssl.create_default_context()
    if verify is False:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _connect_error(cause: BaseException) -> ConnectError:
    return (ConnectTimeout if isinstance(cause, TimeoutError) else ConnectError)(_describe(cause))


def _describe(error: BaseException) -> str:
    return str(error) or type(error).__name__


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
