"""The operations of both clients, as sans-IO generators.

An operation yields a request or a delay in seconds. The driver performs that action, and sends the response
or the pool's error back into the generator.
"""

import copy
import json
import math
import random
import time
import uuid
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, Self, TypeVar
from urllib.parse import quote, urlencode

from yarl import URL

from ._encoding import Data, Ttl, decode, encode, format_limit, format_ttl, to_bytes
from ._errors import (
    Conflict,
    Error,
    Incomplete,
    Mismatch,
    Refused,
    Unavailable,
    UnknownOutcome,
    error_from_problem,
)
from ._http import (
    ConnectError,
    ConnectTimeout,
    LongPollLimitReached,
    PoolClosed,
    Request,
    Response,
    TransportError,
)

T = TypeVar("T")
Consistency = Literal["one", "quorum", "all", "local_one", "local_quorum", "each_quorum"] | int

# A gateway's limits on one batch.
_BATCH_KEYS_MAX = 1000
_BATCH_BYTES_MAX = 2 << 20
# The seconds allowed for a response beyond the cluster's own timeout.
_GRACE_SECONDS = 1.0
# Seconds between two short polls, which take the place of a long poll when too many are open.
_SHORT_POLL_INTERVAL = 0.5
# The longest wait of `resolve` is this many times the duration of a read for each sibling.
_READS_PER_SIBLING = 8
# A faster read counts as this many seconds, because the write that follows may wait for a disk.
_READ_SECONDS_MIN = 0.005
# `resolve` writes without another wait once the siblings have changed during this many waits.
_WAITS_MAX = 3

Operation = Generator[Request | float, Any, T]

# The devices of `chinwag.testing`, by URL. A device applies its faults to each request of its clients.
device_links: dict[str, Callable[[Operation[Response]], Operation[Response]]] = {}


@dataclass(frozen=True)
class Sibling:
    """One of a key's concurrent versions."""

    value: bytes | None
    """The value, or None for a delete that conflicts with the other siblings."""
    written_at: datetime | None
    """The time of the write by its coordinator's clock, in UTC. None for a register."""


@dataclass(frozen=True)
class Entry:
    """A key and its values."""

    key: bytes
    siblings: Sequence[Sibling]
    """The versions: none if the key is absent, a set or a hash, and several after concurrent writes."""
    context: str | None = None
    """The causal context, in a siblings bucket. A put or delete with this context replaces the values."""
    version: int | None = None
    """The version, if the key is a register that has a value."""
    members: frozenset[bytes] = frozenset()
    """The members, if the key is a set in a typed bucket."""
    fields: Mapping[bytes, bytes] = field(default_factory=dict)
    """The fields and their values, if the key is a hash in a typed bucket."""
    ttl: float | None = None
    """The seconds until the key expires. None if the key does not expire."""
    staleness_bound: float | None = None
    """The proven limit of the entry's staleness in seconds, if the read had a maximum staleness."""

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


@dataclass(frozen=True)
class Page:
    """One page of a listing: keys that have a value, in byte order."""

    keys: Sequence[bytes]
    next: bytes | None
    """The `after` argument for the next page. It is None on the last page, and only there."""
    incomplete: str | None
    """The reason why keys may be missing; None if enough replicas of every partition responded."""


@dataclass(frozen=True)
class Changes:
    """A batch of changes that a watch reports."""

    reset: bool
    """If true, discard all earlier state: every key that has a value is reported again."""
    listing: bool
    """Whether the listing that follows the last reset has more keys to come."""
    entries: Sequence[Entry]
    cursor: str
    """The position from which to resume once these changes are applied."""
    caught_up: bool
    """Whether the watch has now reported every write that a listing at its level is guaranteed to find."""


@dataclass
class _Gateways:
    urls: Sequence[str]
    current: int = 0
    was_connected: bool = False


@dataclass(eq=False)
class _Session:
    token: str


