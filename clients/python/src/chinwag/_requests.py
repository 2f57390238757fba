"""The retry path of all requests: single requests, batches, listings and the polls of a watch.

The functions are sans-IO generators. A generator yields a request or a delay in seconds. The driver performs
that action, and sends the response or the pool's error back into the generator.
"""

import copy
import os
import random
import time
import uuid
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, Self, TypeVar
from urllib.parse import quote, urlencode

from yarl import URL

from ._deadlines import TIME_TARGET, OrderingClock
from ._encoding import Data
from ._errors import Error, Mismatch, Refused, Unavailable, UnknownOutcome, error_from_problem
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
Operation = Generator[Request | float, Any, T]

JSON_HEADERS = {"Content-Type": "application/json"}
# The seconds allowed for a response beyond the cluster's own timeout.
_GRACE_SECONDS = 1.0
_CONNECT_HINT = (
    "Check that the node is running, and that the URL is its --http address, not its QUIC address."
)

# The devices of `chinwag.testing`, by URL. A device applies its faults to each request of its clients.
device_links: dict[str, Callable[[Operation[list[Any]]], Operation[list[Any]]]] = {}


class _Gateways:
    """The URLs of a client. Each process tries them in its own random order, unless `is_ordered` is set."""

    def __init__(self, urls: Sequence[str], is_ordered: bool) -> None:
        self.urls = urls
        self.was_connected = False
        self._is_ordered = is_ordered
        self._position = 0
        self._shuffled_in: int | None = None

    def current(self) -> tuple[int, str]:
        """Returns the position and the URL of the gateway for the next attempt."""
        if not self._is_ordered and self._shuffled_in != os.getpid():
            # The module `random` would give the same order to all workers that call `random.seed`.
            self.urls = random.Random(os.urandom(16)).sample(self.urls, len(self.urls))
            self._shuffled_in = os.getpid()
        position = self._position
        return position, self.urls[position]

    def fail_over(self, failed_position: int) -> None:
        self._position = (failed_position + 1) % len(self.urls)


@dataclass(eq=False)
class _Session:
    token: str


class IdempotencyKey:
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

    def __init__(
        self, urls: str | Iterable[str], token: str | None, timeout: float, prefer_first: bool
    ) -> None:
        urls = [url.strip().rstrip("/") for url in (urls.split(",") if isinstance(urls, str) else urls)]
        if not urls or not all(url.startswith(("http://", "https://")) for url in urls):
            raise ValueError(f"expected one or more HTTP URLs such as http://127.0.0.1:8001, but got {urls}")
        if any(URL(url).user or URL(url).password for url in urls):
            raise ValueError("a URL must not contain a user name or a password; pass `token` instead")
        urls = [str(URL(url)) for url in urls]
        # A device lists its URLs in the order of its preference.
        self._gateways = _Gateways(urls, is_ordered=prefer_first or urls[0] in device_links)
        self._clock = OrderingClock()
        self._token = token
        self._timeout = timeout
        self._bucket = "default"
        self._consistency: Consistency = "quorum"
        self._strict = False
        self._session: _Session | None = None
        # The buckets that have rejected an Idempotency-Key, each with whether the write was a list of
        # operations. A siblings bucket rejects only those, and the other kinds treat all writes alike.
        self._non_idempotent_writes: set[tuple[str, bool]] = set()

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


class Backoff:
    """The retry policy: try each gateway without delay, then back off with jitter until the timeout."""

    def __init__(self, client: BaseClient) -> None:
        self._timeout = client._timeout
        self._deadline: float | None = None
        self._immediate_retries = len(client._gateways.urls) - 1
        self._max_delay = 0.01

    def next_delay(self) -> float | None:
        """Returns the delay before the next attempt in seconds, or None if no time is left."""
        self._deadline = self._deadline or time.monotonic() + self._timeout
        self._immediate_retries -= 1
        if self._immediate_retries >= 0:
            return 0.0
        if time.monotonic() >= self._deadline:
            return None
        self._max_delay = min(2 * self._max_delay, 0.32)
        return random.uniform(0, self._max_delay)


