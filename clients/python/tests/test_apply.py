"""Tests of lists of operations, conditional writes, and batches of registers, in virtual time."""

import math

import pytest

from chinwag import AsyncClient, BatchError, Client, Mismatch, Refused, UnknownOutcome, ops
from chinwag.testing import BlockingSimulation, Simulation, simulated

both_kinds = pytest.mark.parametrize("kind", ["register", "typed"])
once = simulated(seeds=1, check_replay=False)


def bucket_of(sim: BlockingSimulation, kind: str) -> Client:
    sim.command(f"bucket {kind} kind={kind}")
    return sim.client().bucket(kind)


@both_kinds
@once
def test_list_returns_the_result_of_each_operation(sim: BlockingSimulation, kind: str) -> None:
    client = bucket_of(sim, kind)
    operations = [ops.get(), ops.expire(60), ops.put("5", ttl=60), ops.increment(2), ops.get(), ops.delete()]
    results = client.apply("key", *operations, ops.delete(), ops.put(b"\xff"), ops.get())
    assert repr(results) == repr([None, False, True, 7, b"7", True, False, True, b"\xff"])


@both_kinds
@once
def test_failed_operation_raises_with_all_results(sim: BlockingSimulation, kind: str) -> None:
    client = bucket_of(sim, kind)
    with pytest.raises(BatchError, match="1 of 3 operations failed; operation 1 with Refused") as failed:
        client.apply("key", ops.put("tea"), ops.increment(), ops.expire(60))
    assert failed.value.results[::2] == [True, True] and failed.value.code == "wrong-type"
    assert client.get("key").ttl
    with pytest.raises(Refused) as refused:
        client.increment(key="key")  # type: ignore[call-arg]
    assert refused.value.code == "wrong-type"


@both_kinds
@once
def test_conditions_of_expire(sim: BlockingSimulation, kind: str) -> None:
    client = bucket_of(sim, kind)
    client.put("key", "value")
    assert [
        client.expire("key", 10, only_if="expiring"),
        client.expire("key", 100, only_if="persistent"),
        client.expire("key", 200, only_if="persistent"),
        client.expire("key", 50, only_if="later"),
        client.expire("key", 50, only_if="earlier"),
    ] == [False, True, False, False, True]
    assert client.apply("key", ops.put("other", keep_ttl=True)) == [True]
    assert client.get("key").ttl == pytest.approx(50, abs=1)
    assert client.expire("key", math.inf) and client.get("key").ttl is None


@once
def test_conditional_writes_of_a_register(sim: BlockingSimulation) -> None:
    client = bucket_of(sim, "register")
    assert [
        client.put_if("lock", "ann", if_exists=True),
        client.put_if("lock", "ann", if_exists=False),
        client.put_if("lock", "bob", if_exists=False),
        client.put_if("lock", "bob", unless_value="ann"),
        client.put_if("lock", "bob", if_value="ann"),
        client.delete_if("lock", if_value="ann"),
        client.delete_if("lock", unless_value="bob"),
        client.delete_if("lock", if_value="bob"),
    ] == [False, True, False, False, True, False, False, True]

    assert client.apply("counter", ops.increment(), version=None) == [1]
    version = client.get("counter").version
    assert client.apply("counter", ops.increment(), version=version) == [2]
    for outdated in (None, version):
        with pytest.raises(Mismatch):
            client.apply("counter", ops.increment(), version=outdated)
    assert [client.apply("counter", ops.increment(), idempotency_key="1") for _ in range(2)] == [[3], [3]]


@once
async def test_members_are_tested_and_counted(sim: Simulation) -> None:
    await sim.command("bucket typed kind=typed")
    client = AsyncClient(sim.device("phone").urls).bucket("typed")
    await client.add_members("set", "a", b"\xff")
    await client.set_fields("hash", {"a": "1"})
    keys = ("set", "hash", "absent")
    assert [await client.count(key) for key in keys] == [2, 1, 0]
    assert [await client.contains(key, "a") for key in keys] == [True, True, False]
    assert [await client.contains(key, b"\xff") for key in keys] == [True, False, False]


@once
def test_unsupported_operation_is_refused_as_a_whole(sim: BlockingSimulation) -> None:
    siblings, lww, register, typed = (
        bucket_of(sim, kind) for kind in ("siblings", "lww", "register", "typed")
    )
    for client, operation in [
        (siblings, ops.get()),
        (lww, ops.increment()),
        (register, ops.add_members("a")),
        (typed, ops.put("v", if_exists=False)),
        (typed, ops.delete(if_value="v")),
    ]:
        with pytest.raises(Refused) as refused:
            client.apply("key", ops.put("v"), operation)
        assert refused.value.code == "wrong-kind" and not client.get("key")
    with pytest.raises(Refused, match="hint: .*`loose_conditions`"):
        typed.put_if("key", "v", if_exists=False)
    with pytest.raises(Refused, match="hint: .*`version` only in a register"):
        typed.apply("key", ops.increment(), version=1)
    with pytest.raises(Refused, match="Omit `idempotency_key`"):
        typed.apply("key", ops.increment(), idempotency_key="1")


@simulated(seeds=2, check_replay=False)
def test_register_applies_a_list_once_although_responses_are_lost(sim: BlockingSimulation) -> None:
    reader = bucket_of(sim, "register")
    phone = sim.device("phone", balanced=True)
    phone.lose_responses(0.5)
    client = Client(phone.urls).bucket("register")
    assert [client.increment("counter") for _ in range(20)] == list(range(1, 21))
    for _ in range(10):
        first, second = client.put_many({"a": "v", "b": "v"})
    assert (first.version, second.version) == (10, 10)

    version = reader.put("long", bytes(1000)).version
    phone.lose_responses(1)
    with pytest.raises(UnknownOutcome):
        client.apply("long", ops.get(), ops.put("short"))
    assert version and reader.get("long").version == version + 1


@pytest.mark.parametrize("kind", ["siblings", "lww", "register", "typed"])
@once
def test_batch_takes_a_time_to_live(sim: BlockingSimulation, kind: str) -> None:
    client = bucket_of(sim, kind)
    receipts = client.put_many({"a": "1", "b": "2"}, ttl=60)
    *entries, absent = client.get_many(["a", "b", "c"])
    assert [(entry.value, round(entry.ttl or 0)) for entry in entries] == [(b"1", 60), (b"2", 60)]
    assert (
        [it.version for it in receipts]
        == [it.version for it in entries]
        == [1 if kind == "register" else None] * 2
    )
    assert not absent