class _IdempotencyKey:
    """The Idempotency-Key header of one write: the caller's key, or else a random one."""

    def __init__(self, key: str | uuid.UUID | None) -> None:
        if not isinstance(key, str | uuid.UUID | None):
            raise TypeError(f"the idempotency key must be a str or a UUID, not {type(key).__name__}")
        if key == "":
            raise ValueError("the idempotency key is empty; pass a unique string, such as a UUID")
        self.header = f'"{quote(str(key or uuid.uuid4()))}"'
        # A caller relies on its own key, so the client never sends the write without that key.
        self.is_required = key is not None


class BaseClient:
    """The settings that both clients share: gateways, token, timeout, bucket, consistency and session."""

    def __init__(self, urls: str | Iterable[str], token: str | None, timeout: float) -> None:
        urls = [url.strip().rstrip("/") for url in (urls.split(",") if isinstance(urls, str) else urls)]
        if not urls or not all(url.startswith(("http://", "https://")) for url in urls):
            raise ValueError(f"expected one or more HTTP URLs such as http://127.0.0.1:8001, but got {urls}")
        if any(URL(url).user or URL(url).password for url in urls):
            raise ValueError("a URL must not contain a user name or a password; pass `token` instead")
        self._gateways = _Gateways([str(URL(url)) for url in urls])
        self._token = token
        self._timeout = timeout
        self._bucket = "default"
        self._consistency: Consistency = "quorum"
        self._strict = False
        self._session: _Session | None = None
        # The buckets that have rejected an Idempotency-Key. A bucket never changes its kind.
        self._non_idempotent_buckets: set[str] = set()

    def bucket(self, name: str) -> Self:
        """Returns a client for the bucket `name` that shares this client's connections and session."""
        derived = copy.copy(self)
        derived._bucket = name
        return derived

    def consistency(self, level: Consistency, *, strict: bool = False) -> Self:
        """Returns a client with this consistency level that shares this client's connections and session.

        The default level is "quorum". With `strict`, only primaries count toward the quorum, and no
        fallback is used in place of an unreachable one.

        "local_one" and "local_quorum" count only the replicas in the zone of the gateway that serves the
        request, so all of the client's URLs should be in one zone. "each_quorum" needs a majority in every
        zone.
        """
        derived = copy.copy(self)
        derived._consistency, derived._strict = level, strict
        return derived

    def session(self, guarantee_or_token: str = "causal") -> Self:
        """Returns a client with session guarantees, which hold whichever node serves each request.

        Pass the name of a guarantee to start a session, or a `session_token` to resume one. A session's
        operations run one at a time, so give each thread or task its own.
        """
        derived = copy.copy(self)
        derived._session = _Session(guarantee_or_token)
        return derived

    @property
    def session_token(self) -> str:
        """The session's current state. Pass it to `session` to resume, in this process or another."""
        if self._session is None:
            raise AttributeError("this client has no session; create one with `session()`")
        return self._session.token


class _Backoff:
    """The retry policy: try each gateway without delay, then back off with jitter until the timeout."""

    def __init__(self, client: BaseClient) -> None:
        self._timeout = client._timeout
        self._deadline: float | None = None
        self._immediate_retries = len(client._gateways.urls) - 1
        self._max_delay = 0.01

    def next_delay(self, error: Error) -> float:
        """Returns the delay before the next attempt in seconds. Raises `error` if no time is left."""
        self._deadline = self._deadline or time.monotonic() + self._timeout
        self._immediate_retries -= 1
        if self._immediate_retries >= 0:
            return 0.0
        if time.monotonic() >= self._deadline:
            raise error
        self._max_delay = min(2 * self._max_delay, 0.32)
        return random.uniform(0, self._max_delay)