@dataclass
class ApiCall:
    """The parts of a request that all of its attempts share."""

    method: str
    path: str
    """The path below the bucket's URL."""
    query: Mapping[str, Data | int | None]
    headers: Mapping[str, str | None] = field(default_factory=dict)
    idempotency_key: IdempotencyKey | None = None
    """The idempotency key of a write. A read has none."""
    wait: float = 0
    """The seconds that the gateway may take beyond the client's timeout."""
    is_long_poll: bool = False

    @property
    def is_operation_list(self) -> bool:
        return (self.method, self.path) == ("POST", "key")


def send(
    client: BaseClient, call: ApiCall, parse: Callable[[Response], T | Error], body: bytes | None = None
) -> Operation[T]:
    """Sends a request with one item, as `send_items` does. Returns the item's result, or raises its error."""
    (result,) = yield from send_items(client, call, 1, lambda _: body, lambda response: [parse(response)])
    if isinstance(result, Error):
        raise result
    return result


def send_items(
    client: BaseClient,
    call: ApiCall,
    count: int,
    body_of: Callable[[Sequence[int]], bytes | None],
    parse: Callable[[Response], Sequence[T | Error]],
) -> Operation[list[T | Error]]:
    """Sends `count` items in one request, and repeats the failed items through the next gateway.

    `body_of` receives the indices of an attempt's items, and `parse` returns the outcome of each of these
    items. Returns a result or an error for every item.

    A write that may have been applied is repeated only if it carries an Idempotency-Key. That is safe in
    every bucket, because a bucket either recognizes the repeat, or rejects the attempt that carries the
    header.
    """
    attempts = _send_attempts(client, call, count, body_of, parse)
    link = device_links.get(client._gateways.urls[0])
    return link(attempts) if link else attempts


def _send_attempts(
    client: BaseClient,
    call: ApiCall,
    count: int,
    body_of: Callable[[Sequence[int]], bytes | None],
    parse: Callable[[Response], Sequence[T | Error]],
) -> Operation[list[T | Error]]:
    gateways = client._gateways
    target = _target(client, call)
    headers = _headers(client, call)
    timeout = call.wait + client._timeout + _GRACE_SECONDS
    is_read = call.idempotency_key is None
    backoff = Backoff(client)
    possible_urls = set(gateways.urls)
    started_at = time.monotonic()
    results: dict[int, T | Error] = {}
    # The items that an earlier attempt may have applied. A later failure does not disprove that.
    unknown_outcomes: dict[int, Error] = {}
    pending = list(range(count))
    while pending:
        position, url = gateways.current()
        error = None
        if not is_read and client._clock.needs_response():
            error = yield from _ask_for_time(client, url, possible_urls)
        if not error:
            attempt_headers = headers | ({} if is_read else client._clock.deadline_header(timeout))
            if unknown_outcomes.keys() & pending:
                attempt_headers["Chinwag-Retry-Age"] = str(round(1000 * (time.monotonic() - started_at)))
            body = body_of(pending)
            request = Request(
                call.method, url, target, attempt_headers, body, timeout, is_read, call.is_long_poll
            )
            response, error = yield from _exchange(client, request, possible_urls)
        if error and error.code == "not-idempotent" and call.idempotency_key and "Idempotency-Key" in headers:
            # Every node rejects the header, so no earlier attempt has been applied.
            unknown_outcomes.clear()
            if not call.idempotency_key.is_required:
                client._non_idempotent_writes.add((client._bucket, call.is_operation_list))
                del headers["Idempotency-Key"]
                continue

        outcomes = [error] * len(pending) if error else parse(response)
        repeatable = []
        for index, outcome in zip(pending, outcomes, strict=True):
            if isinstance(outcome, UnknownOutcome):
                if is_read:
                    outcome = Unavailable(*outcome.args)
                else:
                    unknown_outcomes[index] = outcome
            is_failure = isinstance(outcome, Error) and not isinstance(outcome, Mismatch)
            results[index] = unknown_outcomes.get(index, outcome) if is_failure else outcome
            if isinstance(outcome, Unavailable) or (
                isinstance(outcome, UnknownOutcome) and "Idempotency-Key" in headers
            ):
                repeatable.append(index)
        pending = repeatable

        if isinstance(error, Unavailable) and error._is_permanent:
            break
        if _gateway_has_failed(outcomes):
            gateways.fail_over(position)
            if not pending or (delay := backoff.next_delay()) is None:
                break
            yield delay
    return [results[index] for index in range(count)]


