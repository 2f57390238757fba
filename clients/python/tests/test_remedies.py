"""Tests each remedy of the manual's pages python.md and data-types.md under the fault that it is meant for.

These remedies have their tests elsewhere:

- An application's own idempotency key: `test_default_faults_catch_a_retry_with_a_new_idempotency_key` in
  test_simulation.py.
- A batch that fails over, and a watch during an outage: test_retries.py.
- The repeat of a batch's failed items, a counter with an expiry, and a hard limit: test_recipes.py.
"""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import pytest
from faults import DEVICES, after_recovery, on_each_device, retry

from chinwag import AsyncClient, Client, Conflict, Mismatch, Overloaded, Unavailable, UnknownOutcome
from chinwag.testing import BlockingSimulation, Simulation, simulated

EVENTS = 15
TYPED = "a b c latency=1ms kind=typed"
REGISTERS = "a b c latency=1ms kind=register"
under_random_faults = partial(simulated, seeds=5, faults=True, check_replay=False)
once = partial(simulated, seeds=1, check_replay=False)


def union(values: Sequence[bytes], *words: bytes) -> bytes:
    return b" ".join(sorted({word for value in values for word in value.split()} | set(words)))


@under_random_faults(cluster=TYPED)
async def test_one_member_or_key_for_each_event_counts_exactly_once(sim: Simulation) -> None:
    def record(client: Client, name: str) -> None:
        for number in range(EVENTS):
            retry(client.add_members, "events", f"{name}{number}")
            retry(client.put, f"events/{name}{number}", "")

    await on_each_device(sim, "default", record)
    counts = await after_recovery(
        sim, "default", lambda it: (it.count("events"), len(list(it.keys("events/"))))
    )
    assert counts == (3 * EVENTS, 3 * EVENTS)


@pytest.mark.parametrize("kind", ["typed", "register"])
@under_random_faults()
async def test_increment_counts_at_least_once_if_repeated_and_at_most_once_if_not(
    sim: Simulation, kind: str
) -> None:
    await sim.command(f"bucket counters kind={kind}")

    def count(client: Client, _name: str) -> list[int]:
        numbers = []
        for _ in range(EVENTS):
            numbers.append(retry(client.increment, "repeated"))
            while True:
                with suppress(Unavailable):
                    with suppress(UnknownOutcome):
                        client.increment("not repeated")
                    break
        return numbers

    numbers = sum(await on_each_device(sim, "counters", count), [])
    entries = await after_recovery(sim, "counters", lambda it: it.get_many(["repeated", "not repeated"]))
    repeated, not_repeated = (int(entry.value or 0) for entry in entries)
    assert repeated >= 3 * EVENTS >= not_repeated > 0
    if kind == "register":
        assert len(set(numbers)) == len(numbers), "a register's increments return unique numbers"


@pytest.mark.parametrize(("subtracts", "expected"), [(True, b"1"), (False, None)])
@once(cluster=TYPED)
def test_subtraction_keeps_a_concurrent_increment(
    sim: BlockingSimulation, subtracts: bool, expected: object
) -> None:
    sim.client().consistency("all").increment("visits", 100)
    sim.partition("a", "b c")
    resetting = sim.client("b")
    if subtracts:
        resetting.increment("visits", -int(resetting.get("visits").value or 0))
    else:
        resetting.delete("visits")
    sim.client("a").consistency("one").increment("visits")
    sim.recover()
    assert resetting.get("visits").value == expected


@pytest.mark.parametrize("remedy", [None, "strict", "read-your-writes", "monotonic-writes"])
@once(cluster=TYPED)
def test_removal_through_another_node_finds_the_add(sim: BlockingSimulation, remedy: str | None) -> None:
    sim.command("latency 200ms")
    adding, removing = (sim.client(node).consistency("one") for node in "ab")
    if remedy == "strict":
        adding, removing = (client.consistency("quorum", strict=True) for client in (adding, removing))
    elif remedy:
        adding = adding.session(remedy)
    adding.add_members("tags", "green")
    if remedy and remedy != "strict":
        removing = removing.session(adding.session_token)
    removing.remove_members("tags", "green")
    sim.recover()
    assert sim.client().contains("tags", "green") == (remedy is None)


@once(cluster=TYPED)
def test_expire_does_not_undo_a_concurrent_delete(sim: BlockingSimulation) -> None:
    sim.client().consistency("all").put("login", "ann", ttl=600)
    sim.partition("a", "b c")
    sim.client("b").delete("login")
    assert sim.client("a").consistency("one").expire("login", 3600)
    sim.recover()
    assert not sim.client("a").get("login")