def send(
    client: BaseClient,
    method: str,
    path: str,
    *,
    query: Mapping[str, Data | int | None] = {},
    headers: Mapping[str, str | None] = {},
    body: bytes | None = None,
    idempotency_key: _IdempotencyKey | None = None,
    wait: float = 0,
    is_long_poll: bool = False,
) -> Operation[Response]:
    """Sends a request, and fails over from one gateway to the next.

    A write that may have been applied is resent only if it carries an Idempotency-Key. That is safe in every
    bucket, because a bucket either recognizes the retry, or rejects all attempts that carry the header.
    """
    query = {**query, "consistency": client._consistency, "timeout": _format_duration(client._timeout)}
    if client._strict and path not in ("keys", "watch"):
        query["strict"] = "true"
    query_string = urlencode(_without_none(query), quote_via=quote)
    target = f"/v1/buckets/{_path_segment(client._bucket)}/{path}?{query_string}"
    request_headers = _without_none(
        {**headers, "Authorization": client._token and f"Bearer {client._token.strip()}"}
    )
    if client._session:
        request_headers["Chinwag-Session"] = client._session.token
    requires_key = idempotency_key is not None and idempotency_key.is_required
    if idempotency_key and (requires_key or client._bucket not in client._non_idempotent_buckets):
        request_headers["Idempotency-Key"] = idempotency_key.header
    timeout = wait + client._timeout + _GRACE_SECONDS
    attempts = _send_with_retries(
        client,
        lambda url: Request(method, url, target, request_headers, body, timeout, is_long_poll),
        request_headers,
        is_read=method == "GET" or path == "batch/get",
        requires_key=requires_key,
    )
    link = device_links.get(client._gateways.urls[0])
    return link(attempts) if link else attempts


def _send_with_retries(
    client: BaseClient,
    request_to: Callable[[str], Request],
    request_headers: dict[str, str],
    is_read: bool,
    requires_key: bool,
) -> Operation[Response]:
    gateways = client._gateways
    backoff = _Backoff(client)
    unknown_outcome = None
    possible_urls = set(gateways.urls)
    started_at = time.monotonic()
    while True:
        gateway_index = gateways.current
        url = gateways.urls[gateway_index]
        if unknown_outcome:
            request_headers["Chinwag-Retry-Age"] = str(round(1000 * (time.monotonic() - started_at)))
        response = yield request_to(url)
        if isinstance(response, LongPollLimitReached):
            raise response
        if not isinstance(response, ConnectError):
            gateways.was_connected = True
        elif not isinstance(response, ConnectTimeout):
            possible_urls.discard(url)
        if isinstance(response, Response):
            if client._session:
                client._session.token = response.headers.get("Chinwag-Session", client._session.token)
            if (error := _error_from_response(url, response)) is None:
                return response
        else:
            error = _error_from_transport(url, response)
        if error.code == "not-idempotent" and "Idempotency-Key" in request_headers:
            if requires_key:
                raise error
            del request_headers["Idempotency-Key"]
            client._non_idempotent_buckets.add(client._bucket)
            unknown_outcome = None
            continue
        if isinstance(error, Mismatch):
            raise error
        if isinstance(error, Refused) or isinstance(response, PoolClosed):
            raise unknown_outcome or error
        # A new client probably has a wrong URL. A client that was connected waits for a node to restart.
        if not possible_urls and not gateways.was_connected:
            raise error
        gateways.current = (gateway_index + 1) % len(gateways.urls)
        if is_read:
            error = error if isinstance(error, Unavailable) else Unavailable(*error.args)
        elif isinstance(error, UnknownOutcome):
            if "Idempotency-Key" not in request_headers:
                raise error
            unknown_outcome = error
        yield backoff.next_delay(unknown_outcome or error)


def _error_from_transport(url: str, error: TransportError) -> Error:
    if isinstance(error, PoolClosed):
        return Unavailable(*error.args)
    if isinstance(error, ConnectError):
        hint = "Check that the node is running, and that the URL is its --http address, not its QUIC address."
        return Unavailable(f"cannot connect to {url}: {error}", hint=hint)
    return UnknownOutcome(f"no response from {url}: {error}")


def _error_from_response(url: str, response: Response) -> Error | None:
    if response.headers.get("Content-Type") == "application/problem+json":
        error = error_from_problem(response.json())
        return None if error.code == "no-value" else error
    if response.status in (200, 204):
        return None
    # The response comes from a proxy, or the gateway could not parse the request.
    message = f"{URL(url).host} responded with HTTP {response.status} {response.reason}"
    if response.status >= 500:
        return UnknownOutcome(message)
    return Unavailable(message) if response.status in (408, 429) else Refused(message)


