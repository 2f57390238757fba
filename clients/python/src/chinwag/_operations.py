"""Every operation, once for both clients: a generator that yields a request or a pause in seconds, and is
sent what came of it."""

import base64
import copy
import json
import random
import time
import uuid
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, Self, TypeVar
from urllib.parse import quote, urlencode

import httpx

from ._errors import Error, Incomplete, Mismatch, Refused, Unavailable, UnknownOutcome, of_problem

T = TypeVar("T")
Data = str | bytes
Consistency = Literal["one", "quorum", "all"] | int

# What a gateway takes in one batch.
_BATCH_KEYS, _BATCH_BYTES = 1000, 2 << 20
# Seconds for a connection, and for an answer beyond the cluster's own timeout.
_GRACE = 1.0
_NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
# Seconds between two short polls, which take the place of a long poll when too many are open.
_SHORT_POLL_INTERVAL = 0.5


@dataclass(frozen=True)
class LongPoll:
    """A request that may stay open for long. Its outcome is None if no connection was free for it."""

    request: httpx.Request


Operation = Generator[httpx.Request | LongPoll | float, Any, T]


class _NoConnection(Exception):
    """Too many long polls are open."""


@dataclass(frozen=True)
class Entry:
    """A key, and what it holds."""

    key: bytes
    values: Sequence[bytes]
    """None of them if it is absent, several if it has siblings."""
    context: str | None = None
    """In a bucket of siblings: a put or delete with it replaces the values."""
    version: int | None = None
    """Of a register that has a value."""

    @property
    def value(self) -> bytes | None:
        """The one value, or None. Raises ValueError if there are siblings."""
        if len(self.values) > 1:
            raise ValueError(f"the key has {len(self.values)} siblings: merge `values`")
        return next(iter(self.values), None)


@dataclass(frozen=True)
class Receipt:
    """What a write left behind, as in `Entry`."""

    context: str | None = None
    version: int | None = None


@dataclass(frozen=True)
class Page:
    """Keys that have a value, in the order of their bytes."""

    keys: Sequence[bytes]
    next: bytes | None
    """The next page's `after`; None at the end, and only then."""
    incomplete: str | None
    """Why keys may be missing; None if enough owners of every partition answered."""


@dataclass(frozen=True)
class Changes:
    """What a watcher does not know yet."""

    reset: bool
    """Forget all that was told before: every key that has a value is told anew."""
    listing: bool
    """Whether more keys are to come of the last reset."""
    entries: Sequence[Entry]
    cursor: str
    """Where to go on once these are applied."""


@dataclass
class _Gateways:
    urls: Sequence[str]
    current: int = 0


@dataclass(eq=False)
class _Session:
    token: str


class Base:
    """Whom a client asks, and how."""

    def __init__(self, urls: str | Iterable[str], token: str | None, timeout: float) -> None:
        urls = [it.strip().rstrip("/") for it in (urls.split(",") if isinstance(urls, str) else urls)]
        if not urls or not all(it.startswith(("http://", "https://")) for it in urls):
            raise ValueError("give the addresses of `chinwag node --http`, such as http://127.0.0.1:8001")
        self._gateways = _Gateways(urls)
        self._token = token
        self._timeout = timeout
        self._bucket = "default"
        self._consistency: Consistency = "quorum"
        self._primaries = False
        self._session: _Session | None = None
        # The buckets that are known to hold registers. A bucket never changes its kind.
        self._register_buckets: set[str] = set()

    def bucket(self, name: str) -> Self:
        """The same client, on the same connections and in the same session, for the keys of a bucket."""
        other = copy.copy(self)
        other._bucket = name
        return other

    def consistency(self, level: Consistency, *, primaries: bool = False) -> Self:
        """Likewise one that waits for so many replicas; with `primaries` nobody may stand in for one."""
        other = copy.copy(self)
        other._consistency, other._primaries = level, primaries
        return other

    def session(self, guarantee_or_token: str = "causal") -> Self:
        """Likewise one that never sees less than it has seen or written, whichever member it asks.

        Its operations run one at a time, so give each thread or task its own.
        """
        other = copy.copy(self)
        other._session = _Session(guarantee_or_token)
        return other

    @property
    def session_token(self) -> str:
        """The session as it is now, for `session` in this process or another."""
        if self._session is None:
            raise AttributeError("this client is no session: make one with `session()`")
        return self._session.token


