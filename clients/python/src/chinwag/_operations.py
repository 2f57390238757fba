"""The reads, writes, batches, listings and watches of both clients, as sans-IO generators."""

import json
import logging
import math
import random
import reprlib
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from functools import partial
from typing import Any, Literal, SupportsIndex, TypeVar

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
    results_or_raise,
)
from ._http import LongPollLimitReached, Response
from ._requests import (
    JSON_HEADERS,
    ApiCall,
    Backoff,
    BaseClient,
    IdempotencyKey,
    Operation,
    T,
    format_duration,
    send,
    send_items,
    without_none,
)
from ._results import Changes, Entry, Page, Receipt, parse_entry, parse_millis, parse_receipt

_Key = TypeVar("_Key", bound=Data)
_logger = logging.getLogger("chinwag")

# A gateway's limits on one batch.
_BATCH_KEYS_MAX = 1000
_BATCH_BYTES_MAX = 2 << 20
# The seconds that each long poll of `watch` waits. A hung gateway is detected only after that time.
_WATCH_WAIT = 5.0
# A disconnected watch waits for up to this many seconds before it polls again.
_RECONNECT_DELAY_MAX = 1.0
# Seconds between two short polls, which take the place of a long poll when too many are open.
_SHORT_POLL_INTERVAL = 0.5
# The longest wait of `resolve` is this many times the duration of a read for each sibling.
_READS_PER_SIBLING = 8
# A faster read counts as this many seconds, because the write that follows may wait for a disk.
_READ_SECONDS_MIN = 0.005
# `resolve` writes without another wait once the siblings have changed during this many waits.
_WAITS_MAX = 3


def get(self: BaseClient, key: Data, *, max_staleness: float | timedelta | None = None) -> Operation[Entry]:
    """Reads a key of any kind of bucket. An absent key yields an entry that has no values, and is false.

    With `max_staleness`, in seconds, the entry reflects every write that a strict quorum acknowledged at
    least that much earlier, at any consistency level. One replica answers alone if it can prove that.
    Otherwise the read is strict, and raises `Unavailable` without a quorum. A register bucket raises
    `Refused`. The default is the bucket's setting, unless the client is strict. Pass `math.inf` for an
    ordinary read.

    Writes are sloppy by default. In a bucket without a maximum staleness, a bound therefore raises `Refused`
    unless the client is strict or its level is "all".
    """
    key = to_bytes(key, "key")
    call = ApiCall("GET", "key", {"key": key, **_staleness_query(max_staleness)})
    return send(self, call, lambda response: _parse_get(key, response))


def _parse_get(key: bytes, response: Response) -> Entry:
    if response.status != 404:
        return parse_entry(response.json())
    bound = parse_millis(response.headers.get("Chinwag-Staleness-Bound-Ms"))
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
    headers = {"Chinwag-Context": _check_context(context)}
    return _write(self, key, to_bytes(value, "value"), headers, idempotency_key, ttl)


def delete(
    self: BaseClient, key: Data, context: str | None = None, *, idempotency_key: str | uuid.UUID | None = None
) -> Operation[Receipt]:
    """Deletes a key of any kind of bucket.

    In a siblings bucket, `context` is required, and only the siblings that it covers are deleted. Raises
    `UnknownOutcome` if the delete may or may not have been applied. See `put` for `idempotency_key`.
    """
    return _write(self, key, None, {"Chinwag-Context": _check_context(context)}, idempotency_key)


def _check_context(context: object) -> str | None:
    if not isinstance(context, str | None):
        raise TypeError(
            f"the context must be the `context` of an entry or a receipt, not {type(context).__name__}"
        )
    return context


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
    body = None if value is None else to_bytes(value, "value")
    return _write(self, key, body, version_condition(version), idempotency_key, ttl)


def version_condition(version: int | None) -> dict[str, str]:
    """Returns the header that requires a register to have `version`, or to be absent."""
    if version is None:
        return {"If-None-Match": "*"}
    if isinstance(version, bool) or not isinstance(version, SupportsIndex):
        raise TypeError(
            f"the version must be the `version` of an entry or a receipt, not {type(version).__name__}"
        )
    return {"If-Match": f'"{version}"'}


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
    return send(
        client, ApiCall(method, "key", query, headers, IdempotencyKey(idempotency_key)), parse_receipt, value
    )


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
    backoff = Backoff(self)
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
            if (delay := backoff.next_delay()) is None:
                raise
            yield delay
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
) -> Operation[list[Entry]]:
    """Reads keys concurrently, as `get` does, and returns their entries in the order of `keys`.

    The client repeats the failed reads through the next node. Raises `BatchError` if any key still fails.
    """
    if isinstance(keys, str | bytes):
        raise TypeError("`get_many` needs a list of keys; to read one key, use `get`")
    call = ApiCall("POST", "batch/get", _staleness_query(max_staleness), JSON_HEADERS, wait=self._timeout)
    return _batch(self, call, [encode(key, "key") for key in keys], parse_entry)


def put_many(
    self: BaseClient,
    puts: Mapping[_Key, Data] | Iterable[tuple[Data, Data] | tuple[Data, Data, str | None]],
    *,
    ttl: Ttl | None = None,
    idempotency_key: str | uuid.UUID | None = None,
) -> Operation[list[Receipt]]:
    """Writes values concurrently, and returns their receipts in the order of `puts`. The batch is not atomic.

    `puts` maps keys to values, or has tuples of a key, a value and an optional context. `ttl` and
    `idempotency_key` apply to each item, as in `put`.

    The client repeats the failed items through the next node, whenever `put` would do so. Raises `BatchError`
    if any item still fails. The other items have then been written.
    """
    items = [_encode_put(item) for item in (puts.items() if isinstance(puts, Mapping) else puts)]
    query = {"ttl": None if ttl is None else format_ttl(ttl)}
    call = ApiCall("POST", "batch/put", query, JSON_HEADERS, IdempotencyKey(idempotency_key), self._timeout)
    return _batch(
        self,
        call,
        items,
        lambda item: Receipt(item.get("context"), item.get("version"), item.get("sibling_count")),
    )