def get(self: BaseClient, key: Data, *, max_staleness: float | timedelta | None = None) -> Operation[Entry]:
    """Reads a key of any kind of bucket. An absent key yields an entry without values.

    With `max_staleness`, in seconds, the entry reflects every write that a strict quorum acknowledged at
    least that much earlier, at any consistency level. One replica answers alone if it can prove that.
    Otherwise the read is strict, and raises `Unavailable` without a quorum. A register bucket raises
    `Refused`. The default is the bucket's setting, unless the client is strict. Pass `math.inf` for an
    ordinary read.

    Writes are sloppy by default. In a bucket without a maximum staleness, a bound therefore raises `Refused`
    unless the client is strict or its level is "all".
    """
    key = to_bytes(key, "key")
    response = yield from send(self, "GET", "key", query={"key": key, **_staleness_query(max_staleness)})
    if response.status != 404:
        return _parse_entry(response.json())
    bound = _parse_millis(response.headers.get("Chinwag-Staleness-Bound-Ms"))
    return Entry(key, [], response.headers.get("Chinwag-Context"), staleness_bound=bound)


def _staleness_query(max_staleness: float | timedelta | None) -> dict[str, str]:
    if max_staleness is None:
        return {}
    return {"max_staleness": format_limit(max_staleness, "maximum staleness")}


def put(
    self: BaseClient,
    key: Data,
    value: Data,
    context: str | None = None,
    *,
    ttl: Ttl | None = None,
    idempotency_key: str | uuid.UUID | None = None,
) -> Operation[Receipt]:
    """Writes a key of any kind of bucket.

    In a siblings bucket, the value replaces only the siblings that `context` covers. Raises `UnknownOutcome`
    if the write may or may not have been applied, and TypeError unless `key` and `value` are bytes or str.

    The value expires after `ttl` seconds, or never if `ttl` is `math.inf`. The default is the bucket's time
    to live, which a register bucket does not have.

    Calls with the same `idempotency_key`, value and context are one write, even from different processes, for
    as long as the key remembers that write. Only siblings and register buckets accept the argument; the other
    kinds raise `Refused`. By default, each call is a new write.
    """
    return _write(self, key, to_bytes(value, "value"), {"Chinwag-Context": context}, idempotency_key, ttl)


def delete(
    self: BaseClient, key: Data, context: str | None = None, *, idempotency_key: str | uuid.UUID | None = None
) -> Operation[Receipt]:
    """Deletes a key of any kind of bucket.

    In a siblings bucket, `context` is required, and only the siblings that it covers are deleted. Raises
    `UnknownOutcome` if the delete may or may not have been applied. See `put` for `idempotency_key`.
    """
    return _write(self, key, None, {"Chinwag-Context": context}, idempotency_key)


def cas(
    self: BaseClient,
    key: Data,
    version: int | None,
    value: Data | None,
    *,
    ttl: Ttl | None = None,
    idempotency_key: str | uuid.UUID | None = None,
) -> Operation[Receipt]:
    """Compare-and-set: writes a register if it has `version`, or if it is absent and `version` is None.

    A `value` of None deletes the register. Raises `Mismatch` if the condition does not hold.

    The value expires after `ttl` seconds. Without `ttl`, the value never expires, even if the old value did.
    See `put` for `idempotency_key`.
    """
    condition = {"If-None-Match": "*"} if version is None else {"If-Match": f'"{version}"'}
    body = None if value is None else to_bytes(value, "value")
    return _write(self, key, body, condition, idempotency_key, ttl)


def _write(
    client: BaseClient,
    key: Data,
    value: bytes | None,
    headers: Mapping[str, str | None],
    idempotency_key: str | uuid.UUID | None,
    ttl: Ttl | None = None,
) -> Operation[Receipt]:
    query = {"key": to_bytes(key, "key"), "ttl": None if ttl is None else format_ttl(ttl)}
    method = "DELETE" if value is None else "PUT"
    response = yield from send(
        client,
        method,
        "key",
        query=query,
        headers=headers,
        body=value,
        idempotency_key=_IdempotencyKey(idempotency_key),
    )
    return _parse_receipt(response)