class _Retries:
    """Each gateway is tried at once, and then with pauses until the client's timeout is over."""

    def __init__(self, client: Base) -> None:
        self._timeout = client._timeout
        self._deadline: float | None = None
        self._at_once = len(client._gateways.urls) - 1
        self._longest = 0.01

    def after(self, error: Error) -> float:
        """The pause before the next attempt; raises the error if there is to be none."""
        self._deadline = self._deadline or time.monotonic() + self._timeout
        self._at_once -= 1
        if self._at_once >= 0:
            return 0.0
        if time.monotonic() >= self._deadline:
            raise error
        self._longest = min(2 * self._longest, 0.32)
        return random.uniform(0, self._longest)


def _ask(
    client: Base,
    method: str,
    path: str,
    *,
    query: Mapping[str, Data | int | None] = {},
    headers: Mapping[str, str | None] = {},
    body: bytes | None = None,
    repeats: int = 0,
    wait: float = 0,
    is_long_poll: bool = False,
) -> Operation[httpx.Response]:
    """Asks one gateway after the other. A write that may have been applied is sent again only `repeats`
    times, unless it changes a register, which recognises its Idempotency-Key."""
    query = {**query, "consistency": client._consistency, "timeout": _milliseconds(client._timeout)}
    if client._primaries and path not in ("keys", "watch"):
        query["primaries"] = "true"
    target = f"/v1/buckets/{_segment(client._bucket)}/{path}?{urlencode(_given(query), quote_via=quote)}"
    sent = _given({**headers, "Authorization": client._token and f"Bearer {client._token.strip()}"})
    if client._session:
        sent["Chinwag-Session"] = client._session.token
    timeouts = httpx.Timeout(wait + client._timeout + _GRACE, connect=_GRACE).as_dict()
    gateways, retries, doubt = client._gateways, _Retries(client), None
    began = time.monotonic()
    while True:
        asked = gateways.current
        url = gateways.urls[asked]
        if doubt:
            sent["Chinwag-Retry-Age"] = str(round(1000 * (time.monotonic() - began)))
        request = httpx.Request(
            method, url + target, headers=sent, content=body, extensions={"timeout": timeouts}
        )
        answer = yield LongPoll(request) if is_long_poll else request
        if answer is None:
            raise _NoConnection
        if isinstance(answer, httpx.Response):
            if client._session:
                client._session.token = answer.headers.get("Chinwag-Session", client._session.token)
            if "ETag" in answer.headers:
                client._register_buckets.add(client._bucket)
            if (error := _failure(answer)) is None:
                return answer
        else:
            error = (Unavailable if isinstance(answer, _NOT_SENT) else UnknownOutcome)(f"{url}: {answer!r}")
        if isinstance(error, Mismatch):
            raise error
        if isinstance(error, Refused):
            raise doubt or error
        gateways.current = (asked + 1) % len(gateways.urls)
        if method == "GET" or path == "batch/get":
            error = error if isinstance(error, Unavailable) else Unavailable(*error.args)
        elif isinstance(error, UnknownOutcome):
            repeats -= 1
            if repeats < 0 and not _is_register_change(client, sent, error):
                raise error
            doubt = error
        yield retries.after(doubt or error)


def _is_register_change(client: Base, headers: Mapping[str, str], error: UnknownOutcome) -> bool:
    is_conditional = "If-Match" in headers or "If-None-Match" in headers
    is_register = is_conditional or error.operation is not None or client._bucket in client._register_buckets
    return is_register and "Idempotency-Key" in headers


def _failure(answer: httpx.Response) -> Error | None:
    if answer.headers.get("Content-Type") == "application/problem+json":
        error = of_problem(answer.json())
        return None if error.code == "no-value" else error
    if answer.status_code in (200, 204, 300):
        return None
    # From a proxy, or for a request that could not be read.
    message = f"{answer.url.host}: {answer.status_code} {answer.reason_phrase}"
    if answer.is_server_error:
        return UnknownOutcome(message)
    return Unavailable(message) if answer.status_code in (408, 429) else Refused(message)


