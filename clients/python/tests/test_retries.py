"""Tests that batches and watches fail over as single requests do, in virtual time."""

import asyncio
import time

import pytest

from chinwag import AsyncClient, BatchError, Client, Receipt, Refused, Unavailable, UnknownOutcome
from chinwag.testing import BlockingSimulation, Simulation, simulated

ROWS = {f"row/{number:03}".encode(): str(number).encode() for number in range(100)}


def stored(client: Client) -> dict[bytes, bytes | None]:
    """Raises `Conflict` if a repeat has left a key with two values."""
    return {entry.key: entry.value for entry in client.get_many(ROWS) if entry}


@simulated(seeds=2)
def test_batches_fail_over_from_a_node_that_is_cut_off(sim: BlockingSimulation) -> None:
    sim.partition("a", "b c")
    assert len(sim.client("a", "b", "c").put_many(ROWS)) == 100
    assert stored(sim.client("a", "b", "c")) == ROWS
    sim.recover()
    assert stored(sim.client().consistency("all")) == ROWS


@simulated(seeds=1, check_replay=False, cluster="a b c d kind=lww n=1 hinted-handoff=off")
def test_batch_repeats_only_the_items_that_were_not_applied(sim: BlockingSimulation) -> None:
    sim.partition("a b", "c d")
    time.sleep(30)
    with pytest.raises(BatchError) as failed:
        sim.client("a").put_many(ROWS)
    assert {type(result) for result in failed.value.results} == {Receipt, Unavailable}
    written = {key for index, key in enumerate(ROWS) if index not in failed.value.errors}
    sim.recover()
    assert set(stored(sim.client())) == written

    sim.partition("a b", "c d")
    time.sleep(30)
    # Each side rejects the keys of the other side, so a repeat of all items would never succeed.
    sim.client("a", "c").put_many(ROWS)
    assert stored(sim.client("a", "c")) == ROWS


@pytest.mark.parametrize(("kind", "is_repeated"), [("siblings", True), ("lww", False)])
@simulated(seeds=1, check_replay=False)
async def test_item_with_an_unknown_outcome_is_repeated_only_with_an_idempotency_key(
    sim: Simulation, kind: str, is_repeated: bool
) -> None:
    await sim.command(f"bucket rows kind={kind}")
    client = AsyncClient(sim.device("importer", "a", "b").urls, timeout=1).bucket("rows")
    await client.put("first", "write")
    # Node a does not know of the partition yet, so its writes time out.
    await sim.command("partition a | b c")
    if is_repeated:
        await client.put_many({"key": "value"})
    else:
        with pytest.raises(BatchError) as failed:
            await client.put_many({"key": "value"})
        assert isinstance(failed.value.errors[0], UnknownOutcome)
    assert bool(await AsyncClient(sim.device("reader", "b").urls).bucket("rows").get("key")) == is_repeated


@simulated(seeds=1, check_replay=False)
def test_item_stays_unknown_when_its_repeats_are_not_delivered(sim: BlockingSimulation) -> None:
    phone = sim.device("phone")
    phone.lose_responses(1, outage_max=3000)
    with pytest.raises(BatchError) as failed:
        Client(phone.urls).put_many(ROWS)
    assert {type(result) for result in failed.value.results} == {UnknownOutcome}
    assert stored(sim.client()) == ROWS


@simulated(seeds=1, check_replay=False)
def test_large_batch_gives_up_as_soon_as_a_single_request(sim: BlockingSimulation) -> None:
    phone = sim.device("phone")
    phone.offline()
    with pytest.raises(Unavailable):
        Client(phone.urls).get("key")
    single_seconds = time.monotonic()
    with pytest.raises(BatchError, match="10000 of 10000 items failed; item 0 with Unavailable"):
        Client(phone.urls).get_many(map(str, range(10_000)))
    assert time.monotonic() < 3 * single_seconds


@simulated(seeds=1, check_replay=False)
def test_batch_raises_for_a_missing_bucket(sim: BlockingSimulation) -> None:
    client = sim.client()
    for batch in (client.bucket("misspelled").put_many, client.bucket("misspelled").get_many):
        with pytest.raises(BatchError, match="100 of 100 items failed") as failed:
            batch(ROWS)
        assert failed.value.code == "no-bucket"


@simulated(seeds=2)
def test_watch_outlives_an_outage_and_resumes(
    sim: BlockingSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    writer = sim.client("a")
    writer.put("flags/old", "on")
    watch = sim.client().watch(prefix="flags/")
    before = next(changes for changes in watch if changes.caught_up)
    sim.kill("b")
    sim.kill("c")
    writer.consistency("one").put("flags/new", "on")
    keys = []
    while time.monotonic() < 300:
        changes = next(watch)
        keys += [entry.key for entry in changes.entries]
    assert isinstance(changes.error, Unavailable) and not changes and not changes.caught_up
    assert before.cursor and changes.cursor
    assert ["is disconnected" in record.message for record in caplog.records] == [True]

    sim.recover()
    after = next(watch)
    assert after.error is None and not after.reset
    assert b"flags/new" in keys + [entry.key for entry in after.entries]


@simulated(seeds=1, check_replay=False)
async def test_asyncio_watch_that_starts_offline_reports_each_reconnection_at_once(sim: Simulation) -> None:
    await AsyncClient(sim.device("writer").urls).put("flag", "on")
    phone = sim.device("phone")
    watch = AsyncClient(phone.urls).watch("flag")
    for expected in ([b"on"], []):
        phone.offline()
        assert "offline" in str((await anext(watch)).error)
        phone.online()
        async with asyncio.timeout(2):
            changes = await anext(watch)
        assert changes.error is None and [entry.value for entry in changes.entries] == expected


@simulated(seeds=1, check_replay=False)
def test_watch_raises_the_errors_that_waiting_cannot_cure(sim: BlockingSimulation) -> None:
    client = sim.client()
    for watch in (client.bucket("misspelled").watch(), client.watch(cursor="invalid")):
        with pytest.raises(Refused):
            next(watch)
    sim.kill("a")
    with pytest.raises(Unavailable, match="cannot connect"):
        next(sim.client("a").watch())


@pytest.mark.parametrize("kind", ["lww", "typed", "register"])
@simulated(seeds=1, check_replay=False)
async def test_write_that_arrives_after_its_timeout_replaces_no_later_write(
    sim: Simulation, kind: str
) -> None:
    await sim.command(f"bucket rows kind={kind}")
    slow = AsyncClient(sim.device("slow", "a", latency=6).urls, timeout=1).bucket("rows")
    fast = AsyncClient(sim.device("fast", "b").urls).bucket("rows")
    late_write = asyncio.create_task(slow.put("key", "old"))
    await asyncio.sleep(3)
    await fast.put("key", "new")
    with pytest.raises(UnknownOutcome):
        await late_write
    assert (await fast.get("key")).value == b"new"