def update(
    self: BaseClient,
    key: Data,
    merge: Callable[[Sequence[bytes]], Data],
    *,
    ttl: Ttl | None = None,
    conflicting_delete: Literal["raise", "loses", "wins"] = "raise",
) -> Operation[bytes]:
    """Reads a key, passes its values to `merge`, writes the result in their place, and returns it.

    No concurrent update is lost: it remains as a sibling, which the next update merges. `merge` may be called
    more than once, but only one of its results is ever written. A register is updated by compare-and-set. In
    other kinds of bucket, raises `Refused`.

    If the key has a conflicting delete, raises `Conflict` by default. If `conflicting_delete` is "loses",
    `merge` receives the values. If it is "wins", `merge` receives no values, as for an absent key.

    **The key's previous expiry is not kept.** As with `put`, the result expires after `ttl` seconds. Without
    `ttl`, the result gets the bucket's time to live, or never expires if the bucket has none.
    """
    backoff = _Backoff(self)
    current = yield from get(self, key, max_staleness=math.inf)
    while True:
        value = to_bytes(merge(_values_to_merge(current, conflicting_delete)), "result of `merge`")
        try:
            if current.context:
                yield from put(self, key, value, current.context, ttl=ttl)
            else:
                yield from cas(self, key, current.version, value, ttl=ttl)
            return value
        except (Mismatch, Refused) as error:
            if error.code == "wrong-kind":
                message = "a last-writer-wins or typed bucket does not support `update`"
                raise Refused(message, code=error.code, hint="Use a siblings or register bucket.") from None
            yield backoff.next_delay(error)
            previous, current = current, (yield from get(self, key, max_staleness=math.inf))
            # A put is rejected if it would leave too many siblings. Retry only if the key has changed.
            if isinstance(error, Refused) and (error.code != "refused" or current.values == previous.values):
                raise


def resolve(
    self: BaseClient,
    key: Data,
    merge: Callable[[Sequence[bytes]], Data | None],
    *,
    conflicting_delete: Literal["raise", "loses", "wins"] = "raise",
) -> Operation[bool]:
    """Replaces the siblings of a key that is in conflict with the result of `merge`. None deletes the key.

    Returns True if this call has written, and False if there was no conflict or another client has resolved
    it. Only a siblings bucket has conflicts. The result expires when the last sibling would have.

    Several clients, such as watchers, may call this method for the same conflict. Each waits for a random
    time of several round trips and reads again, so that usually only one of them writes. `merge` may be
    called more than once, also by a client that writes nothing.

    If the key has a conflicting delete, raises `Conflict` by default. If `conflicting_delete` is "loses",
    `merge` receives the values. If it is "wins", the key is deleted without a call of `merge`.
    """
    merged_values, result = None, None
    for waits in range(_WAITS_MAX + 1):
        started_at = time.monotonic()
        current = yield from get(self, key, max_staleness=math.inf)
        read_seconds = max(time.monotonic() - started_at, _READ_SECONDS_MIN)
        if len(current.siblings) < 2:
            return False
        values = tuple(_values_to_merge(current, conflicting_delete))
        if values == merged_values:
            break
        # The merge precedes the wait, so that a slow merge does not separate the last read from the write.
        merged_values, result = values, merge(list(values)) if values else None
        if waits < _WAITS_MAX:
            longest_wait = _READS_PER_SIBLING * len(current.siblings) * read_seconds
            yield random.uniform(0, min(longest_wait, self._timeout))
    if result is None:
        yield from delete(self, key, current.context)
    else:
        value = to_bytes(result, "result of `merge`")
        yield from put(self, key, value, current.context, ttl=current.ttl or math.inf)
    return True