def get(self: Base, key: Data) -> Operation[Entry]:
    """Reads a key, or a register."""
    answer = yield from _ask(self, "GET", "key", query={"key": key})
    values = [answer.content] if answer.status_code == 200 else []
    if answer.status_code == 300:
        values = [
            it["value"].encode() if "value" in it else base64.b64decode(it["value_base64"])
            for it in answer.json()["siblings"]
        ]
    receipt = _receipt(answer)
    return Entry(_bytes(key), values, receipt.context, receipt.version)


def put(self: Base, key: Data, value: Data, context: str | None = None) -> Operation[Receipt]:
    """Writes a key, or a register. Among siblings it replaces only those that `context` has seen."""
    return _write(self, key, _bytes(value), {"Chinwag-Context": context})


def delete(self: Base, key: Data, context: str | None = None) -> Operation[Receipt]:
    """Deletes a key, or a register. Among siblings it needs the `context` of those that are to go."""
    return _write(self, key, None, {"Chinwag-Context": context})


def cas(self: Base, key: Data, version: int | None, value: Data | None) -> Operation[Receipt]:
    """Compare-and-set: writes a register if it has this version, or is absent where that is None.

    A value of None deletes it. Raises `Mismatch` if it is otherwise.
    """
    condition = {"If-None-Match": "*"} if version is None else {"If-Match": f'"{version}"'}
    return _write(self, key, None if value is None else _bytes(value), condition)


def _write(
    client: Base, key: Data, value: bytes | None, headers: Mapping[str, str | None], repeats: int = 0
) -> Operation[Receipt]:
    method = "DELETE" if value is None else "PUT"
    # A proxy may send the first attempt twice.
    headers = {**headers, "Idempotency-Key": f'"{uuid.uuid4()}"'}
    answer = yield from _ask(
        client, method, "key", query={"key": key}, headers=headers, body=value, repeats=repeats
    )
    return _receipt(answer)


def update(self: Base, key: Data, merge: Callable[[Sequence[bytes]], Data]) -> Operation[bytes]:
    """Reads a key, has `merge` make one value of its siblings, puts that in their place and returns it.

    No concurrent update is lost: it stays as a sibling, for the next to merge. `merge` may be called again,
    but only one of its values is ever written; that one may be there as a few equal siblings. A register is
    updated by compare-and-set. A bucket in which the last writer wins is refused.
    """
    retries, held = _Retries(self), (yield from get(self, key))
    while True:
        value = _bytes(merge(held.values))
        try:
            if held.context:
                yield from _write(self, key, value, {"Chinwag-Context": held.context}, repeats=2)
            else:
                yield from cas(self, key, held.version, value)
            return value
        except (Mismatch, Refused) as error:
            yield retries.after(error)
            before, held = held, (yield from get(self, key))
            # A put is refused if it would leave too many siblings. That passes, unless the key is as it was.
            if isinstance(error, Refused) and (error.code != "refused" or held.values == before.values):
                raise


def get_many(self: Base, keys: Iterable[Data]) -> Operation[list[Entry | Error]]:
    """Gets keys side by side. Each succeeds or fails for itself; the results are in the order of the keys."""
    return _batch(self, "batch/get", [_encode(key) for key in keys], _entry)


def put_many(
    self: Base, puts: Iterable[tuple[Data, Data] | tuple[Data, Data, str | None]]
) -> Operation[list[Receipt | Error]]:
    """Puts values side by side, each given as for `put`. Each succeeds or fails for itself."""
    items = [
        _given({"key": _encode(it[0]), "value": _encode(it[1]), "context": it[2] if len(it) == 3 else None})
        for it in puts
    ]
    return _batch(self, "batch/put", items, lambda it: Receipt(it["context"]))