def _encode_put(item: Any) -> dict[str, object]:
    if not isinstance(item, tuple | list) or len(item) not in (2, 3):
        raise TypeError(f"each item must be (key, value) or (key, value, context), not {reprlib.repr(item)}")
    key, value = item[0], item[1]
    context = item[2] if len(item) == 3 else None
    return without_none(
        {"key": encode(key, "key"), "value": encode(value, "value"), "context": _check_context(context)}
    )


def _batch(
    client: BaseClient, call: ApiCall, items: list[Any], parse_item: Callable[[Any], T]
) -> Operation[list[T]]:
    def parse(response: Response) -> list[T | Error]:
        return [
            error_from_problem(it["error"]) if "error" in it else parse_item(it) for it in response.json()
        ]

    results: list[T | Error] = []
    for chunk in _split_batch(items):
        outcomes = yield from send_items(client, call, len(chunk), partial(_json_array, chunk), parse)
        results += outcomes
        # During an outage, each further request would also take the whole timeout.
        if all(isinstance(outcome, Unavailable | UnknownOutcome) for outcome in outcomes):
            unsent = Unavailable("the item was not sent, because all items of the previous request failed")
            results += [unsent] * (len(items) - len(results))
            break
    return results_or_raise(results, "item")


def _split_batch(items: list[Any]) -> Iterator[list[bytes]]:
    """Encodes the items, and yields as many at a time as fit in one request, and at least one."""
    chunk: list[bytes] = []
    size = 1
    for item in items:
        encoded = json.dumps(item, ensure_ascii=False).encode()
        if len(chunk) == _BATCH_KEYS_MAX or (chunk and size + len(encoded) + 1 > _BATCH_BYTES_MAX):
            yield chunk
            chunk, size = [], 1
        chunk.append(encoded)
        size += len(encoded) + 1
    if chunk:
        yield chunk


def _json_array(items: Sequence[bytes], indices: Sequence[int]) -> bytes:
    return b"[%s]" % b",".join(items[index] for index in indices)


def page(
    self: BaseClient, prefix: Data = "", *, after: Data = "", limit: int = 1000, conflicts: bool = False
) -> Operation[Page]:
    """Lists up to `limit` (1 to 1,000) keys that begin with `prefix` and sort after `after`.

    If too few replicas respond, the page is still returned, with `incomplete` set. With `conflicts`, lists
    only the keys that have several values or a conflicting delete, so a page may be empty before the end.
    """
    return send(self, _page_call(self, prefix, after, limit, conflicts), _parse_page)


def complete_page(client: BaseClient, prefix: Data, after: Data, conflicts: bool) -> Operation[Page]:
    def parse(response: Response) -> Page | Error:
        page = _parse_page(response)
        return Incomplete(page.incomplete) if page.incomplete else page

    return send(client, _page_call(client, prefix, after, 1000, conflicts), parse)


def _page_call(client: BaseClient, prefix: Data, after: Data, limit: int, conflicts: bool) -> ApiCall:
    query: dict[str, Data | int] = {
        "prefix": to_bytes(prefix, "prefix"),
        "after": to_bytes(after, "argument `after`"),
        "limit": limit,
    }
    if conflicts:
        query["conflicts"] = "true"
    return ApiCall("GET", "keys", query, wait=client._timeout if conflicts else 0)


def _parse_page(response: Response) -> Page:
    payload = response.json()
    return Page(
        [decode(key) for key in payload["keys"]],
        payload["next"] and decode(payload["next"]),
        payload.get("detail"),
    )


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
    with `wait=0` until a batch is `caught_up`. A cursor of other keys raises `Refused`. Unlike `watch`, this
    method raises `Unavailable` during an outage.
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
    query = {"key": key, "prefix": prefix, "cursor": cursor, "wait": format_duration(wait)}
    call = ApiCall("GET", "watch", query, wait=wait + client._timeout, is_long_poll=wait > 0)
    return send(client, call, _parse_changes)


def _parse_changes(response: Response) -> Changes:
    payload = response.json()
    return Changes(
        payload["reset"],
        payload["listing"],
        [parse_entry(item) for item in payload["entries"]],
        payload["cursor"],
        payload["caught_up"],
    )


def next_changes(
    client: BaseClient, key: Data | None, prefix: Data | None, last: Changes
) -> Operation[Changes]:
    """Returns the batch of a watch that follows `last`. During an outage, that batch has only an error."""
    if last.error:
        yield random.uniform(0, _RECONNECT_DELAY_MAX)
    try:
        # A disconnected watch does not wait for a change, so that it reports the reconnection at once.
        wait = 0 if last.error else _WATCH_WAIT
        return (yield from poll(client, key, prefix=prefix, cursor=last.cursor, wait=wait))
    except Unavailable as error:
        if error._is_permanent:
            raise
        if not last.error:
            _logger.warning(
                "a watch of the bucket %r is disconnected, and keeps retrying: %s", client._bucket, error
            )
        return Changes(False, last.listing, [], last.cursor, False, error)
