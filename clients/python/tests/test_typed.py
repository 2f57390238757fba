"""Tests of counters, sets, hashes and expiry against real nodes."""

import asyncio
import math
from collections.abc import Callable
from datetime import timedelta

import pytest
import urllib3
from interception import drop_responses

from chinwag import AsyncClient, Client, Refused, UnknownOutcome


@pytest.fixture
def typed(client: Client) -> Client:
    return client.bucket("typed")


def test_concurrent_increments_on_all_nodes_add_up(typed: Client, urls: list[str]) -> None:
    async def count(url: str) -> None:
        async with AsyncClient(url, timeout=30).bucket("typed") as client:
            await asyncio.gather(*(client.increment("total", 2) for _ in range(10)))

    async def count_everywhere() -> None:
        await asyncio.gather(*map(count, urls))

    asyncio.run(count_everywhere())
    assert typed.session().increment("total", -1) == 59


def test_increment_with_lost_response_is_not_repeated(typed: Client) -> None:
    # The first attempt of a client carries an Idempotency-Key, which a typed bucket rejects.
    typed.increment("lost")
    drop_responses(typed, "POST", 1)
    with pytest.raises(UnknownOutcome, match="count twice"):
        typed.increment("lost")
    assert typed.get("lost").value == b"2"


@pytest.mark.parametrize("name", [b"base64", b"\xff\x00"])
def test_collections_can_be_read_listed_and_watched(typed: Client, name: bytes) -> None:
    hash_key, set_key = keys = [name + b"/hash", name + b"/set"]
    assert typed.set_fields(hash_key, {name: name}) == 1
    assert typed.add_members(set_key, name, "tea") == 2
    entries = [typed.get(key) for key in keys]
    assert [(it.fields, set(it.members)) for it in entries] == [({name: name}, set()), ({}, {name, b"tea"})]
    first = typed.poll(prefix=name)
    assert entries == typed.get_many(keys) == first.entries and all(it.exists for it in entries)
    assert list(typed.keys(name)) == keys
    with pytest.raises(ValueError, match="`members`"):
        _ = entries[1].value

    assert typed.remove_fields(hash_key, name, "absent") == 1
    assert typed.remove_members(set_key, name) == 1
    changed = typed.poll(prefix=name, cursor=first.cursor).entries
    assert {it.key: (it.exists, set(it.members)) for it in changed} == {
        hash_key: (False, set()),
        set_key: (True, {b"tea"}),
    }


@pytest.mark.parametrize("bucket", ["default", "lww", "typed"])
def test_get_reports_the_time_to_live_of_a_put(client: Client, bucket: str) -> None:
    client = client.bucket(bucket)
    client.put("expiring", "v", ttl=timedelta(days=1))
    for entry in [client.get("expiring"), *client.get_many(["expiring"])]:
        assert getattr(entry, "ttl", None) == pytest.approx(86_400, rel=0.01)


def test_expiry_can_be_changed(typed: Client) -> None:
    assert not typed.expire("login", 60)
    typed.add_members("login", "alice")
    assert typed.expire("login", 3600) and typed.get("login").ttl
    assert typed.expire("login", math.inf) and typed.get("login").ttl is None
    with pytest.raises(ValueError, match="positive"):
        typed.expire("login", 0)
    for ttl in [None, "5s"]:
        with pytest.raises(TypeError, match="number of seconds"):
            typed.expire("login", ttl)  # type: ignore[arg-type]


@pytest.mark.parametrize("bucket", ["default", "register"])
def test_update_sets_or_removes_a_time_to_live(client: Client, bucket: str) -> None:
    for ttl in [3600, 86_400, None]:
        client.bucket(bucket).update("renewed", lambda _: "v", ttl=ttl)
        assert client.bucket(bucket).get("renewed").ttl == (ttl and pytest.approx(ttl, rel=0.1))


def test_expired_register_can_be_created_again(client: Client) -> None:
    registers = client.bucket("register")
    registers.put("lease", "alice", ttl=0.05)
    assert any(not registers.get("lease").exists for _ in range(10_000))
    registers.cas("lease", None, "bob", ttl=3600)
    assert registers.get("lease").ttl == pytest.approx(3600, rel=0.1)


def test_mismatched_operations_are_rejected(client: Client, typed: Client) -> None:
    typed.put("word", "tea")
    attempts: list[tuple[str, Callable[[], object]]] = [
        ("wrong-type", lambda: typed.add_members("word", "a")),
        ("wrong-type", lambda: typed.increment("word")),
        ("wrong-kind", lambda: typed.update("word", lambda _: "milk")),
        ("wrong-kind", lambda: client.increment("word")),
    ]
    for code, attempt in attempts:
        with pytest.raises(Refused) as rejected:
            attempt()
        assert rejected.value.code == code
    assert typed.get("word").value == b"tea"


def test_http_post_takes_lists_but_no_conditions(urls: list[str]) -> None:
    url, increment = f"{urls[0]}/v1/buckets/typed/keys/posted", {"op": "increment"}
    for name, value in [("If-Match", '"1"'), ("If-None-Match", "*")]:
        assert name in urllib3.request("POST", url, json=increment, headers={name: value}).json()["detail"]
    for body in [["increment"], [increment, ["increment"]], []]:
        assert urllib3.request("POST", url, json=body).status in range(400, 500)
    assert urllib3.request("POST", url, json={**increment, "by": 1.5}).status in range(400, 500)
    increment_by_float = {**increment, "by": 1.0}
    operations = [increment_by_float, {"op": "add_members", "members": ["a"]}, {"op": "expire", "ttl": "1h"}]
    counted, failed, expired = urllib3.request("POST", url, json=operations).json()["results"]
    assert counted == expired == {"result": 1} and "holds a string" in failed["error"]