@pytest.mark.parametrize("method", ["cas", "put_if"])
@under_random_faults(cluster=REGISTERS)
async def test_repeated_claim_and_a_read_find_the_only_winner(sim: Simulation, method: str) -> None:
    def claim(client: Client, name: str) -> list[bytes | None]:
        winners = []
        for seat in map(str, range(8)):
            if method == "put_if":
                has_won = retry(client.put_if, seat, name, if_exists=False)
            else:
                has_won = False
                with suppress(Mismatch):
                    has_won = retry(client.cas, seat, None, name).version is not None
            winners.append(name.encode() if has_won else retry(client.get, seat).value)
        return winners

    first, second, third = await on_each_device(sim, "default", claim)
    assert first == second == third and None not in first


@pytest.mark.parametrize("kind", ["siblings", "register"])
@under_random_faults()
async def test_update_loses_no_concurrent_update(sim: Simulation, kind: str) -> None:
    """In a register bucket, `update` follows the remedy for `Mismatch`."""
    await sim.command(f"bucket lists kind={kind}")

    def add_word(client: Client, word: bytes) -> None:
        with suppress(Mismatch):
            client.update("list", lambda values: union(values, word))
            return
        add_word(client, word)

    def add_words(client: Client, name: str) -> None:
        for number in range(8):
            retry(add_word, client, f"{name}{number}".encode())

    await on_each_device(sim, "lists", add_words)
    values = await after_recovery(sim, "lists", lambda client: client.get("list").values)
    assert len(union(values).split()) == 8 * len(DEVICES)


@once()
def test_lower_level_writes_during_a_partition_and_resolve_reconciles_the_siblings(
    sim: BlockingSimulation,
) -> None:
    majority, minority = sim.client("b"), sim.client("a")
    contexts = {key: majority.consistency("all").put(key, "draft").context for key in ("deleted", "edited")}
    sim.partition("a", "b c")
    time.sleep(30)
    with pytest.raises(Unavailable):
        minority.put("edited", "rejected", contexts["edited"])
    for key, context in contexts.items():
        minority.consistency("one").put(key, "left", context)
    majority.put("edited", "right", contexts["edited"])
    majority.delete("deleted", contexts["deleted"])
    sim.recover()
    for key in contexts:
        with pytest.raises(Conflict):
            _ = minority.get(key).value
    for conflicting in minority.keys(conflicts=True):
        assert minority.resolve(conflicting, union, conflicting_delete="loses")
    assert [entry.value for entry in majority.get_many(contexts)] == [b"left", b"left right"]


@once()
def test_session_and_staleness_bound_reject_the_value_of_a_node_that_is_cut_off(
    sim: BlockingSimulation,
) -> None:
    writer, reader = sim.client("b").consistency("quorum", strict=True).session(), sim.client("a")
    context = writer.consistency("all").put("price", "old").context
    sim.partition("a", "b c")
    writer.put("price", "new", context)
    time.sleep(1)
    assert reader.consistency("one").get("price").value == b"old"
    reads = [
        partial(reader.consistency("one").session(writer.session_token).get, "price"),
        partial(reader.consistency("one", strict=True).get, "price", max_staleness=0.5),
    ]
    for read in reads:
        with pytest.raises(Unavailable):
            read()
    sim.heal()
    assert [retry(read).value for read in reads] == [b"new", b"new"]


@once(cluster=REGISTERS)
def test_late_retry_of_a_compare_and_set_is_not_applied_again(sim: BlockingSimulation) -> None:
    phone, laptop = sim.device("phone"), sim.client()
    version = laptop.put("order", "draft").version
    send_outbox = partial(Client(phone.urls).cas, "order", version, "tea", idempotency_key="1")
    phone.lose_responses(1)
    with pytest.raises(UnknownOutcome):
        send_outbox()
    for number in range(40):
        time.sleep(1)
        laptop.put("order", str(number))
    sim.recover()
    with pytest.raises(Mismatch):
        send_outbox()
    assert laptop.get("order").value == b"39"


@pytest.mark.parametrize("timeout", [0.5, 5])
@pytest.mark.parametrize("fault", ["pause a 1m", "partition a | b c"])
@once()
def test_timeout_bounds_a_call_that_keeps_failing(
    sim: BlockingSimulation, fault: str, timeout: float
) -> None:
    client = sim.client("a", timeout=timeout)
    client.get("key")
    sim.command(fault)
    began_at = time.monotonic()
    with pytest.raises(UnknownOutcome):
        client.put("key", "value")
    assert time.monotonic() - began_at <= 3 * timeout + 2


@once()
async def test_fewer_concurrent_requests_end_an_overload(sim: Simulation) -> None:
    await sim.command("slow a 5000")
    client = AsyncClient(sim.device("importer", "a").urls, timeout=1)
    keys = [str(number) for number in range(300)]
    results = await asyncio.gather(*(client.put(key, "value") for key in keys), return_exceptions=True)
    rejected = [key for key, result in zip(keys, results, strict=True) if isinstance(result, Overloaded)]
    assert rejected, {type(result) for result in results}
    for key in rejected:
        await client.put(key, "value")
    assert [entry.values for entry in await client.get_many(rejected[:10])] == [[b"value"]] * len(
        rejected[:10]
    )