def _values_to_merge(entry: Entry, conflicting_delete: str) -> Sequence[bytes]:
    if not entry.has_conflicting_delete or conflicting_delete == "loses":
        return entry.values
    if conflicting_delete == "wins":
        return []
    hint = 'Pass `conflicting_delete="loses"` to keep the values, or "wins" to discard them.'
    raise Conflict("the key has a conflicting delete", hint=hint)


def get_many(
    self: BaseClient, keys: Iterable[Data], *, max_staleness: float | timedelta | None = None
) -> Operation[list[Entry | Error]]:
    """Reads keys concurrently, as `get` does.

    Returns an `Entry` or an `Error` for each key, in the order of `keys`.
    """
    items = [encode(key, "key") for key in keys]
    return _batch(self, "batch/get", items, _parse_entry, _staleness_query(max_staleness))


def put_many(
    self: BaseClient,
    puts: Iterable[tuple[Data, Data] | tuple[Data, Data, str | None]],
    *,
    idempotency_key: str | uuid.UUID | None = None,
) -> Operation[list[Receipt | Error]]:
    """Writes values concurrently. Returns a `Receipt` or an `Error` for each, in the order of `puts`.

    Each item is a tuple of the arguments of `put`. The batch is not atomic. `idempotency_key` applies to each
    item, as in `put`.
    """
    items = [
        _without_none(
            {
                "key": encode(item[0], "key"),
                "value": encode(item[1], "value"),
                "context": item[2] if len(item) == 3 else None,
            }
        )
        for item in puts
    ]
    return _batch(
        self,
        "batch/put",
        items,
        lambda item: Receipt(item.get("context"), sibling_count=item.get("sibling_count")),
        query={},
        idempotency_key=_IdempotencyKey(idempotency_key),
    )


def _batch(
    client: BaseClient,
    path: str,
    items: list[Any],
    parse_item: Callable[[Any], T],
    query: Mapping[str, str],
    idempotency_key: _IdempotencyKey | None = None,
) -> Operation[list[T | Error]]:
    pending = {index: json.dumps(item, ensure_ascii=False).encode() for index, item in enumerate(items)}
    results: dict[int, T | Error] = {}
    while batch := list(_next_batch(pending)):
        body = b"[%s]" % b",".join(pending[index] for index in batch)
        try:
            response = yield from send(
                client,
                "POST",
                path,
                query=query,
                headers={"Content-Type": "application/json"},
                body=body,
                idempotency_key=idempotency_key,
                wait=client._timeout,
            )
            outcomes = [
                error_from_problem(item["error"]) if "error" in item else parse_item(item)
                for item in response.json()
            ]
        except Error as error:
            outcomes = [error] * len(batch)
        for index, result in zip(batch, outcomes, strict=True):
            # Keys that did not fit in the response are requested again. The first key always fits.
            if not (isinstance(result, Error) and result.code == "too-much" and result is not outcomes[0]):
                results[index] = result
                del pending[index]
    return [results[index] for index in range(len(items))]


def _next_batch(pending: dict[int, bytes]) -> Iterator[int]:
    """Yields the indices of as many leading items as fit in one request, and at least one."""
    size = 1
    for count, (index, item) in enumerate(pending.items()):
        size += len(item) + 1
        if count == _BATCH_KEYS_MAX or (count and size > _BATCH_BYTES_MAX):
            return
        yield index


def page(
    self: BaseClient, prefix: Data = "", *, after: Data = "", limit: int = 1000, conflicts: bool = False
) -> Operation[Page]:
    """Lists up to `limit` (1 to 1,000) keys that begin with `prefix` and sort after `after`.

    If too few replicas respond, the page is still returned, with `incomplete` set. With `conflicts`, lists
    only the keys that have several values or a conflicting delete, so a page may be empty before the end.
    """
    query: dict[str, Data | int] = {"prefix": to_bytes(prefix, "prefix"), "after": after, "limit": limit}
    if conflicts:
        query["conflicts"] = "true"
    payload = (
        yield from send(self, "GET", "keys", query=query, wait=self._timeout if conflicts else 0)
    ).json()
    return Page(
        [decode(key) for key in payload["keys"]],
        payload["next"] and decode(payload["next"]),
        payload.get("detail"),
    )


