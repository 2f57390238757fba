"""Tests of both clients against real nodes."""

import asyncio
import doctest
import uuid
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Literal

import pytest
import urllib3
from interception import drop_responses, intercept
from word_sets import add_unique_word, count_words

from chinwag import (
    AsyncClient,
    BatchError,
    Client,
    Conflict,
    Mismatch,
    Receipt,
    Refused,
    Unavailable,
    UnknownOutcome,
)
from chinwag._http import Request, Response

PROJECT_ROOT = Path(__file__).parents[1]


def test_readme_examples_run(urls: list[str]) -> None:
    results = doctest.testfile(
        str(PROJECT_ROOT / "../../docs/how-to/python.md"),
        module_relative=False,
        globs={"URLS": ",".join(urls)},
    )
    assert results.attempted and not results.failed


@pytest.mark.parametrize("bucket", ["default", "lww", "register"])
@pytest.mark.parametrize("key", [b"..", b"a b+c/?&=%41#", b"\xff\x00", b"https://a//b/../c"])
def test_any_key_can_be_read_listed_and_watched_on_any_node(
    client: Client, urls: list[str], bucket: str, key: bytes
) -> None:
    client = client.bucket(bucket)
    written = client.put(key, key)
    assert (client.get(key).value, list(client.keys(key))) == (key, [key])
    first = client.poll(key)
    assert first.reset and [(entry.value, entry.version) for entry in first.entries] == [
        (key, written.version)
    ]
    client.delete(key, written.context)
    with Client(urls[2]).bucket(bucket) as other_client:
        changes = next(other_client.watch(key, cursor=first.cursor))
    assert not changes.reset and [(entry.key, entry.value) for entry in changes.entries] == [(key, None)]
    assert list(client.keys(key)) == []


def test_large_batches_return_a_result_for_each_key(client: Client) -> None:
    values = {b"many/%04d" % index: bytes(900_000 if index < 7 else 1) for index in range(1100)}
    with pytest.raises(BatchError, match="1 of 1101 items failed; item 0 with Refused") as failed:
        client.put_many([("", ""), *values.items()])
    assert [type(result) for result in failed.value.results] == [Refused] + [Receipt] * 1100
    assert {entry.key: entry.value for entry in client.get_many(values)} == values
    assert list(client.keys("many/")) == list(values)
    with pytest.raises(BatchError, match="do not support sessions"):
        client.session().get_many(["many/0009"])


@pytest.mark.parametrize(("bucket", "writers"), [("default", 100), ("few", 10), ("register", 10)])
def test_no_update_is_lost(urls: list[str], bucket: str, writers: int) -> None:
    async def count() -> None:
        async with AsyncClient(urls, timeout=30).bucket(bucket) as client:
            await asyncio.gather(*(client.update("visits", add_unique_word) for _ in range(writers)))
            assert [key async for key in client.keys("visits")] == [b"visits"]
            assert count_words((await anext(client.watch("visits"))).entries[0].values) == writers

    asyncio.run(count())


@pytest.mark.parametrize(
    ("method", "write"),
    [
        ("PUT", lambda client, key: client.put(key, "v")),
        ("PUT", lambda client, key: client.update(key, lambda _: "v")),
        ("POST", lambda client, key: client.put_many([(key, "v")])),
    ],
    ids=["put", "update", "put_many"],
)
def test_retried_write_is_one_sibling(
    client: Client, method: str, write: Callable[[Client, str], object]
) -> None:
    key = f"lost/{uuid.uuid4()}"
    dropped = drop_responses(client, method, 2)
    write(client, key)
    assert [response.status < 300 for response in dropped] == [True, True]
    assert client.consistency("all").get(key).values == [b"v"]


@pytest.mark.parametrize("bucket", ["lww", "typed"])
def test_write_is_not_retried_in_a_bucket_that_rejects_idempotency_keys(client: Client, bucket: str) -> None:
    assert [type(result) for result in client.bucket(bucket).put_many([("unrepeated", "1")])] == [Receipt]
    dropped = drop_responses(client, "PUT", 1)
    with pytest.raises(UnknownOutcome):
        client.bucket(bucket).put("unrepeated", "2")
    assert (dropped[0].status, client.bucket(bucket).get("unrepeated").value) == (204, b"2")


def test_writes_of_a_restarted_outbox_are_applied_once(client: Client, urls: list[str]) -> None:
    draft = client.put("outbox/deleted", "draft")
    client.put("outbox/deleted", "edit", draft.context)
    versions = set()
    for url in urls:
        with Client(url, timeout=30).consistency("all") as restarted:
            restarted.put("outbox/put", "v", idempotency_key='entry "1"')
            restarted.put_many([("outbox/batch", "v")], idempotency_key=uuid.UUID(int=2))
            restarted.delete("outbox/deleted", draft.context, idempotency_key="3")
            versions.add(restarted.bucket("register").cas("outbox", None, "v", idempotency_key="4").version)
    assert client.get("outbox/put").values == client.get("outbox/batch").values == [b"v"]
    assert [sibling.value for sibling in client.get("outbox/deleted").siblings].count(None) == 1
    assert len(versions) == 1


