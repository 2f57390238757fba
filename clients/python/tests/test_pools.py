"""Tests that a client stays correct across forks, threads, event loops and cancelled tasks."""

import asyncio
import functools
import multiprocessing
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from interception import intercept

from chinwag import AsyncClient, Client
from chinwag._http import Request, Response

inherited: list[Client] = []


def read_many_times(client: Client | None, key: str) -> set[bytes | None]:
    return {(client or inherited[-1]).get(key).value for _ in range(25)}


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_child_processes_read_their_own_keys(client: Client, method: str) -> None:
    keys = [f"{method}/{number}" for number in range(4)]
    for key in keys:
        client.put(key, key)
    inherited.append(client)
    with multiprocessing.get_context(method).Pool(len(keys)) as pool:
        read = functools.partial(read_many_times, None if method == "fork" else client)
        assert pool.map(read, keys) == [{key.encode()} for key in keys]
    assert client.get(keys[0]).value == keys[0].encode()


def test_cancelled_tasks_leave_the_client_usable(urls: list[str]) -> None:
    async def cancel_and_read() -> None:
        async with AsyncClient(urls, timeout=30) as client:
            await client.put("cancelled", "v")
            rng = random.Random(1)
            for _ in range(40):
                tasks = [asyncio.create_task(client.get("cancelled")) for _ in range(20)]
                for task in tasks:
                    for _ in range(rng.randrange(3)):
                        await asyncio.sleep(0)
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
            entries = await asyncio.gather(*(client.get("cancelled") for _ in range(100)))
            assert {entry.value for entry in entries} == {b"v"}

    asyncio.run(cancel_and_read())


def test_a_client_outlives_its_event_loop(urls: list[str]) -> None:
    client = AsyncClient(urls, timeout=30)
    asyncio.run(client.put("loops", "v"))
    assert asyncio.run(client.get("loops")).value == b"v"


def test_all_watches_see_a_write_when_they_outnumber_connections(urls: list[str]) -> None:
    async def watch_and_write() -> None:
        async with AsyncClient(urls[0], timeout=30) as client:
            cursor = (await client.poll("crowd")).cursor
            watches = [asyncio.create_task(client.poll("crowd", cursor=cursor, wait=60)) for _ in range(300)]
            # This request queues behind the first request of every watch.
            await asyncio.create_task(client.get("crowd"))
            await client.put("crowd", "v")
            assert {changes.entries[0].value for changes in await asyncio.gather(*watches)} == {b"v"}

    asyncio.run(watch_and_write())


def test_operations_of_a_shared_session_are_serialized(client: Client) -> None:
    session = client.session()
    tokens = []

    def record_tokens(request: Request, send: Callable[[Request], Response]) -> Response:
        tokens.append(request.headers["Chinwag-Session"])
        response = send(request)
        tokens.append(response.headers["Chinwag-Session"])
        return response

    client.get("shared/0")
    intercept(client, record_tokens)
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda number: session.put(f"shared/{number}", "v"), range(32)))
    assert tokens[1:-1:2] == tokens[2::2], "each request carries the token of the previous response"