def _ask_for_time(client: BaseClient, url: str, possible_urls: set[str]) -> Operation[Error | None]:
    """Learns the time before a write. Returns an error if that write must not be sent."""
    request = Request("GET", url, TIME_TARGET, {}, None, client._timeout + _GRACE_SECONDS, True, False)
    _, error = yield from _exchange(client, request, possible_urls)
    if isinstance(error, UnknownOutcome):
        return Unavailable(*error.args)
    # A proxy may refuse this path. The response to the write then tells the time.
    return error if isinstance(error, Unavailable) else None


def _exchange(
    client: BaseClient, request: Request, possible_urls: set[str]
) -> Operation[tuple[Any, Error | None]]:
    """Sends `request`. Returns the response, and the error of the whole attempt, if any."""
    sent_at = time.monotonic()
    response = yield request
    # A server error may come from a proxy whose gateway is down.
    if isinstance(response, Response) and (response.status < 500 or "Chinwag-Time" in response.headers):
        client._clock.record(response.headers.get("Chinwag-Time"), sent_at)
    return response, _record_response(client, request.gateway_url, response, possible_urls)


def _target(client: BaseClient, call: ApiCall) -> str:
    query = {**call.query, "consistency": client._consistency, "timeout": format_duration(client._timeout)}
    if client._strict and call.path not in ("keys", "watch"):
        query["strict"] = "true"
    # Escape dots, because URL normalization would remove the segments `.` and `..`.
    bucket = quote(client._bucket, safe="").replace(".", "%2E")
    return f"/v1/buckets/{bucket}/{call.path}?{urlencode(without_none(query), quote_via=quote)}"


def _headers(client: BaseClient, call: ApiCall) -> dict[str, str]:
    headers = without_none(
        {**call.headers, "Authorization": client._token and f"Bearer {client._token.strip()}"}
    )
    if client._session:
        headers["Chinwag-Session"] = client._session.token
    rejected = client._non_idempotent_writes
    is_rejected = (client._bucket, False) in rejected or (client._bucket, call.is_operation_list) in rejected
    if call.idempotency_key and (call.idempotency_key.is_required or not is_rejected):
        headers["Idempotency-Key"] = call.idempotency_key.header
    return headers


def _record_response(
    client: BaseClient,
    url: str,
    response: Response | TransportError | LongPollLimitReached,
    possible_urls: set[str],
) -> Error | None:
    """Updates the client's state after an attempt, and returns the error of the whole attempt, if any.

    `possible_urls` are the URLs that have not refused a connection during this request.
    """
    if isinstance(response, LongPollLimitReached):
        raise response
    if isinstance(response, ConnectError):
        if not isinstance(response, ConnectTimeout):
            possible_urls.discard(url)
        if isinstance(response, PoolClosed):
            error = Unavailable(*response.args)
            error._is_permanent = True
        else:
            error = Unavailable(f"cannot connect to {url}: {response}", hint=_CONNECT_HINT)
            # A new client probably has a wrong URL. A client that was connected waits for a node to restart.
            error._is_permanent = not possible_urls and not client._gateways.was_connected
        return error
    client._gateways.was_connected = True
    if isinstance(response, TransportError):
        return UnknownOutcome(f"no response from {url}: {response}")
    if client._session:
        client._session.token = response.headers.get("Chinwag-Session", client._session.token)
    return _error_from_response(url, response)


def _gateway_has_failed(outcomes: Sequence[object]) -> bool:
    """A gateway has not failed if later keys did not fit in its response. The first key always fits."""
    return any(
        isinstance(outcome, Unavailable | UnknownOutcome) and (position == 0 or outcome.code != "too-much")
        for position, outcome in enumerate(outcomes)
    )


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


def without_none(fields: Mapping[str, T | None]) -> dict[str, T]:
    return {name: value for name, value in fields.items() if value is not None}


def format_duration(seconds: float) -> str:
    return f"{max(1, round(1000 * min(seconds, 60)))}ms"