def test_equal_items_are_one_write_even_in_different_batches(client: Client) -> None:
    large = bytes(900_000)
    client.put_many([("batches", large), ("batches", "other"), ("batches", large)])
    assert sorted(map(len, client.get("batches").values)) == [5, len(large)]


@pytest.mark.parametrize("bucket", ["lww", "typed"])
def test_write_is_never_sent_without_the_idempotency_key_of_the_caller(client: Client, bucket: str) -> None:
    client = client.bucket(bucket)
    client.put("outbox", "1")
    with pytest.raises(Refused, match="Omit `idempotency_key`"):
        client.put("outbox", "2", idempotency_key="1")
    with pytest.raises(BatchError, match="Omit `idempotency_key`"):
        client.put_many([("outbox", "3")], idempotency_key="2")
    with pytest.raises(ValueError, match="is empty"):
        client.put("outbox", "4", idempotency_key="")
    assert client.get("outbox").value == b"1"


@pytest.mark.parametrize(("policy", "result"), [("loses", b"edited!"), ("wins", b"!")])
def test_conflicting_delete_needs_a_decision(
    client: Client, policy: Literal["loses", "wins"], result: bytes
) -> None:
    def exclaim(values: Sequence[bytes]) -> bytes:
        return b"".join(values) + b"!"

    client, key = client.consistency("all"), f"note/{policy}"
    context = client.put(key, "draft").context
    client.delete(key, context)
    client.put(key, "edited", context)
    entry = client.get(key)
    assert [entry] == client.get_many([key]) == client.poll(key).entries
    assert ({it.value for it in entry.siblings}, entry.values) == ({b"edited", None}, [b"edited"])
    assert all(
        it.written_at and abs(datetime.now(UTC) - it.written_at) < timedelta(minutes=5)
        for it in entry.siblings
    )
    with pytest.raises(Conflict, match="conflicting delete"):
        _ = entry.value
    with pytest.raises(Conflict, match="conflicting_delete"):
        client.update(key, exclaim)
    assert client.update(key, exclaim, conflicting_delete=policy) == result == client.get(key).value


def test_update_after_a_delete_is_no_conflict(client: Client) -> None:
    client.delete("recreated", client.put("recreated", "old").context)
    client.update("recreated", lambda _: "new")
    assert client.get("recreated").value == b"new"


@pytest.mark.parametrize("bucket", ["default", "lww", "register"])
def test_largest_keys_and_values_round_trip(client: Client, bucket: str) -> None:
    key, value = b"\xfe" * 4096, bytes(2**20)
    written = client.bucket(bucket).put(key, value)
    read = client.bucket(bucket).get(key)
    assert (read.value, read.version) == (value, written.version)


def test_resent_register_change_gets_the_first_result(client: Client, urls: list[str]) -> None:
    statuses: list[int] = []

    def resend(request: Request, send: Callable[[Request], Response]) -> Response:
        """Sends each write twice more, like a proxy whose upstream has failed."""
        if request.method == "PUT":
            statuses.extend(send(replace(request, gateway_url=url)).status for url in urls[1:])
        return send(request)

    intercept(client, resend)
    registers = client.bucket("register")
    first = registers.cas("resent", None, "1")
    registers.update("resent", lambda values: values[0] + b"2")
    assert first.version and registers.put("resent", "3").version == first.version + 2
    with pytest.raises(Mismatch):
        registers.cas("resent", first.version, "4")
    assert statuses == [204] * 6 + [412] * 2


def test_register_change_with_lost_response_is_retried(client: Client) -> None:
    dropped = drop_responses(client, "PUT", 1)
    written = client.bucket("register").cas("retried", None, "v")
    assert dropped and client.bucket("register").get("retried").version == written.version


def test_server_sent_events_are_not_buffered(client: Client, urls: list[str]) -> None:
    target, accept = f"{urls[0]}/v1/buckets/default/watch?key=events", {"Accept": "text/event-stream"}
    with urllib3.request("GET", target, headers=accept, timeout=20, preload_content=False) as stream:
        events = (line.decode() for line in stream if line.startswith(b"data:"))
        assert '"reset":true' in next(events)
        client.put("events", "hello")
        assert "hello" in next(events)


