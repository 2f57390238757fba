"""Plants one bug at a time in small applications, and prints how many of the ten default seeds find it.

Usage: python clients/python/tests/planted_bugs.py [SEEDS]

The script fails if an application without a bug fails on any seed.
"""

import asyncio
import sys
import uuid
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from chinwag import AsyncClient, Mismatch, Unavailable, UnknownOutcome
from chinwag.experiments import run_clients
from chinwag.testing import Simulation

T = TypeVar("T")
DEVICES = ("phone", "laptop", "tablet")


async def retry(request: Callable[[], Awaitable[T]]) -> T:
    while True:
        with suppress(Unavailable, UnknownOutcome):
            return await request()
        await asyncio.sleep(1)


async def on_each_device(
    sim: Simulation, step: Callable[[AsyncClient, str], Awaitable[object]]
) -> AsyncClient:
    """Runs ten steps on three devices, about one a second. Returns a client of the recovered cluster."""

    async def run(name: str) -> None:
        client = AsyncClient(sim.device(name).urls)
        for number in range(10):
            await step(client, f"{name}{number}")
            await asyncio.sleep(sim.random(name).uniform(0.5, 1.5))

    await asyncio.gather(*map(run, DEVICES))
    await sim.recover()
    return AsyncClient(sim.device("checker").urls)


async def shared_list(sim: Simulation, bug: str) -> None:
    """Adds 30 items to one key."""
    await sim.command(f"bucket lists kind={'lww' if bug == 'lww' else 'siblings'}")

    def merge(values: Sequence[bytes]) -> set[bytes]:
        wrong = {"first": values[:1], "longest": sorted(values, key=len)[-1:], "two": values[:2]}
        return {item for value in wrong.get(bug, values) for item in value.split()}

    async def add(client: AsyncClient, item: str) -> None:
        entry = await client.get("list")
        context = (await client.get("list")).context if bug == "late context" else entry.context
        with suppress(*[Unavailable] if bug == "gives up" else []):
            await client.put("list", b" ".join(sorted({*merge(entry.values), item.encode()})), context)

    client = await on_each_device(sim, lambda client, item: retry(partial(add, client.bucket("lists"), item)))
    assert len(merge((await client.bucket("lists").get("list")).values)) == 30


async def drafts(sim: Simulation, bug: str) -> None:
    """Saves ten drafts of one note for each device, and shows each draft again."""
    contexts: dict[str, Any] = {}

    async def save(client: AsyncClient, draft: str) -> None:
        note, key = draft[:-1], None if bug == "new key" else uuid.uuid4()
        receipt = await retry(partial(client.put, note, draft, contexts.get(note), idempotency_key=key))
        contexts[note] = None if bug == "no context" else receipt.context
        shown = await retry(partial(client.consistency("one" if bug == "one" else "quorum").get, note))
        assert draft.encode() in shown.values

    client = await on_each_device(sim, save)
    assert [len((await client.get(note)).values) for note in DEVICES] == [1, 1, 1]


async def tickets(sim: Simulation, bug: str) -> None:
    """Books 30 tickets in one register."""
    await sim.command("bucket tickets kind=register")

    async def book(client: AsyncClient, name: str) -> None:
        while True:
            entry = await client.get("booked")
            names = (entry.value or b"").split()
            if name.encode() in names and bug != "repeats":
                return
            with suppress(Mismatch):
                await client.cas("booked", entry.version, b" ".join([*names, name.encode()]))
                return

    client = await on_each_device(
        sim, lambda client, name: retry(partial(book, client.bucket("tickets"), name))
    )
    assert len((await client.bucket("tickets").get("booked")).values[0].split()) == 30


async def mirror(sim: Simulation, bug: str) -> None:
    """Copies the keys that other devices create and delete."""
    reader, cursor = AsyncClient(sim.device("mirror").urls), None
    copy: set[bytes] = set()

    async def catch_up() -> None:
        nonlocal cursor
        while True:
            changes = await retry(partial(reader.poll, cursor=cursor, wait=0))
            if changes.reset and bug != "no reset":
                copy.clear()
            for entry in changes.entries:
                if entry.values:
                    copy.add(entry.key)
                elif bug != "no deletes":
                    copy.discard(entry.key)
            cursor = changes.cursor
            if changes.caught_up:
                return

    async def follow() -> None:
        while True:
            await catch_up()
            await asyncio.sleep(2)

    async def replace_key(client: AsyncClient, key: str) -> None:
        await retry(partial(client.put, key, "value"))
        previous = await retry(partial(client.get, f"{key[:-1]}{int(key[-1]) - 1}"))
        await retry(partial(client.delete, previous.key, previous.context))

    following = asyncio.create_task(follow())
    client = await on_each_device(sim, replace_key)
    following.cancel()
    await catch_up()
    assert copy == {key async for key in client.keys()}


BUGS = [
    (shared_list, "first", "The merge keeps only the first sibling."),
    (shared_list, "longest", "The merge keeps only the longest sibling."),
    (shared_list, "two", "The merge handles at most two siblings."),
    (shared_list, "lww", "A list is read and rewritten in a last-writer-wins bucket."),
    (shared_list, "late context", "A put takes its context from a later read than its value."),
    (shared_list, "gives up", "A put is not retried after `Unavailable`."),
    (drafts, "no context", "A put omits the context."),
    (drafts, "new key", "Each retry has a new idempotency key."),
    (drafts, "one", "A read at `one` is expected to return the device's own write."),
    (tickets, "repeats", "A compare-and-set with an unknown outcome counts as not applied."),
    (mirror, "no deletes", "A watcher ignores the entries without a value."),
    (mirror, "no reset", "A watcher keeps its copy after a reset."),
]


def failing_seeds(application: Callable[..., Awaitable[None]], bug: str, seeds: int = 10) -> int:
    count = 0
    for seed in range(1, seeds + 1):
        try:
            run_clients(partial(application, bug=bug), seeds=[seed], faults=True)
        except AssertionError:
            count += 1
    return count


def main(seeds: int = 10) -> None:
    print("| Bug | Seeds that find it |\n|---|--:|")
    for application, bug, description in BUGS:
        print(f"| {description} | {failing_seeds(application, bug, seeds)} of {seeds} |", flush=True)
    for application in shared_list, drafts, tickets, mirror:
        run_clients(partial(application, bug=""), seeds=seeds, faults=True)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