def complete_page(client: BaseClient, prefix: Data, after: Data, conflicts: bool) -> Operation[Page]:
    backoff = _Backoff(client)
    while (result := (yield from page(client, prefix, after=after, conflicts=conflicts))).incomplete:
        client._gateways.current = (client._gateways.current + 1) % len(client._gateways.urls)
        yield backoff.next_delay(Incomplete(result.incomplete))
    return result


def poll(
    self: BaseClient,
    key: Data | None = None,
    *,
    prefix: Data | None = None,
    cursor: str | None = None,
    wait: float = 30,
) -> Operation[Changes]:
    """Waits for one batch of changes, as `watch` does repeatedly.

    Returns an empty batch if nothing changes within `wait` seconds, which is capped at 60. To catch up, poll
    with `wait=0` until a batch is `caught_up`. A cursor of other keys raises `Refused`.
    """
    key = None if key is None else to_bytes(key, "key")
    prefix = None if prefix is None else to_bytes(prefix, "prefix")
    deadline = time.monotonic() + min(wait, 60)
    while True:
        try:
            return (yield from _poll_once(self, key, prefix, cursor, max(0, deadline - time.monotonic())))
        except LongPollLimitReached:
            changes = yield from _poll_once(self, key, prefix, cursor, 0)
        if changes.reset or changes.listing or changes.entries or time.monotonic() >= deadline:
            return changes
        cursor = changes.cursor
        yield min(_SHORT_POLL_INTERVAL, max(0, deadline - time.monotonic()))


def _poll_once(
    client: BaseClient, key: Data | None, prefix: Data | None, cursor: str | None, wait: float
) -> Operation[Changes]:
    query = {"key": key, "prefix": prefix, "cursor": cursor, "wait": _format_duration(wait)}
    response = yield from send(
        client, "GET", "watch", query=query, wait=wait + client._timeout, is_long_poll=wait > 0
    )
    payload = response.json()
    return Changes(
        payload["reset"],
        payload["listing"],
        [_parse_entry(item) for item in payload["entries"]],
        payload["cursor"],
        payload["caught_up"],
    )


def _without_none(fields: Mapping[str, T | None]) -> dict[str, T]:
    return {name: value for name, value in fields.items() if value is not None}


def _format_duration(seconds: float) -> str:
    return f"{max(1, round(1000 * min(seconds, 60)))}ms"


def _path_segment(data: Data) -> str:
    # Escape dots, because URL normalization would remove the segments `.` and `..`.
    return quote(data, safe="").replace(".", "%2E")


def _parse_entry(item: dict[str, Any]) -> Entry:
    fields = item.get("fields", {})
    pairs = fields.items() if isinstance(fields, dict) else fields
    return Entry(
        decode(item["key"]),
        [_parse_sibling(sibling) for sibling in item["siblings"]],
        item.get("context"),
        item.get("version"),
        frozenset(map(decode, item.get("members", []))),
        {decode(name): decode(value) for name, value in pairs},
        _parse_millis(item.get("ttl_ms")),
        _parse_millis(item.get("staleness_bound_ms")),
    )


def _parse_sibling(item: dict[str, Any]) -> Sibling:
    timestamp = _parse_millis(item.get("written_at_ms"))
    return Sibling(
        None if item["value"] is None else decode(item["value"]),
        None if timestamp is None else datetime.fromtimestamp(timestamp, UTC),
    )


def _parse_millis(milliseconds: str | int | None) -> float | None:
    return None if milliseconds is None else int(milliseconds) / 1000


def _parse_receipt(response: Response) -> Receipt:
    # A proxy that compresses the response marks the tag as weak.
    tag = response.headers.get("ETag")
    version = int(tag.removeprefix("W/").strip('"')) if tag else None
    count = response.headers.get("Chinwag-Sibling-Count")
    return Receipt(response.headers.get("Chinwag-Context"), version, int(count) if count else None)