def test_failures_raise_the_matching_exception(client: Client, urls: list[str]) -> None:
    with pytest.raises(Mismatch):
        client.bucket("register").cas("absent", 7, "v")
    with pytest.raises(Refused, match="does not support `update`"):
        client.bucket("lww").update("absent", add_unique_word)
    with pytest.raises(Refused, match="exceeds the limit"):
        client.update("absent", lambda _: bytes(2**20 + 1))
    with pytest.raises(Refused, match="token is malformed"), Client(urls, token="wrong") as unauthorized:
        unauthorized.get("absent")
    with pytest.raises(Unavailable), Client("http://127.0.0.1:1", timeout=0.01) as unreachable:
        unreachable.put("absent", "v")
    with Client(["http://127.0.0.1:1", urls[1]], prefer_first=True) as with_failover:
        assert with_failover.get("absent").value is None


def test_error_has_a_separate_hint(client: Client) -> None:
    few = client.bucket("few").consistency("all")
    few.put("crowded", "1")
    few.put("crowded", "2")
    with pytest.raises(Refused, match="too many siblings") as rejected:
        few.put("crowded", "3")
    assert rejected.value.hint and "pass its context" in rejected.value.hint
    assert rejected.value.hint not in str(rejected.value)
    with pytest.raises(Refused, match=r"hint: .*`context`") as rejected:
        few.delete("crowded")
    assert rejected.value.code == "context-required"


def test_read_with_a_maximum_staleness_states_its_bound(nodes: list[str]) -> None:
    with Client(nodes) as client:
        with pytest.raises(Refused, match="allows sloppy writes"):
            client.get("absent", max_staleness=0.5)
        with pytest.raises(BatchError, match="allows sloppy writes"):
            client.get_many(["absent"], max_staleness=0.5)
        strict = client.consistency("quorum", strict=True)
        entries = [strict.get("absent", max_staleness=0.5), *strict.get_many(["absent"], max_staleness=0.5)]
        for entry in entries:
            assert entry.staleness_bound is not None
            assert 0 <= entry.staleness_bound <= 0.5
        assert client.get("absent").staleness_bound is None
        with pytest.raises(ValueError, match="maximum staleness must be positive"):
            client.get("absent", max_staleness=-1)


@pytest.mark.parametrize(
    ("method", "arguments", "message"),
    [
        ("put", ("cart", {"tea": 1}), "value must be bytes or str, not dict"),
        ("put", (7, "v"), "key must be bytes or str, not int"),
        ("get", (None,), "key must be bytes or str, not NoneType"),
        ("put_many", ([("cart", 1)],), "value must be bytes or str, not int"),
        ("page", (7,), "prefix must be bytes or str, not int"),
    ],
)
def test_wrong_type_is_rejected_before_sending(method: str, arguments: tuple[object], message: str) -> None:
    with pytest.raises(TypeError, match=message), Client("http://127.0.0.1:1") as client:
        getattr(client, method)(*arguments)


def test_each_quorum_write_is_read_locally_in_every_zone(client: Client, urls: list[str]) -> None:
    client.consistency("each_quorum").put("zoned", "v")
    for url in urls:
        with Client([url], timeout=30) as nearby:
            assert nearby.consistency("local_one").get("zoned").value == b"v"
            assert nearby.consistency("local_quorum", strict=True).get("zoned").value == b"v"


def test_winning_delete_keeps_a_value_that_was_written_after_it(client: Client) -> None:
    draft = client.put("rewritten", "draft")
    # A put without a context follows only the deletes that its coordinator has received.
    client.consistency("all").delete("rewritten", draft.context)
    client.put("rewritten", "new")
    client.put("rewritten", "edit", draft.context)
    assert client.update("rewritten", max, conflicting_delete="wins") == b"new"


def test_conflicts_are_listed_and_resolved(client: Client) -> None:
    client = client.consistency("all")
    assert [client.put("resolve/a", value, ttl=600).sibling_count for value in "12"] == [1, 2]
    draft = client.put("resolve/b", "draft")
    client.delete("resolve/b", draft.context)
    client.put("resolve/b", "edit", draft.context)
    client.put_many([("resolve/c", "1"), ("resolve/c", "2"), ("resolve/d", "1")])
    assert list(client.keys("resolve/", conflicts=True)) == [b"resolve/a", b"resolve/b", b"resolve/c"]

    assert [client.resolve("resolve/a", max) for _ in range(2)] == [True, False]
    entry = client.get("resolve/a")
    assert (entry.value, entry.ttl is None) == (b"2", False)
    with pytest.raises(Conflict):
        client.resolve("resolve/b", max)
    assert client.resolve("resolve/b", max, conflicting_delete="wins")
    assert client.resolve("resolve/c", lambda _: None)
    assert list(client.keys("resolve/")) == [b"resolve/a", b"resolve/d"]
    assert list(client.keys("resolve/", conflicts=True)) == []