def _batch(client: Base, path: str, items: list[Any], done: Callable[[Any], T]) -> Operation[list[T | Error]]:
    waiting = {at: json.dumps(item, ensure_ascii=False).encode() for at, item in enumerate(items)}
    results: dict[int, T | Error] = {}
    while some := list(_fitting(waiting)):
        body = b"[%s]" % b",".join(waiting[at] for at in some)
        try:
            answer = yield from _ask(
                client,
                "POST",
                path,
                headers={"Content-Type": "application/json"},
                body=body,
                wait=client._timeout,
            )
            found = [of_problem(it["error"]) if "error" in it else done(it) for it in answer.json()]
        except Error as error:
            found = [error] * len(some)
        for at, result in zip(some, found, strict=True):
            # What did not fit the answer is asked for again. The first always fits.
            if not (isinstance(result, Error) and result.code == "too-much" and result is not found[0]):
                results[at] = result
                del waiting[at]
    return [results[at] for at in range(len(items))]


def _fitting(waiting: dict[int, bytes]) -> Iterator[int]:
    """The first items that fit one request, one at least."""
    size = 1
    for count, (at, item) in enumerate(waiting.items()):
        size += len(item) + 1
        if count == _BATCH_KEYS or (count and size > _BATCH_BYTES):
            return
        yield at


def page(self: Base, prefix: Data = "", *, after: Data = "", limit: int = 1000) -> Operation[Page]:
    """Up to `limit` (1 to 1,000) keys that begin with `prefix`, and whether that is sure to be all."""
    found = (
        yield from _ask(self, "GET", "keys", query={"prefix": prefix, "after": after, "limit": limit})
    ).json()
    return Page(
        [_decode(it) for it in found["keys"]], found["next"] and _decode(found["next"]), found.get("detail")
    )


def complete_page(client: Base, prefix: Data, after: Data) -> Operation[Page]:
    retries = _Retries(client)
    while (found := (yield from page(client, prefix, after=after))).incomplete:
        client._gateways.current = (client._gateways.current + 1) % len(client._gateways.urls)
        yield retries.after(Incomplete(found.incomplete))
    return found


def poll(
    self: Base,
    key: Data | None = None,
    *,
    prefix: Data | None = None,
    cursor: str | None = None,
    wait: float = 30,
) -> Operation[Changes]:
    """One step of `watch`. After `wait` seconds, a minute at most, it answers that nothing has changed."""
    deadline = time.monotonic() + min(wait, 60)
    while True:
        try:
            return (yield from _poll_once(self, key, prefix, cursor, max(0, deadline - time.monotonic())))
        except _NoConnection:
            changes = yield from _poll_once(self, key, prefix, cursor, 0)
        if changes.reset or changes.listing or changes.entries or time.monotonic() >= deadline:
            return changes
        cursor = changes.cursor
        yield min(_SHORT_POLL_INTERVAL, max(0, deadline - time.monotonic()))


def _poll_once(
    client: Base, key: Data | None, prefix: Data | None, cursor: str | None, wait: float
) -> Operation[Changes]:
    query = {"key": key, "prefix": prefix, "cursor": cursor, "wait": _milliseconds(wait)}
    answer = yield from _ask(
        client, "GET", "watch", query=query, wait=wait + client._timeout, is_long_poll=wait > 0
    )
    found = answer.json()
    return Changes(found["reset"], found["listing"], [_entry(it) for it in found["entries"]], found["cursor"])


def _given(fields: Mapping[str, T | None]) -> dict[str, T]:
    return {name: value for name, value in fields.items() if value is not None}


def _milliseconds(seconds: float) -> str:
    return f"{max(1, round(1000 * min(seconds, 60)))}ms"


def _bytes(data: Data) -> bytes:
    return data.encode() if isinstance(data, str) else bytes(memoryview(data))


def _segment(data: Data) -> str:
    # Otherwise `.` and `..` would be taken out of the path.
    return quote(data, safe="").replace(".", "%2E")


def _encode(data: Data) -> object:
    return {"base64": base64.b64encode(_bytes(data)).decode()}


def _decode(data: str | dict[str, str]) -> bytes:
    return data.encode() if isinstance(data, str) else base64.b64decode(data["base64"])


def _entry(it: dict[str, Any]) -> Entry:
    return Entry(
        _decode(it["key"]), [_decode(value) for value in it["values"]], it.get("context"), it.get("version")
    )


def _receipt(answer: httpx.Response) -> Receipt:
    # A proxy that compresses the response marks the tag as weak.
    tag = answer.headers.get("ETag")
    return Receipt(answer.headers.get("Chinwag-Context"), tag and int(tag.removeprefix("W/").strip('"')))
